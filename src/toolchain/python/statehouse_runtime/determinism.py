"""Keeps clocks and random numbers the same on every replica.

A module's top level runs during the build, or whenever an instance first imports the module. A time or a
random number that it keeps would be stale, or differ between replicas. So a project may not take them at
import. A package may read the build's time, but draws random numbers only if the project allows that.
"""

import contextlib
import datetime
import gc
import os
import random
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

from . import builtin, errors, files, layout
from .importer import around_imports, importing
from .strftime import like_linux

# Modules of the standard library whose results do not depend on the clock or random numbers that they take.
_HARMLESS = ("logging/", "gzip.py", "queue.py", "tarfile.py", "tempfile.py", "threading.py", "zipfile/")
_CLOCK, _RANDOM = "reads the clock", "draws a random number"

_urandom, _seed = os.urandom, random.Random.seed
_generator: random.Random = vars(random)["_inst"]
_BUILD_TIME, _BUILD_SEED = time.time(), int.from_bytes(_urandom(32))

# Whether `_generator` has been seeded in the current input or import.
_seeded = False
# Whether `reset` has work to do.
used = False
# The random numbers of each module that is being imported at run time.
_import_generators: dict[str, random.Random] = {}


def reset() -> None:
    """Forgets the random state of the previous input, which another replica may not have."""
    global _seeded, used
    _seeded = used = False
    vars(_generator)["gauss_next"] = None
    if uuid := sys.modules.get("uuid"):
        vars(uuid).update(_node=None, _last_timestamp=None, _last_timestamp_v6=None, _last_timestamp_v7=None)


def _check_import(action: str) -> None:
    """Refuses or reports an action of the module that is being imported."""
    frame: FrameType | None = sys._getframe()
    package_line = None
    while frame:
        path = frame.f_code.co_filename
        if path.removeprefix(layout.STANDARD_LIBRARY).startswith(_HARMLESS):
            return
        if layout.is_package(path):
            package_line = package_line or f"{layout.shown(path)}:{frame.f_lineno}"
        if path == importing[-1]:
            break
        frame = frame.f_back
    if package_line and action == _RANDOM:
        _check_package(package_line)
    elif package_line:
        errors.warn(f"{package_line} {action} at import; if it keeps the value, it has that of this build")
    elif layout.is_project(importing[-1]):
        cause = f"this line {action} at import, so every input would see the value from the build"
        raise errors.UnsupportedError(f"{cause}; do it in the function that needs the value")


def _check_package(line: str) -> None:
    """Refuses a package's random number at import. Ids that contain it would repeat in every instance."""
    package = line.partition(":")[0].partition("/")[0].removesuffix(".py")
    if package not in layout.RANDOM_AT_IMPORT:
        raise errors.UnsupportedError(
            f"{line} draws a random number at import, which every instance would share, so ids or tokens "
            f"of `{package}` could repeat; use `uuid` or `secrets` for those, and add "
            f'`random_at_import = ["{package}"]` to statehouse.toml'
        )


def _guard(original: Callable[..., Any], at_build: Callable[..., Any], given: int = -1) -> Callable[..., Any]:
    """Wraps a function that reads the clock, unless its argument number `given` is a time."""

    def function(*values: Any, **named: Any) -> Any:
        if importing and not (0 <= given < len(values) and values[given] is not None):
            _check_import(_CLOCK)
            if files.sealed:
                return at_build(*values, **named)
        return original(*values, **named)

    return function


def _constant(value: object) -> Callable[..., object]:
    return lambda *_: value


def _guard_time() -> None:
    guards = {}
    for clock in ("time", "monotonic", "perf_counter", "process_time"):
        for name in (clock, f"{clock}_ns"):
            guards[name] = _guard(getattr(time, name), _constant(getattr(time, name)()))
    for name in ("asctime", "ctime", "gmtime", "localtime"):
        guards[name] = _guard(getattr(time, name), _constant(getattr(time, name)()), given=0)
    strftime, built = like_linux(time.strftime), time.localtime()
    guards["strftime"] = _guard(strftime, lambda pattern: strftime(pattern, built), given=1)
    vars(time).update({name: builtin.replacing(getattr(time, name), guard) for name, guard in guards.items()})


def _guard_datetime() -> None:
    def at_build(kind: Any, tz: datetime.tzinfo | None = None) -> Any:
        return kind.fromtimestamp(_BUILD_TIME, *filter(None, [tz]))

    for kind, name in ((datetime.datetime, "now"), (datetime.datetime, "utcnow"), (datetime.date, "today")):
        # These types reject `setattr`, and subclasses would break `type(value) is datetime`.
        [members] = gc.get_referents(vars(kind))
        members[name] = classmethod(_guard(members[name], at_build))
    sys._clear_internal_caches()


def _random_bytes(size: int, /) -> bytes:
    global used
    used = True
    if importing:
        _check_import(_RANDOM)
        if files.sealed:
            # Bytes from the host would also shift the numbers that the rest of the input draws.
            path = importing[-1]
            if path not in _import_generators:
                _import_generators[path] = random.Random(_BUILD_SEED + zlib.crc32(os.fsencode(path)))
            return _import_generators[path].randbytes(size)
    return _urandom(size)


def _seed_any(self: random.Random, a: Any = None, version: int = 2) -> None:
    """Replaces `Random.seed`, whose default takes thousands of random bytes without `os.urandom`."""
    _seed(self, int.from_bytes(_random_bytes(32)) if a is None else a, version)


def _seed_shared(a: Any = None, version: int = 2) -> None:
    """Replaces `random.seed`. componentize-py calls it without a value in the first input of an instance."""
    global _seeded, used
    _seeded = a is not None
    _generator.gauss_next = None  # type: ignore[attr-defined]
    if _seeded:
        used = True
        _seed(_generator, a, version)


def warm_up() -> None:
    """Makes componentize-py's call of `random.seed`, with which every pristine input begins, cheaper."""
    for _ in range(2):
        random.seed()


def _seeding(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a method of the shared generator to seed it at its first use. Most inputs never use it."""

    def function(*values: Any) -> Any:
        global _seeded
        if not _seeded:
            _seed_any(_generator)
            _seeded = not importing
        return method(*values)

    return builtin.replacing(method, function)


def _set_state(state: tuple[Any, ...]) -> None:
    global _seeded, used
    random.Random.setstate(_generator, state)
    _seeded = used = True


@contextlib.contextmanager
def _own_random_state() -> Iterator[None]:
    """Separates the shared generator's state during an import from that of the input around it."""
    state = random.Random.getstate(_generator) if _seeded else None
    _seed_shared()
    try:
        yield
    finally:
        _seed_shared()
        if state:
            _set_state(state)


def install() -> None:
    _guard_time()
    _guard_datetime()
    urandom = builtin.replacing(_urandom, _random_bytes)
    vars(os)["urandom"] = vars(sys.modules["posix"])["urandom"] = vars(random)["_urandom"] = urandom
    random.Random.seed = _seed_any  # type: ignore[method-assign]
    # The generator's other methods draw through `random` and `getrandbits`.
    shared = {name: _seeding(getattr(_generator, name)) for name in ("random", "getrandbits", "getstate")}
    shared["seed"] = builtin.replacing(random.seed, _seed_shared)
    shared["setstate"] = builtin.replacing(random.setstate, _set_state)
    vars(_generator).update(shared)
    vars(random).update(shared)
    around_imports.append(_own_random_state)

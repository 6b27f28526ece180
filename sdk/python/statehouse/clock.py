"""Gives `time` and `datetime` the log's clock and the time zone UTC during a call in the test host."""

import contextlib
import datetime
import functools
import gc
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from types import BuiltinFunctionType
from typing import Any, Final

_time_ms: Final = ContextVar[int | None]("time_ms", default=None)


class _Switch:
    """Calls `original`, or during a call `logged` with the log's time before the arguments."""

    def __init__(self, original: Callable[..., Any], logged: Callable[..., Any]) -> None:
        self._original = original
        self._logged = logged

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        time_ms = _time_ms.get()
        return self._original(*args, **kwargs) if time_ms is None else self._logged(time_ms, *args, **kwargs)


def _of_seconds(original: Callable[[float], object]) -> _Switch:
    return _Switch(original, lambda ms, seconds=None: original(ms / 1000 if seconds is None else seconds))


_strftime, _asctime = time.strftime, time.asctime
_TIME: Final = {
    "time": _Switch(time.time, lambda ms: ms / 1000),
    "time_ns": _Switch(time.time_ns, lambda ms: ms * 1_000_000),
    "ctime": _of_seconds(time.ctime),
    "gmtime": _of_seconds(time.gmtime),
    "localtime": _of_seconds(time.localtime),
    "asctime": _Switch(_asctime, lambda _, at=None: _asctime(at or time.gmtime())),
    "strftime": _Switch(_strftime, lambda _, pattern, at=None: _strftime(pattern, at or time.localtime())),
}
_DATETIME: Final = ((datetime.datetime, "now"), (datetime.datetime, "utcnow"), (datetime.date, "today"))


@functools.cache
def _switch_datetime() -> None:
    def logged(ms: int, cls: Any, tz: datetime.tzinfo | None = None) -> Any:
        return cls.fromtimestamp(ms / 1000, *filter(None, [tz]))

    for cls, name in _DATETIME:
        # These types reject `setattr`, and subclasses would break `type(value) is datetime`.
        [members] = gc.get_referents(vars(cls))
        members[name] = classmethod(_Switch(getattr(members[name], "__func__", members[name]), logged))
    (vars(sys).get("_clear_internal_caches") or vars(sys)["_clear_type_cache"])()


def replacement_of(function: BuiltinFunctionType) -> object:
    """Returns the function to use for one that a machine has bound, as by `from time import time`."""
    owner, name = function.__self__, function.__name__
    if owner is time:
        return _TIME.get(name, function)
    if owner is datetime.datetime or owner is datetime.date:
        _switch_datetime()
        return getattr(owner, name)
    return function


def _set_zone(zone: str | None) -> None:
    if zone is None:
        os.environ.pop("TZ", None)
    else:
        os.environ["TZ"] = zone
    if sys.platform != "win32":
        time.tzset()


@contextlib.contextmanager
def set_to(time_ms: int) -> Iterator[None]:
    """Stops this thread's clock at a time, and sets the zone of the process."""
    _switch_datetime()
    zone, functions = os.environ.get("TZ"), {name: vars(time)[name] for name in _TIME}
    token = _time_ms.set(time_ms)
    vars(time).update(_TIME)
    _set_zone("UTC0")
    try:
        yield
    finally:
        _set_zone(zone)
        vars(time).update(functions)
        _time_ms.reset(token)

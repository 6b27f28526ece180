"""Makes threads, sockets, processes and waiting fail by name. Most of them would otherwise trap.

Their modules can still be imported, because many packages import them without using them.
"""

import _thread
import functools
import os
import select
import time
from collections.abc import Callable
from types import ModuleType
from typing import Any, NoReturn

from . import builtin, files, importer
from .errors import UnsupportedError

ASYNCIO = "a machine has no event loop for asyncio, because it never waits; use plain functions"
DISK = "a machine has no disk for temporary files; use `io.BytesIO` or the store"
NETWORK = "a machine has no network; let a client make the request and send the result as a command"
PROCESSES = "a machine cannot start processes; let a client run the program and send the result as a command"
SLEEP = "a machine cannot sleep, because its clock stands still during an input; use a lease to act later"
THREADS = "a machine cannot start threads; call the function directly"

# The calls that the build refuses when it finds them in the project's functions.
CALLS = {
    **dict.fromkeys(("asyncio.run", "asyncio.Runner", "asyncio.new_event_loop"), ASYNCIO),
    "asyncio.get_event_loop": ASYNCIO,
    **dict.fromkeys(("socket.socket", "socket.create_connection", "socket.create_server"), NETWORK),
    **dict.fromkeys(("socket.getaddrinfo", "socket.gethostbyname", "urllib.request.urlopen"), NETWORK),
    **dict.fromkeys(("subprocess.run", "subprocess.Popen", "subprocess.call"), PROCESSES),
    **dict.fromkeys(("subprocess.check_call", "subprocess.check_output", "os.system", "os.popen"), PROCESSES),
    **dict.fromkeys(("multiprocessing.Process", "multiprocessing.Pool", "os.fork"), PROCESSES),
    "concurrent.futures.ProcessPoolExecutor": PROCESSES,
    **dict.fromkeys(
        ("threading.Thread", "threading.Timer", "concurrent.futures.ThreadPoolExecutor"), THREADS
    ),
}

# The functions that all such calls reach, by module.
_REPLACED = {
    "asyncio.base_events": {"BaseEventLoop.__new__": ASYNCIO},
    "multiprocessing.connection": {"Pipe": PROCESSES},
    "multiprocessing.process": {"BaseProcess.start": PROCESSES},
    "socket": dict.fromkeys(
        ("socket.__init__", "getaddrinfo", "gethostbyaddr", "gethostbyname", "gethostbyname_ex"), NETWORK
    ),
    "subprocess": {"Popen.__init__": PROCESSES},
    "tempfile": {"_get_default_tempdir": DISK},
}


class UnavailableError(UnsupportedError, OSError, RuntimeError):
    """Has the types that libraries catch when a system denies them a socket, a process or a thread."""


def _refusal(reason: str) -> Callable[..., NoReturn]:
    def refuse(*_: Any, **__: Any) -> NoReturn:
        raise UnavailableError(reason)

    return refuse


def _replace(reasons: dict[str, str], module: ModuleType) -> None:
    for path, reason in reasons.items():
        *owners, name = path.split(".")
        setattr(functools.reduce(getattr, owners, module), name, _refusal(reason))


def _replace_threading(threading: ModuleType) -> None:
    original = threading.Condition.wait

    def wait(self: object, timeout: float | None = None) -> Any:
        if timeout is None or (timeout > 0 and files.sealed):
            raise UnavailableError("a machine has one thread and cannot wait; use a call that does not block")
        return original(self, timeout)

    threading.Condition.wait = wait
    _replace({"Thread.start": THREADS}, threading)


def install() -> None:
    importer.after_import("threading", _replace_threading)
    for name, reasons in _REPLACED.items():
        importer.after_import(name, functools.partial(_replace, reasons))
    _replace({"start_new_thread": THREADS}, _thread)
    _replace({"system": PROCESSES}, os)
    # `selectors` tries `poll` at import, and expects OSError if it does not work.
    _replace({"select": NETWORK, "poll": NETWORK}, select)
    original = time.sleep

    def sleep(seconds: float, /) -> None:
        if not files.sealed:
            original(seconds)
        elif seconds:
            raise UnavailableError(SLEEP)

    vars(time)["sleep"] = builtin.replacing(original, sleep)

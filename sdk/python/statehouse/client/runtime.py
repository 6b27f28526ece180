"""The ways to wait and to connect, which are all that differs between the blocking and the asyncio client.

The logic of both is written once, as coroutines that await only a `Runtime`. With `threads` they block
instead of being suspended, so they need no event loop. With `tasks` they are ordinary coroutines of asyncio.
"""

import http.client
import ssl
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

READ_BYTES = 1 << 16


class Signal(Protocol):
    """Like `threading.Event`."""

    def set(self) -> None: ...
    def clear(self) -> None: ...
    def is_set(self) -> bool: ...
    async def wait(self, seconds: float | None = None) -> bool: ...


class Semaphore(Protocol):
    """Like `threading.Semaphore`."""

    def release(self) -> None: ...
    async def acquire(self, seconds: float) -> bool: ...


@dataclass(frozen=True)
class Head:
    """The start of a response."""

    status: int
    headers: http.client.HTTPMessage
    has_length: bool
    """Otherwise the body ends with the connection, and may be cut off."""


class Connection(Protocol):
    """A connection of HTTP/1.1. It raises `OSError` or `HTTPException`, and must then be closed."""

    async def send(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str | bytes], deadline: float
    ) -> Head: ...

    async def read(self, deadline: float) -> bytes:
        """Returns the next part of the body, or nothing at its end."""

    def is_reusable(self) -> bool: ...

    def interrupt(self) -> None:
        """Ends the `read` of another thread or task, which then closes the connection."""

    def close(self) -> None: ...


class Runtime(Protocol):
    def signal(self) -> Signal: ...
    def semaphore(self, permits: int) -> Semaphore: ...
    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None: ...

    async def pause(self) -> None:
        """Lets the threads or tasks run that are ready."""

    async def ask(self, function: Callable[[], object], seconds: float) -> object:
        """Returns the result of a function of the program. Only asyncio can limit its time."""

    async def connect(
        self, host: str, port: int, tls: ssl.SSLContext | None, deadline: float
    ) -> Connection: ...


def until(deadline: float) -> float:
    """Returns the seconds that are left, or raises `TimeoutError`."""
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left

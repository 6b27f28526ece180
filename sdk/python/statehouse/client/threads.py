"""The runtime of the blocking client: its coroutines block their thread, and are never suspended."""

import contextlib
import http.client
import queue
import selectors
import socket
import ssl
import threading
import time
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, TypeVar

from .runtime import READ_BYTES, Connection, Head, Semaphore, Signal, until

T = TypeVar("T")

PAUSE_SECONDS = 0.0002

_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of this runtime to its end."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a coroutine of the blocking client was suspended")


class Threads:
    def signal(self) -> Signal:
        return _Signal()

    def semaphore(self, permits: int) -> Semaphore:
        return _Semaphore(permits)

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        threading.Thread(target=lambda: run(work()), name=name, daemon=True).start()

    async def pause(self) -> None:
        time.sleep(PAUSE_SECONDS)

    async def ask(self, function: Callable[[], object], seconds: float) -> object:
        return function()

    async def connect(self, host: str, port: int, tls: ssl.SSLContext | None, deadline: float) -> Connection:
        connection = (
            http.client.HTTPSConnection(host, port, timeout=until(deadline), context=tls)
            if tls
            else http.client.HTTPConnection(host, port, timeout=until(deadline))
        )
        try:
            connection.connect()
        except BaseException:
            connection.close()
            raise
        return _Connection(connection)


class _Signal:
    def __init__(self) -> None:
        self._event = event = threading.Event()
        self.set, self.clear, self.is_set = event.set, event.clear, event.is_set

    async def wait(self, seconds: float | None = None) -> bool:
        return self._event.wait(seconds)


class _Semaphore:
    """Faster than `threading.Semaphore`, which is written in Python."""

    def __init__(self, permits: int) -> None:
        self._permits: queue.SimpleQueue[bool] = queue.SimpleQueue()
        for _ in range(permits):
            self.release()

    def release(self) -> None:
        self._permits.put(True)

    async def acquire(self, seconds: float) -> bool:
        try:
            return self._permits.get(timeout=min(max(0, seconds), 1e9))
        except queue.Empty:
            return False


class _Connection:
    def __init__(self, connection: http.client.HTTPConnection) -> None:
        self._connection = connection
        self._socket: socket.socket = connection.sock
        self._response: http.client.HTTPResponse | None = None

    async def send(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str | bytes], deadline: float
    ) -> Head:
        self._socket.settimeout(until(deadline))
        # A node that refuses a large body may have answered before it closed the connection.
        with contextlib.suppress(ConnectionError):
            self._connection.request(method, path, body, headers)
        self._socket.settimeout(until(deadline))
        self._response = response = self._connection.getresponse()
        return Head(response.status, response.headers, response.length is not None or response.chunked)

    async def read(self, deadline: float) -> bytes:
        assert self._response
        if not self._response.isclosed():
            self._socket.settimeout(until(deadline))
            if chunk := self._response.read1(READ_BYTES):
                return chunk
        if self._response.length:
            raise http.client.HTTPException(f"the response lacks its last {self._response.length} bytes")
        self._response.close()
        return b""

    def is_reusable(self) -> bool:
        if not self._connection.sock:
            return False
        # An idle connection is readable only if the node has closed it.
        with _Selector() as selector:
            selector.register(self._socket, selectors.EVENT_READ)
            return not selector.select(0)

    def interrupt(self) -> None:
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        if self._response:
            self._response.close()
        self._connection.close()

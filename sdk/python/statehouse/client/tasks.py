"""The runtime of the asyncio client, with the part of HTTP/1.1 that the standard library lacks for it."""

import asyncio
import contextlib
import http.client
import inspect
import io
import re
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any

from .runtime import READ_BYTES, Connection, Head, Semaphore, Signal, until

_STATUS = re.compile(rb"HTTP/1\.([01]) (\d{3})\b.*\n")
_CHUNK = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(;.*)?\r\n")
_LINE_END = b"\r\n"


class Tasks:
    def __init__(self) -> None:
        # The event loop has only weak references.
        self._running: set[asyncio.Task[None]] = set()

    def signal(self) -> Signal:
        return _Signal()

    def semaphore(self, permits: int) -> Semaphore:
        return _Semaphore(permits)

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        task = asyncio.create_task(work(), name=name)
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    async def pause(self) -> None:
        await asyncio.sleep(0)

    async def ask(self, function: Callable[[], object], seconds: float) -> object:
        # A plain function may block, for example while it calls a login provider.
        may_block = not inspect.iscoroutinefunction(function)
        async with asyncio.timeout(seconds):
            result = await asyncio.to_thread(function) if may_block else function()
            return await result if inspect.isawaitable(result) else result

    async def connect(self, host: str, port: int, tls: ssl.SSLContext | None, deadline: float) -> Connection:
        name = b"[%s]" % host.partition("%")[0].encode() if ":" in host else host.encode("idna")
        authority = name if port == (443 if tls else 80) else b"%s:%d" % (name, port)
        async with asyncio.timeout(until(deadline)):
            return _Connection(authority, *await asyncio.open_connection(host, port, ssl=tls))


async def _within(seconds: float | None, waiting: Awaitable[bool]) -> bool:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            return await waiting
    return False


class _Signal(asyncio.Event):
    async def wait(self, seconds: float | None = None) -> Any:
        return await _within(seconds, super().wait())


class _Semaphore(asyncio.Semaphore):
    async def acquire(self, seconds: float | None = None) -> Any:
        return await (_within(seconds, super().acquire()) if self.locked() else super().acquire())


class _Connection:
    def __init__(self, authority: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._authority = authority
        self._reader = reader
        self._writer = writer
        self._left: int | None = 0
        """The unread bytes of the body or of its present chunk. `None` if it ends with the connection."""
        self._has_chunks = False
        self._is_in_chunk = False
        self._stays_open = False

    async def send(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str | bytes], deadline: float
    ) -> Head:
        fields: dict[str, str | bytes] = {"Host": self._authority, "Accept-Encoding": "identity", **headers}
        if method == "POST":
            fields["Content-Length"] = str(len(body or b""))
        lines = [f"{method} {path} HTTP/1.1".encode()]
        for name, value in fields.items():
            lines.append(b"%s: %s" % (name.encode(), value.encode() if isinstance(value, str) else value))
        async with asyncio.timeout(until(deadline)):
            # Without waiting until it is sent: a node refuses a large body before it has read it.
            self._writer.write(_LINE_END.join([*lines, b"", body or b""]))
            while (head := self._begin(await self._read_until(2 * _LINE_END))).status < 200:
                pass
        return head

    def _begin(self, text: bytes) -> Head:
        if not (line := _STATUS.match(text)):
            raise http.client.BadStatusLine(repr(text[:100]))
        status, headers = int(line[2]), http.client.parse_headers(io.BytesIO(text[line.end() :]))
        length, is_empty = headers.get("Content-Length", "").strip(), status in (204, 304)
        self._has_chunks = not is_empty and headers.get("Transfer-Encoding", "").lower() == "chunked"
        if is_empty or self._has_chunks:
            self._left = 0
        else:
            self._left = int(length) if re.fullmatch("[0-9]{1,19}", length) else None
        self._stays_open = line[1] == b"1" and "close" not in headers.get("Connection", "").lower()
        return Head(status, headers, self._left is not None)

    async def read(self, deadline: float) -> bytes:
        if self._left == 0 and not self._has_chunks:
            return b""
        async with asyncio.timeout(until(deadline)):
            if self._left is None:
                return await self._reader.read(READ_BYTES)
            self._left = self._left or await self._next_chunk()
            data = await self._reader.read(min(self._left, READ_BYTES)) if self._left else b""
        if self._left and not data:
            raise http.client.HTTPException(f"the response lacks its last {self._left} bytes")
        self._left -= len(data)
        return data

    async def _next_chunk(self) -> int:
        has_ended = not self._is_in_chunk or await self._read_until(_LINE_END) == _LINE_END
        if not has_ended or not (line := _CHUNK.fullmatch(await self._read_until(_LINE_END))):
            raise http.client.HTTPException("a chunk of the response is malformed")
        size = int(line[1], 16)
        self._has_chunks = self._is_in_chunk = size > 0
        while not size and await self._read_until(_LINE_END) != _LINE_END:
            pass  # Trailers.
        return size

    async def _read_until(self, end: bytes) -> bytes:
        try:
            return await self._reader.readuntil(end)
        except (asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            raise http.client.HTTPException("the response is cut off or malformed") from None

    def is_reusable(self) -> bool:
        is_open = self._stays_open and not self._reader.at_eof() and not self._writer.is_closing()
        return is_open and not self._writer.transport.get_write_buffer_size()

    def close(self) -> None:
        # The event loop may have been closed.
        with contextlib.suppress(RuntimeError):
            self._writer.transport.abort()

    interrupt = close

"""A stream of a machine's events that continues at another node after a failure."""

import asyncio
import base64
import json
import math
import threading
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar
from urllib.parse import quote

from ..codec import LENIENT, Codec
from ..syntax import DEPTH_MAX, parse
from ..values import MismatchError
from .runtime import until
from .stream import EventStream, is_passing
from .threads import run
from .transport import FIRST_BACKOFF_SECONDS, NETWORK_ERRORS, Call, CallError, Node, Request, Transport

E = TypeVar("E")


@dataclass(frozen=True)
class Notification(Generic[E]):
    """An event with its place in the machine's history."""

    revision: int
    index: int
    time_ms: int
    kind: str
    """`put`, or in a machine without types also `delete`."""
    key: str
    """Bytes that are not UTF-8 appear as with the error handler `surrogateescape`."""
    event: E


class Watcher(Generic[E]):
    """Reads events in order, without gap or duplicate, and reconnects for as long as it takes."""

    def __init__(
        self,
        transport: Transport,
        path: str,
        codec: Codec | None,
        new_call: Callable[[], Call],
        silence: float,
    ) -> None:
        self._transport = transport
        self._path = path
        self._codec = codec
        self._new_call = new_call
        self._silence = silence
        self._position: bytes | None = None
        self._machine: str | None = None
        """Tells the watched machine from a later one of the same name."""
        self._stream: EventStream | None = None
        self._closed = transport.runtime.signal()
        # Only threads wait for it: `AsyncWatch` reads in one task at a time.
        self._reading = threading.Lock()

    async def start(self) -> None:
        """Returns once a node has confirmed the watch."""
        if self._position is None and not self._closed.is_set():
            await self._connect(self._new_call())
        if self._closed.is_set():
            self.close()

    def close(self) -> None:
        self._leave_parent()
        self._closed.set()
        if stream := self._stream:
            stream.connection.interrupt()
        if self._reading.acquire(blocking=False):
            self._disconnect()
            self._reading.release()

    async def next(self) -> Notification[E] | None:
        """Returns the next event, or `None` once the watch is closed."""
        self._leave_parent()
        with self._reading:
            while not self._closed.is_set():
                try:
                    if self._stream is None:
                        await self._connect(
                            Call(math.inf, self._new_call().attempt_seconds, is_background=True)
                        )
                    elif data := (await self._receive(self._stream, self._silence))[1]:
                        return self._notification(data)
                except (CallError, *NETWORK_ERRORS) as error:
                    if self._closed.is_set():
                        break
                    if self._stream:
                        self._transport.avoid(self._stream.node)
                    self._disconnect()
                    if not is_passing(error):
                        raise
                    await self._closed.wait(FIRST_BACKOFF_SECONDS)
                except BaseException:
                    self._disconnect()  # An interrupt may have left half a block unread.
                    raise
            self._disconnect()
        return None

    def _leave_parent(self) -> None:
        """In a forked process, continues on a new connection. Using the parent's would take its events."""
        if self._transport.is_inherited:
            self._transport, self._reading = self._transport.separate(), threading.Lock()
            # Closing it could wait for a lock that a thread of the parent held.
            self._inherited, self._stream = self._stream, None

    def _disconnect(self) -> None:
        stream, self._stream = self._stream, None
        if stream:
            stream.connection.close()

    async def _connect(self, call: Call) -> None:
        transport = self._transport
        try:
            self._stream = await transport.retry(
                call, lambda: transport.attempt_with(call, self._open), self._closed
            )
        except CallError as error:
            error.may_have_applied = False
            raise

    async def _open(self, node: Node, token: str | None, deadline: float) -> EventStream:
        headers = {"Accept": b"text/event-stream"}
        if self._position is not None:
            headers["Last-Event-ID"] = self._position
        path = self._path
        if self._machine is not None:
            separator = "&" if "?" in path else "?"
            path += f"{separator}_machine={quote(self._machine, safe='')}"

        exchange = await node.send(Request("GET", path, headers=headers), token, deadline)
        stream = EventStream(await exchange.checked())
        try:
            # The stream can be resumed only from its first position on.
            while (await self._receive(stream, until(deadline)))[0] != b"ready":
                pass
        except BaseException:
            exchange.close()
            raise

        self._machine = self._machine or exchange.head.headers.get("Statehouse-Machine")
        return stream

    async def _receive(self, stream: EventStream, silence: float) -> tuple[bytes, bytes]:
        """Reads a block of the stream. Returns its type, and its data if it is an event of the machine."""
        fields = await stream.block(silence)
        self._position = fields.get(b"id", self._position)
        kind = fields.get(b"event", b"")
        return kind, b"" if kind else fields.get(b"data", b"")

    def _notification(self, data: bytes) -> Notification[E]:
        try:
            members = dict(parse(data, 2 * DEPTH_MAX))
            key = members.get("key")
            if key is None:
                key = base64.b64decode(members["key-base64"]).decode(errors="surrogateescape")
            revision, index, time_ms = (int(members[name]) for name in ("revision", "index", "time-ms"))
            return Notification(revision, index, time_ms, members["kind"], key, self._event(members, data))
        except (ValueError, KeyError, TypeError) as error:
            raise CallError("BAD_RESPONSE", f"cannot read an event: {error!r}") from None

    def _event(self, members: dict[str, Any], data: bytes) -> Any:
        if self._codec is None:
            return json.loads(data)["event"] if "event" in members else base64.b64decode(members["value"])
        try:
            return self._codec.read(members.get("event"), LENIENT)
        except MismatchError:
            # The history may hold events of a module with other types, or with none.
            return self._codec.read("", LENIENT)


class Watch(Generic[E]):
    """Iterates over events in order, without gap or duplicate, and reconnects for as long as it takes.

    One thread may iterate. Any thread may call `close`, which ends the iteration.
    """

    def __init__(self, watcher: Watcher[E]) -> None:
        self._watcher = watcher
        run(watcher.start())

    def close(self) -> None:
        """Ends the watch."""
        self._watcher.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Notification[E]:
        if (notification := run(self._watcher.next())) is None:
            raise StopIteration
        return notification


class AsyncWatch(Generic[E]):
    """A `Watch` for asyncio. `await`, `async with` or the first iteration starts it.

    A cancelled wait loses no event. A watch that the program no longer refers to is closed.
    """

    def __init__(self, watcher: Watcher[E]) -> None:
        self._watcher = watcher
        self._turn = asyncio.Lock()
        self._reading: asyncio.Task[Notification[E] | None] | None = None
        self._loop = asyncio.get_running_loop()

    def close(self) -> None:
        """Ends the watch."""
        self._watcher.close()

    def __del__(self) -> None:
        # The collector may run in any thread.
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._watcher.close)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        async with self._turn:
            if self._reading is None:
                await self._watcher.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Notification[E]:
        async with self._turn:
            # The task outlasts a cancellation, so the next call continues on the same connection.
            reading = self._reading = self._reading or asyncio.create_task(_read(self._watcher))
            if not reading.done():
                await asyncio.wait([reading])
            self._reading = None
        if (notification := reading.result()) is None:
            raise StopAsyncIteration
        return notification


async def _read(watcher: Watcher[E]) -> Notification[E] | None:
    await watcher.start()
    return await watcher.next()

"""A stream of a machine's events that continues at another node after a failure."""

import base64
import contextlib
import json
import math
import socket
import threading
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar
from urllib.parse import quote

from ..codec import LENIENT, Codec
from ..syntax import DEPTH_MAX, parse
from ..values import MismatchError
from .transport import (
    FIRST_BACKOFF_SECONDS,
    NETWORK_ERRORS,
    RESPONSE_BYTES_MAX,
    Call,
    CallError,
    Exchange,
    ForeignResponseError,
    Node,
    Request,
    Transport,
    problem_of,
)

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


class Watch(Generic[E]):
    """Iterates over events in order, without gap or duplicate, and reconnects for as long as it takes.

    One thread may iterate. Any thread may call `close`, which ends the iteration.
    """

    def __init__(
        self, transport: Transport, path: str, codec: Codec | None, call: Call, silence: float
    ) -> None:
        self._transport = transport
        self._path = path
        self._codec = codec
        self._attempt_seconds = call.attempt_seconds
        self._silence = silence
        self._position: bytes | None = None
        self._machine: str | None = None
        """Tells the watched machine from a later one of the same name."""
        self._exchange: Exchange | None = None
        self._closed = threading.Event()
        self._reading = threading.Lock()
        self._connect(call)

    def close(self) -> None:
        """Ends the watch."""
        self._leave_parent()
        self._closed.set()
        if exchange := self._exchange:
            # Wakes the thread that reads, which then closes the connection.
            with contextlib.suppress(OSError):
                socket.socket.shutdown(exchange.sock, socket.SHUT_RDWR)
        if self._reading.acquire(blocking=False):
            self._disconnect()
            self._reading.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Notification[E]:
        self._leave_parent()
        with self._reading:
            while not self._closed.is_set():
                try:
                    if self._exchange is None:
                        self._connect(Call(math.inf, self._attempt_seconds, is_background=True))
                    elif data := self._receive(self._exchange)[1]:
                        return self._notification(data)
                except (CallError, *NETWORK_ERRORS) as error:
                    if self._exchange:
                        self._transport.avoid(self._exchange.node)
                    self._disconnect()
                    is_final = isinstance(error, CallError) and not error.retry
                    # A token that ends, ends its streams. Connecting logs in again, or fails for good.
                    if isinstance(error, _StreamError) and error.reason == "UNAUTHENTICATED":
                        is_final = False
                    if is_final and not self._closed.is_set():
                        raise
                    self._closed.wait(FIRST_BACKOFF_SECONDS)
                except BaseException:
                    self._disconnect()  # An interrupt may have left half a block unread.
                    raise
            self._disconnect()
        raise StopIteration

    def _leave_parent(self) -> None:
        """In a forked process, continues on a new connection. Using the parent's would take its events."""
        if self._transport.is_inherited:
            self._transport, self._reading = self._transport.separate(), threading.Lock()
            # Closing it could wait for a lock that a thread of the parent held.
            self._inherited, self._exchange = self._exchange, None

    def _disconnect(self) -> None:
        exchange, self._exchange = self._exchange, None
        if exchange:
            exchange.close()

    def _connect(self, call: Call) -> None:
        transport = self._transport
        try:
            self._exchange = transport.retry(
                call, lambda: transport.attempt_with(call, self._open), self._closed
            )
        except CallError as error:
            error.may_have_applied = False
            raise

    def _open(self, node: Node, token: str | None, deadline: float) -> Exchange:
        def get(path: str) -> Exchange:
            return self._begin(node.send(Request("GET", path, headers=headers), token, deadline).checked())

        headers = {"Accept": b"text/event-stream"}
        if self._position is not None:
            headers["Last-Event-ID"] = self._position
        if self._machine is not None:
            separator = "&" if "?" in self._path else "?"
            try:
                return get(f"{self._path}{separator}_machine={quote(self._machine, safe='')}")
            except CallError as error:
                # During a rolling upgrade, a node of release 0.3.0 does not know the parameter.
                if error.reason != "INVALID":
                    raise
        return get(self._path)

    def _begin(self, exchange: Exchange) -> Exchange:
        """Waits for the stream's first position, from which it can be resumed."""
        try:
            if exchange.response.headers.get_content_type() != "text/event-stream":
                raise ForeignResponseError(
                    "BAD_RESPONSE", f"{exchange.node.url} did not answer with an event stream"
                )
            while self._receive(exchange)[0] != b"ready":
                pass
            exchange.sock.settimeout(self._silence)
            self._machine = self._machine or exchange.response.headers.get("Statehouse-Machine")
        except BaseException:
            exchange.close()
            raise
        return exchange

    def _receive(self, exchange: Exchange) -> tuple[bytes, bytes]:
        """Reads a block of the stream. Returns its type, and its data if it is an event of the machine."""
        fields: dict[bytes, bytes] = {}
        room = RESPONSE_BYTES_MAX
        while (line := exchange.response.readline(room)) not in (b"\n", b"\r\n"):
            room -= len(line)
            if room <= 0:
                raise CallError("BAD_RESPONSE", f"an event has more than {RESPONSE_BYTES_MAX} bytes")
            if not line.endswith(b"\n"):
                raise ConnectionError("the event stream ended")
            name, _, value = line.rstrip(b"\r\n").partition(b":")
            value = value.removeprefix(b" ")
            fields[name] = fields[name] + b"\n" + value if name == b"data" and name in fields else value
            if not name and len(fields) == 1:
                room = RESPONSE_BYTES_MAX  # Heartbeats do not add up.
        kind, data = fields.get(b"event", b""), fields.get(b"data", b"")
        if kind == b"problem":
            problem = problem_of(data, 200, exchange.node.url)
            raise _StreamError(problem.reason, problem.detail, False, problem.retry, problem.body)
        self._position = fields.get(b"id", self._position)
        return kind, b"" if kind else data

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


class _StreamError(CallError):
    """The problem with which a node ended a stream."""

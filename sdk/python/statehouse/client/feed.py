"""Keeps the answers of a client's live queries current, with one stream for up to 256 different calls.

Each stream begins with a linearizable read, also one that replaces another. So answers never go back, and a
new stream includes every command that had ended before. Hashes spare it the answers that the client has.
"""

import base64
import contextlib
import copy
import functools
import itertools
import json
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any
from weakref import WeakSet

from .patches import apply_patch, gunzip
from .runtime import Signal
from .stream import SILENCE_SECONDS, EventStream, is_passing
from .transport import FIRST_BACKOFF_SECONDS, NETWORK_ERRORS, Call, CallError, Node, Request, Transport

CALLS_MAX = 256
MEMBERS_BYTES_MAX = 224 << 10
"""The nodes' limits for one stream. An end user's request has up to 256 KiB, with the ids and hashes."""
STALE_SECONDS = 6.0
"""After this silence, a node's next message is overdue."""
REOPEN_SECONDS = 0.05
"""A write that changes no answer causes no message, so waiting for its index ends with a new stream."""
HEADERS = {"Accept": "text/event-stream", "Statehouse-Encodings": "patch, gzip"}


@dataclass(frozen=True)
class Answer:
    hash: str
    status: int
    body: bytes
    is_exact: bool = False
    """Whether the body has the machine's own bytes, which a patch can refer to."""
    base: str | None = None
    """If it is set, the body is a patch of the answer with this hash."""


@dataclass(eq=False)
class LiveCall:
    """A query with its arguments. Equal subscriptions share it."""

    feed: "Feed"
    id: str
    members: str
    """Its JSON in a request, without the id and the hash."""
    first: Call
    """Limits the wait for the first answer."""
    subscribers: WeakSet[Signal] = field(default_factory=WeakSet)
    """Weak, so that a forgotten subscription ends too."""
    answer: Answer | None = None
    failure: CallError | None = None
    has_ended: bool = False
    needs_whole: bool = False

    def encode(self) -> str:
        known = f',"hash":{json.dumps(self.answer.hash)}' if self.answer and not self.needs_whole else ""
        return f'{{"id":"{self.id}",{self.members}{known}}}'

    def expand(self, answer: Answer) -> Answer | None:
        """Returns the whole answer, unless it is a patch that does not fit."""
        last = self.answer
        body = answer.body if answer.base is None else None
        if last and last.is_exact and last.hash == answer.base:
            body = apply_patch(last.body, answer.body)
        self.needs_whole = body is None
        return None if body is None else replace(answer, body=body, base=None)

    def notify(self) -> None:
        for subscriber in self.subscribers:
            subscriber.set()


@dataclass(frozen=True)
class Mark:
    """A moment. A feed has passed it at this index, or with the answers to a later request."""

    index: int
    request: int


class Feeds:
    """The live queries of one client."""

    def __init__(self, transport: Transport, path: str, new_call: Callable[[], Call]) -> None:
        self.transport = transport
        self.path = f"{path}/-/live"
        self.new_call = new_call
        self.lock = threading.RLock()
        """Guards all feeds and their calls. It is never held during a wait."""
        self._feeds: list[Feed] = []
        self._ids = itertools.count(1)

    def subscribe(self, members: str, subscriber: Signal) -> LiveCall:
        with self.lock:
            feeds = self._feeds = [feed for feed in self._feeds if feed.calls]
            call = next((feed.calls[members] for feed in feeds if members in feed.calls), None)
            if call is None:
                feed = next((feed for feed in feeds if feed.has_room(members)), None)
                if feed is None:
                    feeds.append(feed := Feed(self))
                call = feed.calls[members] = LiveCall(feed, str(next(self._ids)), members, self.new_call())
                feed.outdated.set()
            call.subscribers.add(subscriber)
            return call

    async def catch_up(self, index: int, call: Call) -> None:
        with self.lock:
            marks = [(feed, feed.mark(index)) for feed in self._feeds if feed.calls]
        for feed, mark in marks:
            await feed.reach(mark, call)

    def close(self) -> None:
        with self.lock:
            for feed in self._feeds:
                feed.end(list(feed.calls.values()))


class Feed:
    """A sequence of streams for a changing set of calls. It ends with its last call."""

    def __init__(self, feeds: Feeds) -> None:
        self._feeds, self._lock, self._transport = feeds, feeds.lock, feeds.transport
        self._runtime = feeds.transport.runtime
        self.calls: dict[str, LiveCall] = {}
        self.outdated = self._runtime.signal()
        """Asks for a new stream."""
        self._ended = self._runtime.signal()
        self._advanced = self._runtime.signal()
        self._failure: CallError | None = None
        self._stream: EventStream | None = None
        self._index = 0
        self._requested = self._answered = 0
        """The numbers of the last request, and of the last one with a message."""
        self._runtime.spawn("statehouse live queries", self._maintain)

    def has_room(self, members: str) -> bool:
        return (
            len(self.calls) < CALLS_MAX and len("".join([*self.calls, members]).encode()) <= MEMBERS_BYTES_MAX
        )

    def unsubscribe(self, call: LiveCall, subscriber: Signal) -> None:
        with self._lock:
            call.subscribers.discard(subscriber)
            if not call.subscribers:
                self.end([call])

    def end(self, calls: list[LiveCall], failure: CallError | None = None) -> None:
        with self._lock:
            for call in calls:
                if not call.has_ended:
                    call.failure, call.has_ended = failure, True
                    del self.calls[call.members]
                    call.notify()
                    self.outdated.set()
            if not self.calls and not self._ended.is_set():
                self._failure = failure
                self._ended.set()
                self._advanced.set()
                self._replace(None)

    def is_stale(self) -> bool:
        stream = self._stream
        return stream is None or time.monotonic() - stream.heard_at >= STALE_SECONDS

    def mark(self, index: int) -> Mark:
        return Mark(index, self._requested)

    async def reach(self, mark: Mark, call: Call) -> None:
        """Waits until the answers are not older than the mark."""
        reopening = Call(min(REOPEN_SECONDS, call.left()), 0)
        while True:
            with self._lock:
                if self._answered > mark.request or (self._stream and self._index >= mark.index):
                    return
                if self._failure:
                    raise copy.copy(self._failure)
                if self._ended.is_set():
                    return
                if not (seconds := reopening.left()) and self._requested == mark.request:
                    self.outdated.set()
                advanced = self._advanced
            if not call.left():
                raise CallError("DEADLINE_EXCEEDED", "the live queries did not catch up in time", retry=True)
            await advanced.wait(seconds or call.left())

    async def _maintain(self) -> None:
        failure = CallError("CANCELLED", "the thread or task of the live queries has ended")
        try:
            while await self.outdated.wait() and not self._ended.is_set():
                # Subscriptions tend to come in groups.
                await self._runtime.pause()
                usual = self._feeds.new_call()
                call = Call(
                    math.inf, min(usual.attempt_seconds, usual.left()), is_background=self._answered > 0
                )
                await self._transport.retry(call, functools.partial(self._attempt, call), self._ended)
        except CallError as error:
            failure = error
        finally:
            with self._lock:
                self.end(list(self.calls.values()), failure)

    async def _attempt(self, call: Call) -> None:
        with self._lock:
            self._end_forgotten()
            if not (calls := list(self.calls.values())):
                return
            self.outdated.clear()
            # From here on, the former stream must not change the answers: the request has their hashes.
            self._requested += 1
            body = f'{{"calls":[{",".join(each.encode() for each in calls)}]}}'.encode()
        request = Request("POST", self._feeds.path, body, HEADERS)
        try:
            await self._transport.attempt_with(call, functools.partial(self._open, request))
        except CallError as error:
            error.may_have_applied = False
            with self._lock:
                had_stream = self._stream is not None
                self._replace(None)
                # The former stream counted against the limit too.
                is_limit = error.reason == "LIMIT_REACHED"
                may_pass = error.retry or (is_limit and (had_stream or "retry-after" in error.problem))
                failed = [each for each in calls if not each.answer and not (may_pass and each.first.left())]
                self.end(failed, copy.copy(error))
            # The new calls may have been the cause, so the others try again.
            error.retry = may_pass or bool(failed) or (is_limit and call.has_grace())
            raise

    async def _open(self, request: Request, node: Node, token: str | None, deadline: float) -> None:
        exchange = await node.send(request, token, deadline)
        stream, number = EventStream(await exchange.checked()), self._requested
        with contextlib.ExitStack() as unless_started:
            unless_started.callback(exchange.close)
            index, answers = await _message(stream)
            with self._lock:
                if not self._ended.is_set():
                    changes = self._expand(answers)
                    self._runtime.spawn("statehouse live stream", lambda: self._follow(stream, number))
                    unless_started.pop_all()
                    # The former stream was open until now, so that the node could reuse its runs.
                    self._replace(stream)
                    self._answered = number
                    self._apply(index, changes)

    async def _follow(self, stream: EventStream, number: int) -> None:
        try:
            while True:
                index, answers = await _message(stream)
                with self._lock:
                    if number == self._requested:
                        self._apply(index, self._expand(answers))
        except (CallError, *NETWORK_ERRORS) as error:
            with self._lock:
                if self._stream is not stream:
                    return
                self._stream = None
                if number != self._requested:
                    return
                if isinstance(error, CallError) and not is_passing(error):
                    return self.end(list(self.calls.values()), error)
            self._transport.avoid(stream.node)
            await self._ended.wait(FIRST_BACKOFF_SECONDS)
            self.outdated.set()
        finally:
            stream.connection.close()

    def _replace(self, stream: EventStream | None) -> None:
        former, self._stream = self._stream, stream
        if former:
            former.connection.interrupt()

    def _expand(self, answers: dict[str, Answer]) -> dict[LiveCall, Answer]:
        """Applies all patches before any answer changes, so that a failure leaves those of one index."""
        calls = [call for call in self.calls.values() if call.id in answers]
        changes = {call: whole for call in calls if (whole := call.expand(answers[call.id]))}
        if len(changes) < len(calls):
            raise CallError("UNAVAILABLE", "a patch does not fit the last answer", retry=True)
        return changes

    def _apply(self, index: int, changes: dict[LiveCall, Answer]) -> None:
        self._index = index
        for call, answer in changes.items():
            if answer != call.answer:
                call.answer = answer
                call.notify()
        self._advanced.set()
        self._advanced = self._runtime.signal()
        self._end_forgotten()

    def _end_forgotten(self) -> None:
        self.end([call for call in self.calls.values() if not call.subscribers])


def _answer(sent: dict[str, Any]) -> Answer:
    if "data" in sent:
        data = base64.b64decode(sent["data"])
        body = gunzip(data) if sent.get("gzip") else data
        return Answer(sent["hash"], sent["status"], body, is_exact=True, base=sent.get("base"))
    body = base64.b64decode(sent["bytes"]) if "bytes" in sent else json.dumps(sent["body"]).encode()
    return Answer(sent["hash"], sent["status"], body)


async def _message(stream: EventStream) -> tuple[int, dict[str, Answer]]:
    """Returns the index of the next message, and its answers by their ids."""
    while b"data" not in (block := await stream.block(SILENCE_SECONDS)) or b"event" in block:
        pass
    try:
        message = json.loads(block[b"data"])
        return int(message["index"]), {each["id"]: _answer(each) for each in message["answers"]}
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise CallError("BAD_RESPONSE", f"cannot read the answers of live queries: {error!r}") from None

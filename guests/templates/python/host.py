"""Stands in for the host in tests: the modules that componentize-py would provide.

Call the machine with `apply` and `query`, which treat globals and refusals as a node does.
"""

import copy
import enum
import os
import re
import sys
import types
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Err(Exception):
    value: object


class Kind(enum.Enum):
    PUT = 0
    DELETE = 1


@dataclass
class Context:
    index: int = 1
    offset: int = 0
    time: int = 1_700_000_000_000
    revision: int = 2


@dataclass
class View:
    index: int = 1
    time: int = 1_700_000_000_000
    revision: int = 2


@dataclass
class LeaseEnd:
    lease: int
    keys: list[bytes]


@dataclass
class Refusal:
    code: int
    message: str


@dataclass
class Input_Created:
    value: bytes


@dataclass
class Input_Command:
    value: bytes


@dataclass
class Input_LeaseEnded:
    value: LeaseEnd


@dataclass
class Input_Upgraded:
    value: object


class Failure(enum.Enum):
    OUTBOX_FULL = 0
    TOO_LARGE = 1
    TOO_FAR = 2
    BAD_NAME = 3


class Status(enum.Enum):
    ANSWERED = 0
    REFUSED = 1
    FAILED = 2
    UNKNOWN_RECEIVER = 3
    DENIED = 4
    UNKNOWN = 5


@dataclass
class Outcome:
    id: int
    status: Status
    code: int
    body: bytes


@dataclass
class Timer:
    command: bytes
    at_ms: int
    interval_ms: int


@dataclass
class Message:
    machine: str
    command: bytes
    reply: bytes | None


@dataclass
class Webhook:
    destination: str
    body: bytes
    reply: bytes | None


@dataclass
class Request:
    method: str
    path: list[str]
    query: list[tuple[str, str]]
    headers: list[tuple[str, str]]
    body: bytes
    deadline_ms: int


@dataclass
class Response:
    headers: list[tuple[str, str]]
    is_cut: bool


@dataclass
class SentRequest:
    destination: str
    request: Request
    reply: bytes
    is_cancelled: bool = False


@dataclass
class Origin:
    """The source of the current command. A test sets a field to act as a timer, another machine or a reply."""

    timer: int | None = None
    sender: str | None = None
    outcome: Outcome | None = None
    response: Response | None = None


# What the machine has done, and what is left of its snapshot.
events: list[tuple[Kind, bytes, bytes]] = []
attached: dict[int, list[bytes]] = {}
store: dict[bytes, bytes] = {}
stream = bytearray()
# The timers, messages and webhooks, by id. Nothing fires or is delivered by itself.
outbox: dict[int, Timer | Message | Webhook | SentRequest] = {}
last_entry = 0
origin = Origin()
# The verdict that the first part of a query has granted, and the one that its second part has.
granted: bytes | None = None
verdict: bytes | None = None

# A stored machine is imported again for each call, since a node forgets its globals. Turn this off to patch it.
fresh_globals = True
behavior: Any = None


def grant(ttl_ms: int) -> int:
    lease = len(attached) + 1
    attached[lease] = []
    return lease


def read(limit: int) -> bytes:
    chunk = bytes(stream[:limit])
    del stream[:limit]
    return chunk


def enqueue(entry: Timer | Message | Webhook | SentRequest) -> int:
    global last_entry
    last_entry += 1
    outbox[last_entry] = entry
    return last_entry


def cancel(timer: int) -> bool:
    entry = outbox.get(timer)
    if isinstance(entry, SentRequest) and not entry.is_cancelled:
        outbox[timer] = SentRequest(entry.destination, entry.request, entry.reply, is_cancelled=True)
        return True
    is_timer = isinstance(entry, Timer)
    if is_timer:
        del outbox[timer]
    return is_timer


def grant_access(value: bytes) -> None:
    global granted
    if len(value) > 1024:
        raise ValueError(f"a verdict of {len(value)} bytes; the limit is 1 KiB")
    granted = value


def seal_cursor(scope: bytes, position: bytes) -> str:
    return f"{scope.hex()}-{position.hex()}"


def open_cursor(scope: bytes, cursor: str) -> bytes | None:
    sealed = re.fullmatch(f"{scope.hex()}-((?:[0-9a-f]{{2}})*)", cursor)
    return bytes.fromhex(sealed[1]) if sealed else None


def of_caller(value: object) -> object:
    if verdict is not None:
        raise RuntimeError("the second part of a query has no caller: put what it needs into the verdict")
    return value


def reset() -> None:
    global behavior, last_entry, origin
    behavior, last_entry, origin = None, 0, Origin()
    for kept in (events, attached, store, stream, outbox):
        kept.clear()


def apply(input: object, context: Context | None = None) -> bytes:
    """Applies an input. A refusal or crash undoes its rows, events, leases and entries."""
    return run(lambda: instance().apply(context or Context(), input), may_write=True)


def query(request: bytes, view: View | None = None) -> bytes:
    """Runs a query, and runs it again with the verdict if it has granted access."""
    global granted, verdict

    def part() -> bytes:
        return run(lambda: instance().query(view or View(), request), may_write=False)

    try:
        answer = part()
        verdict = granted
        return answer if verdict is None else part()
    finally:
        granted = verdict = None


def run(call: Callable[[], bytes | str], may_write: bool) -> bytes:
    global last_entry
    state: tuple[dict[Any, Any], ...] = (store, outbox, attached)
    before: tuple[dict[Any, Any], ...] = (dict(store), dict(outbox), copy.deepcopy(attached))
    event_count, entry_count = len(events), last_entry
    try:
        answer = call()
        if not may_write and (state != before or len(events) != event_count):
            raise RuntimeError("a query may not change the state: make it a command")
        return answer.encode() if isinstance(answer, str) else answer
    except BaseException:
        for entries, former in zip(state, before, strict=True):
            entries.clear()
            entries.update(former)
        del events[event_count:]
        last_entry = entry_count
        raise


def instance() -> Any:
    """Returns the machine's `Behavior`. A resident machine keeps its memory until `reset`."""
    global behavior
    if fresh_globals and (behavior is None or not hasattr(sys.modules.get("machine"), "Snapshot")):
        behavior = None
        forget_modules()
    if behavior is None:
        behavior = __import__("machine").Behavior()
    return behavior


def forget_modules() -> None:
    """Makes the next import of each module of the project run it again."""
    folder = os.path.dirname(__file__) + os.sep
    # A package without `__init__.py` has only a path, which needs its parent to be there still.
    for name, loaded in sorted(sys.modules.items(), reverse=True):
        members = getattr(loaded, "__dict__", {})
        file = members.get("__file__") or next(iter(members.get("__path__") or ()), "")
        is_test = name in (__name__, "__main__", "conftest") or name.startswith(("test_", "tests"))
        if file.startswith(folder) and "site-packages" not in file and not is_test:
            del sys.modules[name]


def module(name: str, **names: object) -> types.ModuleType:
    made = types.ModuleType(name)
    made.__dict__.update(names)
    sys.modules[name] = made
    return made


module("componentize_py_types", Err=Err)
types_ = module(
    "wit_world.imports.types",
    Context=Context,
    View=View,
    LeaseEnd=LeaseEnd,
    Refusal=Refusal,
    Input=object,
    Input_Created=Input_Created,
    Input_Command=Input_Command,
    Input_LeaseEnded=Input_LeaseEnded,
    Input_Upgraded=Input_Upgraded,
)
imports = module(
    "wit_world.imports",
    types=types_,
    events=types.SimpleNamespace(Kind=Kind, emit=lambda *event: events.append(event)),
    access=types.SimpleNamespace(grant_access=grant_access, current_verdict=lambda: verdict),
    cursors=types.SimpleNamespace(seal_cursor=seal_cursor, open_cursor=open_cursor),
    identity=types.SimpleNamespace(user=lambda: of_caller(None)),
    profile=types.SimpleNamespace(roles=lambda: of_caller([]), claims=lambda: of_caller("{}")),
    leases=types.SimpleNamespace(grant=grant, attach=lambda lease, key: attached[lease].append(key)),
    messages=types.SimpleNamespace(
        Failure=Failure,
        Status=Status,
        Outcome=Outcome,
        schedule=lambda command, at_ms, interval_ms: enqueue(Timer(command, at_ms, interval_ms)),
        cancel=cancel,
        send=lambda machine, command, reply: enqueue(Message(machine, command, reply)),
        post=lambda destination, body, reply: enqueue(Webhook(destination, body, reply)),
        current_timer=lambda: origin.timer,
        current_sender=lambda: origin.sender,
        current_outcome=lambda: origin.outcome,
    ),
    requests=types.SimpleNamespace(
        Failure=Failure,
        Request=Request,
        Response=Response,
        start=lambda destination, request, reply: enqueue(SentRequest(destination, request, reply)),
        current_response=lambda: origin.response,
    ),
    store=types.SimpleNamespace(get=store.get, set=store.__setitem__),
    snapshot_stream=types.SimpleNamespace(write=stream.extend, read=read),
)
exports = module("wit_world.exports", Behavior=object, Snapshot=object)
module("wit_world", imports=imports, exports=exports)

"""Stands in for the host in tests: the modules that componentize-py would provide. Import it before the machine."""

import enum
import itertools
import sys
import types
from dataclasses import dataclass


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
class Origin:
    """The source of the current command. A test sets a field to act as a timer, another machine or a reply."""

    timer: int | None = None
    sender: str | None = None
    outcome: Outcome | None = None


# What the machine has done, and what is left of its snapshot.
events: list[tuple[Kind, bytes, bytes]] = []
attached: dict[int, list[bytes]] = {}
store: dict[bytes, bytes] = {}
stream = bytearray()
# The timers, messages and webhooks, by id. Nothing fires or is delivered by itself.
outbox: dict[int, Timer | Message | Webhook] = {}
entry_ids = itertools.count(1)
origin = Origin()


def grant(ttl_ms: int) -> int:
    lease = len(attached) + 1
    attached[lease] = []
    return lease


def read(limit: int) -> bytes:
    chunk = bytes(stream[:limit])
    del stream[:limit]
    return chunk


def enqueue(entry: Timer | Message | Webhook) -> int:
    entry_id = next(entry_ids)
    outbox[entry_id] = entry
    return entry_id


def cancel(timer: int) -> bool:
    is_timer = isinstance(outbox.get(timer), Timer)
    if is_timer:
        del outbox[timer]
    return is_timer


def reset() -> None:
    global entry_ids, origin
    entry_ids, origin = itertools.count(1), Origin()
    for kept in (events, attached, store, stream, outbox):
        kept.clear()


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
    identity=types.SimpleNamespace(user=lambda: None),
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
    store=types.SimpleNamespace(get=store.get, set=store.__setitem__),
    snapshot_stream=types.SimpleNamespace(write=stream.extend, read=read),
)
exports = module("wit_world.exports", Behavior=object, Snapshot=object)
module("wit_world", imports=imports, exports=exports)

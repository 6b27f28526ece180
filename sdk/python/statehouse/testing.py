"""A host for tests: runs a machine in memory, with a clock that the test advances.

Arguments, answers, errors, events and rows pass through the codec, and the limits of `wit/machine.wit` apply.
Each call has fresh globals, the log's clock and the time zone UTC. Fuel and memory are not limited.
"""

import bisect
import json
import os
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from types import ModuleType
from typing import Any, Concatenate, Literal, NoReturn, ParamSpec, TypeVar, overload
from unittest.mock import patch

from . import clock, context, indexing, migration, order, progress, repeat, schema, sources
from .calls import Remote
from .codec import OWN, STRICT
from .context import Context, SharedContext, TooManyLeasesError, UnknownLeaseError, milliseconds
from .describe import describe
from .instance import Globals
from .keys import KEY_BYTES_MAX
from .machine import DESCRIBE, Function, Machine
from .migration import Migration
from .outbox import BadNameError, Messages, OutboxFullError, Outcome, Status, TooFarError, TooLargeError
from .progress import FailedRow, IndexBuild, IndexProgress
from .refusals import INDEX_NOT_READY, TYPED_ERROR, IndexNotReadyError, RefusedError
from .replay import RANDOM_HINT, Ending, Input, Recording, ReplayError, read_recording
from .table import Table
from .values import Event
from .web import Request, Response

__all__ = [
    "CrashError",
    "Emitted",
    "Entry",
    "FailedRow",
    "Host",
    "IndexBuild",
    "Migration",
    "RefusedError",
    "ReplayError",
]

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")
E = TypeVar("E")

COMMAND_BYTES_MAX = 2 << 20
CLAIMS_BYTES_MAX = 12 << 10
VALUE_BYTES_MAX = 4 << 20
WRITE_BYTES_MAX = 16 << 20
SCAN_BYTES = 1 << 20
EVENTS_MAX = 10_000
LEASE_CHANGES_MAX = 10_000
LEASE_ENDS_MAX = 100_000
"""Leases and timers that may be due at one instant, before the test host calls it an endless loop."""
OUTBOX_CHANGES_MAX = 10_000
PAYLOAD_BYTES_MAX = 1 << 20
RESPONSE_BYTES_MAX = 64 << 10
DELAY_MS_MAX = 3_650 * 24 * 3_600_000
PAUSE_MS_FIRST = 1_000
PAUSE_MS_MAX = 3_600_000
INDEX_PAUSE_MS_MAX = 60_000
ENTRY_OVERHEAD_BYTES = 100

# The defaults of a machine's settings.
_LEASES_MAX = 1_000_000
_OUTBOX_BYTES = 256 << 20
_DELIVERY_ATTEMPTS = 20

_AFTER_ALL_KEYS = b"\xff" * (KEY_BYTES_MAX + 1)
_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")


class CrashError(Exception):
    """The machine raised an exception that is no refusal, or broke a rule of the host. Nothing changed."""


class _Trap(BaseException):
    """Ends a call that broke a rule of the host."""


@dataclass(frozen=True)
class Emitted:
    """An event as a watcher sees it."""

    revision: int
    time_ms: int
    key: str
    event: Event


@dataclass(frozen=True)
class Entry:
    """A timer, message, webhook or reply in the outbox."""

    id: int
    kind: Literal["timer", "message", "webhook", "request", "reply"]
    payload: bytes
    """The command, or the body of a webhook."""
    target: str = ""
    """The receiver or the destination."""
    reply: bytes | None = None
    due_ms: int = 0
    """The time of the next attempt; for a failed entry, of its failure; for a request, of its deadline."""
    interval_ms: int = 0
    start_ms: int = 0
    """The time that the machine gave for a timer. Its ticks count from here."""
    attempts: int = 0
    """The attempts that have failed in a row."""
    reason: str = ""
    """Why the last attempt failed."""
    is_failed: bool = False
    """Whether it waits for an operator."""
    outcome: Outcome | None = None
    """The outcome that a reply carries."""
    created_ms: int = field(default=0, compare=False)
    request: Request | None = None
    is_cancelled: bool = False
    response: Response | None = None
    """The response that the reply of a request carries."""

    @property
    def size(self) -> int:
        """The bytes that it counts against `outbox_bytes`."""
        parts = (self.target, self.payload, self.reply or b"", self.outcome.body if self.outcome else b"")
        return ENTRY_OVERHEAD_BYTES + sum(map(len, parts))


@dataclass(frozen=True)
class _Origin:
    """The source of an input."""

    user: str | None = None
    sender: str | None = None
    timer: int | None = None
    outcome: Outcome | None = None
    roles: tuple[str, ...] = ()
    claims: str = "{}"
    response: Response | None = None
    verdict: bytes | None = None
    """For the second part of a query, which has no caller."""


@dataclass(frozen=True)
class _Lease:
    ttl_ms: int
    deadline_ms: int
    of_machine: bool
    retry_ms: int | None = None
    """For a lease whose end waits for an index, the time of the next attempt."""


@dataclass
class _State:
    rows: dict[bytes, bytes] = field(default_factory=dict)
    leases: dict[int, _Lease] = field(default_factory=dict)
    attached: dict[bytes, int] = field(default_factory=dict)
    last_lease: int = 0
    sorted_keys: list[bytes] | None = None
    outbox: dict[int, Entry] = field(default_factory=dict)
    outbox_bytes: int = 0
    last_entry: int = 0
    known: dict[bytes, bytes] | None = None
    """After a replay, the start and end of each span whose keys are absent unless they are in `rows`."""

    def known_until(self, start: bytes, end: bytes) -> bytes:
        """Returns the first key from `start` on that may exist without being in `rows`, or else `end`."""
        while self.known is not None and start < end:
            if start in self.known or start in self.rows:
                start = self.known.get(start, start + b"\0")
            elif ends := [high for low, high in self.known.items() if low <= start < high]:
                start = max(ends)
            else:
                return start
        return end

    def known_since(self, start: bytes, end: bytes) -> bytes:
        """Returns the lowest bound from which all rows up to `end` are known, but at least `start`."""
        while self.known is not None and start < end:
            if end.endswith(b"\0") and end[:-1] in self.rows:
                end = end[:-1]
            elif starts := [low for low, high in self.known.items() if low < end <= high]:
                end = min(starts)
            else:
                return end
        return start

    def set_entry(self, id: int, entry: Entry | None) -> None:
        if former := self.outbox.pop(id, None):
            self.outbox_bytes -= former.size
        if entry:
            self.outbox[id] = entry
            self.outbox_bytes += entry.size

    def keys_of(self, lease: int) -> list[bytes]:
        return sorted(key for key, holder in self.attached.items() if holder == lease)


class _Call:
    """The host's functions for one call, with its limits and an undo log."""

    def __init__(self, host: "Host", state: _State, origin: _Origin, may_write: bool) -> None:
        self.host = host
        self.state = state
        self.origin = origin
        self.may_write = may_write
        self.events: list[tuple[bytes, bytes]] = []
        self.trap: str | None = None
        self.granted: bytes | None = None
        self.write_bytes = 0
        self.lease_changes = 0
        self.outbox_changes = 0
        self.last_lease = state.last_lease
        self.last_entry = state.last_entry
        self.undo: list[tuple[dict[Any, Any], object, object]] = []

    def roll_back(self) -> None:
        for entries, key, value in reversed(self.undo):
            self._assign(entries, key, value)
        self.state.last_lease = self.last_lease
        self.state.last_entry = self.last_entry

    def _assign(self, entries: dict[Any, Any], key: Any, value: Any) -> None:
        if entries is self.state.outbox:
            self.state.set_entry(key, value)
            return
        if entries is self.state.rows and (keys := self.state.sorted_keys) is not None:
            if value is None and key in entries:
                del keys[bisect.bisect_left(keys, key)]
            elif value is not None and key not in entries:
                bisect.insort(keys, key)
        if value is None:
            entries.pop(key, None)
        else:
            entries[key] = value

    def _change(self, entries: dict[Any, Any], key: object, value: object) -> None:
        self.undo.append((entries, key, entries.get(key)))
        self._assign(entries, key, value)

    def _fail(self, reason: str) -> NoReturn:
        self.trap = reason
        raise _Trap(reason)

    def check(self, what: str, amount: int, limit: int) -> None:
        if amount > limit:
            self._fail(f"{what}: {amount}, and the limit is {limit}")

    def _check_key(self, key: bytes) -> None:
        if not key:
            self._fail("a key is empty")
        self.check("bytes of a key", len(key), KEY_BYTES_MAX)

    def _charge_write(self, size: int) -> None:
        if not self.may_write:
            self._fail("a query may not change the state: make it a @command")
        self.write_bytes += size
        self.check("bytes written by one input", self.write_bytes, WRITE_BYTES_MAX)

    def _charge_pair(self, key: bytes, value: bytes) -> None:
        self._check_key(key)
        self.check("bytes of a value", len(value), VALUE_BYTES_MAX)
        self._charge_write(len(key) + len(value))

    def _charge_lease_change(self) -> None:
        self._charge_write(0)
        self.lease_changes += 1
        self.check("lease changes of one input", self.lease_changes, LEASE_CHANGES_MAX)

    def _keys(self, start: bytes, end: bytes) -> list[bytes]:
        self.check("bytes of a bound", max(len(start), len(end)), KEY_BYTES_MAX + 1)
        if self.state.sorted_keys is None:
            self.state.sorted_keys = sorted(self.state.rows)
        keys = self.state.sorted_keys
        return keys[bisect.bisect_left(keys, start) : bisect.bisect_left(keys, end)]

    def _lease(self, lease: int) -> _Lease:
        found = self.state.leases.get(lease)
        if found is None or not (found.of_machine or self.host.time_ms < found.deadline_ms):
            raise UnknownLeaseError(f"the lease {lease} does not exist, or has ended")
        return found

    def get(self, key: bytes) -> bytes | None:
        self._check_key(key)
        # A module with an earlier library read none of these rows, and they may be absent.
        is_optional = key.startswith(
            (order.PREFIX, progress.KEY, migration.PROGRESS_KEY, migration.FORMER_PROGRESS_KEY)
        )
        if self.state.known_until(key, key + b"\0") == key and not is_optional:
            self._fail_unknown(f"the key {key!r:.200}")
        return self.state.rows.get(key)

    def _fail_unknown(self, subject: str) -> NoReturn:
        self._fail(f"the replay file lacks {subject}: write it with `statehouse machine replay --all-rows`")

    def _learn(self, start: bytes, end: bytes) -> None:
        if self.state.known is not None and end > self.state.known.get(start, start):
            self._change(self.state.known, start, end)

    def set(self, key: bytes, value: bytes) -> None:
        self._charge_pair(key, value)
        self._change(self.state.rows, key, value)

    def delete(self, key: bytes) -> None:
        self._charge_pair(key, b"")
        self._change(self.state.rows, key, None)
        self._learn(key, key + b"\0")

    def delete_span(self, start: bytes, end: bytes) -> None:
        self._charge_write(0)
        for key in self._keys(start, end):
            self.delete(key)
        self._learn(start, end)

    def scan(self, start: bytes, end: bytes, limit: int, backward: bool) -> list[tuple[bytes, bytes]]:
        # A scan ends early where a replay file's rows end. Only a scan that begins there fails.
        low = self.state.known_since(start, end) if backward else start
        high = end if backward else self.state.known_until(start, end)
        keys = self._keys(low, high)
        if not keys and (low, high) != (start, end):
            self._fail_unknown(
                f"the keys before {low!r:.200}" if backward else f"the keys from {high!r:.200}"
            )
        pairs, size = [], 0
        for key in keys[:: -1 if backward else 1]:
            pairs.append((key, self.state.rows[key]))
            size += len(key) + len(self.state.rows[key])
            if len(pairs) == limit or size >= SCAN_BYTES:
                break
        return pairs

    def emit(self, key: bytes, value: bytes) -> None:
        self._charge_pair(key, value)
        self.check("events of one input", len(self.events) + 1, EVENTS_MAX)
        self.events.append((key, value))

    def grant(self, ttl_ms: int, of_machine: bool = True) -> int:
        self._charge_lease_change()
        if len(self.state.leases) >= self.host.leases_max:
            raise TooManyLeasesError(f"the machine has {self.host.leases_max} leases, which is its limit")
        self.state.last_lease += 1
        lease = _Lease(ttl_ms, self.host.time_ms + ttl_ms, of_machine)
        self._change(self.state.leases, self.state.last_lease, lease)
        return self.state.last_lease

    def revoke(self, lease: int) -> None:
        self._charge_lease_change()
        self._lease(lease)
        self._change(self.state.leases, lease, None)
        for key in self.state.keys_of(lease):
            self._charge_write(len(key))
            self._change(self.state.attached, key, None)

    def attach(self, lease: int, key: bytes) -> None:
        self._charge_lease_change()
        self._check_key(key)
        self._lease(lease)
        self._change(self.state.attached, key, lease)

    def detach(self, key: bytes) -> None:
        self._charge_lease_change()
        self._check_key(key)
        self._change(self.state.attached, key, None)

    def remaining(self, lease: int) -> int:
        return max(0, self._lease(lease).deadline_ms - self.host.time_ms)

    def user(self) -> str | None:
        return self.origin.user

    def roles(self) -> list[str]:
        return list(self.origin.roles)

    def claims(self) -> str:
        return self.origin.claims

    def grant_access(self, verdict: bytes) -> None:
        self.granted = verdict

    def current_verdict(self) -> bytes | None:
        return self.origin.verdict

    def seal_cursor(self, scope: bytes, position: bytes) -> str:
        """Like a node's cursors, these open only in their own scope, but they are not encrypted."""
        return f"{scope.hex()}-{position.hex()}"

    def open_cursor(self, scope: bytes, cursor: str) -> bytes | None:
        sealed = re.fullmatch(f"{scope.hex()}-((?:[0-9a-f]{{2}})*)", cursor)
        return bytes.fromhex(sealed[1]) if sealed else None

    def messages(self) -> Messages:
        return self

    def _charge_outbox_change(self) -> None:
        self._charge_write(0)
        self.outbox_changes += 1
        self.check("outbox changes of one input", self.outbox_changes, OUTBOX_CHANGES_MAX)

    def _enqueue(self, entry: Entry) -> int:
        if (size := max(len(entry.payload), len(entry.reply or b""))) > PAYLOAD_BYTES_MAX:
            raise TooLargeError(size)
        if self.state.outbox_bytes + entry.size > self.host.outbox_bytes:
            raise OutboxFullError
        self._charge_write(entry.size)
        self.state.last_entry += 1
        now_ms = self.host.time_ms
        entry = replace(entry, id=self.state.last_entry, due_ms=max(entry.due_ms, now_ms), created_ms=now_ms)
        self._change(self.state.outbox, entry.id, entry)
        return entry.id

    def _deliver(self, entry: Entry) -> int:
        self._charge_outbox_change()
        if not _NAME.fullmatch(entry.target):
            raise BadNameError(entry.target)
        return self._enqueue(entry)

    def schedule(self, command: bytes, at_ms: int, interval_ms: int) -> int:
        self._charge_outbox_change()
        if max(at_ms - self.host.time_ms, interval_ms) > DELAY_MS_MAX:
            raise TooFarError(at_ms, interval_ms)
        return self._enqueue(
            Entry(0, "timer", command, due_ms=at_ms, interval_ms=interval_ms, start_ms=at_ms)
        )

    def cancel(self, timer: int) -> bool:
        self._charge_outbox_change()
        entry = self.state.outbox.get(timer)
        if entry and entry.request and not entry.is_cancelled:
            self._change(
                self.state.outbox, timer, replace(entry, due_ms=self.host.time_ms, is_cancelled=True)
            )
            return True
        if entry is None or entry.kind != "timer":
            return False
        self._change(self.state.outbox, timer, None)
        return True

    def send(self, machine: str, command: bytes, reply: bytes | None) -> int:
        return self._deliver(Entry(0, "message", command, machine, reply))

    def post(self, destination: str, body: bytes, reply: bytes | None) -> int:
        return self._deliver(Entry(0, "webhook", body, destination, reply))

    def request(self, destination: str, request: Request, reply: bytes) -> int:
        if request.deadline_ms > DELAY_MS_MAX:
            raise TooFarError(0, request.deadline_ms)
        due_ms = self.host.time_ms + request.deadline_ms
        return self._deliver(Entry(0, "request", request.body, destination, reply, due_ms, request=request))

    def current_response(self) -> Response | None:
        return self.origin.response

    def current_timer(self) -> int | None:
        return self.origin.timer

    def current_sender(self) -> str | None:
        return self.origin.sender

    def current_outcome(self) -> Outcome | None:
        return self.origin.outcome


class _Program(Machine):
    """A machine with the modules of its project, checked as by the build."""

    def __init__(self, module: ModuleType) -> None:
        super().__init__(module)
        self.modules = sources.modules_of(module)
        sources.check_portable(module, self.modules)
        found = Globals(self.modules)
        self.set_tables([*self.tables.values(), *found.tables])
        sources.check_look_ups(self.modules)
        found.replace(clock.replacement_of)


class Host:
    """Creates a machine from its module. `arguments` are those of its `@on_create` function."""

    user: str | None = None
    """The user of the following calls."""
    roles: Collection[str] = ()
    """The roles of their caller."""
    claims: dict[str, object]
    """The claims of their caller, as values of JSON."""
    fresh_globals = True
    """Whether a call's changes to globals are undone after it, since a node forgets them."""
    leases_max = _LEASES_MAX
    outbox_bytes = _OUTBOX_BYTES
    delivery_attempts = _DELIVERY_ATTEMPTS

    def __init__(
        self,
        module: ModuleType,
        arguments: Mapping[str, object] | None = None,
        *,
        user: str | None = None,
        roles: Collection[str] = (),
        claims: Mapping[str, object] | None = None,
        time_ms: int = 1_700_000_000_000,
        leases_max: int = _LEASES_MAX,
        outbox_bytes: int = _OUTBOX_BYTES,
        delivery_attempts: int = _DELIVERY_ATTEMPTS,
        fresh_globals: bool = True,
    ) -> None:
        self._load(module, time_ms)
        self.fresh_globals = fresh_globals
        self.user, self.roles, self.claims = user, roles, dict(claims or {})
        self.leases_max = leases_max
        self.outbox_bytes = outbox_bytes
        self.delivery_attempts = delivery_attempts
        machine, origin = self._machine, self._caller()
        data = _hook_arguments(machine.on_create, arguments)
        _typed(machine, lambda: self._run(machine, lambda ctx: machine.created(ctx, data, OWN), origin, True))

    def _load(self, module: ModuleType, time_ms: int) -> None:
        """Sets up a host whose machine has had no input."""
        self.claims = {}
        self.sender: str | None = None
        """The machine that sends the following commands as messages. With a `user`, it is `machine:NAME`."""
        self.events: list[Emitted] = []
        """All events so far."""
        self._time_ms = time_ms
        self._index = 0
        self._revision = 1
        self._state = _State()
        self._machine = machine = _Program(module)
        self._interface = describe(machine)
        for member in vars(module).values():
            if isinstance(member, Remote):
                member.prepare()

    @classmethod
    def replay(
        cls,
        module: ModuleType,
        path: str | os.PathLike[str],
        *,
        compare: bool = True,
        fresh_globals: bool = True,
    ) -> "Host":
        """Plays a file of `statehouse machine replay`, and returns the host with the resulting state.

        Raises `ReplayError` if an input crashes, or with `compare` if it ends differently than in production.
        """
        recording, host = read_recording(path), cls.__new__(cls)
        host._load(module, recording.time_ms)
        host.fresh_globals = fresh_globals
        host._restore(recording)
        for played in recording.inputs:
            if played.is_skipped:
                continue
            try:
                ending = Ending(host._play(played))
            except RefusedError as refused:
                ending = Ending(refused.message.encode(), refused.code)
            except CrashError as crash:
                raise ReplayError(f"{path}: {played} crashed: {crash}\n{RANDOM_HINT}") from crash.__cause__
            if compare and played.ending and not ending.matches(played.ending):
                raise ReplayError(
                    f"{path}: {played} had {played.ending} in production, and now has {ending}; "
                    f"if that is intended, pass `compare=False`. {RANDOM_HINT}"
                )
        return host

    def _restore(self, recording: Recording) -> None:
        state = self._state
        self._revision = recording.revision
        state.last_lease, state.last_entry = recording.last_lease, recording.last_entry
        state.rows = {key: value for key, value in recording.rows.items() if value is not None}
        state.known = {key: key + b"\0" for key, value in recording.rows.items() if value is None}
        for start, end in recording.spans:
            state.known[start] = max(_AFTER_ALL_KEYS if end is None else end, state.known.get(start, b""))
        for id, end_ms, keys in recording.leases:
            state.leases[id] = _Lease(0, end_ms, of_machine=True)
            state.attached.update(dict.fromkeys(keys, id))

    def _play(self, played: Input) -> bytes:
        machine, state = self._machine, self._state
        self._time_ms, self._index, self._revision = played.time_ms, played.index - 1, played.revision - 1
        if played.kind == "lease_ended":
            self._forget_lease(played.lease)
        # An earlier input of the file may have made the entry that this one ends.
        if entry := state.outbox.get(played.outcome.id if played.outcome else played.timer or 0):
            state.set_entry(entry.id, self._next_tick(entry, ""))
        steps: dict[str, Callable[[Context], bytes]] = {
            "command": lambda ctx: machine.apply(ctx, played.data),
            "lease_ended": lambda ctx: machine.lease_ended(ctx, played.lease, played.keys),
            "created": lambda ctx: machine.created(ctx, played.data),
            "upgraded": lambda ctx: machine.upgraded(ctx, played.previous, played.data),
        }
        origin = _Origin(
            played.user,
            played.sender,
            played.timer,
            played.outcome,
            played.roles,
            played.claims,
            played.response,
        )
        return self._run(machine, steps[played.kind], origin, True)

    @property
    def time_ms(self) -> int:
        """The log's clock, in milliseconds since 1970."""
        return self._time_ms

    @property
    def interface(self) -> str:
        """The machine's WIT."""
        return self._interface

    @property
    def outbox(self) -> list[Entry]:
        """The entries that wait or have failed, in the order of their ids."""
        return [entry for _, entry in sorted(self._state.outbox.items())]

    @overload
    def call(
        self, function: Callable[Concatenate[Context, P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    def call(
        self, function: Callable[Concatenate[SharedContext[Any], P], T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    def call(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    def call(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Calls a command or query without its context. Raises its `Refusal`, or `CrashError`."""
        machine = self._machine
        functions = [*machine.commands.values(), *machine.queries.values()]
        called = next((each for each in functions if each.body is function), None)
        if called is None:
            raise TypeError(f"{function!r} is not a command or query of {machine.module.__name__}")
        request = called.signature.request(called.name, args, kwargs)
        send = self._command if called.kind == "command" else self._query
        return called.answer.decode(_typed(machine, lambda: send(request, OWN)), OWN)

    def apply(self, command: bytes) -> bytes:
        """Applies the bytes of a command. Raises `RefusedError` or `CrashError`."""
        return self._command(command, STRICT)

    def _command(self, command: bytes, mode: int) -> bytes:
        if len(command) > COMMAND_BYTES_MAX:
            raise ValueError(f"the command has {len(command)} bytes; a node accepts {COMMAND_BYTES_MAX}")
        user = f"machine:{self.sender}" if self.sender and self.user else self.user
        return self._apply(command, _Origin(user, self.sender) if self.sender else self._caller(), mode)

    def _caller(self) -> _Origin:
        if isinstance(self.roles, str):
            raise TypeError(f"`roles` is a list of names: write [{self.roles!r}]")
        claims = json.dumps(self.claims, separators=(",", ":"), ensure_ascii=False)
        if (size := len(claims.encode())) > CLAIMS_BYTES_MAX:
            raise ValueError(f"the claims have {size} bytes; a node accepts {CLAIMS_BYTES_MAX}")
        return _Origin(self.user, roles=tuple(sorted(set(self.roles))), claims=claims)

    def _apply(self, command: bytes, origin: _Origin, mode: int = STRICT) -> bytes:
        return self._run(self._machine, lambda ctx: self._machine.apply(ctx, command, mode), origin, True)

    def query(self, request: bytes) -> bytes:
        """Answers the bytes of a query. Raises `RefusedError` or `CrashError`."""
        return self._query(request, STRICT)

    def _query(self, request: bytes, mode: int) -> bytes:
        if request == DESCRIBE:
            return self._interface.encode()
        if request == schema.REQUEST:
            return schema.describe_tables(self._machine)
        return self._run(
            self._machine, lambda ctx: self._machine.query(ctx, request, mode), self._caller(), False
        )

    def rows(self, table: Table[K, T]) -> dict[K, T]:
        """Returns the content of a table."""
        return self._read(lambda: dict(table.items()))

    def _read(self, read: Callable[[], T]) -> T:
        outer, context.current = context.current, _Call(self, self._state, _Origin(), may_write=False)
        try:
            return self._as_on_node(self._machine, read)
        except _Trap as trap:
            raise CrashError(str(trap)) from None
        finally:
            context.current = outer

    def upgrade(self, module: ModuleType, arguments: Mapping[str, object] | None = None) -> None:
        """Replaces the machine's module and keeps its state. After an exception the old module stays."""
        new = _Program(module)
        interface, data = describe(new), _hook_arguments(new.on_upgrade, arguments)
        origin = self._caller()
        _typed(new, lambda: self._run(new, lambda ctx: new.upgraded(ctx, "0" * 64, data, OWN), origin, True))
        self._machine, self._interface = new, interface

    @property
    def migrations(self) -> list[Migration]:
        """The progress of each table that has versions, as the query `$migrations` reports it."""
        return self._read(lambda: migration.status(self._machine.versioned))

    @property
    def index_builds(self) -> list[IndexBuild]:
        """The progress of each table that has an index or a count."""
        return self._read(lambda: IndexProgress.load().tables)

    def migrate(self, steps: int | None = None) -> list[Migration]:
        """Converts rows and builds indexes to the end, or for some steps, and returns `migrations`.

        The clock stands still, and no other timer fires. Raises `CrashError` if a step fails.
        """
        while steps != 0 and (timer := self._next_step()):
            self._fire(timer)
            if failed := self._state.outbox.get(timer.id):
                raise CrashError(f"a step of the conversion failed: {failed.reason}")
            steps = None if steps is None else steps - 1
        return self.migrations

    def _next_step(self) -> Entry | None:
        timers = (entry for entry in self._state.outbox.values() if entry.kind == "timer")
        steps = (migration.STEP_COMMAND, indexing.STEP_COMMAND)
        return next((timer for timer in timers if timer.payload in steps), None)

    def advance(self, seconds: float | timedelta) -> None:
        """Moves the clock forward, and on the way ends leases and fires timers, each at its time.

        If the `@on_lease_end` function fails, the clock stops there and the exception is raised. A timer or
        reply that fails raises nothing: as on a node, it stays in the `outbox` with its `reason`.
        A request that is cancelled or overdue ends as `UNKNOWN`.
        """
        until, ended = self._time_ms + milliseconds(seconds), 0
        while (due := self._next_due()) and due[0] <= until:
            due_ms, is_entry, id = due
            # A replay may leave leases and timers that are overdue.
            due_ms = max(due_ms, self._time_ms)
            ended = ended + 1 if due_ms == self._time_ms else 0
            if ended > LEASE_ENDS_MAX and is_entry:
                raise CrashError(f"{LEASE_ENDS_MAX} timers fired at once: does each set one of 0 s?")
            if ended > LEASE_ENDS_MAX:
                raise CrashError(f"{LEASE_ENDS_MAX} leases ended at once: does each end grant one of 0 s?")
            self._time_ms = due_ms
            if is_entry:
                self._fire(self._state.outbox[id])
            else:
                self._end(id)
        self._time_ms = until

    def _next_due(self) -> tuple[int, bool, int] | None:
        """Finds the first lease, timer or reply: its time, whether it is in the outbox, and its id."""
        leases = [
            (lease.retry_ms or lease.deadline_ms, False, id) for id, lease in self._state.leases.items()
        ]
        entries = [
            (entry.due_ms, True, id)
            for id, entry in self._state.outbox.items()
            if entry.kind in ("timer", "reply", "request") and not entry.is_failed
        ]
        return min(leases + entries, default=None)

    def end(
        self,
        id: int,
        status: Status,
        code: int = 0,
        body: bytes | str = b"",
        *,
        headers: Mapping[str, str] | None = None,
        is_cut: bool = False,
    ) -> None:
        """Ends a message, webhook or request with any outcome, and runs its reply."""
        sent = self._sent(id)
        if (headers or is_cut) and not sent.request:
            raise TypeError(f"the {sent.kind} {id} has no response: leave out `headers` and `is_cut`")
        if is_cut and status is Status.ANSWERED:
            raise ValueError("a cut response is never ANSWERED: use UNKNOWN")
        lowered = {name.lower(): value for name, value in (headers or {}).items()}
        response = Response(lowered, is_cut) if sent.request else None
        data = body.encode() if isinstance(body, str) else body
        outcome = Outcome(id, status, code, data[:RESPONSE_BYTES_MAX] if sent.kind == "webhook" else data)
        self._state.set_entry(id, None)
        if sent.reply is not None:
            reply = Entry(id, "reply", sent.reply, sent.target, outcome=outcome, response=response)
            self._fire(replace(reply, created_ms=sent.created_ms))
        elif status is Status.REFUSED:
            self._state.set_entry(id, self._failed(sent, _refusal_reason(code, outcome.text)))
        elif status is not Status.ANSWERED:
            self._state.set_entry(id, self._failed(sent, outcome.text))

    def answer(self, id: int, remote: Remote[..., T, Any], answer: T) -> None:
        """Ends a message with the answer of its command, and runs its reply."""
        self._check_message(id, remote)
        self.end(id, Status.ANSWERED, 0, remote.signature.answer.write(answer))

    def refuse(self, id: int, remote: Remote[..., Any, E], error: E) -> None:
        """Ends a message with the typed error of its command, and runs its reply."""
        self._check_message(id, remote)
        self.end(id, Status.REFUSED, TYPED_ERROR, remote.error_codec.write(error))

    def _sent(self, id: int) -> Entry:
        entry = self._state.outbox.get(id)
        if entry is None or entry.kind in ("timer", "reply") or entry.is_failed:
            raise LookupError(f"no message or webhook with the id {id} is waiting: see `outbox`")
        return entry

    def _check_message(self, id: int, remote: Remote[..., Any, Any]) -> None:
        sent = self._sent(id)
        if sent.kind != "message" or not sent.payload.startswith(f'{{"{remote.name}":'.encode()):
            raise TypeError(f"the {sent.kind} {id} is not a call of {remote.name}: {sent.payload!r:.60}")

    def _fire(self, entry: Entry) -> None:
        """Applies a timer or reply, and keeps it if it repeats or fails. Ends an overdue request."""
        if entry.request:
            why = "the request was cancelled" if entry.is_cancelled else "the deadline has passed"
            self.end(entry.id, Status.UNKNOWN, body=why)
            return
        # A repeating timer stays stored, so that its command can cancel it.
        if not entry.interval_ms:
            self._state.set_entry(entry.id, None)
        origin = _Origin(
            timer=None if entry.outcome else entry.id, outcome=entry.outcome, response=entry.response
        )
        try:
            self._apply(entry.payload, origin)
        except RefusedError as refused:
            reason = _refusal_reason(refused.code, refused.message)
            kept = self._next_tick(entry, reason) or self._failed(entry, reason)
            if refused.code == INDEX_NOT_READY:
                since_ms = kept.due_ms - entry.interval_ms if entry.interval_ms else entry.start_ms
                kept = replace(
                    entry, due_ms=self._next_attempt_ms(max(since_ms, entry.created_ms)), reason=reason
                )
            self._state.set_entry(entry.id, kept)
        except CrashError as crash:
            self._state.set_entry(entry.id, self._after_crash(entry, f"the command crashed: {crash}"))
        else:
            if entry.id in self._state.outbox:
                self._state.set_entry(entry.id, self._next_tick(entry, ""))

    def _next_attempt_ms(self, since_ms: int) -> int:
        """When an input runs again that has waited for an index since this time."""
        return self._time_ms + min(max((self._time_ms - since_ms) // 4, PAUSE_MS_FIRST), INDEX_PAUSE_MS_MAX)

    def _next_tick(self, timer: Entry, reason: str) -> Entry | None:
        if not timer.interval_ms:
            return None
        ticks = (self._time_ms - timer.start_ms) // timer.interval_ms + 1
        return replace(timer, due_ms=timer.start_ms + ticks * timer.interval_ms, attempts=0, reason=reason)

    def _after_crash(self, entry: Entry, reason: str) -> Entry:
        if entry.attempts + 1 >= self.delivery_attempts:
            return self._failed(entry, reason)
        pause_ms = min(PAUSE_MS_FIRST << entry.attempts, PAUSE_MS_MAX)
        return replace(entry, due_ms=self._time_ms + pause_ms, attempts=entry.attempts + 1, reason=reason)

    def _failed(self, entry: Entry, reason: str) -> Entry:
        return replace(
            entry, due_ms=self._time_ms, attempts=entry.attempts + 1, reason=reason, is_failed=True
        )

    def grant(self, seconds: float | timedelta) -> int:
        """Grants a lease as a client does."""
        call = _Call(self, self._state, _Origin(), may_write=True)
        return call.grant(milliseconds(seconds), of_machine=False)

    def renew(self, lease: int) -> None:
        """Renews a client's lease."""
        ttl_ms = self._client_lease(lease).ttl_ms
        self._state.leases[lease] = _Lease(ttl_ms, self._time_ms + ttl_ms, of_machine=False)

    def revoke(self, lease: int) -> None:
        """Ends a client's lease, which calls the `@on_lease_end` function."""
        self._client_lease(lease)
        self._end(lease)

    def _client_lease(self, lease: int) -> _Lease:
        found = self._state.leases.get(lease)
        if found is None or found.of_machine or found.retry_ms:
            raise UnknownLeaseError(f"the lease {lease} does not exist, has ended, or is the machine's own")
        return found

    def _forget_lease(self, lease: int) -> list[bytes]:
        keys = self._state.keys_of(lease)
        self._state.leases.pop(lease, None)
        for key in keys:
            del self._state.attached[key]
        return keys

    def _end(self, lease: int) -> None:
        machine, ended, keys = self._machine, self._state.leases[lease], self._forget_lease(lease)
        try:
            _typed(
                machine,
                lambda: self._run(
                    machine, lambda ctx: machine.lease_ended(ctx, lease, keys), _Origin(), True
                ),
            )
        except IndexNotReadyError:
            end_ms = min(ended.deadline_ms, self._time_ms)
            self._state.leases[lease] = replace(
                ended, deadline_ms=end_ms, retry_ms=self._next_attempt_ms(end_ms)
            )
            self._state.attached.update(dict.fromkeys(keys, lease))

    def _as_on_node(
        self,
        machine: _Program,
        run: Callable[[], T],
        check: Callable[[Globals, Callable[[], T]], T] | None = None,
    ) -> T:
        with clock.set_to(self._time_ms), patch.object(context, "tables", machine.tables):
            if not self.fresh_globals:
                return run()
            before = Globals(machine.modules)
            return before.restore_after(lambda: check(before, run) if check else run())

    def _run(
        self, machine: _Program, step: Callable[[Context], bytes], origin: _Origin, may_write: bool
    ) -> bytes:
        call = _Call(self, self._state, origin, may_write)
        self._index += may_write
        outer, context.current = context.current, call
        try:
            ctx = machine.context_class(machine.event, self._index, self._time_ms, self._revision + may_write)
            answer = self._as_on_node(machine, lambda: step(ctx), repeat.run_checked if may_write else None)
            call.check("bytes of an answer", len(answer), VALUE_BYTES_MAX)
            if call.trap:  # On a node, the machine cannot catch it.
                raise _Trap(call.trap)
        except BaseException as error:
            call.roll_back()
            if isinstance(error, KeyboardInterrupt) or (isinstance(error, RefusedError) and not call.trap):
                raise
            raise CrashError(call.trap or f"{type(error).__name__}: {error}") from error
        finally:
            context.current = outer
        if call.granted is not None:
            return self._run(machine, step, _Origin(verdict=call.granted), False)
        if call.events and machine.event:
            self._revision += 1
            for key, value in call.events:
                event = machine.event.decode(value, OWN)
                self.events.append(Emitted(self._revision, self._time_ms, key.decode(), event))
        return answer


def _refusal_reason(code: int, message: str) -> str:
    return f"refused with code {code}: {message}"


def _hook_arguments(hook: Function | None, arguments: Mapping[str, object] | None) -> bytes:
    if hook is None and arguments:
        raise TypeError(f"the machine has no hook that takes {', '.join(arguments)}")
    return hook.signature.arguments((), arguments or {}).encode() if hook else b""


def _typed(machine: Machine, run: Callable[[], bytes]) -> bytes:
    """Raises a typed error as the `Refusal` that its JSON decodes to."""
    try:
        return run()
    except RefusedError as refused:
        if refused.code != TYPED_ERROR or machine.failure is None:
            raise
        raise machine.failure.decode(refused.message.encode(), OWN) from refused.__cause__

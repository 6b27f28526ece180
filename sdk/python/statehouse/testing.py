"""A host for tests: runs a machine in memory, with a clock that the test advances.

Arguments, answers, errors, events and rows pass through the codec, and the limits of `wit/machine.wit` apply.
Fuel and memory are not limited, and globals are not reset between commands.
"""

import bisect
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from types import ModuleType
from typing import Any, Concatenate, NoReturn, ParamSpec, TypeVar, overload

from . import context
from .codec import STRICT
from .context import Context, TooManyLeasesError, UnknownLeaseError, milliseconds
from .describe import describe
from .machine import DESCRIBE, TYPED_ERROR, Function, Machine, RefusedError
from .table import Table
from .values import Event

__all__ = ["CrashError", "Emitted", "Host", "RefusedError"]

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")

COMMAND_BYTES_MAX = 2 << 20
KEY_BYTES_MAX = 64 << 10
VALUE_BYTES_MAX = 4 << 20
WRITE_BYTES_MAX = 16 << 20
SCAN_BYTES = 1 << 20
EVENTS_MAX = 10_000
LEASE_CHANGES_MAX = 10_000
LEASE_ENDS_MAX = 100_000
"""Leases that may end without the clock moving, before the test host calls it an endless loop."""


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
class _Lease:
    ttl_ms: int
    deadline_ms: int
    of_machine: bool


@dataclass
class _State:
    rows: dict[bytes, bytes] = field(default_factory=dict)
    leases: dict[int, _Lease] = field(default_factory=dict)
    attached: dict[bytes, int] = field(default_factory=dict)
    last_lease: int = 0
    sorted_keys: list[bytes] | None = None

    def keys_of(self, lease: int) -> list[bytes]:
        return sorted(key for key, holder in self.attached.items() if holder == lease)


class _Call:
    """The host's functions for one call, with its limits and an undo log."""

    def __init__(self, host: "Host", state: _State, user: str | None, may_write: bool) -> None:
        self.host = host
        self.state = state
        self.caller = user
        self.may_write = may_write
        self.events: list[tuple[bytes, bytes]] = []
        self.trap: str | None = None
        self.write_bytes = 0
        self.lease_changes = 0
        self.last_lease = state.last_lease
        self.undo: list[tuple[dict[Any, Any], object, object]] = []

    def roll_back(self) -> None:
        for entries, key, value in reversed(self.undo):
            self._assign(entries, key, value)
        self.state.last_lease = self.last_lease

    def _assign(self, entries: dict[Any, Any], key: object, value: object) -> None:
        if entries is self.state.rows and (value is None or key not in entries):
            self.state.sorted_keys = None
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
        return self.state.rows.get(key)

    def set(self, key: bytes, value: bytes) -> None:
        self._charge_pair(key, value)
        self._change(self.state.rows, key, value)

    def delete(self, key: bytes) -> None:
        self._charge_pair(key, b"")
        self._change(self.state.rows, key, None)

    def delete_span(self, start: bytes, end: bytes) -> None:
        self._charge_write(0)
        for key in self._keys(start, end):
            self.delete(key)

    def scan(self, start: bytes, end: bytes, limit: int, backward: bool) -> list[tuple[bytes, bytes]]:
        pairs, size = [], 0
        for key in self._keys(start, end)[:: -1 if backward else 1]:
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
        return self.caller


class Host:
    """Creates a machine from its module. `arguments` are those of its `@on_create` function."""

    def __init__(
        self,
        module: ModuleType,
        arguments: Mapping[str, object] | None = None,
        *,
        user: str | None = None,
        time_ms: int = 1_700_000_000_000,
        leases_max: int = 1_000_000,
    ) -> None:
        self.user = user
        """The user of the following calls."""
        self.leases_max = leases_max
        self.events: list[Emitted] = []
        """All events so far."""
        self._time_ms = time_ms
        self._index = 0
        self._revision = 1
        self._state = _State()
        self._machine = machine = Machine(module)
        self._interface = describe(machine)
        data = _hook_arguments(machine.on_create, arguments)
        _typed(machine, lambda: self._run(machine, lambda ctx: machine.created(ctx, data), user, True))

    @property
    def time_ms(self) -> int:
        """The log's clock, in milliseconds since 1970."""
        return self._time_ms

    @property
    def interface(self) -> str:
        """The machine's WIT."""
        return self._interface

    @overload
    def call(
        self, function: Callable[Concatenate[Context, P], T], /, *args: P.args, **kwargs: P.kwargs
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
        request = f'{{"{called.name}":{_arguments(called, args, kwargs)}}}'.encode()
        send = self.apply if called.kind == "command" else self.query
        return called.answer.decode(_typed(machine, lambda: send(request)), STRICT)

    def apply(self, command: bytes) -> bytes:
        """Applies the bytes of a command. Raises `RefusedError` or `CrashError`."""
        if len(command) > COMMAND_BYTES_MAX:
            raise ValueError(f"the command has {len(command)} bytes; a node accepts {COMMAND_BYTES_MAX}")
        return self._run(self._machine, lambda ctx: self._machine.apply(ctx, command), self.user, True)

    def query(self, request: bytes) -> bytes:
        """Answers the bytes of a query. Raises `RefusedError` or `CrashError`."""
        if request == DESCRIBE:
            return self._interface.encode()
        return self._run(self._machine, lambda ctx: self._machine.query(ctx, request), self.user, False)

    def rows(self, table: Table[K, T]) -> dict[K, T]:
        """Returns the content of a table."""
        outer, context.current = context.current, _Call(self, self._state, None, may_write=False)
        try:
            return dict(table.items())
        finally:
            context.current = outer

    def upgrade(self, module: ModuleType, arguments: Mapping[str, object] | None = None) -> None:
        """Replaces the machine's module and keeps its state. After an exception the old module stays."""
        new = Machine(module)
        interface, data = describe(new), _hook_arguments(new.on_upgrade, arguments)
        _typed(new, lambda: self._run(new, lambda ctx: new.upgraded(ctx, "0" * 64, data), self.user, True))
        self._machine, self._interface = new, interface

    def advance(self, seconds: float | timedelta) -> None:
        """Moves the clock forward, and ends each lease that is due at its deadline.

        If the `@on_lease_end` function fails, the clock stops there and the exception is raised.
        """
        until, leases, ended = self._time_ms + milliseconds(seconds), self._state.leases, 0
        while leases:
            deadline, lease = min((each.deadline_ms, lease) for lease, each in leases.items())
            if deadline > until:
                break
            ended = ended + 1 if deadline == self._time_ms else 0
            if ended > LEASE_ENDS_MAX:
                raise CrashError(f"{LEASE_ENDS_MAX} leases ended at once: does each end grant one of 0 s?")
            self._time_ms = deadline
            self._end(lease)
        self._time_ms = until

    def grant(self, seconds: float | timedelta) -> int:
        """Grants a lease as a client does."""
        return _Call(self, self._state, None, may_write=True).grant(milliseconds(seconds), of_machine=False)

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
        if found is None or found.of_machine:
            raise UnknownLeaseError(f"the lease {lease} does not exist, has ended, or is the machine's own")
        return found

    def _end(self, lease: int) -> None:
        machine, keys = self._machine, self._state.keys_of(lease)
        del self._state.leases[lease]
        for key in keys:
            del self._state.attached[key]
        _typed(
            machine, lambda: self._run(machine, lambda ctx: machine.lease_ended(ctx, lease, keys), None, True)
        )

    def _run(
        self, machine: Machine, step: Callable[[Context], bytes], user: str | None, may_write: bool
    ) -> bytes:
        call = _Call(self, self._state, user, may_write)
        self._index += may_write
        outer, context.current = context.current, call
        try:
            answer = step(Context(machine.event, self._index, self._time_ms, self._revision + may_write))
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
        if call.events and machine.event:
            self._revision += 1
            for key, value in call.events:
                event = machine.event.decode(value, STRICT)
                self.events.append(Emitted(self._revision, self._time_ms, key.decode(), event))
        return answer


def _arguments(function: Function, args: Iterable[object], kwargs: Mapping[str, object]) -> str:
    return function.parameters.write(function.signature.bind(*args, **kwargs).arguments.get)


def _hook_arguments(hook: Function | None, arguments: Mapping[str, object] | None) -> bytes:
    if hook is None and arguments:
        raise TypeError(f"the machine has no hook that takes {', '.join(arguments)}")
    return _arguments(hook, (), arguments or {}).encode() if hook else b""


def _typed(machine: Machine, run: Callable[[], bytes]) -> bytes:
    """Raises a typed error as the `Refusal` that its JSON decodes to."""
    try:
        return run()
    except RefusedError as refused:
        if refused.code != TYPED_ERROR or machine.failure is None:
            raise
        raise machine.failure.decode(refused.message.encode(), STRICT) from refused.__cause__

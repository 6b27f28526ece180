"""The call under way: its time and user, and the host's functions."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Protocol

from .codec import STRING, IntegerCodec, VariantCodec
from .values import Event

_EPOCH = datetime.fromtimestamp(0, UTC)
_U64 = IntegerCodec("u64")


class UnknownLeaseError(LookupError):
    """The lease does not exist, or has ended."""


class TooManyLeasesError(RuntimeError):
    """The machine or the user has reached the limit on leases."""


class Imports(Protocol):
    """The host's functions of `wit/machine.wit`. A node provides them, and so does the test host."""

    def get(self, key: bytes, /) -> bytes | None: ...
    def set(self, key: bytes, value: bytes, /) -> None: ...
    def delete(self, key: bytes, /) -> None: ...
    def delete_span(self, start: bytes, end: bytes, /) -> None: ...
    def scan(
        self, start: bytes, end: bytes, limit: int, backward: bool, /
    ) -> Sequence[tuple[bytes, bytes]]: ...
    def emit(self, key: bytes, value: bytes, /) -> None: ...
    def grant(self, ttl_ms: int, /) -> int: ...
    def revoke(self, lease: int, /) -> None: ...
    def attach(self, lease: int, key: bytes, /) -> None: ...
    def detach(self, key: bytes, /) -> None: ...
    def remaining(self, lease: int, /) -> int: ...
    def user(self) -> str | None: ...


current: Imports | None = None
"""The host of the call under way."""


def imports() -> Imports:
    """Returns the host of the call under way."""
    if current is None:
        raise RuntimeError(
            "the machine's state is available only in a command, query or hook: "
            "set it up in an @on_create function, and in tests use Host.call or Host.rows"
        )
    return current


def milliseconds(seconds: float | timedelta) -> int:
    """Converts a duration."""
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if not 0 <= seconds * 1000 <= _U64.max:
        raise ValueError(f"{seconds} seconds is not a duration from 0 to {_U64.max} ms")
    return round(seconds * 1000)


class Context:
    """The optional first parameter of a command, query or hook. In a query, every change is a crash."""

    __slots__ = ("_events", "index", "previous_module", "revision", "time_ms")

    def __init__(self, events: VariantCodec | None, index: int, time_ms: int, revision: int) -> None:
        self._events = events
        self.index = index
        """The position in the machine's log."""
        self.time_ms = time_ms
        """The log's clock, in milliseconds since 1970. It stands still during a call."""
        self.revision = revision
        """The revision that this command's events get; in a query, that of the last events."""
        self.previous_module: str | None = None
        """During an upgrade, the digest of the module that is replaced."""

    @property
    def now(self) -> datetime:
        """The log's clock, in UTC."""
        return _EPOCH + timedelta(milliseconds=self.time_ms)

    @property
    def user(self) -> str | None:
        """The caller. There is none in a cluster without users, and when a lease ends."""
        return imports().user()

    def emit(self, event: Event, key: str | None = None) -> None:
        """Sends an event to watchers, which select by key. A missing or empty key is the case's name."""
        if self._events is None or type(event) not in self._events.by_class:
            raise TypeError(
                f"{type(event).__name__} is not an event of this machine: "
                "derive it from Event, and define or import it in machine.py"
            )
        text = self._events.by_class[type(event)].name if key in (None, "") else key
        imports().emit(_key(text), self._events.write(event).encode())

    def grant(self, seconds: float | timedelta) -> int:
        """Starts a lease, whose end calls the `@on_lease_end` function. Raises `TooManyLeasesError`."""
        return imports().grant(milliseconds(seconds))

    def revoke(self, lease: int) -> None:
        """Ends a lease without calling the `@on_lease_end` function. Raises `UnknownLeaseError`."""
        imports().revoke(_U64.check(lease))

    def attach(self, lease: int, key: str) -> None:
        """Attaches a key to a lease, and detaches it from any other. Raises `UnknownLeaseError`."""
        imports().attach(_U64.check(lease), _key(key))

    def detach(self, key: str) -> None:
        """Detaches a key from its lease, if it has one."""
        imports().detach(_key(key))

    def remaining(self, lease: int) -> float | None:
        """Returns the seconds that a lease has left, or `None` if it has ended."""
        try:
            return imports().remaining(_U64.check(lease)) / 1000
        except UnknownLeaseError:
            return None


def _key(text: object) -> bytes:
    return STRING.check(text).encode()

"""The call under way: its time and user, and the host's functions."""

import dataclasses
import functools
import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from .codec import STRING, IntegerCodec, VariantCodec
from .everyday import BY_CLASS_NAME
from .hints import codec_of
from .outbox import Call, Messages, Outcome, RemoteCall
from .values import Event, Variant
from .web import FORM_TYPE, Pairs, Request, Response, encode_form, pairs_of, text_of

if TYPE_CHECKING:
    from .table import Table

V = TypeVar("V")
V_co = TypeVar("V_co", covariant=True)

_EPOCH = datetime.fromtimestamp(0, UTC)
_MILLISECOND = timedelta(milliseconds=1)
_U64 = IntegerCodec("u64")


class UnknownLeaseError(LookupError):
    """The lease does not exist, or has ended."""


class TooManyLeasesError(RuntimeError):
    """The machine or the user has reached the limit on leases."""


class NoMessagesError(RuntimeError):
    """The component was built without timers, messages and webhooks."""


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
    def roles(self) -> list[str]: ...
    def claims(self) -> str: ...
    def messages(self) -> Messages: ...
    def grant_access(self, verdict: bytes, /) -> None: ...
    def current_verdict(self) -> bytes | None: ...
    def seal_cursor(self, scope: bytes, position: bytes, /) -> str: ...
    def open_cursor(self, scope: bytes, cursor: str, /) -> bytes | None: ...


current: Imports | None = None
"""The host of the call under way."""
tables: "Mapping[str, Table[Any, Any]]" = {}
"""The described tables of its machine, by their stored names."""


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
        return _datetime_at(self.time_ms)

    def is_before(self, time: datetime | int) -> bool:
        """Whether the log's clock is before a time. An `int` counts milliseconds since 1970.

        A node may reuse a query's answer until then, but never after a use of `now` or `time_ms`.
        """
        return self._is_before(_time_ms(time) if isinstance(time, datetime) else _U64.check(time))

    def _is_before(self, time_ms: int) -> bool:
        return self.time_ms < time_ms

    def with_access(self, verdict: V | None) -> "SharedContext[V]":
        """Returns the context for a direct call of a query with an access function."""
        return SharedContext(self, verdict)

    @property
    def user(self) -> str | None:
        """The caller, unless it is anonymous or the input is a lease's end, a timer or a reply."""
        return imports().user()

    @property
    def roles(self) -> list[str]:
        """The names of the caller's roles, sorted."""
        return imports().roles()

    @property
    def claims(self) -> dict[str, Any]:
        """The claims of an end user's token that the operator has listed. Other callers have none."""
        claims: dict[str, Any] = json.loads(imports().claims())
        return claims

    @property
    def sender(self) -> str | None:
        """The name of the machine that sent this command as a message."""
        return imports().messages().current_sender()

    @property
    def timer(self) -> int | None:
        """The id of the timer that sent this command."""
        return imports().messages().current_timer()

    @property
    def outcome(self) -> Outcome | None:
        """In a reply, the outcome of its message, webhook or request."""
        return imports().messages().current_outcome()

    @property
    def response(self) -> Response | None:
        """In the reply of a request, the response's headers, and whether it was cut."""
        return imports().messages().current_response()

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

    def after(self, seconds: float | timedelta, call: Call) -> int:
        """Sets a timer that fires once after a delay, and returns its id. Raises `OutboxError`."""
        return _schedule(call, self.time_ms + milliseconds(seconds), 0)

    def at(self, time: datetime, call: Call) -> int:
        """Sets a timer that fires once at a time, or at once if that has passed. Raises `OutboxError`."""
        return _schedule(call, _time_ms(time), 0)

    def every(self, seconds: float | timedelta, call: Call) -> int:
        """Sets a timer that fires after each interval, until it is cancelled. Raises `OutboxError`."""
        interval_ms = milliseconds(seconds)
        if interval_ms == 0:
            raise ValueError(f"the interval {seconds} is too short: use at least 1 ms")
        return _schedule(call, self.time_ms + interval_ms, interval_ms)

    def cancel(self, timer: int) -> bool:
        """Deletes a timer, or ends a request, whose reply still runs. Returns `False` if none waits."""
        return imports().messages().cancel(_U64.check(timer))

    def send(self, machine: str, call: RemoteCall, reply: Call | None = None) -> int:
        """Sends a command to a machine, exactly once and in order, and returns the message's id.

        This machine receives `reply` with the outcome. Raises `OutboxError`.
        """
        if not isinstance(call, RemoteCall):
            raise TypeError(f"a message is a call of a @remote function, not {call!r:.60}")
        return imports().messages().send(STRING.check(machine), call.command, _reply(reply))

    def post(self, destination: str, value: object, reply: Call | None = None) -> int:
        """Posts a value as JSON to a destination, and returns the webhook's id.

        A dataclass or a case of a `Variant` has the encoding of interfaces. Any other value, such as a
        `dict`, has that of `json.dumps`, with everyday types as in interfaces. Raises `OutboxError`.
        """
        return self.post_raw(destination, _json(value), reply)

    def post_raw(self, destination: str, body: bytes | str, reply: Call | None = None) -> int:
        """Like `post`, with exactly this body. Text is sent as UTF-8."""
        if not isinstance(body, bytes | str):
            raise TypeError(f"post_raw takes bytes or str, not {body!r:.60}: use `post` for JSON")
        data = body.encode() if isinstance(body, str) else bytes(body)
        return imports().messages().post(STRING.check(destination), data, _reply(reply))

    def request(
        self,
        destination: str,
        method: str,
        path: list[str] | list[str | int] | tuple[str | int, ...] = (),
        *,
        reply: Call,
        query: Pairs = (),
        headers: Pairs = (),
        json: object = None,
        form: Pairs | None = None,
        body: bytes | str | None = None,
        deadline: float | timedelta = 60,
    ) -> int:
        """Sends an HTTP request below a destination, and returns its id. Raises `OutboxError`.

        It is repeated until it gets a final response, for at most `deadline` seconds. Then this machine
        receives `reply`. `path` has the segments, and `json` is encoded as by `post`.
        """
        if not isinstance(path, list | tuple):
            raise TypeError(f"a path is a list of segments, as in ['items', id], not {path!r:.60}")
        fields = pairs_of(headers)
        if form is not None and all(name.lower() != "content-type" for name, _ in fields):
            fields.append(("content-type", FORM_TYPE))
        segments, data = [text_of(segment) for segment in path], _body(json, form, body)
        request = Request(text_of(method), segments, pairs_of(query), fields, data, milliseconds(deadline))
        return imports().messages().request(STRING.check(destination), request, _command(reply))


class SharedContext(Generic[V_co]):
    """The first parameter of a query with an access function. It has the verdict instead of the caller."""

    __slots__ = ("_context", "_is_taken", "_query", "access")

    def __init__(self, context: Context, verdict: Any, query: str = "") -> None:
        self._context = context
        self._query = query
        # Whether a query runs with it already.
        self._is_taken = False
        self.access: V_co = verdict
        """The result of the access function."""

    @property
    def index(self) -> int:
        """The position in the machine's log."""
        return self._context.index

    @property
    def revision(self) -> int:
        """The revision of the last events."""
        return self._context.revision

    @property
    def time_ms(self) -> int:
        """The log's clock, in milliseconds since 1970."""
        return self._context.time_ms

    @property
    def now(self) -> datetime:
        """The log's clock, in UTC."""
        return self._context.now

    def is_before(self, time: datetime | int) -> bool:
        """Whether the log's clock is before a time. An `int` counts milliseconds since 1970."""
        return self._context.is_before(time)

    def remaining(self, lease: int) -> float | None:
        """Returns the seconds that a lease has left, or `None` if it has ended."""
        return self._context.remaining(lease)

    def with_access(self, verdict: V | None) -> "SharedContext[V]":
        """Returns the context for a direct call of a query with an access function."""
        return SharedContext(self._context, verdict)

    # Type checkers would accept any attribute.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name not in ("user", "roles", "claims"):
                raise AttributeError(f"'SharedContext' object has no attribute {name!r}")
            # `getattr` with a default would hide an `AttributeError`.
            raise TypeError(
                f"the query {self._query} is shared between callers, so it has no `{name}`: "
                "return what it needs from the access function, and read `ctx.access`"
            )


@functools.lru_cache(maxsize=1)
def _datetime_at(time_ms: int) -> datetime:
    """The commands of a batch have one time. With one object for it, they format it only once."""
    return _EPOCH + _MILLISECOND * time_ms


def _time_ms(time: datetime) -> int:
    """Returns the first millisecond since 1970 that is not before a time."""
    if time.utcoffset() is None:
        raise ValueError(f"{time} has no time zone: derive it from `ctx.now`, or pass `tzinfo`")
    return max(-((_EPOCH - time) // _MILLISECOND), 0)


def _body(value: object, form: Pairs | None, body: bytes | str | None) -> bytes:
    if sum(given is not None for given in (value, form, body)) > 1:
        raise TypeError("a request takes only one of `json`, `form` and `body`")
    if value is not None:
        return _json(value).encode()
    if body is None:
        return encode_form(form or ()).encode()
    if not isinstance(body, bytes | str):
        raise TypeError(f"a body is bytes or str, not {body!r:.60}: use `json`")
    return body.encode() if isinstance(body, str) else bytes(body)


def _command(call: Call) -> bytes:
    if not isinstance(call, Call):
        raise TypeError(f"a timer or reply is written as call(FUNCTION, ARGUMENTS), not {call!r:.60}")
    return call.command


def _reply(call: Call | None) -> bytes | None:
    return None if call is None else _command(call)


def _schedule(call: Call, at_ms: int, interval_ms: int) -> int:
    return imports().messages().schedule(_command(call), min(at_ms, _U64.max), interval_ms)


def _json(value: object) -> str:
    if not dataclasses.is_dataclass(value):
        return json.dumps(
            value, ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_everyday
        )
    declared = next((cls for cls in type(value).__mro__ if Variant in cls.__bases__), type(value))
    return codec_of(declared, "the value of a webhook").write(value)


def _everyday(value: object) -> str:
    for cls in type(value).__mro__:
        if cls.__module__ in ("datetime", "decimal", "uuid") and cls.__name__ in BY_CLASS_NAME:
            return BY_CLASS_NAME[cls.__name__](cls).write(value)[1:-1]
    raise TypeError(f"post: JSON cannot hold {value!r:.60}: convert it, or post a dataclass")


def _key(text: object) -> bytes:
    return STRING.check(text).encode()

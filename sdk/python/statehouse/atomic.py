"""Makes a command atomic when another one calls it. The host undoes only whole inputs.

Rows, new leases and new timers take effect at once, with an undo log. Events and other changes to leases wait
until the outermost inner command has returned. Sending, posting and cancelling can do neither.
"""

import copy
import functools
import sys
from collections.abc import Callable, Iterable, Sequence
from inspect import CO_VARARGS, CO_VARKEYWORDS
from typing import Any, Final, TypeAlias

from . import context, cursor
from .context import Context, Imports, UnknownLeaseError
from .copies import Undo, copies
from .fast.source import Source
from .outbox import Messages, Outcome
from .values import Refusal
from .web import Request, Response

UNDO_BYTES_MAX: Final = 8 << 20
"""Half of the bytes that an input may write."""
CLEARED_ROWS_MAX: Final = 10_000
CATCHES_NOTHING: Final = f"{__name__}.catches_nothing"
"""The module name of generated code that calls an input's function, if the latter has no `try` or `with`."""

failures: list[str] = []
"""Why the input under way must not succeed."""


class UndoError(RuntimeError):
    """A command went on after an inner command had failed, and an effect of that one cannot be undone."""


def atomic(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a function so that an exception undoes its effects."""
    code = function.__code__
    # Packing and unpacking arguments costs three times as much as a call.
    parameters, packed = "*args, **kwargs", "args, kwargs"
    names = code.co_varnames[: code.co_argcount]
    is_plain = not (code.co_flags & (CO_VARARGS | CO_VARKEYWORDS) or code.co_kwonlyargcount)
    if is_plain and not (code.co_posonlyargcount or any(name.startswith("_") for name in names)):
        parameters = "".join(f"{name}, " for name in names)
        packed = f"({parameters}), {{}}"
    source = Source(
        _function=function, _module_of=_module_of_frame, _run=_run, _note=_note_failure, _Any=BaseException
    )
    # If the caller catches nothing, an exception ends the input, and the host undoes that.
    call = source.define(f"""
        def call({parameters}):
            if _module_of(2) != {CATCHES_NOTHING!r}:
                return _run(_function, {packed})
            try:
                return _function({parameters})
            except _Any as _error:
                _note(_function, _error)
                raise
    """)["call"]
    if call.__code__.co_argcount:
        call.__defaults__ = function.__defaults__
    return functools.update_wrapper(call, function)


if sys.version_info >= (3, 12):
    _module_of_frame = sys._getframemodulename
else:

    def _module_of_frame(depth: int) -> str | None:
        try:
            return sys._getframe(depth + 1).f_globals.get("__name__")
        except ValueError:
            return None


def _note_failure(function: Callable[..., Any], error: BaseException) -> None:
    failures.append(
        f"{function.__name__} raised {type(error).__name__}, and a built-in function caught "
        "that, so it was not undone: call it directly, inside `try`"
    )


def _run(function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    host = context.current
    if host is None:
        return function(*args, **kwargs)
    if type(host) is _Transaction:
        return host.run(function, args, kwargs)
    copies.close_journal()
    context.current = transaction = _Transaction(host)
    copies.undo = transaction.undo
    try:
        answer = transaction.run(function, args, kwargs)
    finally:
        context.current, copies.undo = host, None
        transaction.undo.clear()
    for effect, arguments in transaction.deferred:
        effect(*arguments)
    return answer


_Saved: TypeAlias = dict[int, tuple[Any, Any]]
"""Each mutable object with a shallow copy of its content, by its id."""

_SKIPPED: Final = frozenset({int, str, bool, float, bytes, type(None), Context})


def _fields(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in value.__dataclass_fields__ if hasattr(value, name)}


def _save_arguments(values: Iterable[Any], saved: _Saved) -> _Saved:
    """Adds the values and their parts, which an inner command shares with its caller."""
    for value in values:
        if type(value) in _SKIPPED or id(value) in saved:
            continue
        if isinstance(value, tuple):
            _save_arguments(value, saved)
        elif isinstance(value, (list, bytearray)):
            saved[id(value)] = value, value[:]
            _save_arguments(value, saved)
        elif isinstance(value, set):
            saved[id(value)] = value, set(value)
        elif isinstance(value, dict) or hasattr(type(value), "__dataclass_fields__"):
            content = dict(value) if isinstance(value, dict) else _fields(value)
            saved[id(value)] = value, content
            _save_arguments(content.values(), saved)
    return saved


def _restore_arguments(saved: _Saved, error: BaseException) -> None:
    """Restores the objects in place. A refusal keeps the values that it was raised with."""
    if isinstance(error, Refusal):
        for name, part in list(vars(error).items()):
            if _save_arguments((part,), {}).keys() & saved.keys():
                vars(error)[name] = copy.deepcopy(part)
    for value, content in saved.values():
        if isinstance(value, (list, bytearray)):
            value[:] = content
        elif isinstance(value, set):
            value ^= value ^ content
        elif isinstance(value, dict):
            # The caller may be in a loop over it.
            if list(value) != list(content):
                value.clear()
            for key, part in content.items():
                value[key] = part
        else:
            for name, part in content.items():
                if getattr(value, name, None) is not part:
                    object.__setattr__(value, name, part)


class _Transaction:
    """The host's functions as inner commands see them."""

    def __init__(self, host: Imports) -> None:
        self.undo: Undo = []
        self.deferred: Undo = []
        self._host = host
        self._undo_bytes = 0
        self._last_read: tuple[bytes, bytes | None] = (b"", None)
        # The position in the undo log at which the innermost command began.
        self._start = 0
        # The same for the latest record of each row, and for each new timer.
        self._saved: dict[bytes, int] = {}
        self._timers: dict[int, int] = {}
        self._revoked: dict[int, None] = {}
        self._failed = ""

    def run(self, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        outer, self._start, deferred = self._start, len(self.undo), len(self.deferred)
        saved = _save_arguments((*args, *kwargs.values()), {})
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            self._failed = f"{function.__name__} raised {type(error).__name__}"
            del self.deferred[deferred:]
            copies.undo = None
            while len(self.undo) > self._start:
                step, arguments = self.undo.pop()
                step(*arguments)
            copies.undo = self.undo
            _restore_arguments(saved, error)
            raise
        finally:
            self._start = outer

    def _forbid_undo(self, action: str) -> None:
        self.undo.append((self._fail, (action,)))

    def _fail(self, action: str) -> None:
        failures.append(
            f"{self._failed} after it had {action}, which cannot be undone, and its caller went on: "
            "raise before that step, or do not catch the exception"
        )

    def _save(self, key: bytes, row: bytes | None) -> bool:
        size = len(key) + len(row or b"")
        if self._undo_bytes + size > UNDO_BYTES_MAX:
            self._forbid_undo(f"changed rows of more than {UNDO_BYTES_MAX} bytes")
            return False
        self._undo_bytes += size
        self._saved[key] = len(self.undo)
        self.undo.append((self._restore, (key, row, size)))
        return True

    def _restore(self, key: bytes, row: bytes | None, size: int) -> None:
        self._undo_bytes -= size
        self._saved.pop(key, None)
        self._last_read = key, row
        if row is None:
            self._host.delete(key)
        else:
            self._host.set(key, row)
        cursor.note_write(key, row)

    def _before_write(self, key: bytes, row: bytes | None) -> None:
        if self._saved.get(key, -1) < self._start:
            self._save(key, self._last_read[1] if self._last_read[0] == key else self._host.get(key))
        self._last_read = key, row

    def get(self, key: bytes) -> bytes | None:
        row = self._host.get(key)
        self._last_read = key, row
        return row

    def set(self, key: bytes, value: bytes) -> None:
        self._before_write(key, value)
        self._host.set(key, value)

    def delete(self, key: bytes) -> None:
        self._before_write(key, None)
        self._host.delete(key)

    def delete_span(self, start: bytes, end: bytes) -> None:
        for count, (key, row) in enumerate(cursor.scan(start, end, False, CLEARED_ROWS_MAX + 1)):
            if count == CLEARED_ROWS_MAX:
                self._forbid_undo(f"cleared a table of more than {CLEARED_ROWS_MAX} rows")
            elif not self._save(key, row):
                break
        self._last_read = b"", None
        self._host.delete_span(start, end)

    def scan(self, start: bytes, end: bytes, limit: int, backward: bool) -> Sequence[tuple[bytes, bytes]]:
        return self._host.scan(start, end, limit, backward)

    def emit(self, key: bytes, value: bytes) -> None:
        self.deferred.append((self._host.emit, (key, value)))

    def grant(self, ttl_ms: int) -> int:
        lease = self._host.grant(ttl_ms)
        self.undo.append((self._host.revoke, (lease,)))
        return lease

    def revoke(self, lease: int) -> None:
        self.remaining(lease)
        self._revoked[lease] = None
        self.undo.append((self._revoked.pop, (lease,)))
        self.deferred.append((self._host.revoke, (lease,)))

    def attach(self, lease: int, key: bytes) -> None:
        self.remaining(lease)
        self.deferred.append((self._host.attach, (lease, key)))

    def detach(self, key: bytes) -> None:
        self.deferred.append((self._host.detach, (key,)))

    def remaining(self, lease: int) -> int:
        if lease in self._revoked:
            raise UnknownLeaseError(f"the lease {lease} does not exist, or has ended")
        return self._host.remaining(lease)

    def user(self) -> str | None:
        return self._host.user()

    def roles(self) -> list[str]:
        return self._host.roles()

    def claims(self) -> str:
        return self._host.claims()

    def grant_access(self, verdict: bytes) -> None:
        self._host.grant_access(verdict)

    def current_verdict(self) -> bytes | None:
        return self._host.current_verdict()

    def seal_cursor(self, scope: bytes, position: bytes) -> str:
        return self._host.seal_cursor(scope, position)

    def open_cursor(self, scope: bytes, cursor: str) -> bytes | None:
        return self._host.open_cursor(scope, cursor)

    def messages(self) -> Messages:
        return self

    def schedule(self, command: bytes, at_ms: int, interval_ms: int) -> int:
        messages = self._host.messages()
        timer = messages.schedule(command, at_ms, interval_ms)
        self._timers[timer] = len(self.undo)
        self.undo.append((messages.cancel, (timer,)))
        return timer

    def cancel(self, timer: int) -> bool:
        existed = self._host.messages().cancel(timer)
        if existed:
            self.undo.append((self._undo_cancel, (timer,)))
        return existed

    def _undo_cancel(self, timer: int) -> None:
        if self._timers.get(timer, -1) < self._start:
            self._fail(f"cancelled the timer {timer}")

    def send(self, machine: str, command: bytes, reply: bytes | None) -> int:
        message = self._host.messages().send(machine, command, reply)
        self._forbid_undo(f"sent a message to `{machine}`")
        return message

    def post(self, destination: str, body: bytes, reply: bytes | None) -> int:
        webhook = self._host.messages().post(destination, body, reply)
        self._forbid_undo(f"posted to `{destination}`")
        return webhook

    def request(self, destination: str, request: Request, reply: bytes) -> int:
        sent = self._host.messages().request(destination, request, reply)
        self._forbid_undo(f"sent a request to `{destination}`")
        return sent

    def current_response(self) -> Response | None:
        return self._host.messages().current_response()

    def current_timer(self) -> int | None:
        return self._host.messages().current_timer()

    def current_sender(self) -> str | None:
        return self._host.messages().current_sender()

    def current_outcome(self) -> Outcome | None:
        return self._host.messages().current_outcome()

"""Connects a machine to the bindings of componentize-py. Only `statehouse module build` imports this."""

import gc
import importlib
import inspect
import sys
from collections.abc import Callable
from functools import partial
from types import MethodType, ModuleType
from typing import Any, NoReturn

from . import calls, context, observed, schema, sources, table
from .codec import STRICT
from .context import Context, NoMessagesError, TooManyLeasesError, UnknownLeaseError
from .describe import describe
from .fast.events import inline_events
from .fast.host import add_shortcut
from .fast.warming import warm_up
from .machine import DESCRIBE, Machine, SharedQuery
from .outbox import BadNameError, Messages, OutboxFullError, Outcome, Status, TooFarError, TooLargeError
from .refusals import RefusedError
from .values import DeclarationError
from .web import Request, Response

_results = importlib.import_module("componentize_py_types")
_Err = _results.Err
_events, _identity, _leases, _store, _types = (
    importlib.import_module(f"wit_world.imports.{name}")
    for name in ("events", "identity", "leases", "store", "types")
)
# The build adds this interface only to a machine that uses it, because it needs cluster version 8.
_MESSAGES = "wit_world.imports.messages"
_NO_MESSAGES = (
    "the component was built without timers, messages and webhooks: add the comment "
    f"`# Uses {_MESSAGES}.` to machine.py, and check that wit/machine.wit has the interface `messages`"
)
# The same holds for this one, which needs cluster version 9.
_PROFILE = "wit_world.imports.profile"
# And for this one, which needs cluster version 10.
_REQUESTS = "wit_world.imports.requests"
# And for this one, which needs cluster version 11.
_ACCESS = "wit_world.imports.access"
# And for this one, which needs cluster version 12.
_CURSORS = "wit_world.imports.cursors"


def _cursors() -> ModuleType:
    if bindings := sys.modules.get(_CURSORS):
        return bindings
    raise RuntimeError(
        f"the component was built without cursors: add the comment `# Uses {_CURSORS}.` to "
        "machine.py, and check that wit/machine.wit has the interface `cursors`"
    )


def _requests() -> ModuleType:
    if bindings := sys.modules.get(_REQUESTS):
        return bindings
    raise RuntimeError(
        f"the component was built without requests: add the comment `# Uses {_REQUESTS}.` to "
        "machine.py, and check that wit/machine.wit has the interface `requests`"
    )


def _without_profile() -> NoReturn:
    raise RuntimeError(
        f"the component was built without roles and claims: add the comment `# Uses {_PROFILE}.` to "
        "machine.py, and check that wit/machine.wit has the interface `profile`"
    )


def _without_access(*_: object, query: str = "a query") -> NoReturn:
    raise DeclarationError(
        f"{query} has an access function, but the build has left out the interface `access`: add the comment "
        f"`# Uses {_ACCESS}.` to machine.py, and run `statehouse module update` of release 0.6.0 or later"
    )


def _lease_function(wrapped: Callable[..., Any]) -> Callable[..., Any]:
    function = inspect.unwrap(wrapped)

    def call(*arguments: Any) -> Any:
        try:
            return function(*arguments)
        except _Err as error:
            if error.value is _leases.Failure.TOO_MANY:
                raise TooManyLeasesError("too many leases: raise `leases_max` or the user's limit") from None
            raise UnknownLeaseError(f"the lease {arguments[0]} does not exist, or has ended") from None

    return call


class _NodeMessages:
    """The node's interfaces `messages` and `requests`, with the library's errors and outcomes."""

    def __init__(self, bindings: ModuleType) -> None:
        self.cancel = inspect.unwrap(bindings.cancel)
        self.current_timer = inspect.unwrap(bindings.current_timer)
        self.current_sender = inspect.unwrap(bindings.current_sender)
        self._current_outcome = inspect.unwrap(bindings.current_outcome)
        self._schedule = inspect.unwrap(bindings.schedule)
        self._send = inspect.unwrap(bindings.send)
        self._post = inspect.unwrap(bindings.post)
        self._failure = bindings.Failure

    def schedule(self, command: bytes, at_ms: int, interval_ms: int) -> int:
        try:
            timer: int = self._schedule(command, at_ms, interval_ms)
        except _Err as error:
            if error.value is self._failure.TOO_FAR:
                raise TooFarError(at_ms, interval_ms) from None
            raise self._size_error(error.value, len(command)) from None
        return timer

    def send(self, machine: str, command: bytes, reply: bytes | None) -> int:
        return self._deliver(self._send, machine, command, reply)

    def post(self, destination: str, body: bytes, reply: bytes | None) -> int:
        return self._deliver(self._post, destination, body, reply)

    def request(self, destination: str, request: Request, reply: bytes) -> int:
        try:
            sent: int = _requests().start(destination, request, reply)
        except _Err as error:
            failure = self._failure(error.value.value)
            if failure is self._failure.BAD_NAME:
                raise BadNameError(destination) from None
            if failure is self._failure.TOO_FAR:
                raise TooFarError(0, request.deadline_ms) from None
            raise self._size_error(failure, max(len(request.body), len(reply))) from None
        return sent

    def current_response(self) -> Response | None:
        found = _requests().current_response()
        return None if found is None else Response(dict(found.headers), found.is_cut)

    def current_outcome(self) -> Outcome | None:
        found = self._current_outcome()
        return (
            None if found is None else Outcome(found.id, Status(found.status.value), found.code, found.body)
        )

    def _deliver(self, function: Callable[..., int], target: str, payload: bytes, reply: bytes | None) -> int:
        try:
            return function(target, payload, reply)
        except _Err as error:
            if error.value is self._failure.BAD_NAME:
                raise BadNameError(target) from None
            raise self._size_error(error.value, max(len(payload), len(reply or b""))) from None

    def _size_error(self, failure: object, size: int) -> Exception:
        return TooLargeError(size) if failure is self._failure.TOO_LARGE else OutboxFullError()


class _Put:
    """Stands for `Kind.PUT`. The runtime reads only `value`, which is a slower property in an enum."""

    __slots__ = ()
    value = _events.Kind.PUT.value


class _NodeImports:
    """The node's functions, without the build's checks of their arguments: the library passes only bytes."""

    def __init__(self, messages: Messages | None) -> None:
        self._messages = messages
        self.get = inspect.unwrap(_store.get)
        self.set = inspect.unwrap(_store.set)
        self.delete = inspect.unwrap(_store.delete)
        self.delete_span = inspect.unwrap(_store.delete_span)
        self.grant = _lease_function(_leases.grant)
        self.revoke = _lease_function(_leases.revoke)
        self.attach = _lease_function(_leases.attach)
        self.remaining = _lease_function(_leases.remaining)
        self.detach = inspect.unwrap(_leases.detach)
        self.user = inspect.unwrap(_identity.user)
        profile = sys.modules.get(_PROFILE)
        self.roles: Callable[[], list[str]] = inspect.unwrap(profile.roles) if profile else _without_profile
        self.claims: Callable[[], str] = inspect.unwrap(profile.claims) if profile else _without_profile
        access = sys.modules.get(_ACCESS)
        self.grant_access: Callable[[bytes], None] = (
            inspect.unwrap(access.grant_access) if access else _without_access
        )
        self.current_verdict: Callable[[], bytes | None] = (
            inspect.unwrap(access.current_verdict) if access else _without_access
        )
        self._scan = inspect.unwrap(_store.scan)
        self.emit: Callable[[bytes, bytes], None] = MethodType(inspect.unwrap(_events.emit), _events.Kind.PUT)
        add_shortcut(self, "get", self.get)
        add_shortcut(self, "set", self.set)
        add_shortcut(self, "emit", inspect.unwrap(_events.emit), _Put())

    def scan(self, start: bytes, end: bytes, limit: int, backward: bool) -> list[tuple[bytes, bytes]]:
        return [(pair.key, pair.value) for pair in self._scan(start, end, limit, backward)]

    def seal_cursor(self, scope: bytes, position: bytes) -> str:
        cursor: str = _cursors().seal_cursor(scope, position)
        return cursor

    def open_cursor(self, scope: bytes, cursor: str) -> bytes | None:
        position: bytes | None = _cursors().open_cursor(scope, cursor)
        return position

    def messages(self) -> Messages:
        if self._messages is None:
            raise NoMessagesError(_NO_MESSAGES)
        return self._messages


def _construct_with(name: str, function: Callable[..., object]) -> None:
    """Makes the runtime call a function in place of one of the bindings' dataclasses."""
    # The runtime of a quick build already holds the class. That of a full build looks it up afterwards.
    getattr(_types, name).__new__ = lambda _, *fields: function(*fields)
    setattr(_types, name, function)


def _shorten_entry(machine: Machine) -> type:
    """Makes the runtime pass the library's `Context` and a command's bytes, without objects in between.

    Returns the class of those contexts.
    """
    members = {"__module__": Context.__module__, "__slots__": (), "__init__": object.__init__}
    blank, events = type("Context", (machine.context_class,), members), machine.event

    def new_context(index: int, _offset: int, time_ms: int, revision: int) -> Context:
        ctx: Context = blank()
        ctx._events = events
        ctx.index = index
        ctx.time_ms = time_ms
        ctx.revision = revision
        ctx.previous_module = None
        return ctx

    _construct_with("Context", new_context)
    _construct_with("Input_Command", bytes.__bytes__)
    # The runtime wraps each answer only to read its `value` again. A built-in class does that much faster.
    vars(_results)["Ok"] = StopIteration
    return blank


def behavior_of(module: ModuleType) -> type:
    """Checks a machine's declarations, and returns the class that the component exports.

    This runs during the build, so every instance starts with its codecs and its description in memory.
    """
    messages = _NodeMessages(sys.modules[_MESSAGES]) if _MESSAGES in sys.modules else None
    host = _NodeImports(messages)
    machine = Machine(module)
    machine.check_complete()
    for function in machine.queries.values():
        if isinstance(function, SharedQuery) and _ACCESS not in sys.modules:
            _without_access(query=f"the query {function.name}")
    sources.check_portable(module, list(sys.modules.values()))
    for remote in calls.declared:
        remote.prepare()
    descriptions = {DESCRIBE: describe(machine).encode(), observed.REQUEST: b'"observable"'}

    def find_tables() -> None:
        machine.set_tables(table.declared)
        sources.check_look_ups(list(sys.modules.values()))
        if messages is None and (machine.tasks or machine.versioned or machine.upkeeps or calls.declared):
            raise DeclarationError(_NO_MESSAGES)
        descriptions[schema.REQUEST] = schema.describe_tables(machine)
        context.tables = machine.tables

    find_tables()
    new_context, event, runners = machine.context_class, machine.event, machine.command_runners
    context.current = host
    input_context = _shorten_entry(machine)
    emitters = []
    if event:
        for name in sorted({each.entry.__module__ for each in machine.functions} & sys.modules.keys()):
            emitters += inline_events(sys.modules[name], event, input_context)

    class Behavior:
        # The build calls this after it has run the imports inside functions.
        statehouse_find_tables = staticmethod(find_tables)

        def statehouse_warm_up(self) -> None:
            """The build calls this last."""
            ctx, at = _types.Context(1, 0, 1, 1), _types.View(1, 1, 1)
            senders = {"command": partial(self.apply, ctx), "query": partial(self.query, at)}
            warm_up(machine, emitters, ctx, senders)

        def apply(self, ctx: Context, given: Any) -> bytes:
            try:
                if type(given) is bytes:
                    # `Machine.apply`, without the cost of calling it.
                    head, _, rest = given.partition(b":")
                    if (run := runners.get(head)) is not None and (answer := run(ctx, rest)) is not None:
                        return answer
                    return machine.dispatch(ctx, given, machine.commands, "command", STRICT)
                value = given.value
                if isinstance(given, _types.Input_LeaseEnded):
                    return machine.lease_ended(ctx, value.lease, value.keys)
                if isinstance(given, _types.Input_Created):
                    return machine.created(ctx, value)
                return machine.upgraded(ctx, value.previous, value.argument)
            except RefusedError as refused:
                raise _Err(_types.Refusal(refused.code, refused.message)) from None

        def query(self, at: Any, request: bytes) -> bytes:
            if request in descriptions:
                return descriptions[request]
            try:
                if not at.revision:
                    return machine.query(observed.ObservedContext(event), request)
                return machine.query(new_context(event, at.index, at.time, at.revision), request)
            except RefusedError as refused:
                raise _Err(_types.Refusal(refused.code, refused.message)) from None

    # A collection in a fresh instance would otherwise touch, and so copy, every page with an object.
    gc.collect()
    gc.freeze()
    return Behavior

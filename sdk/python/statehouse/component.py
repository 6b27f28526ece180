"""Connects a machine to the bindings of componentize-py. Only `statehouse module build` imports this."""

import gc
import importlib
import inspect
import sys
from collections.abc import Callable
from types import MethodType, ModuleType
from typing import Any, NoReturn

from . import calls, context, schema, sources, table
from .context import NoMessagesError, TooManyLeasesError, UnknownLeaseError
from .describe import describe
from .machine import DESCRIBE, Machine
from .outbox import BadNameError, Messages, OutboxFullError, Outcome, Status, TooFarError, TooLargeError
from .refusals import RefusedError
from .values import DeclarationError

_Err = importlib.import_module("componentize_py_types").Err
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


def _without_profile() -> NoReturn:
    raise RuntimeError(
        f"the component was built without roles and claims: add the comment `# Uses {_PROFILE}.` to "
        "machine.py, and check that wit/machine.wit has the interface `profile`"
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
    """The node's interface `messages`, with the library's errors and outcomes."""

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
        self._scan = inspect.unwrap(_store.scan)
        self.emit: Callable[[bytes, bytes], None] = MethodType(inspect.unwrap(_events.emit), _events.Kind.PUT)

    def scan(self, start: bytes, end: bytes, limit: int, backward: bool) -> list[tuple[bytes, bytes]]:
        return [(pair.key, pair.value) for pair in self._scan(start, end, limit, backward)]

    def messages(self) -> Messages:
        if self._messages is None:
            raise NoMessagesError(_NO_MESSAGES)
        return self._messages


def behavior_of(module: ModuleType) -> type:
    """Checks a machine's declarations, and returns the class that the component exports.

    This runs during the build, so every instance starts with its codecs and its description in memory.
    """
    machine = Machine(module)
    machine.check_complete()
    sources.check_portable(module, list(sys.modules.values()))
    for remote in calls.declared:
        remote.prepare()
    descriptions = {DESCRIBE: describe(machine).encode()}
    messages = _NodeMessages(sys.modules[_MESSAGES]) if _MESSAGES in sys.modules else None

    def find_tables() -> None:
        machine.set_tables(table.declared)
        sources.check_look_ups(list(sys.modules.values()))
        if messages is None and (machine.tasks or machine.versioned or machine.upkeeps or calls.declared):
            raise DeclarationError(_NO_MESSAGES)
        descriptions[schema.REQUEST] = schema.describe_tables(machine)
        context.tables = machine.tables

    find_tables()
    new_context, event = machine.context_class, machine.event
    context.current = _NodeImports(messages)

    class Behavior:
        # The build calls this after it has run the imports inside functions.
        statehouse_find_tables = staticmethod(find_tables)

        def apply(self, at: Any, given: Any) -> bytes:
            ctx, value = new_context(event, at.index, at.time, at.revision), given.value
            try:
                if type(given) is _types.Input_Command:
                    return machine.apply(ctx, value)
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
                return machine.query(new_context(event, at.index, at.time, at.revision), request)
            except RefusedError as refused:
                raise _Err(_types.Refusal(refused.code, refused.message)) from None

    # A collection in a fresh instance would otherwise touch, and so copy, every page with an object.
    gc.collect()
    gc.freeze()
    return Behavior

"""Connects a machine to the bindings of componentize-py. Only `statehouse module build` imports this."""

import gc
import importlib
import inspect
from collections.abc import Callable
from types import ModuleType
from typing import Any

from . import context, table
from .context import Context, TooManyLeasesError, UnknownLeaseError
from .describe import describe
from .machine import DESCRIBE, Machine, RefusedError

_Err = importlib.import_module("componentize_py_types").Err
_events, _identity, _leases, _store, _types = (
    importlib.import_module(f"wit_world.imports.{name}")
    for name in ("events", "identity", "leases", "store", "types")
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


class _NodeImports:
    """The node's functions, without the build's checks of their arguments: the library passes only bytes."""

    def __init__(self) -> None:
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
        self._scan = inspect.unwrap(_store.scan)
        self._emit = inspect.unwrap(_events.emit)
        self._put = _events.Kind.PUT

    def scan(self, start: bytes, end: bytes, limit: int, backward: bool) -> list[tuple[bytes, bytes]]:
        return [(pair.key, pair.value) for pair in self._scan(start, end, limit, backward)]

    def emit(self, key: bytes, value: bytes) -> None:
        self._emit(self._put, key, value)


def behavior_of(module: ModuleType) -> type:
    """Checks a machine's declarations, and returns the class that the component exports.

    This runs during the build, so every instance starts with its codecs and its description in memory.
    """
    machine = Machine(module)
    machine.check_complete()
    for each in table.declared:
        each.prepare()
    description = describe(machine).encode()
    context.current = _NodeImports()

    class Behavior:
        def apply(self, at: Any, given: Any) -> bytes:
            ctx, value = Context(machine.event, at.index, at.time, at.revision), given.value
            try:
                if isinstance(given, _types.Input_Command):
                    return machine.apply(ctx, value)
                if isinstance(given, _types.Input_LeaseEnded):
                    return machine.lease_ended(ctx, value.lease, value.keys)
                if isinstance(given, _types.Input_Created):
                    return machine.created(ctx, value)
                return machine.upgraded(ctx, value.previous, value.argument)
            except RefusedError as refused:
                raise _Err(_types.Refusal(refused.code, refused.message)) from None

        def query(self, at: Any, request: bytes) -> bytes:
            if request == DESCRIBE:
                return description
            try:
                return machine.query(Context(machine.event, at.index, at.time, at.revision), request)
            except RefusedError as refused:
                raise _Err(_types.Refusal(refused.code, refused.message)) from None

    # A collection in a fresh instance would otherwise touch, and so copy, every page with an object.
    gc.collect()
    gc.freeze()
    return Behavior

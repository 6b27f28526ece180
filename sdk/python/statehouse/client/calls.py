"""The blocking clients of a machine: the base of generated ones, and one for bytes."""

import functools
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, Self, TypeVar

from ..values import Refusal
from . import ambiguity
from .core import BaseClient, Consistency, Core
from .lease import Lease
from .live import Live
from .stream import SILENCE_SECONDS
from .threads import Threads, run
from .transport import CallError
from .watch import Watch

E = TypeVar("E")
T = TypeVar("T")


class TypedClient(BaseClient[E]):
    """The base of generated clients. Threads may share a client. All times are in seconds."""

    _runtime_type = Threads

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if TypedClient in cls.__bases__:
            ambiguity.guard(cls, TypedClient)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if hasattr(self.close, "guards_ambiguity"):
            TypedClient.close(self)
        else:
            self.close()

    def close(self) -> None:
        """Ends the client's streams, leases, session and connections. Whatever no node confirms, expires."""
        run(self._close_core())

    def apply(
        self, command: bytes, *, idempotency_key: str | None = None, timeout: float | None = None
    ) -> bytes:
        """Applies the bytes of a command exactly once."""
        return run(self._apply_bytes(command, idempotency_key, timeout))

    def query(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        min_index: int = 0,
        timeout: float | None = None,
    ) -> bytes:
        """Sends the bytes of a query."""
        return run(self._query_bytes(request, consistency, min_index, timeout))

    def lease(
        self, seconds: float | timedelta, on_lost: Callable[[CallError], object] | None = None
    ) -> Lease:
        """Grants a lease with this time to live, and renews it in a thread, which also calls `on_lost`."""
        return Lease(run(self._grant_lease(seconds)), on_lost)

    def watch(
        self,
        *,
        key: str | None = None,
        prefix: str | None = None,
        from_revision: int | None = None,
        silence: float = SILENCE_SECONDS,
    ) -> Watch[E]:
        """Starts to watch events, by default all future ones, and returns once a node has confirmed it.

        A node sends a heartbeat every few seconds. After `silence`, the watch continues at another node.
        """
        return Watch(self._new_watcher(key, prefix, from_revision, silence))

    def _command(
        self,
        method: Callable[..., T],
        values: Sequence[object],
        error: type[Refusal] | None,
        idempotency_key: str | None,
        timeout: float | None,
    ) -> T:
        return run(self._typed_command(method, values, error, idempotency_key, timeout))

    def _query(
        self,
        method: Callable[..., T],
        values: Sequence[object],
        error: type[Refusal] | None,
        consistency: Consistency,
        min_index: int,
        timeout: float | None,
    ) -> T:
        return run(self._typed_query(method, values, error, consistency, min_index, timeout))

    def _own_core(self) -> Core:
        if self._started.transport.is_inherited:
            self._started = self._start()
        return self._started


class Client(TypedClient[object]):
    """A client of any machine, with commands and queries as bytes. Events are bytes, or plain JSON values."""

    @functools.cached_property
    def live(self) -> Live:
        return Live(self)

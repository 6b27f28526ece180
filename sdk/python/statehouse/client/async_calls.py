"""The asyncio clients of a machine: the base of generated ones, and one for bytes."""

import asyncio
import functools
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Self, TypeVar

from . import ambiguity
from .core import BaseClient, Consistency, Core
from .lease import AsyncLease
from .live import AsyncLive
from .stream import SILENCE_SECONDS
from .tasks import Tasks
from .transport import CallError
from .watch import AsyncWatch

E = TypeVar("E")


class AsyncTypedClient(BaseClient[E]):
    """The base of generated clients for asyncio. Tasks may share a client. All times are in seconds.

    A command whose task is cancelled may have been applied, but never twice.
    """

    _runtime_type = Tasks

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if AsyncTypedClient in cls.__bases__:
            ambiguity.guard(cls, AsyncTypedClient)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await (AsyncTypedClient.close(self) if hasattr(self.close, "guards_ambiguity") else self.close())

    async def close(self) -> None:
        """Ends the client's streams, leases, session and connections. Whatever no node confirms, expires."""
        await self._close_core()

    async def apply(
        self, command: bytes, *, idempotency_key: str | None = None, timeout: float | None = None
    ) -> bytes:
        """Applies the bytes of a command exactly once."""
        return await self._apply_bytes(command, idempotency_key, timeout)

    async def query(
        self,
        request: bytes,
        *,
        consistency: Consistency = "linearizable",
        min_index: int = 0,
        timeout: float | None = None,
    ) -> bytes:
        """Sends the bytes of a query."""
        return await self._query_bytes(request, consistency, min_index, timeout)

    def lease(
        self, seconds: float | timedelta, on_lost: Callable[[CallError], object] | None = None
    ) -> AsyncLease:
        """Returns a lease with this time to live, for `async with` or `await`. `on_lost` may be async."""
        return AsyncLease(lambda: self._grant_lease(seconds), on_lost)

    def watch(
        self,
        *,
        key: str | None = None,
        prefix: str | None = None,
        from_revision: int | None = None,
        silence: float = SILENCE_SECONDS,
    ) -> AsyncWatch[E]:
        """Returns a watch of events, by default all future ones, for `async with`, `async for` or `await`."""
        return AsyncWatch(self._new_watcher(key, prefix, from_revision, silence))

    @functools.cached_property
    def _cores(self) -> dict[asyncio.AbstractEventLoop, Core]:
        """A client may outlive its event loop, as in tests, but its connections and tasks cannot."""
        return {}

    def _own_core(self) -> Core:
        loop = asyncio.get_running_loop()
        with self._started.lock:
            if loop not in self._cores:
                is_first = not self._cores and not self._started.transport.is_inherited
                self._cores[loop] = self._started if is_first else self._start()
                for closed in [each for each in self._cores if each.is_closed()]:
                    self._cores.pop(closed).transport.close()
            return self._cores[loop]


class AsyncClient(AsyncTypedClient[object]):
    """`Client` for asyncio."""

    @functools.cached_property
    def live(self) -> AsyncLive:
        return AsyncLive(self)

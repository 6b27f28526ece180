"""A client's lease, renewed in the background."""

import asyncio
import functools
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Self

from .session import RENEWALS
from .threads import run
from .transport import Call, CallError, Exchange, Request, Response, Transport

OnLost = Callable[[CallError], Awaitable[None]]


class LeaseKeeper:
    """Renews a lease until it is revoked or lost."""

    def __init__(
        self,
        transport: Transport,
        path: str,
        granted: Response,
        ttl_seconds: float,
        new_call: Callable[[], Call],
    ) -> None:
        self.id = granted.member("id", int)
        self.transport = transport
        self._path = f"{path}/-/leases/{self.id}"
        self._granted_at = granted.sent_at
        self._ttl_seconds = ttl_seconds
        self._new_call = new_call
        self._stop = transport.runtime.signal()

    def start(self, on_lost: OnLost) -> None:
        self.transport.runtime.spawn(f"statehouse lease {self.id}", lambda: self._keep(on_lost))

    def abandon(self) -> None:
        """Lets the lease expire."""
        self._stop.set()

    async def revoke(self, timeout: float | None) -> None:
        if self._stop.is_set():
            return
        self._stop.set()
        call = self._new_call()
        if timeout is not None:
            call = Call(timeout, call.attempt_seconds)
        transport = self.transport.separate() if self.transport.is_inherited else self.transport
        try:
            await transport.request(Request("DELETE", self._path), call)
        except CallError as error:
            if error.reason != "NOT_FOUND":
                raise
        finally:
            if transport is not self.transport:
                transport.close()

    async def _keep(self, on_lost: OnLost) -> None:
        # Times count from before a request was sent, so the lease never ends earlier at the node than here.
        renewed_at, interval = self._granted_at, self._ttl_seconds / RENEWALS
        try:
            while not await self._stop.wait(renewed_at + interval - time.monotonic()):
                renewed_at = await self._renew(renewed_at + self._ttl_seconds, interval)
        except CallError as error:
            if not self._stop.is_set():
                await on_lost(error)

    async def _renew(self, deadline: float, interval: float) -> float:
        attempt_seconds = min(interval, self._new_call().attempt_seconds)
        call = Call(deadline - time.monotonic(), attempt_seconds, is_background=True)
        request = Request("POST", f"{self._path}/renew", numbers=("ttl-ms",))
        attempt = functools.partial(self.transport.attempt, request, call, Exchange.answer)
        return (await self.transport.retry(call, attempt, self._stop)).sent_at


class Lease:
    """A lease that a thread renews until it is revoked or lost. Leaving a `with` block revokes it."""

    def __init__(self, keeper: LeaseKeeper, on_lost: Callable[[CallError], object] | None) -> None:
        self.id = keeper.id
        self.lost = threading.Event()
        """Set when the lease has ended without `revoke`, or may have expired because no node answered."""
        self._keeper = keeper
        self._on_lost = on_lost
        keeper.start(self._report)

    def revoke(self, timeout: float | None = None) -> None:
        """Ends the lease now. After a `CallError` it is no longer renewed, and expires."""
        run(self._keeper.revoke(timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # A forked process also leaves its parent's block.
        if not self._keeper.transport.is_inherited:
            self.revoke()

    async def _report(self, error: CallError) -> None:
        self.lost.set()
        if self._on_lost:
            self._on_lost(error)


class AsyncLease:
    """A lease that a task renews. `await` grants it. So does `async with`, which also revokes it."""

    def __init__(
        self, grant: Callable[[], Awaitable[LeaseKeeper]], on_lost: Callable[[CallError], object] | None
    ) -> None:
        self.lost = asyncio.Event()
        """Set when the lease has ended without `revoke`, or may have expired because no node answered."""
        self._grant = grant
        self._granting = asyncio.Lock()
        self._keeper: LeaseKeeper | None = None
        self._on_lost = on_lost

    @property
    def id(self) -> int:
        if self._keeper is None:
            raise ValueError("the lease is not granted yet: use `await` or `async with` on it")
        return self._keeper.id

    async def revoke(self, timeout: float | None = None) -> None:
        """Ends the lease now. After a `CallError` or a cancellation it is no longer renewed, and expires."""
        if self._keeper:
            await self._keeper.revoke(timeout)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        async with self._granting:
            if self._keeper is None:
                self._keeper = await self._grant()
                self._keeper.start(self._report)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.revoke()

    async def _report(self, error: CallError) -> None:
        self.lost.set()
        if self._on_lost and inspect.isawaitable(result := self._on_lost(error)):
            await result

"""A client's lease, renewed in the background."""

import threading
import time
from collections.abc import Callable
from typing import Self

from .session import RENEWALS
from .transport import Call, CallError, Exchange, Request, Response, Transport


class Lease:
    """A lease that a thread renews until it is revoked or lost. Leaving a `with` block revokes it."""

    def __init__(
        self,
        transport: Transport,
        path: str,
        granted: Response,
        ttl_seconds: float,
        new_call: Callable[[], Call],
        on_lost: Callable[[CallError], object] | None,
    ) -> None:
        self.id = granted.member("id", int)
        self.lost = threading.Event()
        """Set when the lease has ended without `revoke`, or may have expired because no node answered."""
        self._transport = transport
        self._path = f"{path}/-/leases/{self.id}"
        self._ttl_seconds = ttl_seconds
        self._new_call = new_call
        self._on_lost = on_lost
        self._stop = threading.Event()
        name = f"statehouse lease {self.id}"
        threading.Thread(target=self._keep, args=(granted.sent_at,), name=name, daemon=True).start()

    def revoke(self, timeout: float | None = None) -> None:
        """Ends the lease now. After a `CallError` it is no longer renewed, and expires."""
        if self._stop.is_set():
            return
        self._stop.set()
        call = self._new_call()
        if timeout is not None:
            call = Call(timeout, call.attempt_seconds)
        transport = self._transport.separate() if self._transport.is_inherited else self._transport
        try:
            transport.request(Request("DELETE", self._path), call)
        except CallError as error:
            if error.reason != "NOT_FOUND":
                raise
        finally:
            if transport is not self._transport:
                transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # A forked process also leaves its parent's block.
        if not self._transport.is_inherited:
            self.revoke()

    def _keep(self, renewed_at: float) -> None:
        # Times count from before a request was sent, so the lease never ends earlier at the node than here.
        interval = self._ttl_seconds / RENEWALS
        try:
            while not self._stop.wait(renewed_at + interval - time.monotonic()):
                renewed_at = self._renew(renewed_at + self._ttl_seconds, interval)
        except CallError as error:
            if not self._stop.is_set():
                self.lost.set()
                if self._on_lost:
                    self._on_lost(error)

    def _renew(self, deadline: float, interval: float) -> float:
        attempt_seconds = min(interval, self._new_call().attempt_seconds)
        call = Call(deadline - time.monotonic(), attempt_seconds, is_background=True)
        request = Request("POST", f"{self._path}/renew", numbers=("ttl-ms",))
        transport = self._transport
        return transport.retry(
            call, lambda: transport.attempt(request, call, Exchange.answer), self._stop
        ).sent_at

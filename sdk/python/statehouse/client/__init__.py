"""Calls machines over HTTP, with failover, exactly-once commands, leases, watches and live queries."""

from .async_calls import AsyncClient, AsyncTypedClient
from .calls import Client, TypedClient
from .core import Consistency
from .lease import AsyncLease, Lease
from .live import AsyncLive, AsyncSubscription, Live, Subscription
from .transport import CallError, DuplicateError, IndexNotReadyError
from .watch import AsyncWatch, Notification, Watch

__all__ = [
    "AsyncClient",
    "AsyncLease",
    "AsyncLive",
    "AsyncSubscription",
    "AsyncTypedClient",
    "AsyncWatch",
    "CallError",
    "Client",
    "Consistency",
    "DuplicateError",
    "IndexNotReadyError",
    "Lease",
    "Live",
    "Notification",
    "Subscription",
    "TypedClient",
    "Watch",
]

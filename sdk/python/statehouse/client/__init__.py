"""Calls machines over HTTP, with failover, exactly-once commands, leases and watches that resume."""

from .calls import Client, Consistency, TypedClient
from .lease import Lease
from .transport import CallError, DuplicateError, IndexNotReadyError
from .watch import Notification, Watch

__all__ = [
    "CallError",
    "Client",
    "Consistency",
    "DuplicateError",
    "IndexNotReadyError",
    "Lease",
    "Notification",
    "TypedClient",
    "Watch",
]

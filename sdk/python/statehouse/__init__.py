"""Write a Statehouse machine as typed functions.

`statehouse.testing` runs a machine in a test, and `statehouse.client` calls one in a cluster.
"""

from .atomic import UndoError
from .calls import Remote, call, remote
from .context import Context, SharedContext, TooManyLeasesError, UnknownLeaseError
from .copies import LostChangeError
from .index import Index
from .machine import command, on_create, on_lease_end, on_upgrade, query, task
from .outbox import (
    BadNameError,
    Call,
    OutboxError,
    OutboxFullError,
    Outcome,
    RemoteCall,
    Status,
    TooFarError,
    TooLargeError,
)
from .pages import Page
from .refusals import DuplicateError, IndexNotReadyError
from .table import RowError, Table
from .values import (
    F32,
    S8,
    S16,
    S32,
    S64,
    U8,
    U16,
    U32,
    U64,
    Char,
    DeclarationError,
    Err,
    Event,
    MismatchError,
    Ok,
    Refusal,
    Result,
    UnknownCase,
    Variant,
    formerly,
    wit_name,
)
from .web import Response

__all__ = [
    "F32",
    "S8",
    "S16",
    "S32",
    "S64",
    "U8",
    "U16",
    "U32",
    "U64",
    "BadNameError",
    "Call",
    "Char",
    "Context",
    "DeclarationError",
    "DuplicateError",
    "Err",
    "Event",
    "Index",
    "IndexNotReadyError",
    "LostChangeError",
    "MismatchError",
    "Ok",
    "OutboxError",
    "OutboxFullError",
    "Outcome",
    "Page",
    "Refusal",
    "Remote",
    "RemoteCall",
    "Response",
    "Result",
    "RowError",
    "SharedContext",
    "Status",
    "Table",
    "TooFarError",
    "TooLargeError",
    "TooManyLeasesError",
    "UndoError",
    "UnknownCase",
    "UnknownLeaseError",
    "Variant",
    "call",
    "command",
    "formerly",
    "on_create",
    "on_lease_end",
    "on_upgrade",
    "query",
    "remote",
    "task",
    "wit_name",
]

"""Write a Statehouse machine as typed functions.

`statehouse.testing` runs a machine in a test, and `statehouse.client` calls one in a cluster.
"""

from .context import Context, TooManyLeasesError, UnknownLeaseError
from .machine import command, on_create, on_lease_end, on_upgrade, query
from .table import Table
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
    wit_name,
)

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
    "Char",
    "Context",
    "DeclarationError",
    "Err",
    "Event",
    "MismatchError",
    "Ok",
    "Refusal",
    "Result",
    "Table",
    "TooManyLeasesError",
    "UnknownCase",
    "UnknownLeaseError",
    "Variant",
    "command",
    "on_create",
    "on_lease_end",
    "on_upgrade",
    "query",
    "wit_name",
]

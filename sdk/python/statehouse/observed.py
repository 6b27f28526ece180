"""Queries whose answers a node may reuse. They get a blank position, and ask for it by reserved keys."""

import functools
import operator
from collections.abc import Callable
from typing import Final, ParamSpec

from .codec import VariantCodec
from .context import Context, imports
from .reachable import reachable
from .values import DeclarationError

P = ParamSpec("P")

REQUEST: Final = b'{"$observe":{}}'
"""A node sends this query to learn whether the library can take a blank position."""

_KEYS: Final = {"index": b"\0?index", "time_ms": b"\0?time", "revision": b"\0?revision"}

is_active = False
"""Whether this instance runs such a query. It runs no other call then."""


class ObservedContext(Context):
    """Leaves the position unset, and asks the node for it."""

    __slots__ = ()

    def __init__(self, events: VariantCodec | None) -> None:
        self._events = events
        self.previous_module = None

    def __getattr__(self, name: str) -> int:
        if name not in _KEYS:
            raise AttributeError(f"'Context' object has no attribute {name!r}")
        return int(imports().get(_KEYS[name]) or 0)


def access_check(decide: Callable[P, bool]) -> Callable[P, bool]:
    """Declares a function that decides whether the caller has access.

    If a query looks at its caller only in one such check, all users with the same verdict share the rest of
    its run. A check that changes its arguments or a global shares nothing.
    """
    # A closure could assign to a query's variables, which a shared run would miss.
    if "<locals>" in decide.__qualname__:
        raise DeclarationError(f"the access check {decide.__name__} is inside a function: move it out")

    @functools.wraps(decide)
    def check(*args: P.args, **kwargs: P.kwargs) -> bool:
        known = imports().get(b"\0?check") if is_active else None
        if known in (b"allowed", b"denied"):
            return known == b"allowed"
        before = known == b"report" and reachable(decide, *args, *kwargs.values())
        verdict: object = decide(*args, **kwargs)
        if not isinstance(verdict, bool):
            raise TypeError(f"the access check {decide.__name__} returns True or False, not {verdict!r:.60}")
        if before:
            after = reachable(decide, *args, *kwargs.values())
            if len(before) == len(after) and all(map(operator.is_, before, after)):
                imports().get(b"\0?allowed" if verdict else b"\0?denied")
        return verdict

    return check

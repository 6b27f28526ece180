"""Queries whose answers a node may reuse. They get a blank position, and ask for it by reserved keys."""

import functools
from collections.abc import Callable
from typing import Final, ParamSpec

from .codec import VariantCodec
from .context import Context, imports

P = ParamSpec("P")

REQUEST: Final = b'{"$observe":{}}'
"""A node sends this query to learn whether the library can take a blank position."""

_KEYS: Final = {"index": b"\0?index", "time_ms": b"\0?time", "revision": b"\0?revision"}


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

    def _is_before(self, time_ms: int) -> bool:
        answer = imports().get(b"\0?before:%d" % time_ms)
        # Nodes before 0.6.0 have no value for that key.
        return self.time_ms < time_ms if answer is None else answer == b"true"


def access_check(decide: Callable[P, bool]) -> Callable[P, bool]:
    """Returns a function that calls `decide`, and checks that its result is a `bool`.

    It is a plain call, so a query that reads its caller there runs for each user. To let users share a run,
    write `@query(access=FUNCTION)`.
    """

    @functools.wraps(decide)
    def check(*args: P.args, **kwargs: P.kwargs) -> bool:
        verdict: object = decide(*args, **kwargs)
        if not isinstance(verdict, bool):
            raise TypeError(f"the access check {decide.__name__} returns True or False, not {verdict!r:.60}")
        return verdict

    return check

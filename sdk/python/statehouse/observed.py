"""Queries whose answers a node may reuse. They get a blank position, and ask for it by reserved keys."""

from typing import Final

from .codec import VariantCodec
from .context import Context, imports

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
        return imports().get(b"\0?before:%d" % time_ms) == b"true"

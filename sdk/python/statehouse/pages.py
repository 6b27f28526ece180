"""Pages of tables and indexes. A cursor is `AFTER`, or `AFTER~THROUGH` for a page that keeps its end."""

from typing import Generic, NamedTuple, TypeVar

from .context import imports
from .refusals import bad_request

K = TypeVar("K")
V = TypeVar("V")


class Page(NamedTuple, Generic[K, V]):
    """Some keys with their values, and the cursor of the next page if there is one."""

    rows: list[tuple[K, V]]
    cursor: str | None


class PageRequest:
    """A cursor and a limit, for the store's keys with a prefix."""

    def __init__(self, prefix: bytes, reverse: bool, cursor: str | None, limit: int) -> None:
        self._prefix, self._reverse, self._limit = prefix, reverse, limit
        self._scope = prefix + bytes([reverse])
        self._after, _, self._through = (cursor or "").partition("~")
        # Without room to grow, each new row would split a page.
        self.count = (2 * limit if self._through else limit) + 1
        """The number of rows to read."""

    def narrow(self, low: bytes, high: bytes) -> tuple[bytes, bytes]:
        """Checks the request, and returns the part of a span that it selects."""
        if self._limit < 1:
            raise bad_request(f"the limit of a page is {self._limit}: ask for at least 1 row")
        lower, upper = (self._through, self._after) if self._reverse else (self._after, self._through)
        suffix = b"" if self._reverse else b"\0"
        if lower:
            low = max(low, self._key_at(lower) + suffix)
        if upper:
            high = min(high, self._key_at(upper) + suffix)
        return low, high

    def page(self, found: list[tuple[bytes, tuple[K, V]]]) -> Page[K, V]:
        """Returns the page for up to `count` rows, each after its key in the store."""
        following = None
        if len(found) == self.count:
            found = found[: self._limit]
            following = self._cursor_at(found[-1][0]) + (self._through and f"~{self._through}")
        return Page([item for _, item in found], following)

    def _cursor_at(self, key: bytes) -> str:
        return imports().seal_cursor(self._scope, key[len(self._prefix) :])

    def _key_at(self, cursor: str) -> bytes:
        position = imports().open_cursor(self._scope, cursor)
        if position is None:
            raise bad_request(
                f'the cursor "{cursor:.60}" is not from this list: begin again without a cursor'
            )
        return self._prefix + position

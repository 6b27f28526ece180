"""Loops over the store. They read pages ahead, and each write of a row corrects those pages."""

import bisect
import operator
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Generic, TypeVar

from .context import imports

# A loop that ends early reads little, and a long one makes few calls.
_FIRST_SCAN_ROWS = 16
_SCAN_ROWS_MAX = 1024

T = TypeVar("T")


class Selection(Generic[T]):
    """An iterator that is true while any row matches, visited or not. Testing it does not advance it."""

    __slots__ = ("_has_rows", "_steps")

    def __init__(self, steps: Generator[T, None, None], has_rows: Callable[[], bool]) -> None:
        self._steps = steps
        self._has_rows = has_rows

    def __iter__(self) -> Iterator[T]:
        return self._steps

    def __next__(self) -> T:
        return next(self._steps)

    def __bool__(self) -> bool:
        return self._has_rows()

    def close(self) -> None:
        self._steps.close()


class _Page:
    """The rows from `low` to before `high`, which a loop has read and not yet visited."""

    __slots__ = ("high", "low", "rows")

    def __init__(self, low: bytes, high: bytes, rows: Sequence[tuple[bytes, bytes]]) -> None:
        self.low = low
        self.high = high
        self.rows = list(rows)


pages: dict[_Page, None] = {}
"""The pages of the loops under way."""


def note_write(key: bytes, row: bytes | None) -> None:
    """Tells the loops that a row was stored or deleted."""
    # A garbage collection may end a loop meanwhile.
    for page in pages.copy():
        if page.low <= key < page.high:
            rows = page.rows
            at = bisect.bisect_left(rows, (key,))
            exists = at < len(rows) and rows[at][0] == key
            rows[at : at + exists] = [] if row is None else [(key, row)]


def note_clear(prefix: bytes) -> None:
    """Tells the loops that all rows of a table were deleted."""
    for page in pages.copy():
        if page.low.startswith(prefix):
            page.rows.clear()


def check_limit(limit: int | None) -> int | None:
    """Returns the limit of a loop if it is valid."""
    if limit is not None and operator.index(limit) < 0:
        raise ValueError(f"the limit {limit} is negative")
    return limit


def scan(
    low: bytes, high: bytes, reverse: bool, limit: int | None, expected: int | None = None
) -> Iterator[tuple[bytes, bytes]]:
    """Yields the row that follows the previous one at the time of each step.

    `expected` is the number of rows that a caller without a limit will probably take.
    """
    count, visited = expected or _FIRST_SCAN_ROWS, 0
    while low < high and visited != limit:
        count = min(count if limit is None else limit - visited, _SCAN_ROWS_MAX)
        # A short scan is not the last: the host also limits its bytes.
        rows = imports().scan(low, high, count, reverse)
        if not rows:
            return
        if reverse:
            page = _Page(rows[-1][0], high, rows[::-1])
            high = page.low
        else:
            page = _Page(low, rows[-1][0] + b"\0", rows)
            low = page.high
        pages[page] = None
        try:
            while page.rows and visited != limit:
                if reverse:
                    pair = page.rows.pop()
                    page.high = pair[0]
                else:
                    pair = page.rows.pop(0)
                    page.low = pair[0] + b"\0"
                visited += 1
                yield pair
        finally:
            del pages[page]
        count *= 4

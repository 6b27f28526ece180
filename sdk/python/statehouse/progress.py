"""The reserved row with the progress of indexes and counts, and the failed rows of background work."""

from dataclasses import dataclass, field
from typing import Final

from .codec import STORED
from .context import imports
from .hints import codec_of
from .values import U64

KEY: Final = b"\0indexes"
FAILURES_MAX: Final = 100
FAILURE_CHARACTERS_MAX: Final = 300


@dataclass(frozen=True)
class FailedRow:
    """A row that could not be converted or indexed in the background."""

    key: str
    """The key's JSON."""
    reason: str

    @staticmethod
    def shortened(key: str, reason: str) -> "FailedRow":
        # The text of an exception may have lone surrogates, which the codec refuses.
        texts = (text[:FAILURE_CHARACTERS_MAX].encode(errors="replace").decode() for text in (key, reason))
        return FailedRow(*texts)


@dataclass(frozen=True)
class RecordedIndex:
    definition: str
    unique: bool


@dataclass
class IndexBuild:
    """The last pass over a table's rows, which builds its indexes and its count."""

    table: str
    indexes: list[RecordedIndex]
    counted: bool
    done: bool = False
    visited: U64 = 0
    count: U64 = 0
    """The rows up to the cursor, while the table's count is incomplete."""
    failed: U64 = 0
    duplicates: U64 = 0
    failures: list[FailedRow] = field(default_factory=list)
    """The first 100 failed and duplicate rows."""
    cursor: bytes | None = None
    """The store's key of the last row that was visited."""


@dataclass(frozen=True, order=True)
class DroppedIndex:
    """An index that is no longer declared, and still has entries."""

    table: str
    definition: str


@dataclass
class IndexProgress:
    timer: U64 | None
    """The timer of the next step."""
    tables: list[IndexBuild]
    dropped: list[DroppedIndex] | None = None

    @staticmethod
    def load() -> "IndexProgress":
        row = imports().get(KEY)
        return IndexProgress(None, []) if row is None else _CODEC.decode(row, STORED)

    def save(self) -> None:
        self.dropped = self.dropped or None
        if self.tables or self.dropped:
            imports().set(KEY, _CODEC.write(self).encode())
        else:
            imports().delete(KEY)

    def of(self, stored_name: str) -> IndexBuild | None:
        return next((build for build in self.tables if build.table == stored_name), None)


_CODEC: Final = codec_of(IndexProgress, "the progress of indexes")

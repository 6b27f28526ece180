"""Converts the rows of former versions in the background, with a chain of timers.

`docs/encoding.md` defines the reserved calls and the row of progress.
"""

import contextlib
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from .codec import STORED
from .context import imports
from .hints import codec_of
from .progress import FAILURES_MAX, FailedRow
from .table import RowError, Table
from .values import U32, U64, MismatchError

STEP: Final = "$migrate"
STEP_COMMAND: Final = b'{"$migrate":{}}'
STATUS: Final = "$migrations"
PROGRESS_KEY: Final = b"\0migrations"
FORMER_PROGRESS_KEY: Final = b"\0$migrations"
"""Written by the libraries for Python and JavaScript of release 0.3.0."""

# A step stays well within the default fuel, also if its rows consist of many small values.
STEP_ROWS_MAX: Final = 100
STEP_BYTES_MAX: Final = 16 << 10
STEP_LOG_LINES_MAX: Final = 32
"""Half of the lines that an input may log."""

Tables = Mapping[str, Table[Any, Any]]


@dataclass
class Migration:
    """The progress of a table's conversion."""

    table: str
    version: U32
    done: bool = False
    converted: U64 = 0
    """The rows that were rewritten in the background."""
    failed: U64 = 0
    failures: list[FailedRow] = field(default_factory=list)
    """The first 100 rows that have failed."""


@dataclass
class TableProgress:
    migration: Migration
    cursor: bytes | None = None
    """The store's key of the last row that was visited."""


@dataclass
class Progress:
    """The progress of all tables. The row `FORMER_PROGRESS_KEY` has this type."""

    timer: U64 | None
    """The timer of the next step."""
    tables: list[TableProgress]

    def of(self, table: Table[Any, Any]) -> TableProgress:
        """Returns a table's progress, which is new unless this version is recorded."""
        known = next((each for each in self.tables if each.migration.table == table.stored_name), None)
        if known and known.migration.version == table.version:
            return known
        self.tables = [each for each in self.tables if each is not known]
        self.tables.append(TableProgress(Migration(table.stored_name, table.version)))
        return self.tables[-1]

    def pending(self, tables: Tables) -> Table[Any, Any] | None:
        """Returns the first table that this module has to convert."""
        return next((table for table in tables.values() if not self.of(table).migration.done), None)


@dataclass
class _StoredTable:
    table: str
    version: U32
    done: bool
    converted: U32
    failed: U32
    failures: list[FailedRow]
    cursor: bytes | None

    @staticmethod
    def of(progress: TableProgress) -> "_StoredTable":
        each = progress.migration
        converted, failed = min(each.converted, _COUNT_MAX), min(each.failed, _COUNT_MAX)
        return _StoredTable(
            each.table, each.version, each.done, converted, failed, each.failures, progress.cursor
        )

    def progress(self) -> TableProgress:
        migration = Migration(self.table, self.version, self.done, self.converted, self.failed, self.failures)
        return TableProgress(migration, self.cursor)


@dataclass
class _StoredProgress:
    """The reserved row."""

    timer: U64 | None
    tables: list[_StoredTable]


_COUNT_MAX: Final = (1 << 32) - 1
_PROGRESS: Final = codec_of(_StoredProgress, STEP)
_FORMER_PROGRESS: Final = codec_of(Progress, STEP)
_MIGRATIONS: Final = codec_of(list[Migration], STATUS)


def _recorded() -> list[Progress]:
    """Reads the former reserved row and the present one. Saving deletes the former, so it is the newer."""
    found = []
    with contextlib.suppress(MismatchError):
        if row := imports().get(FORMER_PROGRESS_KEY):
            found.append(_FORMER_PROGRESS.decode(row, STORED))
    with contextlib.suppress(MismatchError):
        if row := imports().get(PROGRESS_KEY):
            stored = _PROGRESS.decode(row, STORED)
            found.append(Progress(stored.timer, [table.progress() for table in stored.tables]))
    return found


def _load() -> Progress:
    """Reads the progress. If it cannot be read, the conversion starts again, which is harmless."""
    return next(iter(_recorded()), Progress(None, []))


def _save(progress: Progress, tables: Tables, time_ms: int) -> None:
    """Sets the next timer if rows remain, and writes the reserved row."""
    is_done = progress.pending(tables) is None
    timer = None if is_done else imports().messages().schedule(STEP_COMMAND, time_ms, 0)
    stored = sorted(map(_StoredTable.of, progress.tables), key=lambda each: each.table)
    imports().set(PROGRESS_KEY, _PROGRESS.write(_StoredProgress(timer, stored)).encode())
    if imports().get(FORMER_PROGRESS_KEY) is not None:
        imports().delete(FORMER_PROGRESS_KEY)


def record_creation(tables: Tables, time_ms: int) -> None:
    """Records that a new machine has nothing to convert."""
    if tables:
        done = [TableProgress(Migration(name, table.version, done=True)) for name, table in tables.items()]
        _save(Progress(None, done), tables, time_ms)


def start(tables: Tables, time_ms: int) -> None:
    """Starts the conversion after an upgrade, in place of one that is under way."""
    if not tables:
        return
    progress = _load()
    # The timer is replaced, not kept: it may have failed under a module that does not know the step.
    for recorded in _recorded():
        if recorded.timer is not None:
            imports().messages().cancel(recorded.timer)
    for table in tables.values():
        # This module may convert rows that failed, and a rollback may have left old rows before the cursor.
        known = progress.of(table)
        former = known.migration
        if not former.done or former.failed:
            known.migration = Migration(table.stored_name, table.version, converted=former.converted)
            known.cursor = None
    _save(progress, tables, time_ms)


def step(tables: Tables, timer: int, time_ms: int) -> None:
    """Converts some rows of one table, if the timer is the chain's."""
    progress = _load()
    if timer != progress.timer:
        return
    if (table := progress.pending(tables)) is not None:
        _convert(table, progress.of(table))
    _save(progress, tables, time_ms)


def _convert(table: Table[Any, Any], progress: TableProgress) -> None:
    migration, rows = progress.migration, table.stored_rows(progress.cursor, STEP_ROWS_MAX)
    size, logged_max = 0, len(migration.failures) + STEP_LOG_LINES_MAX
    migration.done, progress.cursor = not rows, None
    for stored, row in rows:
        if not table.is_present_version(row):
            is_too_large = size > 0 and size + len(stored) + len(row) > STEP_BYTES_MAX
            if is_too_large or len(migration.failures) >= logged_max:
                break
            size += len(stored) + len(row)
            try:
                table.rewrite(stored, row)
                migration.converted += 1
            except RowError as error:
                _record_failure(migration, error)
        progress.cursor = stored


def _record_failure(migration: Migration, error: RowError) -> None:
    migration.failed += 1
    if len(migration.failures) < FAILURES_MAX:
        migration.failures.append(failure := FailedRow.shortened(error.key_json, error.reason))
        key, reason = failure.key, failure.reason
        print(f"cannot convert the row {key} of the table `{error.table}`: {reason}", file=sys.stderr)


def status(tables: Tables) -> list[Migration]:
    """Returns the progress of each table that has versions."""
    if not tables:
        return []
    progress = _load()
    return [progress.of(table).migration for table in tables.values()]


def encode_status(tables: Tables) -> bytes:
    """Answers the query `$migrations`."""
    return _MIGRATIONS.write(status(tables)).encode()

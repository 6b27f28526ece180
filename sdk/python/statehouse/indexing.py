"""Builds indexes and counts after an upgrade, with a chain of timers, and deletes those no longer declared.

`docs/encoding.md` defines the reserved command and rows.
"""

import contextlib
from collections.abc import Mapping
from typing import Final, TypeAlias

from .codec import OptionCodec
from .context import Context, NoMessagesError, imports
from .index import entries_prefix, ready_key
from .keys import end_of
from .migration import STEP_BYTES_MAX, STEP_ROWS_MAX
from .progress import FAILURES_MAX, DroppedIndex, FailedRow, IndexBuild, IndexProgress, RecordedIndex
from .refusals import DuplicateError
from .syntax import parse
from .table import RowError
from .upkeep import Upkeep, count_key
from .values import MismatchError

STEP: Final = "$index"
STEP_COMMAND: Final = b'{"$index":{}}'
UPGRADE_STEPS_MAX: Final = 5
"""An upgrade does the work of this many steps for all tables together, so that its fuel suffices."""
SWEEP_ENTRIES_MAX: Final = 1_000
SWEEP_BYTES_MAX: Final = 1 << 20

Upkeeps: TypeAlias = Mapping[str, Upkeep]
"""The tables with an index or a count, in the order of their stored names."""


def _new_build(upkeep: Upkeep) -> IndexBuild:
    indexes = sorted((index.definition, index.is_unique) for index in upkeep.indexes)
    return IndexBuild(upkeep.table.stored_name, [RecordedIndex(*each) for each in indexes], upkeep.is_counted)


def _save(progress: IndexProgress, time_ms: int) -> None:
    """Sets the next timer if work remains, and writes the reserved row."""
    progress.timer = None
    if progress.dropped or not all(build.done for build in progress.tables):
        # A module without timers has no indexes. It deletes some dropped entries in each upgrade.
        with contextlib.suppress(NoMessagesError):
            progress.timer = imports().messages().schedule(STEP_COMMAND, time_ms, 0)
    progress.save()


def _cancel(progress: IndexProgress) -> None:
    # If this module has no timers, the host discards the step when it is refused.
    with contextlib.suppress(NoMessagesError):
        if progress.timer is not None:
            imports().messages().cancel(progress.timer)


def record_creation(upkeeps: Upkeeps) -> None:
    """Records that the indexes and counts of a new machine are complete."""
    if builds := list(map(_new_build, upkeeps.values())):
        for build in builds:
            _finish(upkeeps[build.table], build)
        IndexProgress(None, builds).save()


def start(upkeeps: Upkeeps, time_ms: int) -> None:
    """Adapts the store to an upgrade. Raises `DuplicateError` for a duplicate among the first rows."""
    progress = IndexProgress.load()
    if not (upkeeps or progress.tables or progress.dropped):
        return
    _cancel(progress)
    _drop_undeclared(upkeeps, progress)
    _sweep(progress)
    progress.tables = [_after_upgrade(upkeep, progress.of(name)) for name, upkeep in upkeeps.items()]
    steps_left: float = UPGRADE_STEPS_MAX
    for build in progress.tables:
        if not build.done:
            steps_left -= _advance(upkeeps[build.table], build, steps_left)
    _save(progress, time_ms)


def _drop_undeclared(upkeeps: Upkeeps, progress: IndexProgress) -> None:
    declared = {DroppedIndex(name, index.definition) for name in upkeeps for index in upkeeps[name].indexes}
    dropped = set(progress.dropped or ()) - declared
    for former in progress.tables:
        for index in former.indexes:
            if (each := DroppedIndex(former.table, index.definition)) not in declared:
                dropped.add(each)
                imports().delete(ready_key(former.table, index.definition))
        if former.counted and not (former.table in upkeeps and upkeeps[former.table].is_counted):
            imports().delete(count_key(former.table))
    progress.dropped = sorted(dropped)


def _sweep(progress: IndexProgress) -> None:
    """Deletes some entries of dropped indexes. All of them may exceed the limit on an input's writes."""
    host, left, size = imports(), SWEEP_ENTRIES_MAX, 0
    while progress.dropped and left and size < SWEEP_BYTES_MAX:
        prefix = entries_prefix(progress.dropped[0].table, progress.dropped[0].definition)
        if entries := host.scan(prefix, end_of(prefix), left, False):
            host.delete_span(prefix, entries[-1][0] + b"\0")
        if host.scan(prefix, end_of(prefix), 1, False):
            return
        del progress.dropped[0]
        left -= len(entries)
        size += sum(len(entry) for entry, _ in entries)


def _after_upgrade(upkeep: Upkeep, former: IndexBuild | None) -> IndexBuild:
    build = _new_build(upkeep)
    if (
        former
        and former.done
        and not (former.failed or former.duplicates or _is_counting(upkeep))
        and all(index in former.indexes for index in build.indexes if index.unique)
        and all(imports().get(index.ready_key) for index in upkeep.indexes)
    ):
        former.indexes, former.counted = build.indexes, build.counted
        return former
    return build


def restart(upkeep: Upkeep, time_ms: int) -> None:
    """Starts a new pass over a table."""
    progress, build = IndexProgress.load(), _new_build(upkeep)
    _cancel(progress)
    others = [each for each in progress.tables if each.table != build.table]
    progress.tables = sorted([*others, build], key=lambda each: each.table)
    _save(progress, time_ms)


def step(upkeeps: Upkeeps, context: Context) -> bool:
    """Does some work if the chain's timer has sent the command. Returns whether any timer has."""
    try:
        timer = context.timer
    except NoMessagesError:
        return False
    if timer is not None and timer == (progress := IndexProgress.load()).timer:
        if build := next((each for each in progress.tables if not each.done), None):
            _advance(upkeeps[build.table], build, None)
        else:
            _sweep(progress)
        _save(progress, context.time_ms)
    return timer is not None


def _is_counting(upkeep: Upkeep) -> bool:
    return upkeep.is_counted and imports().get(upkeep.count_key) is None


def _advance(upkeep: Upkeep, build: IndexBuild, upgrade_steps: float | None) -> float:
    """Visits the next rows, within the steps that an upgrade has left. Returns the work done, in steps."""
    size, work, is_counting, is_upgrade = 0, 0.0, _is_counting(upkeep), upgrade_steps is not None
    for at, (stored, row) in enumerate(upkeep.table.stored_rows(build.cursor, STEP_ROWS_MAX)):
        if upkeep.indexes:
            size += len(stored) + len(row)
            needed = max(size / STEP_BYTES_MAX, (at + 1) / STEP_ROWS_MAX)
            if (at and needed > 1) or (upgrade_steps is not None and needed > upgrade_steps):
                return work
            work, failure = needed, _visit(upkeep, build, stored, row, is_upgrade)
            if failure and len(build.failures) < FAILURES_MAX:
                build.failures.append(failure)
        build.cursor = stored
        build.visited += 1
        build.count += is_counting
    if not upkeep.table.stored_rows(build.cursor, 1):
        _finish(upkeep, build)
    return work


def _finish(upkeep: Upkeep, build: IndexBuild) -> None:
    if _is_counting(upkeep):
        imports().set(upkeep.count_key, b"%d" % build.count)
    for index in () if build.failed else upkeep.indexes:
        imports().set(index.ready_key, b"1")
    build.done, build.cursor, build.count = True, None, 0


def _visit(
    upkeep: Upkeep, build: IndexBuild, stored: bytes, row: bytes, is_upgrade: bool
) -> FailedRow | None:
    """Writes the entries of a row."""
    table = upkeep.table
    try:
        key = table.checked_key(stored)
        value = table.read_value(key, stored, row, True, is_final=True)
        try:
            entries = upkeep.entries_of(stored, value)
            if not table.is_present_version(row) or _depends_on_default(upkeep, row):
                table.store_again(stored, value)
        except MismatchError as error:
            raise table.row_error(key, str(error)) from None
    except RowError as error:
        build.failed += 1
        return FailedRow.shortened(error.key_json, error.reason)
    for entry in entries:
        imports().set(entry, b"")
    for index, entry in zip(upkeep.indexes, entries, strict=True):
        if (
            index.may_conflict(value)
            and (other := index.first_holder(index.head_of(value), entry)) is not None
        ):
            first, second = map(table.key_codec.write, (other, key))
            detail = f" (keys {first} and {second})" if is_upgrade else f" (key {first})"
            duplicate = DuplicateError(table.name, index.attributes, other, index.title, detail)
            if is_upgrade:
                raise duplicate
            build.duplicates += 1
            return FailedRow.shortened(second, duplicate.message)
    return None


def _depends_on_default(upkeep: Upkeep, row: bytes) -> bool:
    """Whether the row's entries would be wrong after an upgrade that changes a default."""
    fields = [field for index in upkeep.indexes for field in index.fields if field.has_default]
    fields = [field for field in fields if not isinstance(field.codec, OptionCodec)]
    names = dict(parse(row.removeprefix(upkeep.table.row_tag)) if fields else ()).keys()
    return any(names.isdisjoint((field.name, *field.formerly)) for field in fields)

"""Finds changes to a row's value that would be lost, because reading and storing both make a copy.

A command remembers a snapshot of each mutable value that it reads or stores, and compares them at its end.
"""

import sys
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from .codec import Snapshot

SWEEP_BYTES: Final = 2 << 20
"""Beyond rows of this size in all, a command forgets the older copies that its program has dropped."""
_OVERHEAD_BYTES: Final = 200

Undo: TypeAlias = list[tuple[Callable[..., object], tuple[Any, ...]]]
"""Functions with their arguments, which restore a former state if they are called in reverse order."""


class LostChangeError(RuntimeError):
    """A command changed a copy of a row, and the table would not get the change."""


class Copy:
    """A value in the program's hands, and the row that it belongs to."""

    __slots__ = ("before", "key", "size", "snapshot", "stored", "time", "value")

    time: int

    def __init__(self, key: object, stored: bytes, value: object, snapshot: Snapshot, size: int) -> None:
        self.key = key
        self.stored = stored
        self.value = value
        self.snapshot = snapshot
        self.before = snapshot(value)
        self.size = size + len(stored) + _OVERHEAD_BYTES

    def has_changed(self) -> bool:
        try:
            return self.snapshot(self.value) != self.before
        except (AttributeError, LookupError, TypeError):
            return True  # A part has got another type.

    def __str__(self) -> str:
        table = self.stored.partition(b"\0")[0].decode()
        return f"the row {self.key!r:.100} of the table `{table}`"


class Copies:
    """The copies of the command under way. Its writes are the clock that orders them."""

    def __init__(self) -> None:
        self.is_tracking = False
        self.undo: Undo | None = None
        """The log of the inner commands under way."""
        self.reset()

    def reset(self) -> None:
        self.size = self.time = 0
        self._sweep_size = SWEEP_BYTES
        # By the value's id. A change of one that was read must be stored under its own key. The program's
        # own values, which it has stored or given as a default, may go on to any key.
        self._read: dict[int, Copy] = {}
        self._own: dict[int, Copy] = {}
        # When a row was last stored from a changed copy. That outdates its other copies.
        self._changed: dict[bytes, int] = {}
        # When a row or a table's prefix last got an unrelated value, or none. That releases its copies.
        self._replaced: dict[bytes, int] = {}

    def note_read(self, copy: Copy) -> None:
        self._add(self._read, copy)

    def note_default(self, copy: Copy) -> None:
        if id(copy.value) not in self._read and id(copy.value) not in self._own:
            self._add(self._own, copy)

    def note_store(self, copy: Copy) -> None:
        """Raises `LostChangeError` if the value would overwrite the change of another copy."""
        stored, identity = copy.stored, id(copy.value)
        self.time += 1
        for copies in (self._read, self._own):
            former = copies.get(identity)
            if former is not None and former.stored == stored and not self._is_released(former):
                if former.before != copy.before:
                    if former.time < self._changed.get(stored, 0):
                        raise LostChangeError(
                            f"{copy} was changed through two copies, and the second would overwrite the "
                            "first: read the row again after it has been stored"
                        )
                    self._put(self._changed, stored, self.time)
                if copies is self._read and identity in self._own:
                    self._put(self._own, identity, None)
                self._add(copies, copy)
                return
        self._put(self._replaced, stored, self.time)
        self._add(self._own, copy)

    def note_delete(self, stored_or_prefix: bytes) -> None:
        if self.size:
            self.time += 1
            self._put(self._replaced, stored_or_prefix, self.time)

    def check(self) -> None:
        """Raises `LostChangeError` if a change has not been stored."""
        for copies in (self._read, self._own):
            for copy in copies.values():
                if copy.has_changed() and not self._is_released(copy):
                    raise LostChangeError(
                        f"{copy} was changed in place and not stored afterwards: write `row = table[key]`, "
                        "change it, then `table[key] = row`; for a scratch copy, use `table.copy_of(key)`"
                    )

    def _is_released(self, copy: Copy) -> bool:
        if not (replaced := self._replaced):
            return False
        prefix = copy.stored[: copy.stored.index(0) + 1]
        return copy.time < replaced.get(copy.stored, 0) or copy.time < replaced.get(prefix, 0)

    def _add(self, copies: dict[int, Copy], copy: Copy) -> None:
        copy.time = self.time
        if self.size > self._sweep_size:
            self._sweep()
        self.size += copy.size
        self._put(copies, id(copy.value), copy)

    def _put(self, entries: dict[Any, Any], key: object, value: object) -> None:
        if self.undo is not None:
            self.undo.append((self._put, (entries, key, entries.get(key))))
        if value is None:
            entries.pop(key, None)
        else:
            entries[key] = value

    def _sweep(self) -> None:
        # The newer half stays, because the program may hold a part of a value without the value itself.
        for copies, others in ((self._read, self._own), (self._own, self._read)):
            for identity, copy in list(copies.items())[: len(copies) // 2]:
                is_held = sys.getrefcount(copy.value) > 2 + (identity in others)
                if self._is_released(copy) or not (is_held or copy.has_changed()):
                    del copies[identity]
        self.size = sum(copy.size for copies in (self._read, self._own) for copy in copies.values())
        self._sweep_size = max(SWEEP_BYTES, self.size * 3 // 2)


copies: Final = Copies()

"""A model of tables, indexes and counts as docs/table-format.md defines them. It shares no code with a library.

Keys and values are held as their canonical JSON, and types as in a description.
"""

import base64
import json
import struct
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

Json = Any
Store = dict[bytes, bytes]

PROGRESS = b"\0indexes"
KEY_BYTES_MAX = 64 << 10
UPGRADE_ROWS = 100
SWEEP_ENTRIES = 1_000
FAILURES_MAX = 100
# Each library has its own words for a row that it cannot read or index.
ANY_REASON = "..."
LETTERS = {"bool": "b", "char": "s", "string": "s", "bytes": "y", "f64": "f", "u8": "u", "u32": "u", "u64": "u"}
LETTERS |= {"s32": "i", "s64": "i", "timestamp": "t", "date": "d", "decimal": "n", "uuid": "g"}


def text(value: Json) -> str:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def letters(type_: Json) -> str:
    if isinstance(type_, str):
        return LETTERS[type_]
    return "s" if "enum" in type_ else "?" + letters(type_["option"])


def signed(number: int) -> bytes:
    return (number + (1 << 63)).to_bytes(8)


def decimal_bytes(number: Decimal) -> bytes:
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0").encode()
    magnitude = bytes([number.adjusted() + 129, *digits, 0])
    return b"\2" if not number else b"\3" + magnitude if number > 0 else bytes([1, *(255 - b for b in magnitude)])


def key_bytes(type_: Json, value: Json) -> bytes:
    if "tuple" in type_:
        return b"".join(map(key_bytes, type_["tuple"], value))
    match letters(type_):
        case "u":
            return int(value).to_bytes(8)
        case "i":
            return signed(int(value))
        case "b":
            return bytes([value])
        case "s" | "y":
            raw = base64.b64decode(value) if type_ == "bytes" else str(value).encode()
            return raw.replace(b"\0", b"\0\xff") + b"\0\1"
        case "t":
            return signed((datetime.fromisoformat(value) - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta.resolution)
        case "d":
            return signed((date.fromisoformat(value) - date(1970, 1, 1)).days)
        case "n":
            return decimal_bytes(Decimal(value))
        case "g":
            return UUID(value).bytes
        case "f":
            bits = int.from_bytes(struct.pack(">d", float(value) + 0.0))
            return (bits ^ ((1 << 64) - 1 if bits >> 63 else 1 << 63)).to_bytes(8)
    return b"\0" if value is None else b"\1" + key_bytes(type_["option"], value)


@dataclass
class Refused(Exception):
    """Without a code it is a crash. `other` is the key of the row that a duplicate conflicts with."""

    code: int | None
    message: str = ANY_REASON
    other: Json = None


class Index:
    def __init__(self, table: "Table", described: Json) -> None:
        self.fields = [table.fields[name] for name in described["fields"]]
        self.is_unique = described.get("unique", False)
        parts = (f"{[*each.get('formerly', []), each['name']][0]}:{letters(each['type'])}" for each in self.fields)
        self.definition = ",".join([str(table.version), *parts])
        self.prefix = f"\0i\0{table.stored_name}\0{self.definition}\0".encode()
        self.mark = f"\0ready\0{table.stored_name}\0{self.definition}".encode()
        names = ", ".join(described["fields"])
        self.duplicate = f"the table {table.name} already has a row with this {names}"
        self.not_ready = f"the index of the table {table.name} by {names} is not ready: see `statehouse table list`"

    def start(self, value: Json) -> bytes:
        """An entry without its row's key."""
        return self.prefix + b"".join(key_bytes(each["type"], value.get(each["name"])) for each in self.fields)

    def constrains(self, value: Json) -> bool:
        return self.is_unique and all(each["name"] in value for each in self.fields)


class Table:
    """A table in a model. A `row` is a key of the store."""

    def __init__(self, model: "Model", described: Json) -> None:
        self.model, self.store, self.name, self.key_type = model, model.store, described["name"], described["key"]
        self.stored_name, self.is_counted = described.get("formerly", self.name), described.get("counted", False)
        self.version, type_ = described["versions"][-1].values()
        self.fields = {each["name"]: each for each in type_["record"]} if "record" in type_ else {}
        self.indexes = [Index(self, each) for each in described.get("indexes", [])]
        self.prefix = f"{self.stored_name}\0".encode()
        self.count_row, self.id_row = (f"\0{kind}\0{self.stored_name}".encode() for kind in ["count", "id"])

    @property
    def progress(self) -> Json:
        return self.model.progress[self.stored_name]

    def row(self, key: Json) -> bytes:
        row = self.prefix + key_bytes(self.key_type, key)
        self.model.keys.setdefault(row, key)
        return row

    def rows(self) -> list[bytes]:
        return self.model.span(self.prefix)

    def encode(self, value: Json) -> bytes:
        return (f"v{self.version}:{text(value)}" if self.version > 1 else text(value)).encode()

    def is_older(self, row: bytes) -> bool:
        return self.version > 1 and not self.store[row].startswith(b"v")

    def complete(self, value: Json) -> Json:
        """Gives the fields their present names and defaults."""
        found = {
            name: next((value[n] for n in [name, *each.get("formerly", [])] if n in value), each.get("default"))
            for name, each in self.fields.items()
        }
        return {name: each for name, each in found.items() if each is not None} if self.fields else value

    def read(self, row: bytes) -> Json:
        """Returns None if the row is missing or unreadable."""
        try:
            value = json.loads(self.store[row].removeprefix(b"v%d:" % self.version))
        except (KeyError, ValueError):
            return None
        if self.is_older(row):
            return self.model.convert(value)
        value = self.complete(value)
        return value if all(name in value or "option" in each["type"] for name, each in self.fields.items()) else None

    def entries(self, row: bytes, value: Json) -> list[bytes]:
        return [index.start(value) + row.removeprefix(self.prefix) for index in self.indexes if value is not None]

    def holders(self, index: Index, value: Json) -> list[bytes]:
        start = index.start(value)
        rows = {entry: self.prefix + entry.removeprefix(start) for entry in self.model.span(start)}
        return [row for entry, row in rows.items() if entry in self.entries(row, self.read(row))]

    def write(self, key: Json, value: Json, by_operator: bool = False) -> None:
        """Stores a row, or deletes it if the value is None."""
        row = self.row(key)
        old, new = self.entries(row, self.read(row)), self.entries(row, value)
        if any(len(entry) > KEY_BYTES_MAX for entry in new):
            raise Refused(2 if by_operator else None)
        for index, entry in zip(self.indexes, new, strict=False):
            if entry in old or not index.constrains(value):
                continue
            if index.mark not in self.store and not (by_operator and self.progress["done"]):
                raise Refused(4, index.not_ready)
            if others := self.holders(index, value):
                raise Refused(3, index.duplicate, self.model.keys[others[0]])
        change = (value is not None) - (row in self.store)
        for each in {row, *old} - set(new):
            self.store.pop(each, None)
        if value is not None:
            self.store |= {row: self.encode(value), **dict.fromkeys(set(new) - set(old), b"")}
        if self.count_row in self.store:
            self.store[self.count_row] = b"%d" % len(self.rows())
        elif self.is_counted and row <= self.cursor():
            self.add("count", change)

    def clear(self) -> None:
        for row in self.rows():
            self.write(self.model.keys[row], None)
        for entry in self.model.span(b"\0i\0" + self.prefix):
            del self.store[entry]

    def next_id(self) -> str:
        last = max([int(self.store.get(self.id_row, 0)), *(int(self.model.keys[row]) for row in self.rows())])
        self.store[self.id_row] = b"%d" % (last + 1)
        return str(last + 1)

    def count(self) -> str:
        if self.count_row not in self.store:
            raise Refused(4, f"the count of the table {self.name} is not ready: see `statehouse table list`")
        return str(len(self.rows()))

    def cursor(self) -> bytes:
        return base64.b64decode(self.progress.get("cursor", ""))

    def add(self, figure: str, amount: int) -> None:
        self.progress[figure] = str(int(self.progress[figure]) + amount)

    def declared(self) -> Json:
        indexes = sorted((index.definition, index.is_unique) for index in self.indexes)
        listed = [{"definition": definition, "unique": is_unique} for definition, is_unique in indexes]
        return {"table": self.stored_name, "indexes": listed, "counted": self.is_counted}

    def needs_pass(self, former: Json) -> bool:
        marks = [index.mark for index in self.indexes] + [self.count_row] * self.is_counted
        return (
            any(mark not in self.store for mark in marks)
            or any(each["unique"] and each not in former["indexes"] for each in self.declared()["indexes"])
            or (former["done"], former["failed"], former["duplicates"]) != (True, "0", "0")
        )

    def begin_pass(self) -> None:
        figures = dict.fromkeys(["visited", "count", "failed", "duplicates"], "0")
        self.model.progress[self.stored_name] = {**self.declared(), "done": False, **figures, "failures": []}

    def continue_pass(self, limit: int, may_end: bool = True, is_upgrade: bool = False) -> None:
        cursor = self.cursor()
        rows = [row for row in self.rows() if row > cursor]
        for row in rows[:limit]:
            self.visit(row, is_upgrade)
        if len(rows) > limit or not may_end:
            return
        if self.is_counted:
            self.store[self.count_row] = b"%d" % len(self.rows())
        if self.progress["failed"] == "0":
            self.store |= {index.mark: b"1" for index in self.indexes}
        self.progress.update(done=True, count="0")
        self.progress.pop("cursor", None)

    def visit(self, row: bytes, is_upgrade: bool) -> None:
        self.progress["cursor"] = base64.b64encode(row).decode()
        self.add("visited", 1)
        self.add("count", self.is_counted and self.count_row not in self.store)
        value, key = self.read(row), text(self.model.keys[row])
        entries = self.entries(row, value)
        if value is None or any(len(entry) > KEY_BYTES_MAX for entry in entries):
            self.report("failed", key, ANY_REASON)
            return
        defaults = {each["name"] for index in self.indexes for each in index.fields if "default" in each}
        if self.is_older(row) or (defaults and defaults - set(json.loads(self.store[row]))):
            self.store[row] = self.encode(value)
        self.store |= dict.fromkeys(entries, b"")
        for index in self.indexes:
            if index.constrains(value) and (first := self.holders(index, value)[0]) < row:
                other = text(self.model.keys[first])
                if is_upgrade:
                    raise Refused(3, f"{index.duplicate} (keys {other} and {key})")
                self.report("duplicates", key, f"{index.duplicate} (key {other})")
                return

    def report(self, figure: str, key: str, reason: str) -> None:
        self.add(figure, 1)
        if len(self.progress["failures"]) < FAILURES_MAX:
            self.progress["failures"].append({"key": key, "reason": reason})


class Model:
    """A machine's store. The progress is kept beside it, without its timer."""

    def __init__(self) -> None:
        self.store: Store = {}
        self.keys: dict[bytes, Json] = {}
        self.tables: dict[str, Table] = {}
        self.progress: dict[str, Json] = {}
        self.dropped: list[tuple[str, str]] = []

    def convert(self, value: Json) -> Json:
        """Converts a row of version 1. Returns None if that fails."""
        raise NotImplementedError

    def span(self, prefix: bytes) -> list[bytes]:
        return sorted([key for key in self.store if key.startswith(prefix)])

    def save(self) -> Any:
        return dict(self.store), self.tables, text(self.progress), list(self.dropped)

    def restore(self, saved: Any) -> None:
        store, self.tables, progress, self.dropped = saved
        self.progress = json.loads(progress)
        self.store.clear()
        self.store.update(store)

    def upgrade(self, description: Json) -> None:
        """Also creates the machine."""
        former, self.progress, old = self.progress, {}, self.tables.values()
        self.tables = {each["name"]: Table(self, each) for each in description["tables"]}
        tables = [table for table in self.tables.values() if table.indexes or table.is_counted]
        kept = {index.mark for table in tables for index in table.indexes}
        kept |= {table.count_row for table in tables if table.is_counted}
        for key in {*self.span(b"\0ready\0"), *self.span(b"\0count\0")} - kept:
            del self.store[key]
        before, now = ({(t.stored_name, i.definition) for t in each for i in t.indexes} for each in (old, tables))
        self.dropped = sorted({*self.dropped, *before} - now)
        self.sweep()
        for table in sorted(tables, key=lambda table: table.stored_name):
            if table.needs_pass(former.get(table.stored_name)):
                table.begin_pass()
                table.continue_pass(UPGRADE_ROWS, is_upgrade=True)
            else:
                self.progress[table.stored_name] = former[table.stored_name] | table.declared()

    def sweep(self) -> None:
        budget = SWEEP_ENTRIES
        while self.dropped and budget > 0:
            entries = self.span("\0i\0{}\0{}\0".format(*self.dropped[0]).encode())
            for entry in entries[:budget]:
                del self.store[entry]
            budget -= len(entries)
            if budget >= 0:
                self.dropped.pop(0)

    def building(self) -> list[Table]:
        waiting = [name for name, progress in self.progress.items() if not progress["done"]]
        return [table for table in self.tables.values() if table.stored_name in waiting]

    def progress_row(self) -> Json:
        dropped = [{"table": table, "definition": definition} for table, definition in self.dropped]
        return {"tables": list(self.progress.values())} | ({"dropped": dropped} if dropped else {})

    def put(self, table: str, rows: list[Json], expected: str | None = None) -> Json:
        target, answer = self.tables[table], dict.fromkeys(["added", "changed", "unchanged"], 0)
        for number, (key, given) in enumerate(rows):
            value = target.complete(given)
            old, new = self.store.get(target.row(key), b""), target.encode(value)
            try:
                if expected is not None and old not in (new, base64.b64decode(expected)):
                    raise Refused(5)
                target.write(key, value, by_operator=True)
            except Refused as refused:
                other = f" (key {text(refused.other)})" * (refused.code == 3)
                raise Refused(refused.code, f"row {number}: {refused.message}{other}") from None
            answer["unchanged" if old == new else "changed" if old else "added"] += 1
            if target.key_type == "u64" and int(key) > int(self.store.get(target.id_row, 0)):
                self.store[target.id_row] = key.encode()
        return answer

    def delete(self, table: str, keys: list[Json], expected: str | None = None) -> Json:
        target, deleted = self.tables[table], 0
        for number, key in enumerate(keys):
            old = self.store.get(target.row(key))
            if expected is not None and old not in (None, base64.b64decode(expected)):
                raise Refused(5, f"row {number}: {ANY_REASON}")
            deleted += old is not None
            target.write(key, None)
        return {"deleted": deleted}

    def get(self, table: str, keys: list[Json]) -> Json:
        target = self.tables[table]
        return [
            None if row not in self.store else {"err": ANY_REASON} if value is None else {"ok": value}
            for row in map(target.row, keys)
            for value in [target.read(row)]
        ]

    def reindex(self, table: str) -> None:
        if self.tables[table].stored_name not in self.progress:
            raise Refused(2)
        self.tables[table].begin_pass()

    def audit(self) -> None:
        """At rest, every index is complete, and the entries and counts are those of a scan."""
        entries = []
        for table in self.tables.values():
            entries += [entry for row in table.rows() for entry in table.entries(row, table.read(row))]
            assert all(index.mark in self.store for index in table.indexes), f"{table.name} is not ready"
            assert self.store.get(table.count_row) == (b"%d" % len(table.rows()) if table.is_counted else None)
        assert sorted(entries) == self.span(b"\0i\0"), "the indexes differ from a scan"

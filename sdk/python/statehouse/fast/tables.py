"""Generates a table's most frequent methods, and the encoders of its keys and index entries."""

import re
import struct
from collections.abc import Iterator, Sequence
from typing import Any

from .. import cursor, order
from ..codec import Codec, EverydayCodec, IntegerCodec, StringCodec, TupleCodec
from ..copies import copies
from ..index import Index
from ..keys import SIGN, encode_key
from ..table import Table
from ..upkeep import Upkeep
from .host import calling
from .reading import UnsupportedError, reading_row
from .source import Source, all_of
from .writing import integer_check, writing

_BACKSLASH = ord("\\")
_TEXT_END = b"\0\1"
_UNSIGNED_FORMATS = {8: "7xB", 16: "6xH", 32: "4xI", 64: "Q"}


def specialize(table: Table[Any, Any]) -> None:
    """Gives a table a subclass of its own, since Python looks for `__getitem__` only in the class."""
    for index in table.upkeep.indexes if table.upkeep else ():
        _specialize_index(index)
    if type(table) is not Table:
        return
    source = Source(Table=Table, copies=copies, cursor=cursor, order=order, last_key=object())
    keying = _keying(source, table)
    methods = source.define(f"""
        def store_key(self, key):
            {keying}
            return stored
    """)
    methods |= _setter(source, table, keying) | _getters(source, table, keying) | _key_reader(source, table)
    if table.upkeep and table.upkeep.indexes:
        _specialize_upkeep(source, table.upkeep)
    table.__class__ = type("Table", (Table,), {"__module__": Table.__module__, **methods})


def _unsigned_format(codec: Codec) -> str | None:
    """Returns the format of `struct` for a tuple of unsigned integers. That also checks their ranges."""
    parts = codec.parts if isinstance(codec, TupleCodec) else ()
    numbers = [part for part in parts if isinstance(part, IntegerCodec) and not part.min]
    if not parts or len(numbers) < len(parts):
        return None
    return "".join(_UNSIGNED_FORMATS[number.max.bit_length()] for number in numbers)


def _key_parts(source: Source, codec: Codec, name: str, conditions: list[str]) -> Iterator[str]:
    match codec:
        case StringCodec():
            conditions.append(f"type({name}) is str and '\\0' not in {name}")
            yield f"{name}.encode()"
            yield repr(_TEXT_END)
        case IntegerCodec():
            conditions.append(integer_check(codec, name))
            yield f"({name} + {SIGN}).to_bytes(8)" if codec.min else f"{name}.to_bytes(8)"
        case TupleCodec():
            conditions.append(f"type({name}) is tuple and len({name}) == {len(codec.parts)}")
            if form := _unsigned_format(codec):
                conditions += [f"type({name}[{at}]) is int" for at in range(len(codec.parts))]
                yield f"{source.constant(struct.Struct(f'>{form}').pack)}(*{name})"
                return
            for at, part in enumerate(codec.parts):
                yield from _key_parts(source, part, f"{name}[{at}]", conditions)
        case EverydayCodec():
            yield f"{source.constant(codec.encode_key)}({name})"
        case _:
            yield f"{source.constant(encode_key)}({source.constant(codec)}, {name})"


def _encoding(source: Source, prefix: bytes, values: Sequence[tuple[Codec, str]], *tail: str) -> str:
    """Returns an expression for a prefix, some keys and more bytes. It raises an exception if it cannot."""
    conditions: list[str] = []
    parts = [part for codec, name in values for part in _key_parts(source, codec, name, conditions)]
    match [*parts, *tail]:
        case [only]:
            joined = f"{prefix!r} + {only}"
        case [middle, last]:
            joined = f"{middle}.join(({prefix!r}, {last}))"
        case several:
            joined = f"b''.join(({prefix!r}, {', '.join(several)}))"
    return source.guarded(joined, all_of(conditions))


def _keying(source: Source, table: Table[Any, Any]) -> str:
    """Returns the lines that encode `key` as `stored`. A write usually has the key of the last read."""
    # A key of bytes may be given as a `bytearray`, which can change.
    remembering = "" if "list<u8>" in table.key_codec.wit else "last_key = key; last_stored = stored"
    return f"""
            global last_key, last_stored
            if key is last_key:
                stored = last_stored
            else:
                try:
                    stored = {_encoding(source, table.key_prefix, [(table.key_codec, "key")])}
                except Exception:
                    stored = Table.store_key(self, key)
                {remembering}
    """


def _setter(source: Source, table: Table[Any, Any], keying: str) -> dict[str, Any]:
    snapshot = table.value_codec.snapshot
    return source.define(f"""
        def __setitem__(self, key, value):
            {keying}
            try:
                row = {writing(source, table.value_codec, "value", table.row_tag)}
            except Exception:
                pass
            else:
                if {bool(table.upkeep or table.has_order)}:
                    return self.store_encoded(key, stored, value, row, True)
                if {bool(snapshot)} and copies.is_tracking:
                    copies.note_store(key, stored, value, {source.constant(snapshot)}, len(row))
                if not cursor.pages:
                    return {calling(source, "set", "stored, row")}
                {calling(source, "set", "stored, row")}
                return cursor.note_write(stored, row)
            Table.__setitem__(self, key, value)
    """)


def _getters(source: Source, table: Table[Any, Any], keying: str) -> dict[str, Any]:
    codec = table.value_codec
    try:
        plain, escaped = (
            reading_row(source, codec, table.row_tag, has_escapes) for has_escapes in (False, True)
        )
    except UnsupportedError:
        return {}

    def reading(line: str, is_scratch: str, otherwise: str) -> str:
        return f"""
            try:
                {line}
            except Exception:
                pass
            else:
                if {table.has_order}:
                    order.apply(order.load(stored, row), self.value_codec, value)
                if {bool(codec.snapshot)} and copies.is_tracking and not {is_scratch}:
                    copies.note_read(key, stored, value, {source.constant(codec.snapshot)}, len(row))
                return value
            return {otherwise}
        """

    fields = "".join(f"value.{attribute}, " for attribute in _indexed(table))
    remembering = fields and f"; global last_fields, last_row; last_fields = {fields}; last_row = row"
    second = "self._read_escaped(key, stored, row, False, False)"
    return source.define(f"""
        def get(self, key, default=None):
            {keying}
            if (row := {calling(source, "get", "stored")}) is None:
                return self._default(key, stored, default) if {bool(codec.snapshot)} else default
            {reading(plain + remembering, "False", second)}

        def __getitem__(self, key):
            {keying}
            if (row := {calling(source, "get", "stored")}) is None:
                raise KeyError(key)
            {reading(plain + remembering, "False", second)}

        def read_value(self, key, stored, row, is_scratch=False, is_final=False):
            {reading(plain, "is_scratch", "self._read_escaped(key, stored, row, is_scratch, is_final)")}

        def _read_escaped(self, key, stored, row, is_scratch, is_final):
            if {_BACKSLASH} not in row:
                return Table.read_value(self, key, stored, row, is_scratch, is_final)
            {reading(escaped, "is_scratch", "Table.read_value(self, key, stored, row, is_scratch, is_final)")}
    """)


def _key_reader(source: Source, table: Table[Any, Any]) -> dict[str, Any]:
    start = len(table.key_prefix)
    if isinstance(table.key_codec, IntegerCodec):
        number = f"{source.constant(int.from_bytes)}(stored[{start}:])"
        number += f" - {SIGN}" * bool(table.key_codec.min)
        return source.define(f"""
            def _read_key(self, stored):
                return {number} if len(stored) == {start + 8} else Table._read_key(self, stored)
        """)
    if _unsigned_format(table.key_codec):
        numbers = struct.Struct(f">{start}x{len(table.key_codec.parts)}Q")
        return source.define(f"""
            def _read_key(self, stored):
                if len(stored) == {numbers.size}:
                    return {source.constant(numbers.unpack)}(stored)
                return Table._read_key(self, stored)
        """)
    pattern, values = b"", []
    for at, part in enumerate(table.key_codec.parts or [table.key_codec], 1):
        if isinstance(part, StringCodec):
            pattern += b"([^\0]*+)\0\1"
            values.append(f"found[{at}].decode()")
        elif isinstance(part, IntegerCodec):
            pattern += b"(.{8})"
            values.append(f"{source.constant(int.from_bytes)}(found[{at}])" + f" - {SIGN}" * bool(part.min))
        else:
            return {}
    fullmatch = source.constant(re.compile(pattern, re.DOTALL).fullmatch)
    return source.define(f"""
        def _read_key(self, stored):
            try:
                found = {fullmatch}(stored, {start})
                return {", ".join(values)}{"," if table.key_codec.parts else ""}
            except Exception:
                pass
            return Table._read_key(self, stored)
    """)


def _specialize_index(index: Index[Any, Any]) -> None:
    source = Source(Index=Index, index=index, table=index.table)
    values = [(field.codec, f"value.{field.attribute}") for field in index.fields]
    methods = source.define(f"""
        def head_of(value):
            try:
                return {_encoding(source, index.key_prefix, values)}
            except Exception:
                pass
            return Index.head_of(index, value)

        def _row_of(entry, tail, is_scratch):
            stored = {index.table.key_prefix!r} + tail
            if (row := {calling(source, "get", "stored")}) is None:
                return None
            key = table._read_key(stored)
            value = table.read_value(key, stored, row, is_scratch)
            try:
                expected = {_encoding(source, index.key_prefix, values, "tail")}
            except Exception:
                expected = Index.head_of(index, value) + tail
            return (key, value) if expected == entry else None
    """)
    vars(index).update(methods)


def _indexed(table: Table[Any, Any]) -> list[str]:
    """Returns the attributes that any index has. Their values are immutable."""
    indexes = table.upkeep.indexes if table.upkeep else ()
    return sorted({attribute for index in indexes for attribute in index.attributes})


def _specialize_upkeep(source: Source, upkeep: Upkeep) -> None:
    """Takes the former entries of a row from its last read, so that an update decodes it only once."""
    entries, indexed = [], _indexed(upkeep.table)
    for index in upkeep.indexes:
        values = [(field.codec, f"last_fields[{indexed.index(field.attribute)}]") for field in index.fields]
        entries.append(_encoding(source, index.key_prefix, values, "tail"))
    source.scope.update(Upkeep=Upkeep, upkeep=upkeep, last_row=object())
    methods = source.define(f"""
        def _former_entries(key, stored, row):
            if row == last_row:
                tail = stored[{len(upkeep.table.key_prefix)}:]
                try:
                    return [{", ".join(entries)}]
                except Exception:
                    pass
            return Upkeep._former_entries(upkeep, key, stored, row)
    """)
    vars(upkeep).update(methods)

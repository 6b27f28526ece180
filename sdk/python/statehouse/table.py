"""Typed, ordered tables in the machine's store."""

import contextlib
import operator
import re
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Any, Generic, TypedDict, TypeVar, Unpack, overload
from weakref import WeakSet

from . import cursor, order
from .codec import STORED, BoolCodec, BytesCodec, Codec, IntegerCodec, StringCodec, TupleCodec
from .context import imports
from .copies import copies
from .hints import codec_of
from .values import DeclarationError, MismatchError, PicklableError

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")
W = TypeVar("W")

_VALUE_BYTES_MAX = 4 << 20
_VERSION_TAG = re.compile(rb"v([2-9]|[1-9][0-9]{1,9}):")

declared: "WeakSet[Table[Any, Any]]" = WeakSet()


class RowError(MismatchError, PicklableError):
    """A stored row cannot be read or converted, or is of a later version than its table."""

    def __init__(self, table: str, key: str, reason: str) -> None:
        self.key_json = key
        key = key.removeprefix('"').removesuffix('"')
        super().__init__(f"cannot read the row {key:.100} of the table `{table}`: {reason}")
        self.table = table
        self.key = key
        """The key's JSON, without the quotes if that is a string."""
        self.reason = reason


def encode_key(codec: Codec, key: Any) -> bytes:
    """Encodes a key so that the bytes sort as the keys do."""
    if isinstance(codec, StringCodec):
        return codec.check(key).encode().replace(b"\0", b"\0\xff") + b"\0\1"
    if isinstance(codec, IntegerCodec):
        return (codec.check(key) + (1 << 63 if codec.min else 0)).to_bytes(8)
    if isinstance(codec, BytesCodec):
        return codec.check(key).replace(b"\0", b"\0\xff") + b"\0\1"
    if isinstance(codec, BoolCodec) and isinstance(key, bool):
        return bytes([key])
    if isinstance(codec, TupleCodec) and isinstance(key, tuple) and len(key) == len(codec.parts):
        return b"".join(map(encode_key, codec.parts, key))
    raise codec.bad_value(key)


def _decode_key(codec: Codec, data: bytes, start: int) -> tuple[Any, int]:
    """Returns the key that begins at `start`, and its end."""
    if isinstance(codec, IntegerCodec):
        return int.from_bytes(data[start : start + 8]) - (1 << 63 if codec.min else 0), start + 8
    if isinstance(codec, BoolCodec):
        return data[start : start + 1] == b"\1", start + 1
    if isinstance(codec, TupleCodec):
        parts = []
        for part in codec.parts:
            value, start = _decode_key(part, data, start)
            parts.append(value)
        return tuple(parts), start
    end = data.index(b"\0\1", start)
    raw = data[start:end].replace(b"\0\xff", b"\0")
    return raw.decode() if isinstance(codec, StringCodec) else raw, end + 2


def _is_key(codec: Codec) -> bool:
    if isinstance(codec, TupleCodec):
        return all(map(_is_key, codec.parts))
    return isinstance(codec, (StringCodec, IntegerCodec, BytesCodec, BoolCodec))


def _end_of(prefix: bytes) -> bytes:
    """The first key after all keys with this prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


class Span(TypedDict, Generic[K], total=False):
    """Selects the rows of an iteration. The bounds mean the same in both directions."""

    start: K | None
    """Only this key and greater ones."""
    after: K | None
    """Only greater keys."""
    end: K | None
    """Only smaller keys."""
    prefix: tuple[object, ...]
    """Only tuple keys that begin with these parts."""
    reverse: bool
    limit: int | None


class Table(Generic[K, V]):
    """A persistent dictionary, sorted by key.

    Reading returns a copy: after changing a value, assign it to its key again, or the command crashes.
    """

    def __init__(self, name: str, *, key: type[K], value: type[V]) -> None:
        if not isinstance(name, str) or not name or not name.isprintable():
            raise DeclarationError(f"{name!r} is not a name for a table: use printable text")
        self.name = name
        self._prefix = name.encode() + b"\0"
        self._key_hint = key
        self._value_hint = value
        self._tag = b""
        self._former: list[tuple[Table[K, Any], Callable[[Any], Any]]] = []
        """Each former version, from 1 on, with the function to the next one."""
        # Shortcuts that `prepare` opens.
        self._is_immutable = False
        self._integer_key: IntegerCodec | None = None
        declared.add(self)

    @property
    def version(self) -> int:
        """The version in which rows are written."""
        return len(self._former) + 1

    def with_version(self, version: int, value: type[W], convert: Callable[[V], W]) -> "Table[K, W]":
        """Returns the table in its next version. `convert` makes a value from one of this version.

        Rows are converted when they are read, and after an upgrade in the background.
        """
        if version != self.version + 1:
            raise DeclarationError(
                f"the table `{self.name}` has version {self.version}, so the next is {self.version + 1}, "
                f"not {version!r}: keep every former version"
            )
        if not callable(convert):
            raise DeclarationError(f"the table `{self.name}`: {convert!r:.60} is not a function")
        table = Table(self.name, key=self._key_hint, value=value)
        table._tag = f"v{version}:".encode()
        table._former = [*self._former, (self, convert)]
        return table

    # The codecs are derived late, because the cases of a variant may be declared after the table.
    @cached_property
    def _key(self) -> Codec:
        place = f"the key of the table `{self.name}`"
        codec = codec_of(self._key_hint, place)
        if not _is_key(codec):
            raise DeclarationError(
                f"{place}: {codec.expected()} has no order: use integers, str, bytes, bool or a tuple of them"
            )
        return codec

    @cached_property
    def _value(self) -> Codec:
        return codec_of(self._value_hint, f"the value of the table `{self.name}`")

    @cached_property
    def _has_order(self) -> bool:
        return self._value.has_map or any(former._has_order for former, _ in self._former)

    def prepare(self) -> tuple[Codec, Codec]:
        """Checks the table's types. The build calls this, so that no command has to."""
        for former, _ in self._former:
            former.prepare()
        self._is_immutable = not self._has_order and self._value.snapshot is None
        self._integer_key = self._key if isinstance(self._key, IntegerCodec) else None
        return self._key, self._value

    def _store_key(self, key: object) -> bytes:
        # Such a text needs no checks and no escapes.
        if self._key_hint is str and type(key) is str and key.isascii() and "\0" not in key:
            return self._prefix + key.encode() + b"\0\1"
        if (codec := self._integer_key) is not None and type(key) is int and codec.min <= key <= codec.max:
            return self._prefix + (key + (1 << 63) if codec.min else key).to_bytes(8)
        try:
            return self._prefix + encode_key(self._key, key)
        except MismatchError as error:
            raise error.inside(f"a key of the table `{self.name}`") from None

    def _read(self, key: object, stored: bytes, row: bytes, is_scratch: bool = False) -> V:
        codec, is_mutable = self._value, not self._is_immutable
        ranks = order.load(stored, row) if is_mutable and self._has_order else None
        if not self.is_present_version(row):
            row, ranks = self._convert(key, row, ranks or {}, is_final=False)
        try:
            value: V = codec.decode(row[len(self._tag) :], STORED)
        except MismatchError as error:
            raise self._row_error(key, str(error)) from None
        if ranks:
            order.apply(ranks, codec, value)
        if is_mutable and copies.is_tracking and codec.snapshot and not is_scratch:
            copies.note(key, stored, value, codec.snapshot, len(row), False)
        return value

    def _row_error(self, key: object, reason: str) -> RowError:
        return RowError(self.name, self._key.write(key), reason)

    def _convert(
        self, key: object, row: bytes, ranks: order.Order, is_final: bool
    ) -> tuple[bytes, order.Order]:
        """Returns the row in the present version. Unless that is stored, the next read must get the same."""
        tag = _VERSION_TAG.match(row)
        version, data = (int(tag[1]), row[tag.end() :]) if tag else (1, row)
        if version > self.version:
            raise self._row_error(
                key,
                f"it has version {version}, and this module knows only up to {self.version}: "
                "upgrade again, or return to the former state with `statehouse machine rollback --state`",
            )
        # Each step passes through JSON, so that a value does not depend on when its row was converted.
        for at in range(version, self.version):
            converted = self._convert_from(at, key, data, ranks)
            if not is_final and converted != self._convert_from(at, key, data, ranks):
                reason = f"the conversion to version {at + 1} gives another value at each read"
                raise self._row_error(key, f"{reason}: derive the value from the former one alone")
            data, ranks = converted
        return self._tag + data, ranks

    def _convert_from(
        self, at: int, key: object, data: bytes, ranks: order.Order
    ) -> tuple[bytes, order.Order]:
        former, convert = self._former[at - 1]
        codec = (self._former[at][0] if at < len(self._former) else self)._value
        try:
            value = former._value.decode(data, STORED)
        except Exception as error:
            raise self._row_error(key, f"it does not fit version {at}: {error}") from error
        order.apply(ranks, former._value, value)
        try:
            value = convert(value)
            return codec.write(value).encode(), order.of(codec, value) if codec.has_map else {}
        except Exception as error:
            reason = f"the conversion to version {at + 1} failed: {type(error).__name__}: {error}"
            raise self._row_error(key, reason) from error

    def is_present_version(self, row: bytes) -> bool:
        """Whether a stored row needs no conversion. For the library's own use."""
        return row.startswith(self._tag) if self._tag else not row.startswith(b"v")

    def stored_rows(self, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns the next stored rows, or none at the table's end. For the library's own use."""
        start = self._prefix if after is None else after + b"\0"
        return list(imports().scan(start, _end_of(self._prefix), limit, False))

    def rewrite(self, stored: bytes, row: bytes) -> None:
        """Converts a stored row in place. Raises `RowError`. For the library's own use."""
        try:
            key = self._read_key(stored)
            self._key.write(key)
        except MismatchError:
            reason = f"the key is no {self._key.expected()}"
            raise RowError(self.name, f"0x{stored[len(self._prefix) :].hex()}", reason) from None
        ranks = order.load(stored, row) if self._has_order else {}
        row, ranks = self._convert(key, row, ranks, is_final=True)
        if len(row) > _VALUE_BYTES_MAX:
            raise self._row_error(key, f"it grows to {len(row)} bytes, and the limit is {_VALUE_BYTES_MAX}")
        imports().set(stored, row)
        if self._has_order:
            order.save(stored, row, ranks)

    def _read_key(self, stored: bytes) -> K:
        try:
            key: K
            key, end = _decode_key(self._key, stored, len(self._prefix))
            if end == len(stored):
                return key
        except ValueError:
            pass
        raise MismatchError(
            f"the table `{self.name}` has a key that is no {self._key.expected()}: {stored!r:.80}"
        )

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: D) -> V | D: ...
    def get(self, key: K, default: object = None) -> object:
        """Returns the value of a key, or the default if there is none."""
        stored = self._store_key(key)
        row = imports().get(stored)
        if row is not None:
            return self._read(key, stored, row)
        if (snapshot := self._value.snapshot) and copies.is_tracking and _may_be_row(default):
            # A default may have any type.
            with contextlib.suppress(AttributeError, LookupError, TypeError):
                copies.note_default(key, stored, default, snapshot)
        return default

    def __getitem__(self, key: K) -> V:
        stored = self._store_key(key)
        row = imports().get(stored)
        if row is None:
            raise KeyError(key)
        return self._read(key, stored, row)

    def copy_of(self, key: K) -> V:
        """Returns a scratch copy, which a command may change without storing it. Raises `KeyError`."""
        stored = self._store_key(key)
        row = imports().get(stored)
        if row is None:
            raise KeyError(key)
        return self._read(key, stored, row, is_scratch=True)

    def __setitem__(self, key: K, value: V) -> None:
        codec, stored = self._value, self._store_key(key)
        try:
            row = self._tag + codec.write(value).encode()
        except MismatchError as error:
            raise error.inside(f"{self.name}[{key!r:.60}]") from None
        if not self._is_immutable:
            if copies.is_tracking and codec.snapshot:
                copies.note_store(key, stored, value, codec.snapshot, len(row))
            if self._has_order:
                order.save(stored, row, order.of(codec, value))
        imports().set(stored, row)
        if cursor.pages:
            cursor.note_write(stored, row)

    def __contains__(self, key: K) -> bool:
        return imports().get(self._store_key(key)) is not None

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        self.delete(key)

    def __iter__(self) -> Iterator[K]:
        return self.keys()

    def __bool__(self) -> bool:
        return any(self._scan({"limit": 1}))

    def delete(self, key: K) -> None:
        """Deletes a key, if it exists."""
        stored = self._store_key(key)
        imports().delete(stored)
        if self._has_order:
            order.save(stored, b"", {})
        copies.note_delete(stored)
        if cursor.pages:
            cursor.note_write(stored, None)

    def clear(self) -> None:
        """Deletes all rows. Their keys count towards the limit on a command's writes."""
        imports().delete_span(self._prefix, _end_of(self._prefix))
        if self._has_order:
            imports().delete_span(order.PREFIX + self._prefix, order.PREFIX + _end_of(self._prefix))
        copies.note_delete(self._prefix)
        cursor.note_clear(self._prefix)

    def items(self, **span: Unpack[Span[K]]) -> Iterator[tuple[K, V]]:
        """Iterates over rows in the order of their keys. Each step sees the table as it is then."""
        for stored, row in self._scan(span):
            key = self._read_key(stored)
            yield key, self._read(key, stored, row)

    def keys(self, **span: Unpack[Span[K]]) -> Iterator[K]:
        """Iterates over the keys of `items`."""
        return (self._read_key(stored) for stored, _ in self._scan(span))

    def values(self, **span: Unpack[Span[K]]) -> Iterator[V]:
        """Iterates over the values of `items`."""
        return (value for _, value in self.items(**span))

    def page(self, after: K | None, limit: int) -> list[tuple[K, V]]:
        """Returns up to `limit` rows after a key, or from the first row. A shorter page is the last."""
        return list(self.items(after=after, limit=limit))

    def _bounds(self, span: Span[K]) -> tuple[bytes, bytes]:
        if unknown := sorted(span.keys() - Span.__optional_keys__):
            raise TypeError(
                f"unknown argument `{unknown[0]}`: use start, after, end, prefix, reverse or limit"
            )
        low, prefix = self._prefix, span.get("prefix", ())
        if not isinstance(prefix, tuple) or len(prefix) > len(self._key.parts):
            raise TypeError(
                f"the prefix {prefix!r:.60} is not a tuple of first parts of {self._key.expected()}"
            )
        low += b"".join(map(encode_key, self._key.parts, prefix))
        high = _end_of(low)
        if (start := span.get("start")) is not None:
            low = max(low, self._store_key(start))
        if (after := span.get("after")) is not None:
            low = max(low, self._store_key(after) + b"\0")
        if (end := span.get("end")) is not None:
            high = min(high, self._store_key(end))
        return low, high

    def _scan(self, span: Span[K]) -> Iterator[tuple[bytes, bytes]]:
        low, high = self._bounds(span)
        limit = span.get("limit")
        if limit is not None and operator.index(limit) < 0:
            raise ValueError(f"the limit {limit} is negative")
        return cursor.scan(low, high, bool(span.get("reverse")), limit)


def _may_be_row(default: object) -> bool:
    return isinstance(default, (list, dict, tuple)) or hasattr(default, "__dataclass_fields__")


def check_names(tables: Iterable[Table[Any, Any]]) -> None:
    """Refuses tables that would share their rows, unless they are versions of one table."""
    latest: dict[str, Table[Any, Any]] = {}
    for table in sorted(tables, key=lambda table: (table.name, -table.version)):
        last = latest.setdefault(table.name, table)
        if table is not last and all(table is not former for former, _ in last._former):
            raise DeclarationError(
                f"two tables are named `{table.name}`, and would share their rows: "
                "rename one, or declare the table once and import it"
            )

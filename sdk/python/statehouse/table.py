"""Typed, ordered tables in the machine's store."""

import contextlib
import re
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import cached_property
from typing import Any, Generic, TypedDict, TypeVar, Unpack, cast, overload
from weakref import WeakSet

from . import context, cursor, order
from .codec import STORED, Codec, IntegerCodec
from .context import imports
from .copies import copies
from .hints import codec_of
from .index import Index
from .keys import DECODING_ERRORS, decode_key, encode_key, end_of, is_key
from .pages import Page, PageRequest
from .upkeep import Indexes, Upkeep, declared_indexes
from .values import DeclarationError, MismatchError, PicklableError

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")
W = TypeVar("W")
Id = TypeVar("Id", bound=int)

_VALUE_BYTES_MAX = 4 << 20
_ID_PREFIX = b"\0id\0"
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


def check_row_size(row: bytes) -> bytes:
    """Raises `MismatchError` for a row that would end the input when it is written."""
    if len(row) > _VALUE_BYTES_MAX:
        raise MismatchError(f"it grows to {len(row)} bytes, and the limit is {_VALUE_BYTES_MAX}")
    return row


class KeyBounds(TypedDict, Generic[K], total=False):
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


class Span(KeyBounds[K], total=False):
    """Bounds, and the most rows to visit."""

    limit: int | None


_SPAN_NAMES = Span.__optional_keys__


class Table(Generic[K, V]):
    """A persistent dictionary, sorted by key.

    Reading returns a copy: after changing a value, assign it to its key again, or the command crashes.

    `index` and `unique` list indexes, each a field's name or a tuple of several. `counted` enables `count`.
    `formerly` is the first name of a table that has been renamed. `removed` names fields that the rows no
    longer have, such as `note` or `address.zip`: an upgrade then gives up their stored values.
    """

    def __init__(
        self,
        name: str,
        *,
        key: type[K],
        value: type[V],
        index: Indexes | None = None,
        unique: Indexes | None = None,
        counted: bool = False,
        formerly: str | None = None,
        removed: str | list[str] | tuple[str, ...] = (),
    ) -> None:
        self.name = name
        self.stored_name = name if formerly is None else formerly
        for each in (name, self.stored_name):
            if not isinstance(each, str) or not each or not each.isprintable():
                raise DeclarationError(f"{each!r} is not a name for a table: use printable text")
        if formerly == name:
            raise DeclarationError(f"the table `{name}` is formerly itself: remove `formerly`")
        self.removed = list(removed) if isinstance(removed, list | tuple) else [removed]
        if not all(isinstance(field, str) and field for field in self.removed):
            raise DeclarationError(f"the table `{name}`: `removed` lists names, not {removed!r:.60}")
        self.key_prefix = self.stored_name.encode() + b"\0"
        self._key_end = end_of(self.key_prefix)
        self._id_key = _ID_PREFIX + self.key_prefix[:-1]
        self.upkeep: Upkeep | None = None
        if index or unique or counted:
            self.upkeep = Upkeep(self, declared_indexes(name, index or [], unique or []), bool(counted))
        self._key_hint = key
        self._value_hint = value
        self.row_tag = b""
        self._former: list[tuple[Table[K, Any], Callable[[Any], Any]]] = []
        """Each former version, from 1 on, with the function to the next one."""
        # A shortcut that `prepare` opens.
        self._is_immutable = False
        for other in context.tables.values():
            # A second table of that name would miss the rows, or bypass the indexes.
            if other.upkeep or name == other.name != other.stored_name:
                check_names([other, self])
        declared.add(self)

    @property
    def version(self) -> int:
        """The version in which rows are written."""
        return len(self._former) + 1

    def with_version(self, version: int, value: type[W], convert: Callable[[V], W]) -> "Table[K, W]":
        """Returns the table in its next version. `convert` makes a value from one of this version.

        Rows are converted when they are read, and after an upgrade in the background. The table's indexes
        name fields of its last version.
        """
        if version != self.version + 1:
            raise DeclarationError(
                f"the table `{self.name}` has version {self.version}, so the next is {self.version + 1}, "
                f"not {version!r}: keep every former version"
            )
        if not callable(convert):
            raise DeclarationError(f"the table `{self.name}`: {convert!r:.60} is not a function")
        formerly = None if self.stored_name == self.name else self.stored_name
        table = Table(self.name, key=self._key_hint, value=value, formerly=formerly, removed=self.removed)
        table.upkeep = self.upkeep and Upkeep(table, self.upkeep.declared, self.upkeep.is_counted)
        table.row_tag = f"v{version}:".encode()
        table._former = [*self._former, (self, convert)]
        return table

    def versions(self) -> "list[Table[K, Any]]":
        """Returns the table in each version up to this one. For the library's own use."""
        return [*(former for former, _ in self._former), self]

    # The codecs are derived late, because the cases of a variant may be declared after the table.
    @cached_property
    def key_codec(self) -> Codec:
        place = f"the key of the table `{self.name}`"
        codec = codec_of(self._key_hint, place)
        if not is_key(codec):
            raise DeclarationError(
                f"{place}: {codec.expected()} has no order: use integers, str, bytes, bool, an enum, "
                "datetime, date, Decimal, UUID or a tuple of them"
            )
        return codec

    @cached_property
    def value_codec(self) -> Codec:
        return codec_of(self._value_hint, f"the value of the table `{self.name}`")

    @cached_property
    def has_order(self) -> bool:
        """Whether a second row may hold the order of a row's dicts. For the library's own use."""
        return self.value_codec.has_map or any(former.has_order for former, _ in self._former)

    def prepare(self) -> tuple[Codec, Codec]:
        """Checks the table's types. The build calls this, so that no command has to."""
        for former, _ in self._former:
            former.prepare()
        self._is_immutable = not self.has_order and self.value_codec.snapshot is None
        return self.key_codec, self.value_codec

    def check_described(self) -> None:
        """Refuses indexes and counts that no creation or upgrade has built. For the library's own use."""
        if context.tables.get(self.stored_name) is not self:
            imports()
            raise DeclarationError(
                f"the table `{self.name}` has an index or a count, but is not part of the machine: declare "
                "it at the top of machine.py, or import it there by name, and use only its last version"
            )

    def store_key(self, key: object) -> bytes:
        """Returns the store's key of a row. For the library's own use."""
        # Such a text needs no checks and no escapes.
        if self._key_hint is str and type(key) is str and key.isascii() and "\0" not in key:
            return self.key_prefix + key.encode() + b"\0\1"
        try:
            return self.key_prefix + encode_key(self.key_codec, key)
        except MismatchError as error:
            raise error.inside(f"a key of the table `{self.name}`") from None

    def read_value(
        self, key: object, stored: bytes, row: bytes, is_scratch: bool = False, is_final: bool = False
    ) -> V:
        """Decodes a stored row. Raises `RowError`. For the library's own use."""
        codec, is_mutable = self.value_codec, not self._is_immutable
        ranks = order.load(stored, row) if is_mutable and self.has_order else None
        if not self.is_present_version(row):
            row, ranks = self._convert(key, row, ranks or {}, is_final)
        try:
            value: V = codec.decode(row[len(self.row_tag) :], STORED)
        except MismatchError as error:
            raise self.row_error(key, str(error)) from None
        if ranks:
            order.apply(ranks, codec, value)
        if is_mutable and copies.is_tracking and codec.snapshot and not is_scratch:
            copies.note_read(key, stored, value, codec.snapshot, codec.snapshot(value), len(row))
        return value

    def read_item(self, stored: bytes, row: bytes, is_scratch: bool) -> tuple[K, V]:
        """Decodes a stored key and its row. For the library's own use."""
        key = self._read_key(stored)
        return key, self.read_value(key, stored, row, is_scratch)

    def row_error(self, key: object, reason: str) -> RowError:
        """Describes an unreadable row. For the library's own use."""
        return RowError(self.name, self.key_codec.write(key), reason)

    def _convert(
        self, key: object, row: bytes, ranks: order.Order, is_final: bool
    ) -> tuple[bytes, order.Order]:
        """Returns the row in the present version. Unless that is stored, the next read must get the same."""
        tag = _VERSION_TAG.match(row)
        version, data = (int(tag[1]), row[tag.end() :]) if tag else (1, row)
        if version > self.version:
            raise self.row_error(
                key,
                f"it has version {version}, and this module knows only up to {self.version}: "
                "upgrade again, or return to the former state with `statehouse machine rollback --state`",
            )
        # Each step passes through JSON, so that a value does not depend on when its row was converted.
        for at in range(version, self.version):
            converted = self._convert_from(at, key, data, ranks)
            if not is_final and converted != self._convert_from(at, key, data, ranks):
                reason = f"the conversion to version {at + 1} gives another value at each read"
                raise self.row_error(key, f"{reason}: derive the value from the former one alone")
            data, ranks = converted
        return self.row_tag + data, ranks

    def _convert_from(
        self, at: int, key: object, data: bytes, ranks: order.Order
    ) -> tuple[bytes, order.Order]:
        former, convert = self._former[at - 1]
        codec = (self._former[at][0] if at < len(self._former) else self).value_codec
        try:
            value = former.value_codec.decode(data, STORED)
        except Exception as error:
            raise self.row_error(key, f"it does not fit version {at}: {error}") from error
        order.apply(ranks, former.value_codec, value)
        try:
            value = convert(value)
            return codec.write(value).encode(), order.of(codec, value) if codec.has_map else {}
        except Exception as error:
            reason = f"the conversion to version {at + 1} failed: {type(error).__name__}: {error}"
            raise self.row_error(key, reason) from error

    def is_present_version(self, row: bytes) -> bool:
        """Whether a stored row needs no conversion. For the library's own use."""
        return row.startswith(self.row_tag) if self.row_tag else not row.startswith(b"v")

    def stored_rows(self, after: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """Returns the next stored rows, or none at the table's end. For the library's own use."""
        start = self.key_prefix if after is None else after + b"\0"
        return list(imports().scan(start, self._key_end, limit, False))

    def checked_key(self, stored: bytes) -> K:
        """Decodes a stored key. Raises `RowError`. For the library's own use."""
        with contextlib.suppress(MismatchError):
            if self.store_key(key := self._read_key(stored)) == stored:
                return key
        reason = f"the key is no {self.key_codec.expected()}"
        raise RowError(self.name, f"0x{stored[len(self.key_prefix) :].hex()}", reason)

    def rewrite(self, stored: bytes, row: bytes) -> None:
        """Converts a stored row in place. Raises `RowError`. For the library's own use."""
        key = self.checked_key(stored)
        ranks = order.load(stored, row) if self.has_order else {}
        row, ranks = self._convert(key, row, ranks, is_final=True)
        try:
            self._replace(stored, row, ranks)
        except MismatchError as error:
            raise self.row_error(key, str(error)) from None

    def store_again(self, stored: bytes, value: V) -> None:
        """Stores a row as it was read, without its entries. For the library's own use."""
        codec = self.value_codec
        self._replace(stored, self.row_tag + codec.write(value).encode(), order.of(codec, value))

    def _replace(self, stored: bytes, row: bytes, ranks: order.Order) -> None:
        imports().set(stored, check_row_size(row))
        if self.has_order:
            order.save(stored, row, ranks)

    def _read_key(self, stored: bytes) -> K:
        try:
            key: K
            key, end = decode_key(self.key_codec, stored, len(self.key_prefix))
            if end == len(stored):
                return key
        except DECODING_ERRORS:
            pass
        raise MismatchError(
            f"the table `{self.name}` has a key that is no {self.key_codec.expected()}: {stored!r:.80}"
        )

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: D) -> V | D: ...
    def get(self, key: K, default: object = None) -> object:
        """Returns the value of a key, or the default if there is none."""
        stored = self.store_key(key)
        row = imports().get(stored)
        return self._default(key, stored, default) if row is None else self.read_value(key, stored, row)

    def _default(self, key: K, stored: bytes, default: object) -> object:
        if (snapshot := self.value_codec.snapshot) and copies.is_tracking and _may_be_row(default):
            # A default may have any type.
            with contextlib.suppress(AttributeError, LookupError, TypeError):
                copies.note_default(key, stored, default, snapshot)
        return default

    def __getitem__(self, key: K) -> V:
        stored = self.store_key(key)
        row = imports().get(stored)
        if row is None:
            raise KeyError(key)
        return self.read_value(key, stored, row)

    def copy_of(self, key: K) -> V:
        """Returns a scratch copy, which a command may change without storing it. Raises `KeyError`."""
        stored = self.store_key(key)
        row = imports().get(stored)
        if row is None:
            raise KeyError(key)
        return self.read_value(key, stored, row, is_scratch=True)

    def __setitem__(self, key: K, value: V) -> None:
        codec, stored = self.value_codec, self.store_key(key)
        try:
            row = self.row_tag + codec.write(value).encode()
        except MismatchError as error:
            raise error.inside(f"{self.name}[{key!r:.60}]") from None
        self.store_encoded(key, stored, value, row, True)

    def store_encoded(self, key: K, stored: bytes, value: V, row: bytes, needs_ready: bool) -> None:
        """Writes an encoded row with its entries. For the library's own use."""
        if upkeep := self.upkeep:
            plan = upkeep.plan_set(key, stored, value, needs_ready)
        if not self._is_immutable:
            codec = self.value_codec
            if copies.is_tracking and codec.snapshot:
                copies.note_store(key, stored, value, codec.snapshot, codec.snapshot(value), len(row))
            if self.has_order:
                order.save(stored, row, order.of(codec, value))
        imports().set(stored, row)
        if cursor.pages:
            cursor.note_write(stored, row)
        if upkeep:
            upkeep.apply(stored, plan)

    def insert(self: "Table[Id, V]", value: V) -> Id:
        """Stores a value under a new id, which it returns. No id is generated twice."""
        key = self._unused_id()
        self[key] = value
        self.record_id(key)
        return key

    def next_id(self: "Table[Id, V]") -> Id:
        """Reserves a new id, for a row that contains its own key."""
        self.record_id(key := self._unused_id())
        return key

    def _unused_id(self: "Table[Id, V]") -> Id:
        if not isinstance(codec := self.key_codec, IntegerCodec):
            raise TypeError(f"the table `{self.name}` has keys of {codec.expected()}, and ids are integers")
        last = imports().scan(self.key_prefix, self._key_end, 1, True)
        greatest = max(self.last_id(), self._read_key(last[0][0]) if last else 0)
        if greatest >= codec.max:
            raise OverflowError(
                f"the table `{self.name}` has no id left after {greatest}, since its keys are {codec.wit}"
            )
        return cast(Id, greatest + 1)

    def last_id(self) -> int:
        """Returns the last generated id, or 0. For the library's own use."""
        return int(imports().get(self._id_key) or 0)

    def record_id(self, key: int) -> None:
        """Sets the last generated id. For the library's own use."""
        imports().set(self._id_key, b"%d" % key)

    # Not `__len__`, which `list(table)` would call, also while the count is being built.
    def count(self) -> int:
        """Returns the number of rows without reading them. Raises `IndexNotReadyError`."""
        if not (self.upkeep and self.upkeep.is_counted):
            raise TypeError(
                f"the table `{self.name}` does not count its rows: declare it with `counted=True`"
            )
        return self.upkeep.count()

    def by(self, *fields: str) -> Index[K, V]:
        """Returns the index that is declared with exactly these fields."""
        indexes = self.upkeep.indexes if self.upkeep else []
        for index in indexes:
            if index.attributes == fields:
                return index
        asked, *known = (
            f"by({', '.join(map(repr, each))})" for each in (fields, *(i.attributes for i in indexes))
        )
        raise DeclarationError(
            f"the table `{self.name}` has no index {asked}; its indexes are: {', '.join(known) or 'none'}"
        )

    def __contains__(self, key: K) -> bool:
        return imports().get(self.store_key(key)) is not None

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        self.delete(key)

    def __iter__(self) -> Iterator[K]:
        return iter(self.keys())

    def __bool__(self) -> bool:
        return any(self._scan({"limit": 1}))

    def delete(self, key: K) -> None:
        """Deletes a key, if it exists."""
        stored = self.store_key(key)
        if self.upkeep:
            self.upkeep.apply(stored, self.upkeep.plan_delete(key, stored))
        imports().delete(stored)
        if self.has_order:
            order.save(stored, b"", {})
        copies.note_delete(stored)
        if cursor.pages:
            cursor.note_write(stored, None)

    def clear(self) -> None:
        """Deletes all rows. Their keys and index entries count towards the limit on a command's writes."""
        if self.upkeep:
            self.upkeep.clear()
        imports().delete_span(self.key_prefix, self._key_end)
        if self.has_order:
            imports().delete_span(order.PREFIX + self.key_prefix, order.PREFIX + self._key_end)
        copies.note_clear(self.key_prefix)
        cursor.note_clear(self.key_prefix)

    def items(self, **span: Unpack[Span[K]]) -> Iterator[tuple[K, V]]:
        """Iterates over rows in the order of their keys. Each step sees the table as it is then."""
        return self._select(self._items(self._scan(span)), span)

    def _items(self, pairs: Iterator[tuple[bytes, bytes]]) -> Generator[tuple[K, V], None, None]:
        for stored, row in pairs:
            key = self._read_key(stored)
            yield key, self.read_value(key, stored, row, False, False)

    def keys(self, **span: Unpack[Span[K]]) -> Iterator[K]:
        """Iterates over the keys of `items`."""
        return self._select((self._read_key(stored) for stored, _ in self._scan(span)), span)

    def values(self, **span: Unpack[Span[K]]) -> Iterator[V]:
        """Iterates over the values of `items`."""
        return self._select(self._values(self._scan(span)), span)

    def _values(self, pairs: Iterator[tuple[bytes, bytes]]) -> Generator[V, None, None]:
        for stored, row in pairs:
            yield self.read_value(self._read_key(stored), stored, row, False, False)

    def _select(self, steps: Generator[W, None, None], span: Span[K]) -> Iterator[W]:
        return cursor.Selection(
            steps, lambda: span.get("limit") != 0 and any(self._scan(span | {"limit": 1}))
        )

    def page(self, after: K | None, limit: int) -> list[tuple[K, V]]:
        """Returns up to `limit` rows after a key, or from the first row. A shorter page is the last."""
        return list(self.items(after=after, limit=limit))

    def paginate(
        self, *, limit: int, cursor: str | None = None, **bounds: Unpack[KeyBounds[K]]
    ) -> Page[K, V]:
        """Returns a page in the order of the keys, with the same cursors and result as `Index.page`."""
        prefix = self._store_prefix(bounds["prefix"]) if "prefix" in bounds else self.key_prefix
        return self._page(PageRequest(prefix, bool(bounds.get("reverse")), cursor, limit), bounds)

    def _page(self, request: PageRequest, bounds: KeyBounds[K]) -> Page[K, V]:
        reverse = bool(bounds.get("reverse"))
        rows = cursor.scan(*request.narrow(*self._bounds(bounds)), reverse, request.count)
        return request.page([(stored, self.read_item(stored, row, False)) for stored, row in rows])

    def _bounds(self, span: KeyBounds[K]) -> tuple[bytes, bytes]:
        if not _SPAN_NAMES.issuperset(span):
            unknown = min(span.keys() - _SPAN_NAMES)
            raise TypeError(f"unknown argument `{unknown}`: use start, after, end, prefix, reverse or limit")
        low, high = self.key_prefix, self._key_end
        if "prefix" in span:
            low = self._store_prefix(span["prefix"])
            high = end_of(low)
        if (start := span.get("start")) is not None:
            low = max(low, self.store_key(start))
        if (after := span.get("after")) is not None:
            low = max(low, self.store_key(after) + b"\0")
        if (end := span.get("end")) is not None:
            high = min(high, self.store_key(end))
        return low, high

    def _store_prefix(self, prefix: tuple[object, ...]) -> bytes:
        if not isinstance(prefix, tuple) or len(prefix) > len(self.key_codec.parts):
            raise TypeError(
                f"the prefix {prefix!r:.60} is not a tuple of first parts of {self.key_codec.expected()}"
            )
        return self.key_prefix + b"".join(map(encode_key, self.key_codec.parts, prefix))

    def _scan(self, span: Span[K]) -> Iterator[tuple[bytes, bytes]]:
        low, high = self._bounds(span)
        return cursor.scan(low, high, bool(span.get("reverse")), cursor.check_limit(span.get("limit")))


def _may_be_row(default: object) -> bool:
    return isinstance(default, (list, dict, set, tuple)) or hasattr(default, "__dataclass_fields__")


def check_names(tables: Iterable[Table[Any, Any]]) -> None:
    """Refuses tables that would share their rows, unless they are versions of one table."""
    latest: dict[str, Table[Any, Any]] = {}
    for table in sorted(tables, key=lambda table: (table.name, -table.version)):
        for name in (table.name, table.stored_name):
            if table not in latest.setdefault(name, table).versions():
                raise DeclarationError(
                    f"two tables are named `{name}`, and would share their rows: "
                    "rename one, or declare the table once and import it"
                )

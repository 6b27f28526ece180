"""An index of a table: its entries in the store, and look-ups through them."""

import itertools
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, Generic, TypedDict, TypeVar, Unpack

from .codec import EnumCodec, Field, IntegerCodec, OptionCodec, RecordCodec
from .context import imports
from .cursor import Selection, check_limit, scan
from .keys import KEY_BYTES_MAX, encode_key, end_of, letters_of
from .pages import Page, PageRequest
from .refusals import IndexNotReadyError
from .values import DeclarationError, MismatchError

if TYPE_CHECKING:
    from .table import Table

K = TypeVar("K")
V = TypeVar("V")

_FIELD_FORMS: Final = {
    **dict.fromkeys("uitdf", b".{8}"),
    **dict.fromkeys("sy", b".*?\0\1"),
    "b": b".",
    "g": b".{16}",
    "n": b"(?:\2|\3.[^\0]*\0|\1.[^\xff]*\xff)",
}
"""Matches the bytes of a field, by its letter."""


def entries_prefix(table: str, definition: str | None = None) -> bytes:
    """The prefix of the entries of one index, or of all indexes of the table with this stored name."""
    return f"\0i\0{table}\0".encode() + (b"" if definition is None else f"{definition}\0".encode())


def ready_key(table: str, definition: str) -> bytes:
    """The key of the row that marks an index as complete."""
    return f"\0ready\0{table}\0{definition}".encode()


class Bounds(TypedDict, total=False):
    """Selects rows by the field after those with equal values. Bounds mean the same in both directions."""

    start: object
    """Only this value and greater ones."""
    after: object
    """Only greater values."""
    end: object
    """Only smaller values."""
    reverse: bool


_BOUNDS: Final = Bounds.__optional_keys__


class Index(Generic[K, V]):
    """The rows of a table in the order of some fields, and then of their keys. `Table.by` returns it.

    Each look-up takes the values of the first fields, and raises `IndexNotReadyError` during a build.
    """

    def __init__(self, table: "Table[K, V]", attributes: tuple[str, ...], is_unique: bool) -> None:
        self.table = table
        self.attributes = attributes
        self.is_unique = is_unique

    def __str__(self) -> str:
        return f"the index of the table {self.table.name} by {self.title}"

    def get(self, *values: object) -> tuple[K, V] | None:
        """Returns the key and value of the row that has these values in a unique index."""
        self.table.check_described()
        if not self.is_unique:
            raise TypeError(f"{self} is not unique: use `items`, or declare it with `unique=`")
        if len(values) != len(self.fields):
            raise TypeError(f"{self} has {len(self.fields)} fields, and `get` needs a value for each")
        # Any number of rows may have None, so it identifies no row.
        found = list(self.items(*values, limit=0 if None in values else 2))
        if len(found) > 1:
            raise RuntimeError(
                f"{self} is unique, but has two older rows with these values: see `statehouse table list`"
            )
        return found[0] if found else None

    def items(
        self, *values: object, limit: int | None = None, **bounds: Unpack[Bounds]
    ) -> Iterator[tuple[K, V]]:
        """Iterates over keys and values. It visits each row once, even if the loop moves it in the index."""
        return self._select(values, limit, bounds, slice(2))

    def keys(self, *values: object, limit: int | None = None, **bounds: Unpack[Bounds]) -> Iterator[K]:
        """Iterates over the keys of `items`."""
        return self._select(values, limit, bounds, 0)

    def values(self, *values: object, limit: int | None = None, **bounds: Unpack[Bounds]) -> Iterator[V]:
        """Iterates over the values of `items`."""
        return self._select(values, limit, bounds, 1)

    def __iter__(self) -> Iterator[K]:
        return iter(self.keys())

    def __bool__(self) -> bool:
        return bool(self.table)

    def __contains__(self, value: object) -> bool:
        # Python would otherwise look for the field's value among the keys.
        raise TypeError(
            "`in` is ambiguous for an index: write `index.get(value)` or `any(index.items(value))`"
        )

    def page(
        self, *values: object, limit: int, cursor: str | None = None, **bounds: Unpack[Bounds]
    ) -> Page[K, V]:
        """Returns up to `limit` rows after the cursor of the previous page, which may come from a client.

        A page whose cursor also names its end, as those of live lists do, may have twice as many.
        """
        span = self._span(values, bounds)
        request = PageRequest(self._prefix_of(values), bool(bounds.get("reverse")), cursor, limit)
        low, high = request.narrow(*span)
        return request.page(list(self._rows(low, high, bounds, request.count)))

    def _select(
        self, values: tuple[object, ...], limit: int | None, bounds: Bounds, part: int | slice
    ) -> Selection[Any]:
        low, high = self._span(values, bounds)
        steps = (item[part] for _, item in self._rows(low, high, bounds, check_limit(limit)))
        return Selection(steps, lambda: limit != 0 and any(self._rows(low, high, bounds, 1, is_scratch=True)))

    def _span(self, values: tuple[object, ...], bounds: Bounds) -> tuple[bytes, bytes]:
        self.table.check_described()
        if not _BOUNDS.issuperset(bounds):
            unknown = min(bounds.keys() - _BOUNDS)
            raise TypeError(f"unknown argument `{unknown}`: use start, after, end, reverse or limit")
        start, after, end = bounds.get("start"), bounds.get("after"), bounds.get("end")
        has_range = not (start is after is end is None)
        if len(values) + has_range > len(self.fields):
            raise TypeError(f"{self} has no field for {'a range' if has_range else 'the last value'}")
        self.check_ready()
        low = equal = self._prefix_of(values)
        high = end_of(equal)
        if has_range:
            field = self.fields[len(values)]
            if isinstance(codec := field.codec, OptionCodec):
                low, codec = equal + b"\1", codec.some
            if isinstance(codec, EnumCodec):
                raise TypeError(f"{self}: a range of the enum `{field.attribute}` would be alphabetical")
            if start is not None:
                low = equal + self._encode(field, start)
            if after is not None:
                low = max(low, end_of(equal + self._encode(field, after)))
            if end is not None:
                high = equal + self._encode(field, end)
        # The host refuses longer bounds, and no entry could tell them apart.
        return low[: KEY_BYTES_MAX + 1], high[: KEY_BYTES_MAX + 1]

    def _prefix_of(self, values: tuple[object, ...]) -> bytes:
        return self.key_prefix + b"".join(map(self._encode, self.fields, values))

    def _encode(self, field: Field, value: object) -> bytes:
        try:
            return encode_key(field.codec, value)
        except MismatchError as error:
            raise error.inside(f"`{field.attribute}` in {self}") from None

    def _rows(
        self, low: bytes, high: bytes, bounds: Bounds, limit: int | None, is_scratch: bool = False
    ) -> Iterator[tuple[bytes, tuple[K, V]]]:
        visited: set[bytes] = set()
        has_integer_keys = isinstance(self.table.key_codec, IntegerCodec)
        for entry, _ in scan(low, high, bool(bounds.get("reverse")), None, limit) if limit != 0 else ():
            if has_integer_keys:
                key = entry[-8:]
            else:
                fields = self._match_fields(entry, len(self.key_prefix))
                key = entry[fields.end() :] if fields else b""
            if key not in visited and (item := self._row_of(entry, key, is_scratch)):
                visited.add(key)
                yield entry, item
                if len(visited) == limit:
                    return

    def _row_of(self, entry: bytes, key: bytes, is_scratch: bool) -> tuple[K, V] | None:
        """Reads an entry's row. Replacing an unreadable row leaves entries behind, which have none."""
        table = self.table
        stored = table.key_prefix + key
        if (row := imports().get(stored)) is None:
            return None
        item = table.read_item(stored, row, is_scratch)
        return item if self.head_of(item[1]) + key == entry else None

    # The rest is for the library's own use.

    def prepare(self) -> None:
        """Checks the declaration, and derives the layout of the entries."""
        table, record = self.table, self.table.value_codec
        place = f"an index of the table `{table.name}`"
        if not isinstance(record, RecordCodec):
            raise DeclarationError(f"{place}: {record.expected()} has no fields: store a dataclass")
        known = {field.attribute: field for field in record.fields.fields}
        self.definition, form = str(table.version), b""
        for name in self.attributes:
            if name not in known:
                raise DeclarationError(f"{place}: unknown field `{name}`; the fields are: {', '.join(known)}")
            field = known[name]
            if not (letters := letters_of(field.codec)):
                raise DeclarationError(
                    f"{place}: `{name}` is {field.codec.expected()}, which has no order: index a number, "
                    "str, bytes, bool, enum, datetime, date or UUID"
                )
            self.definition += f",{(*field.formerly, field.name)[0]}:{letters}"
            form += (b"(?:\0|\1%b)" if len(letters) > 1 else b"%b") % _FIELD_FORMS[letters[-1]]
        self.fields = [known[name] for name in self.attributes]
        self.title = ", ".join(field.name for field in self.fields)
        self.key_prefix = entries_prefix(table.stored_name, self.definition)
        self.ready_key = ready_key(table.stored_name, self.definition)
        self._optional = [field.attribute for field in self.fields if isinstance(field.codec, OptionCodec)]
        self._match_fields = re.compile(form, re.DOTALL).match

    def head_of(self, value: Any) -> bytes:
        """Returns a value's entry without the row's key."""
        parts = (encode_key(field.codec, getattr(value, field.attribute)) for field in self.fields)
        return self.key_prefix + b"".join(parts)

    def check_ready(self) -> None:
        if imports().get(self.ready_key) is None:
            raise IndexNotReadyError(str(self))

    def may_conflict(self, value: V) -> bool:
        """Whether no other row may have the same fields."""
        return self.is_unique and None not in map(getattr, itertools.repeat(value), self._optional)

    def first_holder(self, head: bytes, end: bytes) -> K | None:
        """Returns the smallest key of the readable rows whose entries have this head and precede `end`."""
        for entry, _ in scan(head, end, False, None, 1):
            try:
                if item := self._row_of(entry, entry[len(head) :], True):
                    return item[0]
            except MismatchError:
                continue
        return None

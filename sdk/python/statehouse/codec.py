"""Reads and writes the JSON of each WIT type. Machines, the test host and clients share these codecs."""

import binascii
import enum
import functools
import math
import operator
import re
import reprlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from json.encoder import encode_basestring
from typing import Any, Final, TypeAlias

from .classes import Layout
from .syntax import Json, format_float, parse, parse_f32, round_f32, shorten, show
from .values import Err, MismatchError, Ok, UnknownCase

STRICT: Final = 0
"""The mode for arguments: everything unknown is refused. Only this mode runs `__post_init__`."""
STORED: Final = 1
"""The mode for table rows: unknown fields and flags are ignored, and missing fields take their defaults."""
LENIENT: Final = 2
"""The mode for clients: unknown cases are accepted too."""
OWN: Final = -1
"""As strict as `STRICT`, for values that the machine or its test has already initialized."""
WAITING: Final = -2
"""Like `OWN`, for a task's arguments, which an earlier module wrote: with defaults and former names."""
EDITED: Final = -3
"""Like `OWN`, for an operator's rows: with defaults, and with each map in the given order."""

keeps_order: Final = ContextVar("keeps_order", default=False)
"""Whether maps are written in their own order, for an operator."""

Snapshot: TypeAlias = Callable[[Any], object]
"""Captures a value, much faster than encoding it. Two results are equal unless the value has changed."""
Children: TypeAlias = Iterable[tuple[object, "Codec", Any]]

_DIGITS_MAX: Final = 20


class Codec:
    """Converts between the Python values and the JSON of one type. Raises `MismatchError`."""

    wit: str
    """The type in WIT, with `%` before the name of every named type."""
    parts: Sequence["Codec"] = ()
    """The types that this one contains."""
    snapshot: Snapshot | None = None
    """`None` if values cannot change in place."""

    @functools.cached_property
    def has_map(self) -> bool:
        """Whether a value may be or contain a dict."""
        return isinstance(self, MapCodec) or any(part.has_map for part in self.parts)

    @functools.cached_property
    def has_initializer(self) -> bool:
        """Whether `STRICT` runs code of the program."""
        return any(each.has_initializer for each in self.layouts()) or any(
            part.has_initializer for part in self.parts
        )

    def layouts(self) -> Iterable[Layout]:
        """The dataclasses of this type's values."""
        return ()

    def children(self, value: Any) -> Children:
        """The name or position, the codec and the value of each part of a value."""
        return ()

    def snapshot_children(self, value: Any) -> object:
        """A `Snapshot` for any type."""
        return [part.snapshot(item) if part.snapshot else item for _, part, item in self.children(value)]

    def read(self, found: Json, mode: int) -> Any:
        """Converts parsed JSON to a value."""
        raise NotImplementedError

    def write(self, value: Any) -> str:
        """Converts a value to JSON."""
        raise NotImplementedError

    def decode(self, data: bytes, mode: int) -> Any:
        """Parses and reads a document."""
        return self.read(parse(data), mode)

    def expected(self) -> str:
        """Describes the type in a message."""
        return self.wit.replace("%statehouse-", "").replace("%", "")

    def bad_json(self, found: Json) -> MismatchError:
        return MismatchError(f"expected {self.expected()}, found {show(found)}")

    def bad_value(self, value: object) -> MismatchError:
        # `repr` refuses very long integers.
        is_huge = isinstance(value, int) and value.bit_length() > 256
        shown = "a huge integer" if is_huge else shorten(reprlib.repr(value))
        return MismatchError(f"expected {self.expected()}, found {shown}")


class NothingCodec(Codec):
    """The missing value of a function or a result."""

    wit = "_"

    def expected(self) -> str:
        return "no value"

    def read(self, found: Json, mode: int) -> None:
        if found is not None and mode <= STRICT:
            raise self.bad_json(found)

    def write(self, value: Any) -> str:
        if value is not None:
            raise self.bad_value(value)
        return "null"


NOTHING: Final = NothingCodec()


class BoolCodec(Codec):
    wit = "bool"

    def read(self, found: Json, mode: int) -> bool:
        if type(found) is not bool:
            raise self.bad_json(found)
        return found

    def write(self, value: Any) -> str:
        if type(value) is not bool:
            raise self.bad_value(value)
        return "true" if value else "false"


class IntegerCodec(Codec):
    def __init__(self, wit: str) -> None:
        bits = int(wit[1:])
        self.wit = wit
        self.min: int = -(1 << bits - 1) if wit[0] == "s" else 0
        self.max: int = self.min + (1 << bits) - 1
        self.is_quoted = bits == 64
        self._format = b'"%d"' if self.is_quoted else b"%d"

    def expected(self) -> str:
        return f"{self.wit} (an integer from {self.min} to {self.max})"

    def decode(self, data: bytes, mode: int) -> Any:
        # A row holds the text of `write`, which needs no parser.
        digits = data.strip(b'"')
        if len(digits) <= _DIGITS_MAX and digits.removeprefix(b"-").isdigit():
            number = int(digits)
            if self.min <= number <= self.max and self._format % number == data:
                return number
        return super().decode(data, mode)

    def read(self, found: Json, mode: int) -> int:
        if type(found) is bytes:
            return self.read_digits(found.decode(), found)
        if self.is_quoted and type(found) is str:
            return self.read_digits(found, found)
        raise self.bad_json(found)

    def read_digits(self, text: str, found: Json) -> int:
        try:
            number = int(text)
        except ValueError:
            raise self.bad_json(found) from None
        # `int` also accepts signs, spaces, underscores and the digits of other scripts.
        if self.min <= number <= self.max and str(number) == text:
            return number
        raise self.bad_json(found)

    def check(self, value: Any) -> int:
        if type(value) is not int and isinstance(value, int) and type(value) is not bool:
            value = int(value)
        if type(value) is int and self.min <= value <= self.max:
            return value
        raise self.bad_value(value)

    def write(self, value: Any) -> str:
        if type(value) is not int or not self.min <= value <= self.max:
            value = self.check(value)
        return f'"{value}"' if self.is_quoted else f"{value}"


class FloatCodec(Codec):
    def __init__(self, wit: str) -> None:
        self.wit = wit
        self.is_f32 = wit == "f32"

    def read(self, found: Json, mode: int) -> float:
        if type(found) is bytes:
            number = parse_f32(found.decode()) if self.is_f32 else float(found)
            if math.isfinite(number):
                return number
        elif type(found) is str and found in ("NaN", "Infinity", "-Infinity"):
            return float(found)
        raise self.bad_json(found)

    def check(self, value: Any) -> float:
        if not isinstance(value, (float, int)) or type(value) is bool:
            raise self.bad_value(value)
        try:
            number = round_f32(float(value)) if self.is_f32 else float(value)
        except OverflowError:
            raise self.bad_value(value) from None
        if math.isinf(number) and math.isfinite(value):
            raise self.bad_value(value)
        return number

    def write(self, value: Any) -> str:
        return format_float(self.check(value), self.is_f32)


class StringCodec(Codec):
    wit = "string"

    def read(self, found: Json, mode: int) -> str:
        if type(found) is not str:
            raise self.bad_json(found)
        return found if found.isascii() else self.check(found)

    def check(self, value: Any) -> str:
        if not isinstance(value, str):
            raise self.bad_value(value)
        try:
            value.encode()
        except UnicodeEncodeError:
            raise MismatchError(f"expected {self.wit}, found a lone surrogate in {show(value)}") from None
        return value

    def write(self, value: Any) -> str:
        return encode_basestring(value if type(value) is str and value.isascii() else self.check(value))


STRING: Final = StringCodec()


class CharCodec(Codec):
    wit = "char"

    def read(self, found: Json, mode: int) -> str:
        if type(found) is not str or len(found) != 1 or "\ud800" <= found <= "\udfff":
            raise self.bad_json(found)
        return found

    def check(self, value: Any) -> str:
        if not isinstance(value, str) or len(value) != 1 or "\ud800" <= value <= "\udfff":
            raise self.bad_value(value)
        return value

    def write(self, value: Any) -> str:
        return encode_basestring(self.check(value))


class BytesCodec(Codec):
    wit = "list<u8>"

    def read(self, found: Json, mode: int) -> bytes:
        if type(found) is str:
            try:
                data = binascii.a2b_base64(found)
            except ValueError:
                pass
            else:
                if binascii.b2a_base64(data, newline=False).decode() == found:
                    return data
        raise MismatchError(f"expected list<u8> as padded base64, found {show(found)}")

    def expected(self) -> str:
        return "bytes"

    def check(self, value: Any) -> bytes:
        if not isinstance(value, (bytes, bytearray, memoryview)):
            raise self.bad_value(value)
        return bytes(value)

    def write(self, value: Any) -> str:
        return f'"{binascii.b2a_base64(self.check(value), newline=False).decode()}"'


class OptionCodec(Codec):
    def __init__(self, some: Codec) -> None:
        self.wit = f"option<{some.wit}>"
        self.parts = (some,)
        self.some = some
        if inner := some.snapshot:
            self.snapshot = lambda value: None if value is None else inner(value)

    def children(self, value: Any) -> Children:
        return () if value is None else [(None, self.some, value)]

    def read(self, found: Json, mode: int) -> Any:
        return None if found is None else self.some.read(found, mode)

    def write(self, value: Any) -> str:
        return "null" if value is None else self.some.write(value)


def _collect(converted: Iterable[Any]) -> list[Any]:
    """Lists the converted items of an array, and adds the position to an error."""
    items: list[Any] = []
    try:
        for item in converted:
            items.append(item)
    except MismatchError as error:
        raise error.inside(f"[{len(items)}]") from None
    return items


class ListCodec(Codec):
    def __init__(self, item: Codec) -> None:
        self.wit = f"list<{item.wit}>"
        self.parts = (item,)
        self.item = item
        self.snapshot = list
        if inner := item.snapshot:
            self.snapshot = lambda value: list(map(inner, value))

    def children(self, value: Any) -> Children:
        return ((at, self.item, item) for at, item in enumerate(value))

    def read(self, found: Json, mode: int) -> list[Any]:
        if type(found) is not list:
            raise self.bad_json(found)
        read = self.item.read
        return _collect(read(item, mode) for item in found)

    def write(self, value: Any) -> str:
        if not isinstance(value, (list, tuple)):
            raise self.bad_value(value)
        return f"[{','.join(_collect(map(self.item.write, value)))}]"


class SetCodec(ListCodec):
    def __init__(self, item: Codec, cls: type) -> None:
        super().__init__(item)
        self.cls = cls
        self.snapshot = set if cls is set else None

    def read(self, found: Json, mode: int) -> Any:
        return self.cls(super().read(found, mode))

    def write(self, value: Any) -> str:
        if not isinstance(value, (set, frozenset)):
            raise MismatchError(f"expected a set, found {type(value).__name__}")
        return f"[{','.join(sorted(set(map(self.item.write, value))))}]"


class TupleCodec(Codec):
    def __init__(self, parts: Sequence[Codec]) -> None:
        self.wit = f"tuple<{', '.join(part.wit for part in parts)}>"
        self.parts = parts
        if any(part.snapshot for part in parts):
            self.snapshot = self.snapshot_children

    def children(self, value: Any) -> Children:
        return [(at, part, value[at]) for at, part in enumerate(self.parts)]

    def read(self, found: Json, mode: int) -> tuple[Any, ...]:
        if type(found) is not list or len(found) != len(self.parts):
            raise self.bad_json(found)
        return tuple(_collect(part.read(item, mode) for part, item in zip(self.parts, found, strict=True)))

    def write(self, value: Any) -> str:
        if not isinstance(value, (list, tuple)) or len(value) != len(self.parts):
            raise self.bad_value(value)
        items = _collect(part.write(item) for part, item in zip(self.parts, value, strict=True))
        return f"[{','.join(items)}]"


class MapCodec(Codec):
    def __init__(self, key: StringCodec | IntegerCodec, value: Codec) -> None:
        self.wit = f"map<{key.wit}, {value.wit}>"
        self.parts = (key, value)
        self.key = key
        self.value = value
        self.snapshot = lambda entries: (list(entries), list(entries.values()))
        if inner := value.snapshot:
            self.snapshot = lambda entries: (list(entries), list(map(inner, entries.values())))

    def children(self, value: Any) -> Children:
        return ((rank, self.value, value[key]) for rank, key in enumerate(sorted(value)))

    def read(self, found: Json, mode: int) -> dict[Any, Any]:
        if type(found) is not tuple:
            raise self.bad_json(found)
        codec, entries = self.key, {}
        for text, item in found:
            key = codec.read_digits(text, text) if isinstance(codec, IntegerCodec) else codec.check(text)
            if key in entries:
                raise MismatchError(f"duplicate key {show(text)}")
            try:
                entries[key] = self.value.read(item, mode)
            except MismatchError as error:
                raise error.inside(f"[{show(text)}]") from None
        # The JSON has 10 before 9.
        return (
            dict(sorted(entries.items())) if isinstance(codec, IntegerCodec) and mode != EDITED else entries
        )

    def write(self, value: Any) -> str:
        if not isinstance(value, Mapping):
            raise self.bad_value(value)
        entries = {}
        for key, item in value.items():
            checked = self.key.check(key)
            text = checked if isinstance(checked, str) else str(checked)
            try:
                entries[text] = self.value.write(item)
            except MismatchError as error:
                raise error.inside(f"[{show(text)}]") from None
        # Code points sort as their UTF-8 does.
        texts = entries if keeps_order.get() else sorted(entries)
        return "{" + ",".join(f"{encode_basestring(text)}:{entries[text]}" for text in texts) + "}"


class ResultCodec(Codec):
    def __init__(self, ok: Codec, err: Codec) -> None:
        self.wit = result_wit(ok, err)
        self.parts = (ok, err)
        if ok.snapshot or err.snapshot:
            self.snapshot = lambda value: (type(value), self.snapshot_children(value))

    def children(self, value: Any) -> Children:
        return [(None, self.parts[isinstance(value, Err)], value.value)]

    def read(self, found: Json, mode: int) -> Ok[Any] | Err[Any]:
        if type(found) is not tuple or len(found) != 1 or found[0][0] not in ("ok", "err"):
            raise MismatchError(f'expected {self.expected()} with either "ok" or "err", found {show(found)}')
        name, item = found[0]
        try:
            return Ok(self.parts[0].read(item, mode)) if name == "ok" else Err(self.parts[1].read(item, mode))
        except MismatchError as error:
            raise error.inside(f".{name}") from None

    def write(self, value: Any) -> str:
        if not isinstance(value, (Ok, Err)):
            raise self.bad_value(value)
        name, codec = ("ok", self.parts[0]) if isinstance(value, Ok) else ("err", self.parts[1])
        try:
            return f'{{"{name}":{codec.write(value.value)}}}'
        except MismatchError as error:
            raise error.inside(f".{name}") from None


def result_wit(ok: Codec, err: Codec) -> str:
    """Spells the type of a result."""
    if err is not NOTHING:
        return f"result<{ok.wit}, {err.wit}>"
    return "result" if ok is NOTHING else f"result<{ok.wit}>"


@dataclass(frozen=True, slots=True)
class Field:
    """A field of a record, or a parameter."""

    name: str
    attribute: str
    """The name in Python."""
    codec: Codec
    has_default: bool
    formerly: tuple[str, ...] = ()
    """The former names, oldest first."""


class Fields:
    """Converts between an object and the keyword arguments of a function or a dataclass."""

    def __init__(self, fields: Sequence[Field], noun: str) -> None:
        self.fields = fields
        self.noun = noun
        self.by_name = {field.name: field for field in fields}
        self._renamed = [field for field in fields if field.formerly]

    def read(self, found: Json, mode: int) -> dict[str, Any]:
        if type(found) is not tuple:
            raise MismatchError(f"expected an object of {self.noun}s, found {show(found)}")
        if self._renamed and mode not in (STRICT, EDITED):
            found = self._with_present_names(found)
        values = {}
        for name, item in found:
            field = self.by_name.get(name)
            if field is None:
                if mode <= STRICT:
                    known = ", ".join(self.by_name) or "none"
                    raise MismatchError(f"unknown {self.noun} {show(name)}; the {self.noun}s are: {known}")
            elif field.attribute in values:
                raise MismatchError(f"duplicate {self.noun} {show(name)}")
            else:
                try:
                    values[field.attribute] = field.codec.read(item, mode)
                except MismatchError as error:
                    raise error.inside(f".{name}") from None
        if len(values) < len(self.fields):
            self._fill(values, mode)
        return values

    def _with_present_names(self, members: Json) -> Json:
        given = dict(members)
        for field in self._renamed:
            if former := [name for name in field.formerly if name in given]:
                members = [member for member in members if member[0] not in former]
                if field.name not in given:
                    members.append((field.name, given[former[-1]]))
        return members

    def _fill(self, values: dict[str, Any], mode: int) -> None:
        for field in self.fields:
            if field.attribute in values:
                continue
            if isinstance(field.codec, OptionCodec):
                values[field.attribute] = None
            elif mode in (STRICT, OWN) or not field.has_default:
                problem = f"expected {field.codec.expected()}, but the {self.noun} is missing"
                raise MismatchError(problem).inside(f".{field.name}")

    def write(self, value_of: Callable[[str], Any]) -> str:
        members = []
        for field in self.fields:
            try:
                text = field.codec.write(value_of(field.attribute))
            except MismatchError as error:
                raise error.inside(f".{field.name}") from None
            if text != "null":
                members.append(f'"{field.name}":{text}')
        return "{" + ",".join(members) + "}"


class NamedCodec(Codec):
    """A record, variant, enum, flags or alias."""

    def __init__(self, name: str, cls: type | None) -> None:
        self.name = name
        self.wit = f"%{name}"
        self.cls = cls

    def unknown(self, noun: str, name: str, known: Iterable[str]) -> MismatchError:
        listed = ", ".join(known)
        return MismatchError(f"unknown {noun} {show(name)} of {self.name}; the {noun}s are: {listed}")

    def split_case(self, found: Json) -> tuple[str, Json]:
        """Returns the name of a case, and its value if it has one."""
        if type(found) is str:
            return found, None
        if type(found) is tuple and len(found) == 1:
            return found[0][0], found[0][1]
        raise MismatchError(f"expected one case of {self.name}, found {show(found)}")


class EverydayCodec(NamedCodec):
    """A timestamp, date, decimal or UUID, which WIT knows as an alias of `string`."""

    cls: Any
    kind: str
    letter: str
    """The type in the definition of an index."""
    example: str
    form: re.Pattern[str]

    def __init__(self, cls: type) -> None:
        super().__init__(f"statehouse-{self.kind}", cls)

    def expected(self) -> str:
        return f"{self.kind} (a {self.cls.__name__} such as {self.example})"

    def read(self, found: Json, mode: int) -> Any:
        if type(found) is str and self.form.fullmatch(found):
            try:
                return self.from_text(found)
            except (ValueError, OverflowError):
                pass
        raise self.bad_json(found)

    def from_text(self, text: str) -> Any:
        """Converts a text that has the `form`. Raises `ValueError` or `OverflowError`."""
        raise NotImplementedError

    def encode_key(self, value: Any) -> bytes:
        raise NotImplementedError

    def decode_key(self, data: bytes, start: int) -> tuple[Any, int]:
        raise NotImplementedError


def _snapshot_of(layout: Layout, fields: Mapping[str, Codec]) -> Snapshot | None:
    mutable = [(attribute, codec.snapshot) for attribute, codec in fields.items() if codec.snapshot]
    if not fields or (layout.is_frozen and not mutable):
        return None
    if not layout.has_plain_dict:
        shallow = operator.attrgetter(*fields)
        return lambda value: (shallow(value), [inner(getattr(value, name)) for name, inner in mutable])

    if not mutable:
        return lambda value: value.__dict__.copy()

    def snapshot(value: Any) -> object:
        attributes = value.__dict__.copy()
        for name, inner in mutable:
            attributes[name] = inner(attributes[name])
        return attributes

    return snapshot


class RecordCodec(NamedCodec):
    cls: type

    def __init__(self, name: str, cls: type, fields: Sequence[Field]) -> None:
        super().__init__(name, cls)
        self.parts = [field.codec for field in fields]
        self.fields = Fields(fields, "field")
        self.layout = Layout(cls)
        self.snapshot = _snapshot_of(self.layout, {field.attribute: field.codec for field in fields})

    def layouts(self) -> Iterable[Layout]:
        return [self.layout]

    def children(self, value: Any) -> Children:
        return [(field.name, field.codec, getattr(value, field.attribute)) for field in self.fields.fields]

    def read(self, found: Json, mode: int) -> Any:
        if type(found) is not tuple:
            raise self.bad_json(found)
        values = self.fields.read(found, mode)
        return self.cls(**values) if mode == STRICT else self.layout.restore(values)

    def write(self, value: Any) -> str:
        if not isinstance(value, self.cls):
            raise self.bad_value(value)
        self.layout.check(value)
        return self.fields.write(value.__getattribute__)


@dataclass(frozen=True, slots=True)
class CaseCodec:
    """A case of a variant, with the codec of its value."""

    name: str
    cls: type
    codec: Codec
    attribute: str | None
    """The only field of the class. With several, `codec` is the record of the class itself."""
    layout: Layout

    def read(self, found: Json, mode: int) -> Any:
        value = self.codec.read(found, mode)
        if self.codec is not NOTHING and not self.attribute:
            return value
        values = {self.attribute: value} if self.attribute else {}
        return self.cls(**values) if mode == STRICT else self.layout.restore(values)

    def value_of(self, case: object) -> object:
        """Returns the value that `codec` writes."""
        if self.codec is NOTHING:
            return None
        return getattr(case, self.attribute) if self.attribute else case


@functools.cache
def _unknown_class(variant: type) -> type:
    members = {"__reduce__": lambda case: (_unknown_case, (variant, case.name))}
    return type("UnknownCase", (UnknownCase, variant), members)


def _unknown_case(variant: type | None, name: str) -> object:
    """Makes a case that a client does not know."""
    return _unknown_class(variant)(name) if variant else UnknownCase(name)


def _unknown_member(cls: type[enum.Enum], name: str) -> enum.Enum:
    """Makes a member that a client does not know."""
    unknown = object.__new__(cls)
    unknown._name_, unknown._value_ = "UNKNOWN", name
    vars(unknown)["__reduce_ex__"] = lambda _: (_unknown_member, (cls, name))
    return unknown


class VariantCodec(NamedCodec):
    def __init__(self, name: str, cls: type | None, cases: Sequence[CaseCodec]) -> None:
        super().__init__(name, cls)
        self.parts = [case.codec for case in cases]
        self.by_name = {case.name: case for case in cases}
        self.by_class = {case.cls: case for case in cases}
        self.snapshot = lambda value: (type(value), self.snapshot_children(value))

    def layouts(self) -> Iterable[Layout]:
        return [case.layout for case in self.by_name.values()]

    def children(self, value: Any) -> Children:
        case = self.by_class[type(value)]
        return [(None, case.codec, case.value_of(value))]

    def read(self, found: Json, mode: int) -> Any:
        name, item = self.split_case(found)
        case = self.by_name.get(name)
        if case is None:
            if mode == LENIENT:
                return _unknown_case(self.cls, name)
            raise self.unknown("case", name, self.by_name)
        if type(found) is str and case.codec is not NOTHING:
            raise MismatchError(f'the case "{name}" of {self.name} needs a value: {case.codec.expected()}')
        if type(found) is not str and case.codec is NOTHING and mode <= STRICT:
            raise MismatchError(f'the case "{name}" of {self.name} has no value: write "{name}"')
        try:
            return case.read(item, mode)
        except MismatchError as error:
            raise error.inside(f".{name}") from None

    def write(self, value: Any) -> str:
        case = self.by_class.get(type(value))
        if case is None:
            raise self.bad_value(value)
        case.layout.check(value)
        if case.codec is NOTHING:
            return f'"{case.name}"'
        try:
            text = case.codec.write(getattr(value, case.attribute) if case.attribute else value)
        except MismatchError as error:
            raise error.inside(f".{case.name}") from None
        return f'{{"{case.name}":{text}}}'


class EnumCodec(NamedCodec):
    """An `enum.Enum`, or without a class a `Literal` of strings."""

    def __init__(self, name: str, cls: type[enum.Enum] | None, members: Mapping[str, Any]) -> None:
        super().__init__(name, cls)
        self.members = members
        self.texts = {member: f'"{name}"' for name, member in members.items()}

    def expected(self) -> str:
        return self.name if self.cls else " or ".join(map(repr, self.texts))

    def read(self, found: Json, mode: int) -> Any:
        name, _ = self.split_case(found)
        if type(found) is not str and mode <= STRICT:
            raise self.bad_json(found)
        if name in self.members:
            return self.members[name]
        if mode != LENIENT:
            raise self.unknown("case", name, self.members)
        return _unknown_member(self.cls, name) if self.cls else name

    def write(self, value: Any) -> str:
        if not isinstance(value, self.cls or str) or value not in self.texts:
            raise self.bad_value(value)
        return self.texts[value]


class FlagsCodec(NamedCodec):
    cls: type[enum.Flag]

    def __init__(self, name: str, cls: type[enum.Flag], members: Mapping[str, enum.Enum]) -> None:
        super().__init__(name, cls)
        self.members = members
        self.bits: dict[str, int] = {name: member.value for name, member in members.items()}
        self.mask = sum(self.bits.values())

    def read(self, found: Json, mode: int) -> enum.Flag:
        if type(found) is not list:
            raise self.bad_json(found)
        bits = 0
        for name in _collect(STRING.read(item, mode) for item in found):
            bit = self.bits.get(name, 0)
            if mode <= STRICT and not bit:
                raise self.unknown("flag", name, self.members)
            if mode <= STRICT and bits & bit:
                raise MismatchError(f"duplicate flag {show(name)}")
            bits |= bit
        return self.cls(bits)

    def write(self, value: Any) -> str:
        if not isinstance(value, self.cls) or value.value & ~self.mask:
            raise self.bad_value(value)
        return "[" + ",".join(f'"{name}"' for name, bit in self.bits.items() if value.value & bit) + "]"

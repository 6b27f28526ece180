"""Derives codecs and WIT names from type hints. Raises `DeclarationError`."""

import binascii
import dataclasses
import enum
import re
import types
import typing
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any, Literal, Union

from .classes import Layout, is_value_class
from .codec import (
    NOTHING,
    STRING,
    BoolCodec,
    BytesCodec,
    CaseCodec,
    CharCodec,
    Codec,
    EnumCodec,
    Field,
    FlagsCodec,
    FloatCodec,
    IntegerCodec,
    ListCodec,
    MapCodec,
    OptionCodec,
    RecordCodec,
    ResultCodec,
    SetCodec,
    StringCodec,
    TupleCodec,
    VariantCodec,
)
from .everyday import BY_CLASS_NAME
from .values import Case, DeclarationError, Err, FormerNames, Ok, Scalar, UnknownCase, Variant

FLAGS_MAX = 32
LITERAL_NAME_CHARACTERS_MAX = 48

_SCALARS: dict[str, Codec] = {
    **{f"{sign}{bits}": IntegerCodec(f"{sign}{bits}") for sign in "us" for bits in (8, 16, 32, 64)},
    "f32": FloatCodec("f32"),
    "char": CharCodec(),
}
_BUILTINS: dict[type, Codec] = {
    bool: BoolCodec(),
    int: _SCALARS["s64"],
    float: FloatCodec("f64"),
    str: STRING,
    bytes: BytesCodec(),
}
_NAME = re.compile(r"(?![0-9])([a-z0-9]+|[A-Z0-9]+)(-([a-z0-9]+|[A-Z0-9]+))*")
_WORD_START = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")

_named: dict[type | tuple[str, ...], Codec] = {}
"""By class, or by the texts of a `Literal`."""


def check_name(name: str, place: str) -> str:
    """Returns the name if WIT allows it."""
    if not _NAME.fullmatch(name):
        raise DeclarationError(
            f"{place}: `{name}` is not a WIT name: use words of ASCII letters in one case and digits, "
            "beginning with a letter, as in `unit_price`"
        )
    return name


def member_name(identifier: str, place: str) -> str:
    """The WIT name of a function, parameter or field: `from_` is `from`, `unit_price` is `unit-price`."""
    return check_name(identifier.rstrip("_").replace("_", "-"), place)


def class_name(cls: type) -> str:
    """The WIT name of a class: `TooLittle` is `too-little`."""
    derived = _WORD_START.sub("-", cls.__name__.strip("_")).lower().replace("_", "-")
    return check_name(vars(cls).get("__wit_names__", {}).get("", derived), cls.__name__)


def check_unique(names: Iterable[str], place: str) -> None:
    """Refuses names that WIT does not tell apart."""
    seen = set()
    for name in names:
        if name.lower() in seen:
            raise DeclarationError(f"{place}: the name `{name}` is used twice: rename one")
        seen.add(name.lower())


def field_of(
    attribute: str, hint: Any, has_default: bool, place: str, enclosing: tuple[type, ...] = ()
) -> Field:
    """A field or parameter, with the former names in its type hint."""
    hint, former = _split_former_names(hint)
    codec, name = codec_of(hint, place, enclosing), member_name(attribute, place)
    return Field(name, attribute, codec, has_default, tuple(member_name(each, place) for each in former))


def _split_former_names(hint: Any) -> tuple[Any, list[str]]:
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (Union, types.UnionType):
        members = list(map(_split_former_names, arguments))
        if names := [name for _, former in members for name in former]:
            return Union[*(each for each, _ in members)], names
    if origin is not Annotated:
        return hint, []
    kept = tuple(note for note in arguments if not isinstance(note, FormerNames))
    names = [name for note in arguments if isinstance(note, FormerNames) for name in note.names]
    return Annotated[kept] if len(kept) > 1 else kept[0], names


def check_fields(fields: Iterable[Field], place: str) -> None:
    """Refuses fields that share a present or former name."""
    check_unique((name for field in fields for name in (field.name, *field.formerly)), place)


def hints_of(owner: Callable[..., object]) -> dict[str, Any]:
    """The evaluated type hints of a function or class."""
    try:
        return typing.get_type_hints(owner, include_extras=True)
    except (NameError, AttributeError, SyntaxError, TypeError) as error:
        raise DeclarationError(f"{owner.__name__}: cannot evaluate a type hint: {error}") from None


def codec_of(hint: Any, place: str, enclosing: tuple[type, ...] = ()) -> Codec:
    """The codec for a type hint. `place` names the declaration in errors."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin is Annotated:
        if any(isinstance(note, FormerNames) for note in arguments):
            raise DeclarationError(
                f"{place}: `formerly` must annotate the whole type of a field or parameter"
            )
        scalar = next((note for note in arguments[1:] if isinstance(note, Scalar)), None)
        return _SCALARS[scalar.wit] if scalar else codec_of(arguments[0], place, enclosing)
    if origin in (Union, types.UnionType):
        return _union(hint, place, enclosing)
    if origin in (list, tuple, dict) and arguments and ... not in arguments:
        return _container(origin, [codec_of(part, place, enclosing) for part in arguments], place)
    if origin in (set, frozenset) and len(arguments) == 1:
        return _set(origin, codec_of(arguments[0], place, enclosing), place)
    if origin is Literal:
        return _literal(arguments, place)
    if is_value_class(hint) and hint.__name__ in BY_CLASS_NAME:
        return _named.setdefault(hint, BY_CLASS_NAME[hint.__name__](hint))
    if isinstance(hint, typing.NewType):
        return codec_of(hint.__supertype__, place, enclosing)
    if type(hint).__name__ == "TypeAliasType":  # The statement `type` of Python 3.12.
        _check_finite(hint, place, enclosing)
        return codec_of(hint.__value__, place, (*enclosing, hint))
    if isinstance(hint, type) and hint in _BUILTINS:
        return _BUILTINS[hint]
    if isinstance(hint, type) and (dataclasses.is_dataclass(hint) or issubclass(hint, enum.Enum)):
        if hint not in _named:
            _check_finite(hint, place, enclosing)
            _named[hint] = _class(hint, place, (*enclosing, hint))
        return _named[hint]
    raise DeclarationError(
        f"{place}: WIT has no type for {hint!r}: use bool, int, float, str, bytes, a width such as U32, "
        "datetime, date, Decimal, UUID, list[T], set[T], tuple[A, B], dict[K, V], T | None, Result[T, E], "
        "a dataclass, a Literal, an Enum, a Flag or a Variant"
    )


def optional_codec_of(hint: Any, place: str, enclosing: tuple[type, ...] = ()) -> Codec:
    """The same where `None` stands for no value."""
    return NOTHING if hint in (None, types.NoneType) else codec_of(hint, place, enclosing)


def _check_finite(hint: Any, place: str, enclosing: tuple[type, ...]) -> None:
    if hint in enclosing:
        raise DeclarationError(
            f"{place}: {hint.__name__} contains itself, and WIT has no recursive types: refer to it by a key"
        )


def _container(origin: object, parts: Sequence[Codec], place: str) -> Codec:
    if origin is tuple:
        return TupleCodec(parts)
    if origin is list and len(parts) == 1:
        if parts[0].wit == "u8":
            raise DeclarationError(f"{place}: write `bytes` instead of `list[U8]`")
        return ListCodec(parts[0])
    if origin is dict and len(parts) == 2 and isinstance(parts[0], (StringCodec, IntegerCodec)):
        return MapCodec(parts[0], parts[1])
    raise DeclarationError(f"{place}: write list[T], or dict[K, V] with keys that are strings or integers")


def _is_hashable(codec: Codec) -> bool:
    by_value = all(each.cls.__hash__ not in (None, object.__hash__) for each in codec.layouts())
    return codec.snapshot is None and by_value and all(map(_is_hashable, codec.parts))


def _set(cls: type, item: Codec, place: str) -> Codec:
    if item.wit == "u8":
        raise DeclarationError(f"{place}: a list of U8 is `bytes` in WIT: write `{cls.__name__}[U16]`")
    if not _is_hashable(item):
        raise DeclarationError(
            f"{place}: a set cannot hold {item.expected()}: use a list, or @dataclass(frozen=True)"
        )
    return SetCodec(item, cls)


def _literal(values: tuple[Any, ...], place: str) -> Codec:
    """An enum that is named after its cases, such as `open-or-sold-out`."""
    texts = tuple(value for value in values if value is not None)
    if not texts or any(type(text) is not str for text in texts):
        raise DeclarationError(f"{place}: a Literal must list strings, not {values!r:.60}: use an Enum")
    if texts not in _named:
        spelled = [text.replace("_", "-").replace(" ", "-") for text in texts]
        names = [each if _NAME.fullmatch(each) else check_name(each.lower(), place) for each in spelled]
        check_unique(names, place)
        name = "-or-".join(names) if len(names) > 1 else f"only-{names[0]}"
        if len(name) > LITERAL_NAME_CHARACTERS_MAX:
            name = f"{names[0]}-or-others{binascii.crc32(name.encode()):08x}"
        _named[texts] = EnumCodec(name.lower(), None, dict(zip(names, texts, strict=True)))
    return OptionCodec(_named[texts]) if None in values else _named[texts]


def _union(hint: Any, place: str, enclosing: tuple[type, ...]) -> Codec:
    members = [member for member in typing.get_args(hint) if member is not types.NoneType]
    sides = {typing.get_origin(member): typing.get_args(member) for member in members}
    if len(members) == 1:
        codec = codec_of(members[0], place, enclosing)
    elif set(sides) == {Literal}:
        codec = _literal(tuple({text: None for member in members for text in typing.get_args(member)}), place)
    elif len(members) == 2 and set(sides) == {Ok, Err}:
        codec = ResultCodec(*(optional_codec_of(sides[side][0], place, enclosing) for side in (Ok, Err)))
    else:
        raise DeclarationError(f"{place}: WIT has no unions such as {hint!r}: declare a Variant")
    is_optional = len(members) < len(typing.get_args(hint))
    return OptionCodec(codec) if is_optional and not isinstance(codec, OptionCodec) else codec


def _class(cls: type, place: str, enclosing: tuple[type, ...]) -> Codec:
    if issubclass(cls, enum.Enum):
        return _enum(cls)
    if Variant in cls.__bases__:
        if _fields(cls, enclosing):
            raise DeclarationError(f"{cls.__name__}: a variant has no fields: move them to its cases")
        return variant_of(class_name(cls), cls, leaves(cls), enclosing)
    if issubclass(cls, Case):
        raise DeclarationError(f"{place}: {cls.__name__} is a case, not a type: use a Variant or a dataclass")
    return _record(cls, _fields(cls, enclosing))


def _record(cls: Any, fields: Sequence[Field]) -> RecordCodec:
    for field, declared in zip(fields, dataclasses.fields(cls), strict=True):
        if isinstance(field.codec, OptionCodec) and field.has_default and declared.default is not None:
            raise DeclarationError(
                f"{cls.__name__}.{field.attribute}: None and a missing field are the same, so this default "
                "would be ignored: make None the default, or remove `| None`"
            )
    return RecordCodec(class_name(cls), cls, fields)


def _enum(cls: type[enum.Enum]) -> Codec:
    renamed = vars(cls).get("__wit_names__", {})
    names = [
        check_name(renamed.get(member.name, member.name.lower().rstrip("_").replace("_", "-")), cls.__name__)
        for member in cls
    ]
    check_unique(names, cls.__name__)
    if not names:
        raise DeclarationError(f"{cls.__name__}: an enum needs at least one member")
    members = dict(zip(names, cls, strict=True))
    if not issubclass(cls, enum.Flag):
        return EnumCodec(class_name(cls), cls, members)
    if len(names) > FLAGS_MAX:
        raise DeclarationError(
            f"{cls.__name__} has {len(names)} flags, and the limit is {FLAGS_MAX}: split it"
        )
    return FlagsCodec(class_name(cls), cls, members)


def _fields(cls: Any, enclosing: tuple[type, ...]) -> list[Field]:
    hints, fields = hints_of(cls), []
    if any(isinstance(hint, dataclasses.InitVar) for hint in hints.values()):
        raise DeclarationError(f"{cls.__name__}: an InitVar cannot be encoded: make it a field")
    for name, hint in hints.items():
        is_marker = hint is dataclasses.KW_ONLY or (typing.get_origin(hint) or hint) is typing.ClassVar
        if name not in cls.__dataclass_fields__ and not is_marker:
            raise DeclarationError(
                f"{cls.__name__}.{name} has a type hint but is no field: "
                "add @dataclass to the class that declares it, or make it a ClassVar"
            )
    for field in dataclasses.fields(cls):
        place = f"{cls.__name__}.{field.name}"
        if not field.init:
            raise DeclarationError(f"{place}: a field with init=False cannot be decoded: make it a property")
        if issubclass(cls, BaseException) and hasattr(BaseException, field.name):
            raise DeclarationError(f"{place}: exceptions use this name: write `{field.name}_`")
        has_default = not (field.default is field.default_factory is dataclasses.MISSING)
        fields.append(field_of(field.name, hints[field.name], has_default, place, enclosing))
    check_fields(fields, cls.__name__)
    return fields


def leaves(cls: type) -> list[type]:
    """The descendants of a class that have no subclasses, in the order of their definition."""
    children: list[type] = cls.__subclasses__()
    found = [
        leaf for child in children if not issubclass(child, UnknownCase) for leaf in leaves(child) or [child]
    ]
    return list(dict.fromkeys(found))


def case_of(cls: type, enclosing: tuple[type, ...] = ()) -> CaseCodec:
    """The codec of a case. Its value is its only field, or a record of its fields."""
    name, fields = class_name(cls), _fields(cls, enclosing)
    if len(fields) == 1:
        return CaseCodec(name, cls, fields[0].codec, fields[0].attribute, Layout(cls))
    return CaseCodec(name, cls, _record(cls, fields) if fields else NOTHING, None, Layout(cls))


def variant_of(
    name: str, cls: type | None, cases: Sequence[type], enclosing: tuple[type, ...] = ()
) -> VariantCodec:
    """The codec of a variant with these cases."""
    place = cls.__name__ if cls else name
    if not cases:
        raise DeclarationError(f"{place}: a variant needs at least one case: declare a subclass")
    codecs = [case_of(case, enclosing) for case in cases]
    check_unique((case.name for case in codecs), place)
    return VariantCodec(name, cls, codecs)

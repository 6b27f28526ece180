"""Writes a machine's interface as WIT, with its docstrings as comments."""

import ast
import inspect
import itertools
import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping

from .codec import (
    NOTHING,
    Codec,
    EnumCodec,
    EverydayCodec,
    FlagsCodec,
    NamedCodec,
    RecordCodec,
    VariantCodec,
    result_wit,
)
from .machine import Function, Machine
from .values import DeclarationError

_KEYWORDS = re.compile(
    "as|async|bool|borrow|char|constructor|enum|error-context|export|f32|f64|flags|float32|float64|from|func|"
    "future|import|include|interface|list|map|option|own|package|record|resource|result|s8|s16|s32|s64|static|"
    "stream|string|tuple|type|u8|u16|u32|u64|use|variant|with|world"
)
_REFERENCE = re.compile(r"%([A-Za-z0-9-]+)")
# WIT refuses control characters, direction overrides and deprecated characters, even in comments.
_FORBIDDEN = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u0149\u0673\u0f77\u0f79\u17a3\u17a4\u17b4\u17b5\u202a-\u202e\u2066-\u2069"
    r"\ud800-\udfff]"
)


def describe(machine: Machine) -> str:
    """Returns the WIT of a machine."""
    hooks = {"init": machine.on_create, "upgrade": machine.on_upgrade}
    interfaces = {
        "commands": machine.commands,
        "queries": machine.queries,
        "hooks": {name: hook for name, hook in hooks.items() if hook},
    }
    functions = [function for members in interfaces.values() for function in members.values()]
    used = [codec for function in functions for codec in _signature(function)]
    types: dict[str, NamedCodec] = {}
    for codec in [*used, *(function.failure for function in functions), machine.event]:
        if codec:
            _collect(codec, types)

    name, at, version = machine.package.partition("@")
    package = ":".join(map(_escape, name.split(":"))) + at + version
    lines = [*_comment(machine.module.__doc__), f"package {package};"]
    definitions = [line for codec in types.values() if codec is not machine.event for line in _define(codec)]
    lines += _interface("types", definitions)
    for title, members in interfaces.items():
        codecs = [
            codec for function in members.values() for codec in (*_signature(function), function.failure)
        ]
        uses, aliases = _uses(codecs, members, types)
        body = [line for name, function in members.items() for line in _function(name, function, aliases)]
        lines += _interface(title, uses + body)
    if machine.event:
        lines += _interface("events", _uses(machine.event.parts, (), types)[0] + list(_define(machine.event)))
    return "\n".join(lines) + "\n"


def _signature(function: Function) -> list[Codec]:
    return [*(field.codec for field in function.parameters.fields), function.answer]


def _collect(codec: Codec, types: dict[str, NamedCodec]) -> None:
    """Adds the named types of a codec, each after those that it contains."""
    if isinstance(codec, NamedCodec) and types.get(codec.name.lower()) is codec:
        return
    for part in codec.parts:
        _collect(part, types)
    if isinstance(codec, NamedCodec) and (other := types.setdefault(codec.name.lower(), codec)) is not codec:
        first, second = (
            f"{each.cls.__module__}.{each.cls.__qualname__}" if each.cls else f"the machine's `{each.name}`"
            for each in (other, codec)
        )
        raise DeclarationError(f"{first} and {second} are both the type `{codec.name}` in WIT: rename one")


def _uses(
    codecs: Iterable[Codec | None], functions: Iterable[str], types: Iterable[str]
) -> tuple[list[str], dict[str, str]]:
    """Returns an interface's `use` line, and aliases for the types that have the name of a function."""
    names = dict.fromkeys(name for codec in codecs if codec for name in _REFERENCE.findall(codec.wit))
    clashing = {function.lower() for function in functions}
    taken, aliases = clashing | set(types), {}
    for name in names:
        if name.lower() in clashing:
            candidates = (f"{name}-type{number or ''}" for number in itertools.count())
            aliases[name] = next(alias for alias in candidates if alias.lower() not in taken)
    items = [_escape(name) + (f" as {aliases[name]}" if name in aliases else "") for name in names]
    return ["use types.{" + ", ".join(items) + "};"] if items else [], aliases


def _interface(name: str, body: list[str]) -> list[str]:
    return ["", f"interface {name} {{", *(f"  {line}" for line in body), "}"] if body else []


def _function(name: str, function: Function, aliases: Mapping[str, str]) -> Iterator[str]:
    fields = function.parameters.fields
    parameters = ", ".join(f"{_escape(field.name)}: {_spell(field.codec.wit, aliases)}" for field in fields)
    result = result_wit(function.answer, function.failure) if function.failure else function.answer.wit
    arrow = "" if result == NOTHING.wit else f" -> {_spell(result, aliases)}"
    yield from _comment(function.body.__doc__)
    yield f"{_escape(name)}: func({parameters}){arrow};"


def _define(codec: NamedCodec) -> Iterator[str]:
    if isinstance(codec, EverydayCodec):
        yield f"type {codec.name} = string;"
        return
    members: list[tuple[str, str | None]] = []
    if isinstance(codec, RecordCodec):
        keyword, docs = "record", _attribute_docs(codec.cls)
        for field in codec.fields.fields:
            members.append(
                (f"{_escape(field.name)}: {_spell(field.codec.wit, {})}", docs.get(field.attribute))
            )
    elif isinstance(codec, VariantCodec):
        keyword = "variant"
        for case in codec.by_name.values():
            value = "" if case.codec is NOTHING else f"({_spell(case.codec.wit, {})})"
            about = inspect.cleandoc(_class_docs(case.cls) or "")
            if case.attribute not in (None, "value"):
                # WIT has no name for it. Generated clients of Python take it from this line.
                about += f"\nThe value is `{case.attribute}`."
            members.append((_escape(case.name) + value, about))
    elif isinstance(codec, EnumCodec) and not codec.cls:
        keyword, members = "enum", [(_escape(name), None) for name in codec.members]
    else:
        assert isinstance(codec, (EnumCodec, FlagsCodec)) and codec.cls
        keyword, docs = "enum" if isinstance(codec, EnumCodec) else "flags", _attribute_docs(codec.cls)
        members += [(_escape(name), docs.get(member.name)) for name, member in codec.members.items()]
    yield from _comment(_class_docs(codec.cls) if codec.cls else None)
    yield f"{keyword} {_escape(codec.name)} {{"
    for text, comment in members:
        yield from (f"  {line}" for line in [*_comment(comment), f"{text},"])
    yield "}"


def _escape(name: str) -> str:
    return f"%{name}" if _KEYWORDS.fullmatch(name) else name


def _spell(wit: str, aliases: Mapping[str, str]) -> str:
    return _REFERENCE.sub(lambda found: aliases.get(found[1]) or _escape(found[1]), wit)


def _comment(docs: str | None) -> list[str]:
    lines = inspect.cleandoc(docs or "").splitlines()
    return [f"/// {_FORBIDDEN.sub(lambda found: ascii(found[0])[1:-1], line)}".rstrip() for line in lines]


def _class_docs(cls: type) -> str | None:
    docs: str | None = vars(cls).get("__doc__")
    # A dataclass without a docstring gets its signature as one.
    return None if docs and (docs + "(").startswith(cls.__name__ + "(") else docs


def _attribute_docs(cls: type) -> dict[str, str]:
    """Finds the strings that follow attributes. Only the source has them."""
    try:
        definition = ast.parse(textwrap.dedent(inspect.getsource(cls))).body[0]
    except (OSError, TypeError, SyntaxError):
        return {}
    docs = {}
    for statement, following in itertools.pairwise(getattr(definition, "body", [])):
        match statement, following:
            case (
                ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]),
                ast.Expr(value=ast.Constant(value=str(text))),
            ):
                docs[name] = text
    return docs

"""Compiles `ctx.emit(Changed(a, b))` into a call that writes `a` and `b`, without building the event.

Building and checking its objects is a third of an event's cost, and a program cannot observe them. Only
components do this, and only for classes that run no code of the program.
"""

import ast
import inspect
import warnings
from collections.abc import Callable, Iterator, Mapping
from types import CodeType, ModuleType
from typing import Any, NamedTuple

from ..classes import Layout
from ..codec import CaseCodec, Codec, RecordCodec, StringCodec, VariantCodec
from .host import calling
from .source import Source
from .writing import Writer, event_key, is_inline_record

_Fields = Mapping[str, Codec]


class Emitter(NamedTuple):
    """The function for one call of `emit`."""

    emit: Callable[..., None]
    takes: list[Codec | type]
    """For each parameter after the context: its codec, or the class that the call passes."""


def inline_events(module: ModuleType, events: VariantCodec, context_class: type) -> list[Emitter]:
    """Replaces the code of a module's functions, if the module's source compiles to exactly that code."""
    try:
        with warnings.catch_warnings(action="ignore"):
            tree, file = ast.parse(inspect.getsource(module)), inspect.getfile(module)
            before = compile(tree, file, "exec", dont_inherit=True)
            emitters = _rewrite(tree, vars(module), events, context_class)
            after = compile(tree, file, "exec", dont_inherit=True)
    except (OSError, TypeError, SyntaxError, RecursionError):
        return []
    replacements = dict(zip(_functions(before), _functions(after), strict=True))
    for member in vars(module).values():
        function = inspect.unwrap(member) if inspect.isfunction(member) else None
        if inspect.isfunction(function) and function.__globals__ is vars(module):
            function.__code__ = replacements.get(function.__code__, function.__code__)
    return emitters


def _functions(module: CodeType) -> Iterator[CodeType]:
    return filter(inspect.iscode, module.co_consts)


def _rewrite(
    tree: ast.Module, scope: dict[str, Any], events: VariantCodec, context_class: type
) -> list[Emitter]:
    nodes, emitters = list(ast.walk(tree)), []
    variables = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    variables |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    classes = {name: each for name, each in scope.items() if type(each) is type and name not in variables}
    for node in nodes:
        match node:
            case ast.Call(ast.Attribute(ast.Name() as receiver, "emit"), [ast.Call(ast.Name(name)), *_]):
                case = events.by_class.get(classes.get(name, object))
                site = _CallSite(classes)
                if case and (emit := site.emitter(node, case, context_class)):
                    helper = f"_statehouse_emit_{node.lineno}_{node.col_offset}"
                    scope[helper] = emit
                    node.func = ast.copy_location(ast.Name(helper, ast.Load()), node.func)
                    node.args, node.keywords = [receiver, *site.arguments.values()], []
                    emitters.append(Emitter(emit, [site.takes[name] for name in site.arguments]))
    return emitters


def _fields_of(codec: Codec) -> _Fields:
    fields = codec.fields.fields if isinstance(codec, RecordCodec) else ()
    return {field.attribute: field.codec for field in fields}


class _CallSite:
    """Generates the function for one call of `emit`."""

    def __init__(self, classes: Mapping[str, type]) -> None:
        self.arguments: dict[str, ast.expr] = {}
        """The program's expression for each parameter, in the order of their evaluation."""
        self.takes: dict[str, Codec | type] = {"key": StringCodec()}
        self._classes = classes
        self._source = Source()
        self._writer = Writer(self._source)

    def emitter(self, call: ast.Call, case: CaseCodec, context_class: type) -> Any:
        """Returns `None` if the call has an unusual form."""
        source, writer = self._source, self._writer
        fields = {case.attribute: case.codec} if case.attribute else _fields_of(case.codec)
        if fields and not (case.attribute or is_inline_record(case.codec)):
            return None
        if not (event := self._unbuilt(call.args[0], case.layout, fields, "event")):
            return None
        match call.args[1:], call.keywords:
            case [], []:
                key, passed = repr(case.name.encode()), ""
            case ([value], []) | ([], [ast.keyword("key", value)]) if not isinstance(value, ast.Starred):
                self.arguments["key"] = value
                key, passed = event_key(source, case), "key=key" if call.keywords else "key"
            case _:
                return None
        writer.conditions.append(f"type(ctx) is {source.constant(context_class)}")
        return source.define(f"""
            def emit(ctx, {", ".join(self.arguments)}):
                try:
                    data = {writer.encoding(writer.case(case, "event"))}
                    name = {key}
                except Exception:
                    pass
                else:
                    return {calling(source, "emit", "name, data")}
                return ctx.emit({event}, {passed})
        """)["emit"]

    def _unbuilt(self, node: ast.expr, layout: Layout, fields: _Fields, name: str) -> str | None:
        """Turns the parts of a class's call into parameters. Returns the same call with those parameters."""
        if not (isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and layout.only_holds_fields):
            return None
        labels = [*list(fields)[: len(node.args)], *(keyword.arg or "" for keyword in node.keywords)]
        values = [*node.args, *(keyword.value for keyword in node.keywords)]
        if (
            self._classes.get(node.func.id) is not layout.cls
            or len(values) != len(fields)
            or set(labels) != set(fields)
            or any(isinstance(value, ast.Starred) for value in values)
        ):
            return None
        cls, parts = self._source.variable(), list[str]()
        self.arguments[cls], self.takes[cls] = node.func, self._classes[node.func.id]
        self._writer.conditions.append(f"{cls} is {self._source.constant(layout.cls)}")
        variables = self._writer.fields[name] = {label: self._source.variable() for label in labels}
        for (label, variable), value in zip(variables.items(), values, strict=True):
            codec = fields[label]
            inner = is_inline_record(codec) and self._unbuilt(
                value, codec.layout, _fields_of(codec), variable
            )
            if not inner:
                self.arguments[variable], self.takes[variable] = value, codec
            parts.append(f"{label}=" * (len(parts) >= len(node.args)) + (inner or variable))
        return f"{cls}({', '.join(parts)})"

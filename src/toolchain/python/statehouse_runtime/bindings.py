"""Wraps the functions that the host offers, and those that it calls."""

import ast
import contextlib
import functools
import importlib
import inspect
import operator
import os
from collections.abc import Callable, Iterator
from types import FunctionType, ModuleType
from typing import Any, NoReturn

from . import determinism, errors, importer, layout

_runtime = importlib.import_module("componentize_py_runtime")
_Err = importlib.import_module("componentize_py_types").Err
_Refusal = importlib.import_module("wit_world.imports.types").Refusal


def _refuse_type(function: str, name: str, value: object) -> NoReturn:
    raise TypeError(f"{function} takes bytes for `{name}`, not {type(value).__name__}: {value!r:.60}")


def _check_bytes(module: ModuleType) -> None:
    """Makes the functions of a host's interface raise TypeError for text, which would trap without a message.

    The checks are compiled into each function, because a wrapper would double the cost of a call.
    """
    members, interface = vars(module), module.__name__.rpartition(".")[2]
    members["_refuse_type"] = _refuse_type
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.FunctionDef):
            _pass_tuple(node)
            unchecked = _define(node, members)
            for name, kind in reversed(unchecked.__annotations__.items()):
                if name != "return" and kind in (bytes, bytes | None):
                    test = f"type({name}) is not bytes" + (
                        "" if kind is bytes else f" and {name} is not None"
                    )
                    check = f"if {test}: _refuse_type('{interface}.{node.name}', '{name}', {name})"
                    node.body[:0] = ast.parse(check).body
            functools.update_wrapper(_define(node, members), unchecked)


def _pass_tuple(function: ast.FunctionDef) -> None:
    """Lets a binding pass its arguments to the runtime in a tuple, which costs less fuel than a list."""
    for node in ast.walk(function):
        match node:
            case ast.Call(ast.Attribute(attr="call_import"), [_, ast.List(items) as listed]):
                node.args[1] = ast.copy_location(ast.Tuple(items, ast.Load()), listed)


def _define(function: ast.FunctionDef, members: dict[str, Any]) -> Any:
    exec(compile(ast.Module([function], []), layout.SCRATCH + "<generated>", "exec"), members)
    return members[function.name]


@contextlib.contextmanager
def _without_host() -> Iterator[None]:
    def refuse(*_: object) -> NoReturn:
        cause = "this line calls the host at import, which is not part of any input"
        raise errors.UnsupportedError(f"{cause}; do it in the function that needs the result")

    original, vars(_runtime)["call_import"] = _runtime.call_import, refuse
    try:
        yield
    finally:
        vars(_runtime)["call_import"] = original


def install() -> None:
    for file in sorted(os.listdir(layout.BINDINGS + "wit_world/imports")):
        if not file.startswith("_"):
            module = importlib.import_module(f"wit_world.imports.{file.removesuffix('.py')}")
            _check_bytes(module)
            # The bindings read `value` for each event. The property of `Enum` is slower, being Python.
            if kind := getattr(module, "Kind", None):
                kind.value = property(operator.attrgetter("_value_"))
    importer.around_imports.append(_without_host)


def _method(base: type, name: str) -> Callable[..., Any]:
    """Returns a method of the machine's class as a function that takes the object first."""
    method = inspect.getattr_static(base, name, None)
    if inspect.iscoroutinefunction(method):
        place = f"{layout.shown(method.__code__.co_filename)}:{method.__code__.co_firstlineno}"
        raise errors.UnsupportedError(f"{place}: a machine never waits; remove `async` from `{name}`")
    if isinstance(method, FunctionType):
        return method
    return lambda self, *values: getattr(super(type(self), self), name)(*values)


def _answering(base: type, name: str) -> Callable[[object, object, object], bytes]:
    """Wraps `apply` or `query`. An exception becomes a refusal with code 0, which counts as a crash."""
    method = _method(base, name)

    def call(self: object, position: object, request: object) -> bytes:
        if determinism.used:
            determinism.reset()
        try:
            answer = method(self, position, request)
            if type(answer) is bytes:
                return answer
            if isinstance(answer, str):
                return answer.encode()
            if isinstance(answer, bytes | bytearray | memoryview):
                return bytes(answer)
            raise TypeError(
                f'{name} returned {type(answer).__name__}: return bytes or str, b"" for no answer'
            )
        except _Err:
            raise
        except BaseException as error:
            raise _Err(_Refusal(0, errors.describe(error, building=False))) from None

    return call


def _snapshotting(base: type, name: str) -> Callable[[object], None]:
    """Wraps `save` or `restore` of a resident machine."""
    method = _method(base, name)

    def call(self: object) -> None:
        determinism.reset()
        try:
            method(self)
        except _Err:
            raise
        except BaseException as error:
            raise _Err(errors.describe(error, building=False)) from None

    return call


def behavior(base: type) -> object:
    """Returns the object that the component exports as `behavior`."""
    return type(base)("Behavior", (base,), {name: _answering(base, name) for name in ("apply", "query")})()


def snapshot(base: type) -> object:
    """Returns the object that the component exports as `snapshot`."""
    return type(base)(
        "Snapshot", (base,), {name: _snapshotting(base, name) for name in ("save", "restore")}
    )()

"""Wraps the functions that the host offers, and those that it calls."""

import contextlib
import functools
import importlib
import inspect
import os
from collections.abc import Callable, Iterator
from types import FunctionType
from typing import Any, NoReturn

from . import determinism, errors, importer, layout

_runtime = importlib.import_module("componentize_py_runtime")
_Err = importlib.import_module("componentize_py_types").Err
_Refusal = importlib.import_module("wit_world.imports.types").Refusal


def _checking_bytes(function: FunctionType) -> Callable[..., Any]:
    """Wraps a function of the host to raise TypeError for text, which would otherwise trap without a message.

    The wrapper is generated: a loop over the arguments would take longer than the call.
    """

    def refuse(name: str, value: object) -> NoReturn:
        called = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        raise TypeError(f"{called} takes bytes for `{name}`, not {type(value).__name__}: {value!r:.60}")

    kinds = {name: kind for name, kind in function.__annotations__.items() if name != "return"}
    checks = [
        f"    if type({name}) is not bytes{'' if kind is bytes else f' and {name} is not None'}:\n"
        f"        _refuse({name!r}, {name})\n"
        for name, kind in kinds.items()
        if kind in (bytes, bytes | None)
    ]
    if not checks:
        return function
    parameters = ", ".join(kinds)
    source = f"def checked({parameters}):\n{''.join(checks)}    return _function({parameters})"
    names: dict[str, Any] = {"_function": function, "_refuse": refuse}
    exec(compile(source, layout.SCRATCH + "<generated>", "exec"), names)
    checked: Callable[..., Any] = functools.update_wrapper(names["checked"], function)
    return checked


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
            for name, member in list(vars(module).items()):
                if isinstance(member, FunctionType) and member.__module__ == module.__name__:
                    setattr(module, name, _checking_bytes(member))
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

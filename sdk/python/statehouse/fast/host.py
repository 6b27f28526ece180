"""Generates calls of the host. In a component they bypass the bindings, which only forward arguments."""

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from types import FunctionType, SimpleNamespace

from .. import context
from .source import Source

_RUNTIME = "componentize_py_runtime"

_shortcuts: dict[str, tuple[object, object, object, tuple[object, ...]]] = {}
"""By the name of a host's function: that host, the runtime, the import's number, and the first arguments."""


def add_shortcut(host: object, name: str, binding: Callable[..., object], *first: object) -> None:
    """Declares that a function of the host calls a binding, with `first` before its own arguments.

    A trial call reveals the import's number. Bindings that do more, as in other versions, stay in use.
    """
    calls: list[tuple[object, ...]] = []

    def record(*passed: object) -> object:
        calls.append(passed)
        return calls

    scope = binding.__globals__
    arguments = [b"%d" % at for at in range(binding.__code__.co_argcount)]
    if _RUNTIME not in scope:
        return
    trial = FunctionType(binding.__code__, scope | {_RUNTIME: SimpleNamespace(call_import=record)})
    answer = trial(*arguments)
    match calls:
        case [(number, [*passed])] if passed == arguments and (answer is None or answer is calls):
            _shortcuts[name] = host, scope[_RUNTIME], number, first


def calling(source: Source, name: str, arguments: str) -> str:
    """Returns an expression that calls a function of the current host."""
    module = source.constant(context)
    general = f"{module}.imports().{name}({arguments})"
    if name not in _shortcuts:
        return general
    host, runtime, number, first = _shortcuts[name]
    listed = ", ".join([*map(source.constant, first), arguments])
    # `call_import` is no constant: the build replaces it while a module is being imported.
    direct = f"{source.constant(runtime)}.call_import({number}, ({listed},))"
    return f"({general} if {module}.current is not {source.constant(host)} else {direct})"


@contextlib.contextmanager
def made_up_store(rows: Mapping[bytes, bytes]) -> Iterator[None]:
    """Stands in for the host during the build: reads find these rows, and all other calls do nothing."""
    runtime = vars(sys.modules[_RUNTIME])
    original, runtime["call_import"] = runtime["call_import"], lambda _, arguments: rows.get(arguments[0])
    try:
        yield
    finally:
        runtime["call_import"] = original

"""Lists the objects that a function can change. It has changed none if two lists have identical items."""

import contextvars
import gc
import sys
import types
from collections.abc import Iterable
from typing import Any, Final

_VALUES_MAX: Final = 10_000
_ATOMS: Final = frozenset({bool, int, float, str, bytes, object, types.NoneType, types.ModuleType})
_UNSET: Final = object()


def reachable(*roots: object) -> list[object]:
    """Follows the references of the roots, but not into this library or the code of the standard library.

    Returns an empty list if there are too many.
    """
    found = list(roots)
    seen = set[int]()
    # The list grows during the loop, and keeps the ids in use.
    for value in found:
        if type(value) not in _ATOMS and id(value) not in seen:
            seen.add(id(value))
            found += _parts(value)
            if len(found) > _VALUES_MAX:
                return []
    return found


def _parts(value: Any) -> Iterable[object]:
    # `isinstance` would ask a proxy for its class.
    cls = type(value)
    if _package(cls.__module__) == __package__:
        return ()
    if cls is types.FunctionType:
        return [*_globals(value), value.__closure__, value.__defaults__, value.__kwdefaults__, value.__dict__]
    if issubclass(cls, type):
        if _is_foreign(value.__module__):
            return ()
        return [value.__bases__, *(each for name, each in vars(value).items() if not name.endswith("__"))]
    if cls is contextvars.ContextVar:
        return [value.get(_UNSET)]
    if cls is bytearray:
        return list(value)
    return gc.get_referents(value)


def _globals(function: types.FunctionType) -> list[object]:
    """The variables that a function may name, in its own module and in those that it names."""
    if _is_foreign(function.__globals__.get("__name__")):
        return []
    names, modules = _names(function.__code__), [function.__globals__]
    found: list[object] = []
    if "globals" in names:
        found += [value for name, value in function.__globals__.items() if not name.endswith("__")]
    for module in modules:
        values = [module.get(name, _UNSET) for name in names]
        found += values
        for value in values:
            if type(value) is types.ModuleType and not any(vars(value) is each for each in modules):
                modules.append(vars(value))
    return found


def _names(code: types.CodeType) -> tuple[str, ...]:
    """The names of the globals and attributes in code, also in its inner functions."""
    inner = [name for each in code.co_consts if type(each) is types.CodeType for name in _names(each)]
    return (*code.co_names, *inner)


def _package(module: object) -> str:
    return str(module).partition(".")[0]


def _is_foreign(module: object) -> bool:
    return (package := _package(module)) == __package__ or package in sys.stdlib_module_names

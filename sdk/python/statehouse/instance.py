"""Gives each call in the test host fresh globals, by undoing the call's changes to them.

A node starts each instance from the memory after the import. Importing again would not do in a test, which
holds the machine's classes and may have patched its module.
"""

import collections
import contextvars
import functools
import gc
import itertools
import operator
import os
import random
import sys
import threading
import types
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeVar

from .index import Index
from .sources import file_of
from .table import Table

T = TypeVar("T")

_ATOMS: Final = frozenset({bool, int, float, str, bytes, types.NoneType, types.CodeType, types.ModuleType})
_CACHE: Final = type(functools.cache(int))
_ABSENT: Final = object()
_DATA_MODULES: Final = frozenset(
    "_thread argparse builtins collections dataclasses functools itertools queue random types".split()  # noqa: SIM905
)
"""Objects of the standard library's other modules, such as loggers and mocks, are left alone."""


class GlobalError(RuntimeError):
    """A call changed a global that the test host cannot reset, or that would mislead the next command."""


@functools.cache
def _is_of_test(module: str) -> bool:
    file = os.path.basename(file_of(sys.modules.get(module)))
    is_test = file.startswith(("test_", "conftest.")) or file.endswith("_test.py")
    return is_test or module.partition(".")[0] in ("_pytest", "mock", "unittest")


@functools.cache
def _is_outside(module: str) -> bool:
    """Whether the state of a module's functions and objects is none of the machine's."""
    package = module.partition(".")[0]
    if package in sys.stdlib_module_names:
        return package not in _DATA_MODULES
    return _is_of_test(module) or module.startswith(f"{__package__}.")


class Globals:
    """The present state of everything that some modules refer to."""

    def __init__(self, modules: Sequence[types.ModuleType]) -> None:
        self.tables: list[Table[Any, Any]] = []
        self.has_patches = False
        """Whether they refer to a mock or a function of a test, which may count its calls."""
        self._modules = modules
        self._contents = collections.defaultdict[str, list[object]](list)
        self._own = {module.__name__ for module in modules}
        self._resets: list[Callable[[], object]] = []
        self._iterators: list[tuple[str, object, object]] = []
        self._dicts: list[dict[Any, Any]] = []
        self._cells: list[types.CellType] = []
        # These belong to the process. A node seeds the generator behind `random` again for each call.
        seen: dict[int, object] = {id(each): each for each in (sys.modules, vars(random)["_inst"])}
        pending = collections.deque[tuple[str, Any]]()
        for module in modules:
            seen[id(vars(module))] = module
            self._save_dict(vars(module))
            members = [(name, value) for name, value in vars(module).items() if not name.endswith("__")]
            pending += [(f"{module.__name__}.{name}", value) for name, value in members]
        for name, value in pending:
            self._contents[name].append(value)
        while pending:
            name, value = pending.popleft()
            if type(value) not in _ATOMS and id(value) not in seen:
                seen[id(value)] = value
                parts = list(self._save(name, value))
                self._contents[name] += parts
                pending += [(name, part) for part in parts if type(part) not in _ATOMS]

    def changed(self) -> list[str]:
        """Returns the names of the globals that have left this state."""
        now = Globals(self._modules)._contents
        return [name for name, parts in now.items() if not _are_same(self._contents[name], parts)]

    def restore_after(self, run: Callable[[], T]) -> T:
        """Runs a function, then returns to this state. Raises `GlobalError`."""
        try:
            return contextvars.copy_context().run(run)
        finally:
            moved = [name for name, iterator, before in self._iterators if _position(iterator) != before]
            for reset in self._resets:
                reset()
            if moved:
                raise GlobalError(
                    f"the call advanced an iterator in the global `{moved[0]}`, which starts again in each "
                    "instance on a node: keep the state in a Table, or pass `fresh_globals=False` to Host"
                )

    def replace(self, replacement_of: Callable[[Any], object]) -> None:
        """Replaces the built-in functions in variables and attributes."""
        for entries in self._dicts:
            for key, value in list(dict.items(entries)):
                if type(value) is types.BuiltinFunctionType:
                    dict.__setitem__(entries, key, replacement_of(value))
        for cell in self._cells:
            if type(cell.cell_contents) is types.BuiltinFunctionType:
                cell.cell_contents = replacement_of(cell.cell_contents)

    def _save(self, name: str, value: Any) -> Iterable[object]:
        """Saves an object's own state, and returns the objects that it refers to."""
        # `isinstance` would ask a proxy or a mock for its class.
        cls = type(value)
        if issubclass(cls, Table):
            self.tables.append(value)
        if cls is Index:
            return [value.table]
        if issubclass(cls, type):
            return self._save_class(value) if value.__module__ in self._own else ()
        module = str(value.__module__ if cls is types.FunctionType else cls.__module__)
        if issubclass(cls, types.ModuleType) or (module not in self._own and _is_outside(module)):
            self.has_patches |= _is_of_test(module)
            return ()
        if cls is types.FunctionType:
            return [vars(value), value.__defaults__, value.__kwdefaults__, value.__closure__]
        if cls in (types.FrameType, types.TracebackType, types.MappingProxyType):
            return ()
        if module in ("builtins", "itertools") and hasattr(cls, "__next__"):
            self._iterators.append((name, value, _position(value)))
        if cls is _CACHE and (before := value.cache_info()).maxsize is not None:
            # Unlike that of an unbounded cache, its dict is part of a linked list and must not be touched.
            self._resets.append(lambda: value.cache_info().misses == before.misses or value.cache_clear())
            self._contents[name] += gc.get_referents(value)
            return [vars(value)]
        self._save_content(value)
        if cls.__dictoffset__ or cls is threading.local:
            return [getattr(value, "__dict__", None), *gc.get_referents(value)]
        return gc.get_referents(value)

    def _save_content(self, value: Any) -> None:
        cls = type(value)
        if issubclass(cls, dict):
            self._save_dict(value)
        elif cls is types.CellType and gc.get_referents(value):
            self._cells.append(value)
            self._resets.append(functools.partial(setattr, value, "cell_contents", value.cell_contents))
        elif cls is random.Random:
            self._resets.append(functools.partial(value.setstate, value.getstate()))
        for base in (list, set, collections.deque, bytearray):
            if issubclass(cls, base):
                self._save_items(base, value)
        for owner in cls.__mro__:
            for slot in vars(owner).values() if "__slots__" in vars(owner) else ():
                if type(slot) is types.MemberDescriptorType:
                    self._resets.append(functools.partial(_set_slot, slot, value, _get_slot(slot, value)))

    def _save_dict(self, entries: dict[Any, Any]) -> None:
        base: Any = collections.OrderedDict if isinstance(entries, collections.OrderedDict) else dict
        keys, values = list(base.keys(entries)), list(base.values(entries))

        def reset() -> None:
            if not (_are_same(keys, base.keys(entries)) and _are_same(values, base.values(entries))):
                base.clear(entries)
                for key, value in zip(keys, values, strict=True):
                    base.__setitem__(entries, key, value)

        self._dicts.append(entries)
        self._resets.append(reset)

    def _save_items(self, base: Any, items: Any) -> None:
        before = list(items)

        def reset() -> None:
            if not _are_same(before, items):
                base.clear(items)
                (base.update if base is set else base.extend)(items, before)

        self._resets.append(reset)

    def _save_class(self, cls: type) -> Iterable[object]:
        before = dict(vars(cls))

        def reset() -> None:
            for name in vars(cls).keys() - before.keys():
                if not name.startswith("__"):
                    type.__delattr__(cls, name)
            for name, member in before.items():
                if vars(cls).get(name, _ABSENT) is not member and not name.startswith("__"):
                    type.__setattr__(cls, name, member)

        self._resets.append(reset)
        # An enum remembers the combinations of its flags, which compare by identity.
        skipped = ("_value2member_map_", "__dataclass_fields__", "__dataclass_params__", "__annotations__")
        return [member for name, member in before.items() if name not in skipped]


def _are_same(before: Sequence[object], now: Any) -> bool:
    return len(before) == len(now) and all(map(operator.is_, before, now))


def _get_slot(slot: types.MemberDescriptorType, value: object) -> object:
    try:
        return slot.__get__(value)
    except AttributeError:
        return _ABSENT


def _set_slot(slot: types.MemberDescriptorType, value: object, before: object) -> None:
    if before is not _ABSENT:
        slot.__set__(value, before)
    elif _get_slot(slot, value) is not _ABSENT:
        slot.__delete__(value)


def _position(iterator: Any) -> object:
    """Describes how far an iterator has come. One that wraps another moves with that one."""
    if isinstance(iterator, types.GeneratorType):
        frame = iterator.gi_frame
        return frame and (frame.f_lasti, dict(frame.f_locals))
    return repr(iterator) if isinstance(iterator, itertools.count) else operator.length_hint(iterator)

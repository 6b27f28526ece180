"""The code and data that a dataclass has besides its fields, none of which is stored."""

import builtins
import dataclasses
import enum
import functools
import inspect
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, Final

from .values import MismatchError

sends_only_fields: Final = ContextVar("sends_only_fields", default=False)
"""Set by clients. Their programs may extend generated classes, and never get those objects back."""

_PLAIN_TYPES: Final = (bool, int, float, str, bytes, list, tuple, dict, set, frozenset, range, type(None))
_VALUE_CLASSES: Final = {
    *(("datetime", name) for name in ("datetime", "date", "timezone")),
    ("decimal", "Decimal"),
    ("uuid", "UUID"),
}


def is_value_class(cls: object) -> bool:
    """Whether this is one of the standard library's immutable classes, without importing their modules."""
    return isinstance(cls, type) and (cls.__module__, cls.__name__) in _VALUE_CLASSES


class Layout:
    """Builds and checks the instances of a dataclass."""

    def __init__(self, cls: Any) -> None:
        self.cls = cls
        self._fields = {field.name: field for field in dataclasses.fields(cls)}
        members = {name: member for base in cls.__mro__[::-1] for name, member in vars(base).items()}
        self._cached = {name for name, each in members.items() if isinstance(each, functools.cached_property)}
        self.has_dict = "__dict__" in members
        self.is_frozen: bool = cls.__dataclass_params__.frozen
        self.has_initializer = _has_initializer(cls)
        has_descriptors = any(inspect.isdatadescriptor(members.get(name)) for name in self._fields)
        self.has_plain_dict = self.has_dict and not self._cached and not has_descriptors
        """Whether `vars` of an instance has exactly its fields."""
        self.dict_size = sum(not inspect.ismemberdescriptor(members.get(name)) for name in self._fields)
        code = getattr(cls.__init__, "__code__", None)
        is_usual = type(cls) is type and not (self.has_initializer or inspect.isfunction(cls.__new__))
        self.takes_positions = bool(
            is_usual and code and code.co_varnames[1 : code.co_argcount] == tuple(self._fields)
        )
        """Whether calling the class with the fields in order does the same as `restore`."""
        has_hooks = "__del__" in members or inspect.isfunction(cls.__getattribute__)
        has_getters = any(
            inspect.isdatadescriptor(each) and not inspect.ismemberdescriptor(each)
            for each in map(members.get, self._fields)
        )
        self.only_holds_fields = self.takes_positions and not (has_hooks or has_getters)
        """Whether building, reading and dropping an instance runs no code of the program."""

    def restore(self, values: Mapping[str, object]) -> Any:
        """Rebuilds a value that has been initialized before, as `pickle` does: without `__post_init__`."""
        if not self.has_initializer and len(values) == len(self._fields):
            return self.cls(**values)
        value = self.cls.__new__(self.cls)
        for name, field in self._fields.items():
            object.__setattr__(value, name, values[name] if name in values else _default_of(field))
        return value

    def default_of(self, name: str) -> object:
        """Returns the default of a field that has one. Raises `MismatchError` if it may vary."""
        return _default_of(self._fields[name])

    def check(self, value: Any) -> None:
        """Refuses an instance that its fields do not describe."""
        is_exact = type(value) is self.cls
        if is_exact and not (self.has_dict and len(value.__dict__) > self.dict_size):
            return
        if sends_only_fields.get():
            return
        name = self.cls.__name__
        if not is_exact:
            raise MismatchError(
                f"expected {name}, found its subclass {type(value).__name__}, which would be read back as "
                f"{name}: declare the subclass, or a Variant with a case for each class"
            )
        for attribute in vars(value):
            if not (attribute in self._fields or attribute in self._cached or attribute.startswith("__")):
                raise MismatchError(
                    f"the attribute `{attribute}` is no field of {name}, and would be lost: "
                    "declare it with a type hint, or make it a property"
                )


def _has_initializer(cls: Any) -> bool:
    """Whether a call of the class runs code of the program."""
    methods = filter(inspect.isfunction, (cls.__init__, cls.__setattr__))
    return hasattr(cls, "__post_init__") or any(each.__code__.co_filename != "<string>" for each in methods)


def _default_of(field: "dataclasses.Field[Any]") -> object:
    if field.default_factory is dataclasses.MISSING:
        return field.default
    if not _has_constant_default(field):
        raise MismatchError(
            f"the field `{field.name}` is missing, and its default_factory may give another value at each "
            "read: make it optional, give it a constant default, or fill it in a new version of the table"
        )
    return field.default_factory()


@functools.cache
def _has_constant_default(field: "dataclasses.Field[Any]") -> bool:
    return field.default_factory is dataclasses.MISSING or _is_constant(field.default_factory, ())


def _is_constant(used: object, callers: tuple[object, ...]) -> bool:
    """Whether this is plain data, or code that uses only such data."""
    if isinstance(used, (*_PLAIN_TYPES, enum.Enum, enum.EnumType)) or used in (*_PLAIN_TYPES, *callers):
        return True
    if is_value_class(used) or is_value_class(type(used)):
        return True
    if isinstance(origin := getattr(used, "__origin__", None), type):
        return origin in _PLAIN_TYPES
    if inspect.isbuiltin(used):
        return used.__name__ == "copy" and isinstance(used.__self__, _PLAIN_TYPES)
    if isinstance(used, type) and dataclasses.is_dataclass(used):
        return not _has_initializer(used) and all(map(_has_constant_default, dataclasses.fields(used)))
    if not inspect.isfunction(used) or any(map(inspect.iscode, used.__code__.co_consts)):
        return False
    scope, names = vars(builtins) | used.__globals__, set(used.__code__.co_names)
    values = [scope[name] for name in names if name in scope]
    values += [*(cell.cell_contents for cell in used.__closure__ or ()), *(used.__defaults__ or ())]
    cases = {name for value in values if isinstance(value, enum.EnumType) for name in value.__members__}
    return names <= {*scope, *cases, "copy"} and all(_is_constant(each, (*callers, used)) for each in values)

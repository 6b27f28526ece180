"""The WIT types that Python lacks: integer widths, variants and results."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Generic, TypeAlias, TypeVar, dataclass_transform

T_co = TypeVar("T_co", covariant=True)
E_co = TypeVar("E_co", covariant=True)
Class = TypeVar("Class", bound=type)


class PicklableError(Exception):
    """An exception that reaches another process although its constructor does not take its `args`."""

    def __reduce__(self) -> str | tuple[Any, ...]:
        return _new_error, (type(self), self.args), vars(self)


def _new_error(cls: type[Exception], args: tuple[object, ...]) -> Exception:
    return cls.__new__(cls, *args)


class DeclarationError(TypeError):
    """A function, type or table of the machine cannot be part of an interface."""


class MismatchError(ValueError):
    """A value does not fit its declared type."""

    path = ""
    """The place of the value, such as `.items[1].name`."""

    def inside(self, step: str) -> "MismatchError":
        """Prepends the place in an enclosing value."""
        self.path = step + self.path
        return self

    def __str__(self) -> str:
        problem = super().__str__()
        return f"{self.path.removeprefix('.')}: {problem}" if self.path else problem


@dataclass(frozen=True)
class Scalar:
    """Annotates `int`, `float` or `str` with a narrower WIT type."""

    wit: str


@dataclass(frozen=True)
class FormerNames:
    """Annotates a field or a task's parameter with its former names."""

    names: tuple[str, ...]


def formerly(name: str, /, *later: str) -> FormerNames:
    """Lists the names that stored values may still have, oldest first: `Annotated[str, formerly("name")]`."""
    return FormerNames((name, *later))


if TYPE_CHECKING:
    # Plain aliases are also classes, as `Table(key=U32)` requires.
    U8 = int
    U16 = int
    U32 = int
    U64 = int
    S8 = int
    S16 = int
    S32 = int
    S64 = int
    F32 = float
    Char = str
else:
    U8 = Annotated[int, Scalar("u8")]
    U16 = Annotated[int, Scalar("u16")]
    U32 = Annotated[int, Scalar("u32")]
    U64 = Annotated[int, Scalar("u64")]
    S8 = Annotated[int, Scalar("s8")]
    S16 = Annotated[int, Scalar("s16")]
    S32 = Annotated[int, Scalar("s32")]
    S64 = Annotated[int, Scalar("s64")]
    F32 = Annotated[float, Scalar("f32")]
    Char = Annotated[str, Scalar("char")]


@dataclass(frozen=True)
class Ok(Generic[T_co]):
    """The success of a `Result`."""

    value: T_co


@dataclass(frozen=True)
class Err(Generic[E_co]):
    """The failure of a `Result`."""

    value: E_co


Result: TypeAlias = Ok[T_co] | Err[E_co]
"""A result inside another value. Unlike a `Refusal`, an `Err` rolls nothing back."""


@dataclass_transform()
class Case:
    """Makes each subclass a dataclass, whose fields are the value of a variant's case."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        dataclass(cls)


class Variant(Case):
    """A direct subclass is a variant, and its own subclasses are the cases."""


class Event(Case):
    """Each subclass is an event that the machine can emit: a case of the variant `event`."""


class Refusal(Case, PicklableError):
    """Each subclass is a typed error: a case of the variant `failure`. Raising it rolls the command back."""

    def __str__(self) -> str:
        return repr(self)


class UnknownCase(Case):
    """A case that is newer than the client. It is also an instance of its variant."""

    name: str


def wit_name(name: str, /, **members: str) -> Callable[[Class], Class]:
    """Sets the WIT name of a class, and of members of an enum, where Python's name does not give it."""

    def rename(cls: Class) -> Class:
        if unknown := [member for member in members if member not in getattr(cls, "__members__", ())]:
            raise DeclarationError(
                f"{cls.__name__}: `{unknown[0]}` is no member of an enum: remove it from @wit_name"
            )
        type.__setattr__(cls, "__wit_names__", {"": name, **members})
        return cls

    return rename

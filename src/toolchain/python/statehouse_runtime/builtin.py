"""Lets a function of Python take the place of a built-in function."""

import functools
from collections.abc import Callable
from typing import Any


class _Builtin(staticmethod[..., Any]):
    """Does not become a method when a class keeps it as an attribute, and is copied and pickled by name."""

    def __reduce__(self) -> str:
        return self.__name__


def replacing(original: Callable[..., Any], function: Callable[..., Any]) -> Callable[..., Any]:
    return _Builtin(functools.update_wrapper(function, original))

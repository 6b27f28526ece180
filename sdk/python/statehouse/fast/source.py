"""Assembles generated functions."""

import itertools
import textwrap
from typing import Any

HOST = "(context.imports() if (host := context.current) is None else host)"
"""A faster `context.imports()`."""


class Source:
    """The names and constants of some generated functions. No text of a program becomes code unquoted."""

    def __init__(self, **constants: object) -> None:
        self.scope: dict[str, Any] = {"__name__": __name__, **constants}
        self._numbers = itertools.count()

    def variable(self) -> str:
        return f"v{next(self._numbers)}"

    def constant(self, value: object) -> str:
        """Returns a name for an object."""
        name = f"c{next(self._numbers)}"
        self.scope[name] = value
        return name

    def define(self, text: str) -> dict[str, Any]:
        """Compiles definitions of functions, and returns the functions by name."""
        functions: dict[str, Any] = {}
        exec(compile(textwrap.dedent(text), "<statehouse>", "exec"), self.scope, functions)
        return functions


def all_of(conditions: list[str]) -> str:
    return " and ".join(conditions) or "True"

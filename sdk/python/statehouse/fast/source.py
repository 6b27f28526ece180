"""Assembles generated functions."""

import ast
import itertools
import textwrap
from typing import Any, NoReturn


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

    def guarded(self, expression: str, condition: str) -> str:
        """Returns an expression that raises `ValueError` unless a condition holds."""
        # The last branch needs no jump.
        return f"({self.constant(_decline)}() if not ({condition}) else {expression})"

    def define(self, text: str) -> dict[str, Any]:
        """Compiles definitions of functions, and returns the functions by name."""
        functions: dict[str, Any] = {}
        tree = ast.parse(textwrap.dedent(text))
        # A line without code of its own, such as `try:`, would get an instruction that does nothing.
        for node in ast.walk(tree):
            vars(node).update(lineno=1, end_lineno=1, col_offset=0, end_col_offset=0)
        exec(compile(tree, "<statehouse>", "exec"), self.scope, functions)
        return functions


def _decline() -> NoReturn:
    raise ValueError


def all_of(conditions: list[str]) -> str:
    return " and ".join(conditions) or "True"

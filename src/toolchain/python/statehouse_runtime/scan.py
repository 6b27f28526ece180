"""Does at the build what the project's functions would do at their first call.

An import inside a function works at run time, but a stored machine would repeat it in every batch, and its
failure would show only in production. The same goes for compiling regular expressions and loading time zones.
"""

import ast
import contextlib
import enum
import importlib
import importlib.util
import re
import sys
import time
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from types import ModuleType

from . import archive, errors, layout, unsupported

_REGEX_FUNCTIONS = ("compile", "findall", "finditer", "fullmatch", "match", "search", "split", "sub", "subn")
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class BuildError(Exception):
    """The build is refused with this message."""


class Severity(enum.IntEnum):
    """How the build treats a statement that would fail."""

    IGNORED = 0
    WARNING = 1
    ERROR = 2


@dataclass
class Use:
    """An import or a call inside a function."""

    source: Source
    node: ast.Import | ast.ImportFrom | ast.Call
    # The function at the top level that contains it, if only a use of its name can call that function.
    owner: str | None
    severity: Severity

    @property
    def place(self) -> str:
        return f"{layout.shown(self.source.path)}:{self.node.lineno}"


class Source:
    """The imports and calls of one of the project's modules."""

    def __init__(self, module: ModuleType, path: str) -> None:
        self.path, self.package = path, module.__package__
        self.uses: list[Use] = []
        # The full name behind each name that an import binds.
        self.aliases: dict[str, str] = {}
        # The names that each function at the top level mentions. Those of all other code are under None.
        self.mentions: dict[str | None, set[str]] = {None: set()}
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(archive.read(path), path)
        for statement in tree.body:
            owner = None
            if isinstance(statement, _FUNCTIONS) and not statement.decorator_list:
                owner = statement.name
            self._visit(statement, owner)

    def _visit(self, statement: ast.stmt, owner: str | None) -> None:
        mentions = self.mentions.setdefault(owner, set())
        pending: list[tuple[ast.AST, bool, Severity]] = [(statement, False, Severity.ERROR)]
        while pending:
            node, in_function, severity = pending.pop()
            match node:
                case ast.Name(id=name) | ast.Attribute(attr=name):
                    mentions.add(name)
                case ast.Import():
                    for alias in node.names:
                        first = alias.name.partition(".")[0]
                        self.aliases[alias.asname or first] = alias.name if alias.asname else first
                case ast.ImportFrom():
                    for alias in node.names:
                        prefix = "." * node.level + (node.module or "")
                        self.aliases[alias.asname or alias.name] = f"{prefix}.{alias.name}"
                        mentions.update([alias.name] if alias.asname else [])
            if in_function and isinstance(node, ast.Import | ast.ImportFrom | ast.Call):
                self.uses.append(Use(self, node, owner, severity))
            in_function = in_function or isinstance(node, (*_FUNCTIONS, ast.Lambda))
            severity = min(severity, _severity_within(node))
            pending += [(child, in_function, severity) for child in reversed(_children(node))]

    def full_name(self, node: ast.expr) -> str:
        """Returns a name such as `os.path.join`, with `?` for a part that no import has bound."""
        if isinstance(node, ast.Attribute):
            return f"{self.full_name(node.value)}.{node.attr}"
        return self.aliases.get(node.id, "?") if isinstance(node, ast.Name) else "?"


def _names(*nodes: ast.AST | None) -> set[str]:
    """Returns the names, attributes and strings in some expressions."""
    found = set()
    for node in (each for root in nodes if root for each in ast.walk(root)):
        match node:
            case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Constant(value=str(name)):
                found.add(name)
    return found


def _children(node: ast.AST) -> list[ast.AST]:
    """Returns the children of a node, without those that never run in a machine."""
    match node:
        case (
            ast.If(test=ast.Name(id="TYPE_CHECKING") | ast.Attribute(attr="TYPE_CHECKING"))
            | ast.If(test=ast.Compare(ast.Name(id="__name__"), [ast.Eq()], [ast.Constant("__main__")]))
        ):
            return list(node.orelse)
    return list(ast.iter_child_nodes(node))


def _severity_within(node: ast.AST) -> Severity:
    """Lowers the severity inside statements that handle a failure, or that depend on the platform."""
    import_errors = {"ImportError", "ModuleNotFoundError"}
    match node:
        case ast.Try(handlers=[_, *_] as handlers):
            is_expected = _names(*(handler.type for handler in handlers)) & import_errors
            return Severity.IGNORED if is_expected else Severity.WARNING
        case ast.With() if _names(*node.items) & import_errors:
            return Severity.IGNORED
        case ast.If() if _names(node.test) & {"sys", "os", "platform"}:
            return Severity.WARNING
    return Severity.ERROR


def _imports(use: Use) -> Iterator[tuple[str, list[str]]]:
    """Yields the modules that a statement imports, each with the names that it takes from the module."""
    match use.node:
        case ast.Import(names=aliases):
            yield from ((alias.name, []) for alias in aliases)
        case ast.ImportFrom(module=module, names=aliases, level=level):
            yield "." * level + (module or ""), [alias.name for alias in aliases]
        case ast.Call(func=function, args=[ast.Constant(value=str(name))]):
            if use.source.full_name(function) == "importlib.import_module" and not name.startswith("."):
                yield name, []


def _prepare(use: Use) -> Iterator[str]:
    """Yields the reasons why the statement would fail."""
    for name, members in _imports(use):
        try:
            __import__(importlib.util.resolve_name(name, use.source.package), fromlist=members)
        except Exception as error:
            yield errors.describe(error, building=True, place=use.place)
    if isinstance(use.node, ast.Call):
        name = use.source.full_name(use.node.func)
        if reason := unsupported.CALLS.get(name):
            yield f"{use.place}: `{name}`: {reason}"
        # A call that fails here fails in the same way at run time, where the machine may expect it.
        with contextlib.suppress(Exception), warnings.catch_warnings(action="ignore"):
            _fill_caches(
                name, [node.value if isinstance(node, ast.Constant) else None for node in use.node.args]
            )


def _fill_caches(function: str, constants: list[object]) -> None:
    match function.split("."), constants:
        case ["re", name], [str(pattern) | bytes(pattern), *_] if name in _REGEX_FUNCTIONS:
            re.compile(pattern)
        case ["zoneinfo", "ZoneInfo"], [str(key)]:
            importlib.import_module("zoneinfo").ZoneInfo(key)
        case [*_, "strptime"], [*_, last]:
            time.strptime("", last if isinstance(last, str) else "")


def _reachable(sources: list[Source]) -> set[str | None]:
    """Returns the names that the machine may call. A function with another name is dead code."""
    found: set[str | None] = set()
    new: set[str | None] = {None}
    while new:
        found |= new
        new = {name for source in sources for owner in new for name in source.mentions.get(owner, ())}
        new -= found
    return found


def prepare_functions() -> set[str]:
    """Prepares the functions of all loaded modules of the project. Returns every module that they import."""
    sources: dict[str, Source] = {}
    done: set[ast.AST] = set()
    failures: dict[str, None] = {}
    while True:
        for module in list(sys.modules.values()):
            path = file_of(module)
            is_own = layout.is_project(path) and not errors.is_library(path)
            if is_own and path.endswith(".py") and path not in sources:
                sources[path] = Source(module, path)
        reachable = _reachable(list(sources.values()))
        uses = [use for source in sources.values() for use in source.uses]
        due = [use for use in uses if use.owner in reachable and use.node not in done]
        if not due:
            break
        for use in due:
            done.add(use.node)
            for reason in _prepare(use):
                if use.severity is Severity.ERROR:
                    failures[reason] = None
                elif use.severity is Severity.WARNING:
                    errors.warn(reason.partition("\n")[0])
    if failures:
        raise BuildError("\n".join(failures))
    return {name for use in uses for name, _ in _imports(use)}


def file_of(module: object) -> str:
    """Returns the file of a module, or "". Does not trigger a module that loads itself at its first use."""
    with contextlib.suppress(AttributeError):
        return str(object.__getattribute__(module, "__dict__").get("__file__") or "")
    return ""

"""Finds the modules of a machine's project, and checks their source."""

import ast
import contextlib
import functools
import importlib
import importlib.util
import os
import sys
import warnings
from collections.abc import Iterable, Iterator
from types import ModuleType

from .table import Table
from .values import DeclarationError

_LIBRARY = os.path.dirname(__file__) + os.sep


def file_of(module: object) -> str:
    """Returns a module's file or "", without triggering a module that loads itself at its first use."""
    with contextlib.suppress(AttributeError):
        return str(object.__getattribute__(module, "__dict__").get("__file__") or "")
    return ""


def _is_of_project(path: str) -> bool:
    is_installed = "site-packages" in path or "dist-packages" in path
    standard_library = os.path.dirname(ast.__file__) + os.sep
    return bool(path) and not is_installed and not path.startswith((_LIBRARY, standard_library))


def _source(module: ModuleType) -> bytes:
    if not (path := file_of(module)).endswith(".py") or not os.path.isfile(path):
        return b""
    with open(path, "rb") as file:
        return file.read()


def _parse(source: bytes) -> list[ast.AST]:
    with warnings.catch_warnings(action="ignore"):
        return list(ast.walk(ast.parse(source)))


@functools.lru_cache(maxsize=1024)
def _imports(source: bytes) -> list[tuple[str, bool]]:
    """Lists the modules that a file may import, each with whether a function does so."""
    nodes, found = _parse(source), []
    late = {inner for node in nodes if isinstance(node, ast.FunctionDef) for inner in ast.walk(node)}
    for node in nodes:
        if isinstance(node, ast.Import):
            found += [(alias.name, node in late) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            base = "." * node.level + (f"{node.module}." if node.module else "")
            found += [(base + alias.name, node in late) for alias in node.names]
    return found


def _imported_by(module: ModuleType) -> Iterator[ModuleType]:
    yield from (member for member in list(vars(module).values()) if type(member) is ModuleType)
    for relative, is_late in _imports(_source(module)):
        # The last part may be no module. A real failure shows when the function runs.
        with contextlib.suppress(Exception):
            parts = importlib.util.resolve_name(relative, module.__package__).split(".")
            for name in (".".join(parts[: end + 1]) for end in range(len(parts))):
                if is_late and name not in sys.modules:
                    spec = importlib.util.find_spec(name)
                    if spec and _is_of_project(spec.origin or name):
                        importlib.import_module(name)
                yield sys.modules[name]


def modules_of(machine: ModuleType) -> list[ModuleType]:
    """Returns the project's modules that a machine imports. Like the build, it runs late imports now."""
    modules = [machine]
    for module in modules:
        for imported in _imported_by(module):
            if _is_of_project(file_of(imported)) and imported not in modules:
                modules.append(imported)
    return modules


def check_portable(machine: ModuleType, modules: Iterable[ModuleType]) -> None:
    """Refuses code beside or below the machine's file that a node's Python of 32 bits computes otherwise."""
    folder = os.path.dirname(file_of(machine)) + os.sep
    for module in modules:
        path = file_of(module)
        if not (path.startswith(folder) and _is_of_project(path) and b"maxsize" in _source(module)):
            continue
        nodes = _parse(_source(module))
        names = {node.asname or "sys" for node in nodes if isinstance(node, ast.alias) and node.name == "sys"}
        for node in nodes:
            match node:
                case ast.Attribute(ast.Name(name), "maxsize") if name in names:
                    pass
                case ast.ImportFrom("sys", aliases) if any(alias.name == "maxsize" for alias in aliases):
                    pass
                case _:
                    continue
            raise DeclarationError(
                f"{path.removeprefix(folder)}:{node.lineno}: `sys.maxsize` is only 2147483647 on a node: "
                "write 2**63 - 1 or math.inf, or leave the bound out"
            )


def check_look_ups(modules: Iterable[ModuleType]) -> None:
    """Refuses `table.by("field")` without such an index, before the function with that line is called."""
    for module in modules:
        path = file_of(module)
        if not (_is_of_project(path) and b".by(" in _source(module)):
            continue
        nodes = _parse(_source(module))
        # A name that is bound twice may be a local variable.
        bound = [node.arg for node in nodes if isinstance(node, ast.arg)]
        bound += [node.asname or node.name for node in nodes if isinstance(node, ast.alias)]
        bound += [node.id for node in nodes if isinstance(node, ast.Name) and type(node.ctx) is ast.Store]
        for node in nodes:
            match node:
                case ast.Call(ast.Attribute(ast.Name(name), "by"), arguments) if bound.count(name) == 1:
                    fields = [str(each.value) for each in arguments if isinstance(each, ast.Constant)]
                    if isinstance(table := vars(module).get(name), Table) and len(fields) == len(arguments):
                        try:
                            table.by(*fields)
                        except DeclarationError as error:
                            raise DeclarationError(
                                f"{os.path.basename(path)}:{node.lineno}: {error}"
                            ) from None

"""Describes exceptions: one line with the cause and the remedy if they are known, or else a traceback."""

import os
import sys
import traceback
from collections.abc import Iterator

from . import layout

# The limit of a refusal's message, with room for a note that the beginning is left out.
MESSAGE_BYTES_MAX = 4_000
NATIVE_SUFFIXES = (".so", ".pyd", ".dylib")

warnings: list[str] = []


class UnsupportedError(Exception):
    """A machine cannot do this. The last argument states the cause and the remedy."""


def describe(error: BaseException, *, building: bool, place: str | None = None) -> str:
    """Describes an exception of the machine. `place` is used if no frame of the project is on its stack."""
    for each in _chain(error):
        if explanation := _explain(each, building):
            place = _place(each) or _place(error) or place
            if isinstance(each, ModuleNotFoundError) and (importer := _place_in_package(each)):
                explanation += f" ({importer} imports it)"
            return _fit(f"{place}: {explanation}" if place else explanation)
    trace = _traceback(error)
    if building and (place := _place(error) or place):
        return _fit(f"{place}: {traceback.format_exception_only(error)[0].rstrip()}\n{trace}")
    return _fit(trace)


def _chain(error: BaseException) -> Iterator[BaseException]:
    """Yields the exception and those that it merely wraps, as `urllib` and NumPy do."""
    chain = [error]
    while (inner := _wrapped(chain[-1])) and inner not in chain:
        chain.append(inner)
    # Of several failed imports, the first one that is native is the cause.
    yield from filter(_native_module, chain)
    yield from chain


def _wrapped(error: BaseException) -> BaseException | None:
    context = error.__context__
    is_wrapper = any(argument is context for argument in error.args) or (
        isinstance(error, ImportError) and isinstance(context, ImportError)
    )
    return error.__cause__ or (context if is_wrapper else None)


def _explain(error: BaseException, building: bool) -> str | None:
    match error:
        case UnsupportedError():
            return str(error.args[-1])
        case SyntaxError(filename=str(path)) if path.endswith(".py"):
            return f"{type(error).__name__}: {error.msg}"
        case ImportError() if module := _native_module(error):
            remedy = "use a package or a version that is pure Python"
            if module.startswith("pydantic_core."):
                remedy = 'use "pydantic<2", attrs or dataclasses instead of pydantic 2'
            return f"`{module}` is a native extension, which a machine cannot load; {remedy}"
        case ModuleNotFoundError(name=str(name)):
            return _explain_missing(name, building)
        case FileNotFoundError(filename=str(path)) | PermissionError(filename=str(path)) if building:
            cause = f"cannot open {layout.shown(path)}: {error.strerror}"
            return f"{cause}; the build sees only the files of the project and its packages"
    return None


def _explain_missing(name: str, building: bool) -> str:
    package = name.partition(".")[0]
    if package in sys.stdlib_module_names:
        public = name.lstrip("_") if name.lstrip("_") in sys.stdlib_module_names else name
        return f"Python for WebAssembly has no module `{public}`; avoid it, and packages that need it"
    if not building:
        return f"the component has no module `{name}`; import it at the top of machine.py, and build again"
    if package != name:
        return f"there is no module `{name}`; check its name, and the version of `{package}`"
    remedy = layout.HOW_TO_ADD.replace("NAME", name)
    return f"there is no module `{name}` in the project or its .venv; {remedy}"


def _native_module(error: BaseException) -> str | None:
    """Returns the native extension that an import failed to load, if that is the cause of the exception."""
    if not isinstance(error, ImportError):
        return None
    if error.path and error.path.endswith(NATIVE_SUFFIXES):
        return layout.shown(error.path).partition(".")[0].replace("/", ".")
    # `from package import extension` names the package. A folder of type stubs passes for an empty package.
    candidates = (str(error.name), f"{error.name}.{getattr(error, 'name_from', None)}")
    return next(filter(_is_native, candidates), None)


def _is_native(module: str) -> bool:
    *parents, name = module.split(".")
    folders = filter(os.path.isdir, (os.path.join(root, *parents) for root in sys.path))
    names = [each for folder in folders for each in os.listdir(folder) if each.startswith(f"{name}.")]
    return f"{name}.py" not in names and any(each.endswith(NATIVE_SUFFIXES) for each in names)


def _place(error: BaseException) -> str | None:
    """Returns the innermost line of the project that led to the exception."""
    if isinstance(error, SyntaxError) and error.filename and error.filename.endswith(".py"):
        return f"{layout.shown(error.filename)}:{error.lineno}"
    lines = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    own = [(path, line) for path, line in lines if layout.is_project(path) and not is_library(path)]
    return f"{layout.shown(own[-1][0])}:{own[-1][1]}" if own else None


def _place_in_package(error: BaseException) -> str | None:
    """Returns the innermost line of a package that led to the exception."""
    lines = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    found = [f"{layout.shown(path)}:{line}" for path, line in lines if layout.is_package(path)]
    return found[-1] if found else None


def is_library(path: str) -> bool:
    """Whether the file is part of the project's copy of the library for typed machines."""
    return layout.shown(path).startswith(("statehouse/", "src/statehouse/"))


def _traceback(error: BaseException) -> str:
    """Formats the exception with its stack, without the frames of this package and of the import system."""
    trace = traceback.TracebackException.from_exception(error)
    pending = [trace]
    while pending:
        each = pending.pop()
        hidden = (layout.SCRATCH, "<frozen importlib", layout.STANDARD_LIBRARY + "importlib/__init__.py")
        each.stack[:] = [frame for frame in each.stack if not frame.filename.startswith(hidden)]
        pending += filter(None, (each.__cause__, each.__context__))
    text = "".join(trace.format()).rstrip()
    for mount, folder in layout.SOURCES.items():
        text = text.replace(f'File "{mount}', f'File "{folder}')
    for mount in layout.PACKAGES:
        text = text.replace(f'File "{mount}', 'File "site-packages/')
    return text


def _fit(text: str) -> str:
    """Keeps the beginning and the end of a long message."""
    data, half = text.encode(errors="backslashreplace"), MESSAGE_BYTES_MAX // 2
    if len(data) > MESSAGE_BYTES_MAX:
        data = data[:half] + b"\n...\n" + data[-half:]
    return data.decode(errors="ignore")


def warn(text: str) -> None:
    """Records a line for the build to print."""
    if text not in warnings:
        warnings.append(text)

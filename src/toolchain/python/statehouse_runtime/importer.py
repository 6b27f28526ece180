"""Imports modules from the archives, and tracks which module's top level is running."""

import contextlib
import sys
from collections.abc import Callable, Iterator
from importlib import machinery
from types import CodeType, ModuleType

from . import files, layout

# The files whose top level is running, the innermost last.
importing: list[str] = []
# Contexts that surround each outermost import.
around_imports: list[Callable[[], contextlib.AbstractContextManager[None]]] = []
_patches: dict[str, Callable[[ModuleType], None]] = {}


class Loader(machinery.SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType | None:
        # `__pycache__` misses an edit that keeps the file's size and is made within the same second.
        if layout.is_project(self.path):
            return compile(self.get_data(self.path), self.path, "exec", dont_inherit=True)
        return files.code(self.path) or super().get_code(fullname)

    def exec_module(self, module: ModuleType) -> None:
        with top_level_of(self.path):
            super().exec_module(module)
        if patch := _patches.get(self.name):
            patch(module)


@contextlib.contextmanager
def top_level_of(path: str) -> Iterator[None]:
    """Runs code as part of the import of a file."""
    with contextlib.ExitStack() as contexts:
        if not importing:
            for context in around_imports:
                contexts.enter_context(context())
        importing.append(path)
        try:
            yield
        finally:
            importing.pop()


def after_import(name: str, patch: Callable[[ModuleType], None]) -> None:
    """Changes a module when it is imported, or now if it already is."""
    _patches[name] = patch
    if name in sys.modules:
        patch(sys.modules[name])


def install() -> None:
    # A library whose name does not state its platform is most likely for the build computer. A package may
    # have the same module in Python beside it.
    for_wasm = [suffix for suffix in machinery.EXTENSION_SUFFIXES if "wasm" in suffix]
    sys.path_hooks[:] = [
        machinery.FileFinder.path_hook(
            (machinery.ExtensionFileLoader, for_wasm),
            (Loader, machinery.SOURCE_SUFFIXES),
            (machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES),
            (machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES),
        )
    ]
    sys.path_importer_cache.clear()


def seal() -> None:
    """Ends the build: from now on, modules and files come from the archives."""
    files.sealed = sys.dont_write_bytecode = True
    sys.path_importer_cache.clear()
    # A search that fails lists every folder of `sys.path`, which each instance would otherwise do again.
    machinery.PathFinder.find_spec("no such module")

"""The base of quick builds: a Python component without a program, which imports one in its first query.

componentize-py builds it once for a project. Each quick build runs the query and saves the memory. This
module repeats what componentize-py's runtime does around an import, so that the result behaves the same.
"""

import importlib
import os
import sys

# These modules exist only in componentize-py, where type checkers cannot see them.
Err = importlib.import_module("componentize_py_types").Err
Refusal = importlib.import_module("wit_world.imports.types").Refusal

# The folders that exist only while componentize-py runs: the standard library, the bindings, its own modules.
TOOL_FOLDERS = ("/python", "/world", "/bundled")
OWN_FOLDER = "/0"

# The runtime empties both after an import.
ENVIRONMENT = dict(os.environ)
ARGUMENTS = list(sys.argv)


class Export:
    """Takes the methods of the program's object. The runtime creates one for each exported function."""

    methods: tuple[str, ...]

    def __init__(self) -> None:
        exports.append(self)


exports: list[Export] = []


class Snapshot(Export):
    methods = ("save", "restore")


class Behavior(Export):
    methods = ("apply", "query")

    def query(self, view: object, request: bytes) -> bytes:
        """Imports the program. The request has its name, and then the folders of its modules."""
        del Behavior.query
        name, *folders = request.decode().split()
        begin_import(folders)
        try:
            program = __import__(name)
            for export in exports:
                target = getattr(program, type(export).__name__)()
                for method in export.methods:
                    setattr(export, method, getattr(target, method))
        except BaseException as error:
            report(error)
            raise Err(Refusal(1, "")) from None
        os.environ.clear()
        sys.argv.clear()
        return b""


def begin_import(folders: list[str]) -> None:
    del sys.modules[__name__]
    others = [path for path in sys.path if not path.removeprefix("/").isdigit()]
    position = sys.path.index(OWN_FOLDER)
    sys.path[:] = others[:position] + folders + others[position:]
    sys.path_importer_cache.clear()
    os.environ.update(ENVIRONMENT)
    sys.argv[:] = ARGUMENTS


def report(error: BaseException) -> None:
    """Prints an exception as the interpreter does when none is caught, without the frame of this file."""
    if not isinstance(error, SystemExit):
        trace = error.__traceback__ and error.__traceback__.tb_next
        sys.excepthook(type(error), error.with_traceback(trace), trace)
    elif not isinstance(error.code, int | None):
        print(error.code, file=sys.stderr)


def copy(source: str, target: str) -> None:
    """Copies a folder. `shutil` would stay in the memory, with the modules that it imports."""
    os.mkdir(target)
    for entry in list(os.scandir(source)):
        if not entry.is_dir():
            with open(entry.path, "rb") as original, open(f"{target}/{entry.name}", "wb") as duplicate:
                duplicate.write(original.read())
        elif entry.name != "__pycache__":
            copy(entry.path, f"{target}/{entry.name}")


for folder in TOOL_FOLDERS:
    copy(folder, OWN_FOLDER + folder)

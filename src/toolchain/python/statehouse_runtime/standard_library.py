"""The standard library as bytecode. Importing this module makes the archive, and has no other effect."""

from collections.abc import Iterator

from . import archive

# Programs for a desktop or a terminal, and modules that need a native library which this Python lacks.
_LEFT_OUT = {
    f"/python/{name}"
    for name in (
        *("antigravity.py", "ensurepip", "idlelib", "pydoc_data", "turtle.py", "turtledemo", "venv"),
        *("config-3.14-wasm32-wasi", "ctypes", "curses", "site-packages", "test", "tkinter"),
    )
}


def _modules() -> Iterator[archive.Item]:
    for path in archive.walk("/python", _LEFT_OUT.__contains__):
        if path.endswith(".py"):
            yield archive.compiled(path)


ARCHIVE = archive.cached("standard-library", "", _modules)

"""A read-only file system in memory, behind `open`, `os.stat`, `os.listdir` and `os.scandir`.

Imports, `importlib.resources`, `importlib.metadata` and `zoneinfo` use these functions, so they work at run
time as they do during the build.
"""

import builtins
import errno
import io
import marshal
import os
import stat
import sys
import tokenize
import zlib
from collections.abc import Callable, Iterator
from types import CodeType
from typing import Any, NoReturn, Self

from . import builtin, layout
from .archive import Archive, Entry
from .errors import UnsupportedError

_files: dict[str, tuple[bytes, Entry]] = {}
_folders: dict[str, list[str]] = {"/": []}
# Whether the build is over, and the mounted folders are gone.
sealed = False
# The paths that the build has opened or looked for.
opened: set[str] = set()


class MissingFileError(UnsupportedError, FileNotFoundError):
    """A file is not in the component."""


class ReadOnlyError(UnsupportedError, OSError):
    """The machine tried to change a file."""


def add(archive: Archive) -> None:
    for entry in archive.entries:
        if entry[0] not in _files:
            _list_in_parent(entry[0])
        _files[entry[0]] = (archive.data, entry)


def packed() -> list[str]:
    """Returns the paths of the archived files of the project and its packages."""
    return [path for path in _files if layout.is_project(path) or layout.is_package(path)]


def _list_in_parent(path: str) -> None:
    parent, _, name = path.rpartition("/")
    parent = parent or "/"
    if parent not in _folders:
        _folders[parent] = []
        _list_in_parent(parent)
    _folders[parent].append(name)


def _content(path: str) -> bytes:
    data, (_, _, start, end, size) = _files[path]
    return zlib.decompress(memoryview(data)[start:end], bufsize=size)


def _is_code(path: str) -> bool:
    return path in _files and _files[path][1][1]


def code(path: str) -> CodeType | None:
    """Returns the bytecode of a module, if an archive has it."""
    return marshal.loads(_content(path)) if _is_code(path) else None


def _absolute(path: Any) -> str:
    return os.path.abspath(os.fsdecode(path))


def _refuse_change(path: Any, *_: Any, **__: Any) -> NoReturn:
    cause = f"cannot write {layout.shown(_absolute(path))}: a machine has no disk"
    raise ReadOnlyError(errno.EROFS, f"{cause}; keep data in the store")


def _refuse_missing(path: str) -> NoReturn:
    cause = f"cannot read {layout.shown(path)}: the component does not have this file"
    remedy = "read it at import, or move it into a package of the project (a folder with __init__.py)"
    raise MissingFileError(errno.ENOENT, f"{cause}; {remedy}")


def _open(
    file: Any,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: Any = None,
) -> io.IOBase:
    path = _absolute(file)
    if not set(mode) <= set("rbt"):
        _refuse_change(path)
    if path in _folders:
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    if path not in _files or _is_code(path):
        _refuse_missing(path)
    content = io.BytesIO(_content(path))
    content.name = os.fspath(file)
    reader = io.BufferedReader(content)
    return reader if "b" in mode else io.TextIOWrapper(reader, encoding, errors, newline)


def _open_descriptor(path: Any, flags: int, *_: Any, **__: Any) -> NoReturn:
    if flags & (os.O_WRONLY | os.O_CREAT):
        _refuse_change(path)
    raise MissingFileError(errno.ENOENT, "a machine has no file descriptors; use `open` instead of `os.open`")


def _stat(path: Any, **_: Any) -> os.stat_result:
    found = _absolute(path) if os.fspath(path) else ""
    if found in _files:
        mode, size = stat.S_IFREG | 0o444, _files[found][1][4]
    elif found in _folders:
        mode, size = stat.S_IFDIR | 0o555, 0
    else:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    # `os.path.samefile` compares the numbers of inodes.
    return os.stat_result((mode, hash(found) & 0xFFFF_FFFF, 0, 1, 0, 0, size, 0, 0, 0))


def _access(path: Any, mode: int, **_: Any) -> bool:
    return not mode & os.W_OK and os.path.exists(path)


def _listdir(path: Any = ".") -> list[str]:
    if not stat.S_ISDIR(_stat(path).st_mode):
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    return sorted(_folders[_absolute(path)])


class _DirEntry:
    """Stands in for `os.DirEntry`."""

    def __init__(self, folder: str, name: str) -> None:
        self.name, self.path = name, os.path.join(folder, name)

    def __fspath__(self) -> str:
        return self.path

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return _stat(self.path)

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return _absolute(self.path) in _folders

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return not self.is_dir()

    def is_symlink(self) -> bool:
        return False

    is_junction = is_symlink


class _Scandir(Iterator[_DirEntry]):
    """Stands in for the result of `os.scandir`."""

    def __init__(self, path: Any = ".") -> None:
        self._entries = iter([_DirEntry(os.fsdecode(path), name) for name in _listdir(path)])

    def __next__(self) -> _DirEntry:
        return next(self._entries)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._entries = iter([])


def _overlay(original: Callable[..., Any], replacement: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that uses the mounted folders during the build, and the archives afterwards."""

    def function(*values: Any, **named: Any) -> Any:
        path = values[0] if values else named.get("path", named.get("file", "."))
        if isinstance(path, str | bytes | os.PathLike) and (
            sealed or (os.fsdecode(path) + "/").startswith(layout.TIME_ZONES)
        ):
            return replacement(*values, **named)
        if isinstance(path, str | bytes | os.PathLike) and replacement in (_open, _open_descriptor):
            opened.add(_absolute(path))
        return original(*values, **named)

    return builtin.replacing(original, function)


def install() -> None:
    opener = _overlay(builtins.open, _open)
    for module in (builtins, io, sys.modules["_io"]):
        vars(module)["open"] = opener
    vars(tokenize)["_builtin_open"] = opener
    replacements: dict[str, Callable[..., Any]] = {
        "access": _access,
        "listdir": _listdir,
        "lstat": _stat,
        "open": _open_descriptor,
        "scandir": _Scandir,
        "stat": _stat,
        **dict.fromkeys(("mkdir", "remove", "rename", "replace", "rmdir", "unlink"), _refuse_change),
    }
    for name, replacement in replacements.items():
        vars(os)[name] = vars(sys.modules["posix"])[name] = _overlay(getattr(os, name), replacement)

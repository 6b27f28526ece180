"""Compressed files and bytecode in one block of memory, which costs an instance nothing until it is read."""

import contextlib
import marshal
import os
import sys
import warnings
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO

CACHE = "/1/cache/"
# Raise it when the format or the selection of files changes.
FORMAT = 1

# A path, whether the content is the bytecode of that module, and the content.
Item = tuple[str, bool, bytes]
# The same with the start and end of the compressed content, and its original size.
Entry = tuple[str, bool, int, int, int]

# The names of the archives that were not in the cache.
made: list[str] = []


class Archive:
    """The compressed contents, then the key and the entries, then the position of these in four bytes."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.key: str
        self.entries: list[Entry]
        self.key, self.entries = marshal.loads(data[int.from_bytes(data[-4:]) : -4])


def cached(name: str, key: str, items: Callable[[], Iterable[Item]]) -> Archive:
    """Returns the archive that an earlier build made with this key, or makes it."""
    path, key = CACHE + name, f"{FORMAT} {sys.version} {key}"
    with contextlib.suppress(OSError, ValueError, EOFError, TypeError):
        if (archive := Archive(read(path))).key == key:
            return archive
    # Chunks that were collected in memory would stay in the component as garbage.
    os.makedirs(CACHE, exist_ok=True)
    unfinished = f"{path}.unfinished"
    with open(unfinished, "wb") as file:
        _write(file, key, items())
    os.replace(unfinished, path)
    made.append(name)
    return Archive(read(path))


def _write(file: BinaryIO, key: str, items: Iterable[Item]) -> None:
    entries: list[Entry] = []
    end = 0
    for path, is_code, content in items:
        start, end = end, end + file.write(zlib.compress(content))
        entries.append((path, is_code, start, end, len(content)))
    file.write(marshal.dumps((key, entries)) + end.to_bytes(4))


def read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.readall()


def compiled(path: str) -> Item:
    """Returns a module as bytecode. One that does not compile stays source, so that its import says why."""
    source = read(path)
    try:
        with warnings.catch_warnings(action="ignore"):
            return path, True, marshal.dumps(compile(source, path, "exec", dont_inherit=True))
    except SyntaxError:
        return path, False, source


def walk(path: str, is_left_out: Callable[[str], bool]) -> Iterator[str]:
    """Yields the file `path`, or the files below it. Does not follow links to folders."""
    if os.path.isfile(path):
        yield path
    for folder, folders, names in os.walk(path):
        kept = (name for name in folders if name != "__pycache__")
        folders[:] = sorted(name for name in kept if not is_left_out(os.path.join(folder, name)))
        paths = (os.path.join(folder, name) for name in sorted(names))
        yield from (each for each in paths if not is_left_out(each) and os.path.isfile(each))

"""Writes and reads a snapshot of any size as a binary file, with one chunk in memory at a time.

The host takes at most 1 MiB in a `write`, and a `read` may return fewer bytes than its limit.
"""

import io
from typing import Any

from componentize_py_types import Err
from wit_world.imports import snapshot_stream

CHUNK_BYTES = 64 * 1024


class SnapshotWriter(io.BufferedWriter):
    """Collects small values into chunks, and splits large ones. The end of `with` writes the last chunk."""

    def __init__(self) -> None:
        super().__init__(_Chunks(), CHUNK_BYTES)


class SnapshotReader(io.BufferedReader):
    """Reads values of exact sizes, wherever the chunks end."""

    def __init__(self) -> None:
        super().__init__(_Chunks(), CHUNK_BYTES)

    def read_exactly(self, length: int) -> bytes:
        """Returns the next `length` bytes. Fails if the snapshot ends before."""
        value = self.read(length)
        if len(value) < length:
            raise Err(f"the snapshot ends too early: {length - len(value)} more bytes are expected")
        return value

    def finish(self) -> None:
        """Fails if bytes are left over."""
        if self.read(1):
            raise Err("the snapshot has bytes left over")


class _Chunks(io.RawIOBase):
    """The host's stream, which moves at most one chunk in a call."""

    def readable(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        chunk = snapshot_stream.read(min(len(buffer), CHUNK_BYTES))
        buffer[: len(chunk)] = chunk
        return len(chunk)

    def write(self, buffer: Any) -> int:
        chunk = bytes(buffer[:CHUNK_BYTES])
        snapshot_stream.write(chunk)
        return len(chunk)

"""Keeps the order of the dicts in a row, whose canonical JSON is sorted.

If a dict is not in the order of its keys, a second row lists their ranks. It also has the first row's
checksum, because a module with another library changes only the first.
"""

import binascii
import json
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from .codec import Codec, MapCodec, keeps_order
from .context import imports

PREFIX: Final = b"\0order\0"

Order: TypeAlias = dict[str, list[int]]
"""The ranks of the keys of each unsorted dict, by its path in the value."""


def _dicts(codec: Codec, value: Any, path: str) -> Iterator[tuple[str, Any]]:
    if isinstance(codec, MapCodec) and len(value) > 1:
        yield path, value
    if any(part.has_map for part in codec.parts):
        for step, part, item in codec.children(value):
            if part.has_map:
                yield from _dicts(part, item, path if step is None else f"{path}/{step}")


def of(codec: Codec, value: object) -> Order:
    """Returns the order of a value's dicts."""
    order = {}
    for path, entries in _dicts(codec, value, ""):
        if (keys := sorted(entries)) != list(entries):
            ranks = dict(zip(keys, range(len(keys)), strict=True))
            order[path] = list(map(ranks.__getitem__, entries))
    return order


def apply(order: Order, codec: Codec, value: object) -> None:
    """Rearranges the dicts of a value that has just been decoded."""
    for path, entries in _dicts(codec, value, "") if order else ():
        if len(ranks := order.get(path, ())) == len(entries):
            for key in map(sorted(entries).__getitem__, ranks):
                entries[key] = entries.pop(key)


def write(codec: Codec, value: object) -> str:
    """Writes a value with its dicts in their own order."""
    token = keeps_order.set(True)
    try:
        return codec.write(value)
    finally:
        keeps_order.reset(token)


def load(stored: bytes, row: bytes) -> Order:
    """Reads the order of a row."""
    if (found := imports().get(PREFIX + stored)) is None:
        return {}
    record = json.loads(found.decode())
    return dict(record["order"]) if record["crc32"] == binascii.crc32(row) else {}


def save(stored: bytes, row: bytes, order: Order) -> None:
    """Writes the order of a row, or deletes it if it is empty."""
    host, key = imports(), PREFIX + stored
    if order:
        record = {"crc32": binascii.crc32(row), "order": order}
        host.set(key, json.dumps(record, separators=(",", ":")).encode())
    elif host.get(key) is not None:
        host.delete(key)

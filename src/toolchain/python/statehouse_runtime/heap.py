"""Prepares the heap for short-lived instances, each of which pays for the pages that it writes to.

A call would write all over the heap for two reasons: it counts its references to the objects of the import,
and the allocator prefers the thousands of small holes that the import has left.
"""

import gc
import re
import sys
import types
from collections.abc import Iterator
from typing import Final

# Growing a memory takes system calls, so an instance begins with this much room.
_ROOM_BYTES: Final = 1 << 20
# A hole of this size serves many objects.
_LARGE_BYTES: Final = 16 << 10
_FILLERS_MAX: Final = 100_000
_TEXT_BYTES_MAX: Final = 256
_MORTAL_MAX: Final = 1 << 24
# A program cannot tell when one of these is freed, and they hold none of its data.
_LASTING_TYPES: Final = frozenset(
    {
        int,
        re.Pattern,
        types.BuiltinFunctionType,
        types.ClassMethodDescriptorType,
        types.GetSetDescriptorType,
        types.MemberDescriptorType,
        types.MethodDescriptorType,
        types.WrapperDescriptorType,
    }
)

_kept: Final[list[object]] = []


def _lasting_parts(value: object) -> Iterator[object]:
    """Yields the object if it can last, and the parts of it that the garbage collector does not list."""
    cls = type(value)
    if cls is str or cls is bytes:
        if sys.getsizeof(value) <= _TEXT_BYTES_MAX:
            yield value
    elif cls in _LASTING_TYPES:
        yield value
    elif type(value) is types.CodeType:
        yield value
        for constant in value.co_consts:
            yield from _lasting_parts(constant)


def _lasting_objects() -> Iterator[object]:
    for value in gc.get_objects():
        if type(value) is types.FunctionType:
            # A closure or a default may hold data.
            if not (value.__closure__ or value.__defaults__ or value.__kwdefaults__):
                yield value
        elif type(value) is types.ModuleType:
            yield from (value, vars(value))
        elif issubclass(type(value), type):
            yield from (value, *gc.get_referents(vars(value)), getattr(value, "__mro__", None))
        else:
            yield from _lasting_parts(value)
        for part in gc.get_referents(value):
            if not gc.is_tracked(part):
                yield from _lasting_parts(part)


def lasting_addresses() -> bytearray:
    """Keeps the objects that need no counts of references, and returns their addresses in four bytes each."""
    gc.unfreeze()
    gc.collect()
    _kept.extend([each for each in _lasting_objects() if sys.getrefcount(each) < _MORTAL_MAX])
    addresses = bytearray()
    for each in _kept:
        addresses += id(each).to_bytes(4, "little")
    return addresses


def close_holes() -> None:
    """Fills the small holes with objects that stay. An object lies at the end only if no hole fits."""
    fillers: list[object] = [None] * _FILLERS_MAX
    highest = max(map(id, _kept), default=0)
    # These are freed at the end.
    large = [bytes(_ROOM_BYTES)]
    while id(large[-1]) < highest:
        large.append(bytes(_ROOM_BYTES))
    end = id(large[-1])
    while id(block := bytes(_LARGE_BYTES)) < end:
        large.append(block)
    count = 0
    for size in (4096, 1024, 256, *range(128, -1, -16)):
        while count < _FILLERS_MAX and id(filler := bytes(size) if size else object()) < end:
            fillers[count] = filler
            count += 1
    del fillers[count:]
    _kept.append(fillers)

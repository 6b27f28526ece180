"""Decodes the large answers of live queries, which travel compressed, and as patches of the last one."""

import struct
import zlib

from .transport import RESPONSE_BYTES_MAX

_STEP = struct.Struct("<III")
"""The offset and the length of a range of the base, and the number of new bytes that follow."""


def gunzip(data: bytes) -> bytes:
    decompressor = zlib.decompressobj(16 + zlib.MAX_WBITS)
    try:
        plain = decompressor.decompress(data, RESPONSE_BYTES_MAX)
    except zlib.error as error:
        raise ValueError(error) from None
    if not decompressor.eof:
        raise ValueError(f"an answer is cut off, or has more than {RESPONSE_BYTES_MAX} bytes")
    return plain


def apply_patch(base: bytes, patch: bytes) -> bytes | None:
    """Returns `None` if the patch does not fit."""
    target, at = bytearray(), 0
    while at + _STEP.size <= len(patch):
        offset, copied, added = _STEP.unpack_from(patch, at)
        at += _STEP.size + added
        if offset + copied > len(base) or len(target) + copied + added > RESPONSE_BYTES_MAX:
            return None
        target += base[offset : offset + copied] + patch[at - added : at]
    return bytes(target) if at == len(patch) else None

"""JSON as text: a parser that loses nothing, and the one spelling of each float."""

import json
import math
import struct
from itertools import accumulate
from typing import Any, NoReturn, TypeAlias

from .values import MismatchError

DEPTH_MAX = 64
SHOWN_CHARACTERS_MAX = 60

Json: TypeAlias = Any
"""Parsed JSON. A number is its text, as `bytes`. An object is a tuple of pairs, with any duplicates."""

_OTHER_BYTES = bytes(set(range(256)) - set(b"[]{}"))
_DEPTH_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_F32 = struct.Struct("<f")


def _refuse_constant(word: str) -> NoReturn:
    raise ValueError(f"{word} needs quotes")


_DECODER = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=str.encode, parse_float=str.encode, parse_constant=_refuse_constant
)


def parse(data: bytes, depth_max: int = DEPTH_MAX) -> Json:
    """Parses a JSON document. Raises `MismatchError`."""
    # The parser recurses, so the depth is checked first.
    if len(data) > depth_max and data.count(b"[") + data.count(b"{") > depth_max and _depth(data) > depth_max:
        raise MismatchError(f"the JSON is nested more than {DEPTH_MAX} levels deep")
    try:
        return _DECODER.decode(data.decode())
    except ValueError as error:
        raise MismatchError(f"not JSON in UTF-8: {error}") from None


def _depth(data: bytes) -> int:
    outside_strings = b"".join(data.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    steps = outside_strings.translate(_DEPTH_STEPS, _OTHER_BYTES)
    return max(accumulate(memoryview(steps).cast("b")), default=0)


def shorten(text: str) -> str:
    """Makes a user's text fit into a message."""
    if len(text) > SHOWN_CHARACTERS_MAX:
        text = text[:SHOWN_CHARACTERS_MAX] + "..."
    return text.encode(errors="backslashreplace").decode()


def show(found: Json) -> str:
    """Describes parsed JSON in a message."""
    if isinstance(found, bytes):
        return shorten(found.decode())
    if isinstance(found, list):
        return f"an array of length {len(found)}"
    if isinstance(found, tuple):
        keys = ", ".join(show(key) for key, _ in found[:3])
        return f"an object with {shorten(keys)}" if found else "{}"
    if isinstance(found, str):
        found = found[:SHOWN_CHARACTERS_MAX]
    return shorten(json.dumps(found, ensure_ascii=False))


def round_f32(number: float) -> float:
    """Rounds to the nearest f32, which may be infinite."""
    try:
        rounded: float = _F32.unpack(_F32.pack(number))[0]
    except OverflowError:
        return math.copysign(math.inf, number)
    return rounded


def parse_f32(text: str) -> float:
    """Returns the f32 that is nearest to a decimal number."""
    number = float(text)
    # Rounding twice goes wrong if the f64 lies halfway between two f32 and the text does not.
    if number and (math.frexp(number)[0] * 2**25).is_integer():
        given, exact = _digits(text), _digits(f"{number:.160e}")
        if given != exact:
            number = math.nextafter(number, number * 2 if given > exact else 0)
    return round_f32(number)


def _digits(text: str) -> str:
    return text.lower().partition("e")[0].replace(".", "").strip("-0")


def _shortest_f32(number: float) -> str:
    """The shortest decimal that reads as this positive f32."""
    # Below a power of two the floats are closer together, so the nearest decimal may miss where the next
    # one up does not.
    steps = (0, 1) if math.frexp(number)[0] == 0.5 else (0,)
    for places in range(8):
        mantissa, _, exponent = f"{number:.{places}e}".partition("e")
        for step in steps:
            text = f"{int(mantissa.replace('.', '')) + step}e{int(exponent) - places}"
            if parse_f32(text) == number:
                return text
    return f"{number:.8e}"


def format_float(number: float, is_f32: bool) -> str:
    """Writes a float as ECMAScript does, except for negative zero and the values that JSON lacks."""
    if math.isnan(number):
        return '"NaN"'
    if math.isinf(number):
        return '"Infinity"' if number > 0 else '"-Infinity"'
    if number == 0:
        return "-0.0" if math.copysign(1, number) < 0 else "0"
    if not is_f32 and 1e-4 <= abs(number) < 1e15:
        return repr(number).removesuffix(".0")
    sign = "-" if number < 0 else ""
    mantissa, _, exponent = (_shortest_f32(abs(number)) if is_f32 else repr(abs(number))).partition("e")
    whole, _, fraction = mantissa.partition(".")
    digits = (whole + fraction).lstrip("0")
    point = len(digits) - len(fraction) + int(exponent or 0)
    digits = digits.rstrip("0")
    if len(digits) <= point <= 21:
        return sign + digits.ljust(point, "0")
    if 0 < point <= 21:
        return f"{sign}{digits[:point]}.{digits[point:]}"
    if -6 < point <= 0:
        return f"{sign}0.{'0' * -point}{digits}"
    return f"{sign}{digits[0]}{'.' if len(digits) > 1 else ''}{digits[1:]}e{point - 1:+}"

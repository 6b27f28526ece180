"""Formats times as Python does on Linux.

The C library for WASI knows fewer directives than glibc, and gives an empty text for a whole pattern that has
another. So it gets only the directives on which both agree, one at a time.
"""

import re
import time
from collections.abc import Callable
from typing import Any

_DIRECTIVE = re.compile(r"%([-_0^#]*)([0-9]*)([EO]?)(.?)", re.DOTALL)
_WIDTH_MAX = 1024

# Each number's usual width and padding, and the directive that gives its value.
_NUMBERS = {
    **{letter: (2, "0", letter) for letter in "dgHImMSUVWy"},
    **{letter: (1, "0", letter) for letter in "CGuwY"},
    "e": (2, " ", "d"),
    "j": (3, "0", "j"),
    "k": (2, " ", "H"),
    "l": (2, " ", "I"),
    "s": (1, " ", "s"),
}
_TEXTS = "aAbBhnptZ%"
_COMPOUNDS = {
    "c": "%a %b %e %H:%M:%S %Y",
    "D": "%m/%d/%y",
    "F": "%Y-%m-%d",
    "r": "%I:%M:%S %p",
    "R": "%H:%M",
    "T": "%H:%M:%S",
    "x": "%m/%d/%y",
    "X": "%H:%M:%S",
}
# The directives that take each modifier. It changes nothing in the only locale.
_MODIFIED = {"E": "cCxXyY", "O": "bBdeHImMSuUVwWy"}


def _format(native: Callable[[str, Any], str], found: re.Match[str], moment: Any) -> str:
    flags, digits, modifier, letter = found.groups()
    is_plain = not (flags or digits or modifier)
    width = int(digits or 0)
    padding = next((flag for flag in reversed(flags) if flag in "-_0"), "")
    if width > _WIDTH_MAX or (modifier and not (letter and letter in _MODIFIED[modifier])):
        letter = ""
    if letter in _NUMBERS:
        usual, fill, source = _NUMBERS[letter]
        value = int(native(f"%{source}", moment))
        width = width if padding == "-" else max(width, usual)
        return f"{value:0{width}}" if (padding or fill) == "0" else str(value).rjust(width)
    if letter in _COMPOUNDS:
        text = _DIRECTIVE.sub(lambda inner: _format(native, inner, moment), _COMPOUNDS[letter])
    elif letter == "P":
        text = native("%p", moment)
    elif letter and (letter in _TEXTS or (letter == "z" and is_plain)):
        text = native(f"%{letter}", moment)
    elif is_plain:
        return found[0]
    else:
        raise ValueError(f"strftime: {found[0]!r} is not supported: leave out its flags, width or modifier")
    if letter == "P" or ("#" in flags and letter in "pZ"):
        text = text.lower()
    elif "^" in flags or ("#" in flags and letter in "aAbBh"):
        text = text.upper()
    return text.rjust(width, "0" if padding == "0" else " ")


def like_linux(native: Callable[..., str]) -> Callable[..., str]:
    """Returns the replacement of `time.strftime`."""

    def strftime(pattern: str, /, *given: Any) -> str:
        [moment] = given or [time.localtime()]
        # It checks the time, also for a pattern without a directive.
        native("", moment)
        return _DIRECTIVE.sub(lambda found: _format(native, found, moment), pattern)

    return strftime

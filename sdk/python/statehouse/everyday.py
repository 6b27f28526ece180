"""The codecs of timestamps, dates, decimals and UUIDs.

The classes of the last two come from the machine's type hints or values, because importing `decimal` and
`uuid` makes a component larger.
"""

import re
from datetime import UTC, date, datetime, timedelta
from typing import Any, Final

from .codec import EverydayCodec
from .syntax import Json
from .values import MismatchError

DIGITS_MAX: Final = 100

_SIGN: Final = 1 << 63
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_EPOCH_DAY: Final = _EPOCH.toordinal()
_MICROSECOND: Final = timedelta(microseconds=1)
_INVERTED: Final = bytes(range(255, -1, -1))
_DIGIT_PAIRS: Final = [f"{number:02}" for number in range(100)]
_DATE: Final = "[0-9]{4}-[0-9][0-9]-[0-9][0-9]"
_MINUTE: Final = "(?:[01][0-9]|2[0-3]):[0-5][0-9]"
_TEXTS_MAX: Final = 1024

_from_iso: Final = datetime.fromisoformat
_texts: Final[dict[int, tuple[datetime, str]]] = {}
"""The timestamps that were read or written last, with their texts. An entry keeps its key, the id, in use."""


class TimestampCodec(EverydayCodec):
    kind, letter = "timestamp", "t"
    example = '"2027-01-01T10:00:00Z", with a time zone, in the years 1 to 9999'
    form = re.compile(rf"{_DATE}[Tt ]{_MINUTE}:[0-5][0-9](?:\.[0-9]{{1,9}})?(?:[Zz]|[+-]{_MINUTE})")
    canonical_form = rf"{_DATE}T{_MINUTE}:[0-5][0-9](?:\.(?:|[0-9]{{3}})[0-9][0-9][0-9](?<!000)|)Z"
    """Matches only texts that `write` returns."""

    @staticmethod
    def from_canonical(text: str) -> datetime:
        """Remembers the text: most timestamps are written again, and formatting takes much fuel."""
        value = _from_iso(text)
        if len(_texts) >= _TEXTS_MAX:
            _texts.clear()
        _texts[id(value)] = value, text
        return value

    def from_text(self, text: str) -> datetime:
        return _from_iso(text.upper()).astimezone(UTC)

    def _in_utc(self, value: Any) -> datetime:
        if type(value) is datetime and value.tzinfo is UTC:
            return value
        if not isinstance(value, datetime):
            raise self.bad_value(value)
        if value.utcoffset() is None:
            raise MismatchError(
                f"expected a timestamp, found {value}, which has no time zone: "
                "use `ctx.now` or `datetime.now(UTC)`, or pass `tzinfo`"
            )
        try:
            return value.astimezone(UTC)
        except OverflowError:
            raise self.bad_value(value) from None

    def write(self, value: Any) -> str:
        if known := _texts.get(id(value)):
            return f'"{known[1]}"'
        # This takes less fuel than `isoformat`.
        time, pair = self._in_utc(value), _DIGIT_PAIRS
        year, micro = time.year, time.microsecond
        fraction = f".{pair[micro // 10_000]}{pair[micro // 100 % 100]}{pair[micro % 100]}" if micro else ""
        text = (
            f"{pair[year // 100]}{pair[year % 100]}-{pair[time.month]}-{pair[time.day]}T"
            f"{pair[time.hour]}:{pair[time.minute]}:{pair[time.second]}{fraction.removesuffix('000')}Z"
        )
        if time is value and len(_texts) < _TEXTS_MAX:
            _texts[id(value)] = value, text
        return f'"{text}"'

    def encode_key(self, value: Any) -> bytes:
        # A division of durations would take more fuel.
        span = self._in_utc(value) - _EPOCH
        return ((span.days * 86_400 + span.seconds) * 1_000_000 + span.microseconds + _SIGN).to_bytes(8)

    def decode_key(self, data: bytes, start: int) -> tuple[datetime, int]:
        return _EPOCH + _MICROSECOND * (int.from_bytes(data[start : start + 8]) - _SIGN), start + 8


class DateCodec(EverydayCodec):
    kind, letter = "date", "d"
    example = '"2027-01-01", without a time'
    form = re.compile(_DATE)

    def from_text(self, text: str) -> date:
        return date.fromisoformat(text)

    def _check(self, value: Any) -> date:
        if not isinstance(value, date) or isinstance(value, datetime):
            raise self.bad_value(value)
        return value

    def write(self, value: Any) -> str:
        return f'"{date.isoformat(self._check(value))}"'

    def encode_key(self, value: Any) -> bytes:
        return (self._check(value).toordinal() - _EPOCH_DAY + _SIGN).to_bytes(8)

    def decode_key(self, data: bytes, start: int) -> tuple[date, int]:
        return date.fromordinal(int.from_bytes(data[start : start + 8]) - _SIGN + _EPOCH_DAY), start + 8


class DecimalCodec(EverydayCodec):
    """Uses no arithmetic, which would round to the precision of the program's context."""

    kind, letter = "decimal", "n"
    example = f'"-12.50", with at most {DIGITS_MAX} digits'
    form = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?")

    def read(self, found: Json, mode: int) -> Any:
        return super().read(found.decode() if type(found) is bytes else found, mode)

    def from_text(self, text: str) -> Any:
        if _is_too_long(text):
            raise ValueError
        number = self.cls(text)
        return number or number.copy_abs()

    def _text(self, value: Any) -> str:
        # The sum of no decimals is the integer 0.
        number = self.cls(value) if type(value) is int else value
        if isinstance(number, self.cls) and number.is_finite() and abs(number.adjusted()) <= DIGITS_MAX:
            text = str(number)
            if "E" in text or "e" in text or type(number) is not self.cls:
                text = self.cls.__format__(number, "f")
            if not _is_too_long(text):
                return text if number else text.removeprefix("-")
        raise self.bad_value(value)

    def write(self, value: Any) -> str:
        return f'"{self._text(value)}"'

    def encode_key(self, value: Any) -> bytes:
        text = self._text(value)
        whole, _, fraction = text.removeprefix("-").partition(".")
        if not (digits := (whole + fraction).lstrip("0")):
            return b"\2"
        magnitude = b"%c%b\0" % (len(digits) - len(fraction) + 128, digits.rstrip("0").encode())
        return b"\1" + magnitude.translate(_INVERTED) if text[0] == "-" else b"\3" + magnitude

    def decode_key(self, data: bytes, start: int) -> tuple[Any, int]:
        if data[start] == 2:
            return self.cls(0), start + 1
        sign = {1: "-", 3: ""}[data[start]]
        end = data.index(0xFF if sign else 0, start + 2)
        magnitude = data[start + 1 : end].translate(_INVERTED if sign else None)
        number = self.cls(f"{sign}0.{magnitude[1:].decode()}e{magnitude[0] - 128}")
        return self.cls(self._text(number)), end + 1


def _is_too_long(decimal: str) -> bool:
    return len(decimal) > DIGITS_MAX and len(decimal) - ("-" in decimal) - ("." in decimal) > DIGITS_MAX


class UuidCodec(EverydayCodec):
    kind, letter = "uuid", "g"
    example = '"123e4567-e89b-12d3-a456-426614174000"'
    form = re.compile("-".join(f"[0-9a-fA-F]{{{digits}}}" for digits in (8, 4, 4, 4, 12)))

    def from_text(self, text: str) -> Any:
        return self.cls(text)

    def write(self, value: Any) -> str:
        text = self.encode_key(value).hex()
        return f'"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"'

    def encode_key(self, value: Any) -> bytes:
        if not isinstance(value, self.cls):
            raise self.bad_value(value)
        return int.to_bytes(value.int, 16)

    def decode_key(self, data: bytes, start: int) -> tuple[Any, int]:
        return self.cls(int=int.from_bytes(data[start : start + 16])), start + 16


BY_CLASS_NAME: Final[dict[str, type[EverydayCodec]]] = {
    "datetime": TimestampCodec,
    "date": DateCodec,
    "Decimal": DecimalCodec,
    "UUID": UuidCodec,
}

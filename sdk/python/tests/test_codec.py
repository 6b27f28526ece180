"""The codec beyond the examples that all languages share."""

import enum
import math
import pickle
import random
import struct
from dataclasses import dataclass
from typing import Any

import pytest

from statehouse import F32, U8, U32, Char, MismatchError, Refusal, RowError, TooFarError, UnknownCase, Variant
from statehouse.client import CallError
from statehouse.codec import LENIENT, STORED, STRICT
from statehouse.hints import codec_of
from statehouse.syntax import parse, round_f32


@dataclass
class Item:
    name: str
    count: U32 = 1


@dataclass
class Order:
    items: list[Item]


class Shape(Variant):
    pass


class Point(Shape):
    pass


class Box(Shape):
    width: U8
    height: U8


class Colour(enum.Enum):
    DARK_GREEN = 1


class Rights(enum.Flag):
    READ = 1


def read(hint: object, text: str, mode: int = STRICT) -> Any:
    return codec_of(hint, "test").decode(text.encode(), mode)


def write(hint: object, value: object) -> str:
    return codec_of(hint, "test").write(value)


@pytest.mark.parametrize("hint", [int, U8])
def test_the_shortcut_for_integers_agrees_with_the_parser(hint: object) -> None:
    def outcome(run: Any, *arguments: object) -> object:
        try:
            return run(*arguments)
        except MismatchError as error:
            return str(error)

    codec, numbers = codec_of(hint, "test"), [0, 7, -7, 255, 256, 2**63 - 1, 2**63, -(2**63), 10**30]
    for digits in [*map(str, numbers), "", "-", "-0", "07", "--7", "+7", "1_0", "7.0", "9" * 5000]:
        for form in ["{}", '"{}"', '"{}', '""{}""', " {}", '"{} "']:
            data = form.format(digits).encode()
            parsed = outcome(lambda data: codec.read(parse(data), STORED), data)
            assert outcome(codec.decode, data, STORED) == parsed, data


def test_errors_name_the_path_the_type_and_the_value() -> None:
    with pytest.raises(MismatchError, match=r"^items\[1\]\.name: expected string, found 5$"):
        read(Order, '{"items":[{"name":"a","count":1},{"name":5}]}')
    with pytest.raises(MismatchError, match=r"^items\[0\]\.count: expected u32 .* found -1$"):
        write(Order, Order([Item("a", -1)]))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (int, True),
        (int, 1.0),
        (int, 2**63),
        pytest.param(int, 10**5000, id="huge"),
        (bool, 1),
        (F32, 1e39),
        pytest.param(float, 10**400, id="huge float"),
        (str, "\ud800"),
        (str, b"a"),
        (Char, "ab"),
        (bytes, "a"),
        (list[str], "ab"),
        (tuple[int, int], (1,)),
        (dict[int, int], {"1": 1}),
        (Item, {"name": "a"}),
        (Shape, Shape()),
        (Colour, 1),
    ],
)
def test_values_of_another_type_are_not_written(hint: object, value: object) -> None:
    with pytest.raises(MismatchError, match="expected"):
        write(hint, value)


@pytest.mark.parametrize("text", ["-0", '"-0"', "9" * 5000, "NaN", "\ufeff1", "1 1", ""])
def test_odd_integers_are_refused_briefly(text: str) -> None:
    with pytest.raises(MismatchError) as error:
        read(int, text)
    assert len(str(error.value)) < 200


def test_nesting_is_limited_outside_strings() -> None:
    assert parse(b"[" * 64 + b"]" * 64)
    assert parse(b'["\\\\", "\\"' + b"[" * 100 + b'"]') == ["\\", '"' + "[" * 100]
    for text in (b"[" * 65 + b"]" * 65, b'{"a":' * 100_000):
        with pytest.raises(MismatchError, match="64 levels"):
            parse(text)


def test_a_case_with_several_fields_has_a_record() -> None:
    assert write(Shape, Box(1, 2)) == '{"box":{"width":1,"height":2}}'
    assert read(Shape, '{"box":{"width":1,"height":2}}') == Box(1, 2)


def test_rows_may_lose_and_gain_fields_but_arguments_may_not() -> None:
    assert read(Item, '{"name":"a","old":[1]}', STORED) == Item("a", 1)
    with pytest.raises(MismatchError, match=r"count: .* missing"):
        read(Item, '{"name":"a"}')


def test_only_clients_accept_unknown_cases() -> None:
    case = read(Shape, '{"star":5}', LENIENT)
    assert isinstance(case, Shape)
    assert isinstance(case, UnknownCase)
    assert case.name == "star"
    colour = read(Colour, '"blue"', LENIENT)
    assert (type(colour), colour.name, colour.value) == (Colour, "UNKNOWN", "blue")
    assert read(Rights, '["fly","read"]', LENIENT) == Rights.READ
    for hint, unknown in ((Shape, case), (Colour, colour)):
        with pytest.raises(MismatchError):
            write(hint, unknown)
        with pytest.raises(MismatchError, match="unknown case"):
            read(hint, '"other"', STORED)


def test_an_f32_is_rounded_once() -> None:
    halfway = "1.000000059604644775390625"
    assert read(F32, halfway) == 1
    assert read(F32, halfway + "000001") == 1 + 2**-23
    assert read(F32, "340282356779733661637539395458142568447") == (2 - 2**-23) * 2**127


def test_floats_have_their_shortest_digits() -> None:
    assert write(float, 2**-25) == "2.9802322387695312e-8"
    # The nearest decimal with eight digits, 1.2621774e-29, is another f32.
    assert write(F32, 2**-96) == "1.2621775e-29"


def test_random_floats_survive() -> None:
    draw = random.Random(1).randbytes
    for _ in range(500):
        for hint, layout in ((float, "d"), (F32, "f")):
            (number,) = struct.unpack(layout, draw(struct.calcsize(layout)))
            assert math.isnan(number) or read(hint, write(hint, number)) == number
    assert read(F32, write(F32, 0.1)) == round_f32(0.1)


class Failure(Variant, Refusal):
    pass


class TooLittle(Failure):
    value: int


def test_errors_and_unknown_cases_can_be_passed_to_another_process() -> None:
    for value in (
        read(Failure, '{"too-little":"5"}', LENIENT),
        read(Failure, '"newer"', LENIENT),
        read(Shape, '"newer"', LENIENT),
        read(Colour, '"newer"', LENIENT),
        CallError("FATE_UNKNOWN", "cut", may_have_applied=True),
        MismatchError("bad").inside(".a"),
        RowError("t", "1", "bad"),
        TooFarError(1, 2),
    ):
        passed = pickle.loads(pickle.dumps(value))
        assert (type(passed), repr(passed), str(passed)) == (type(value), repr(value), str(value))

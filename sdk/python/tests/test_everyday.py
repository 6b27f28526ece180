"""Timestamps, dates, decimals, UUIDs, literals and sets. tests/typed/examples has their JSON."""

import decimal
import random
import subprocess
import sys
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from uuid import UUID

import pytest
from conftest import Load

from statehouse import MismatchError
from statehouse.codec import STRICT
from statehouse.context import _json
from statehouse.hints import codec_of
from statehouse.keys import decode_key, encode_key
from statehouse.testing import CrashError, Host

EAST = timezone(timedelta(hours=2))


@pytest.mark.parametrize(
    ("hint", "value", "text"),
    [
        (datetime, datetime(2027, 1, 1, 1, tzinfo=EAST), '"2026-12-31T23:00:00Z"'),
        (datetime, datetime(1, 1, 1, 0, 0, 0, 100_000, UTC), '"0001-01-01T00:00:00.100Z"'),
        (Decimal, Decimal("1E+3"), '"1000"'),
        (Decimal, Decimal("1.0E-9"), '"0.0000000010"'),
        (Decimal, Decimal("-0.00"), '"0.00"'),
        (Decimal, sum([]), '"0"'),
        (
            list[Literal["in_progress", "USD", "On hold"]],
            ["in_progress", "USD", "On hold"],
            '["in-progress","USD","on-hold"]',
        ),
        (list[Literal["a"] | Literal["b", None]], ["b", None], '["b",null]'),
        (set[int], {9, 10, -1}, '["-1","10","9"]'),
        (frozenset[str], {"a", "a b", "é"}, '["a b","a","é"]'),
    ],
)
def test_a_value_has_one_text_that_reads_back(hint: Any, value: object, text: str) -> None:
    codec = codec_of(hint, "")
    assert codec.write(value) == text
    assert codec.decode(text.encode(), STRICT) == value


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (datetime, datetime(2027, 1, 1), "has no time zone"),
        (datetime, datetime(1, 1, 1, tzinfo=EAST), "years 1 to 9999"),
        (date, datetime(2027, 1, 1, tzinfo=UTC), "without a time"),
        *((Decimal, Decimal(text), "100 digits") for text in ("NaN", "-Inf", "1e100", "1e-100", "1e999999")),
        (Decimal, 0.1, "a Decimal"),
        (UUID, str(UUID(int=1)), "a UUID"),
        (Literal["a", "b"], "c", "expected 'a' or 'b'"),
        (set[str], "ab", "expected a set"),
    ],
)
def test_a_value_that_would_change_is_refused(hint: Any, value: object, message: str) -> None:
    with pytest.raises(MismatchError, match=message):
        codec_of(hint, "").write(value)


def test_keys_sort_as_their_values_do_under_any_precision() -> None:
    draw = random.Random(1).randint
    samples: list[list[Any]] = [
        [Decimal(f"{draw(-(10 ** draw(0, 40)), 10 ** draw(0, 40))}e{draw(-50, 50)}") for _ in range(300)],
        [Decimal(text) for text in ("1.5", "1.50", "0", "-0.0", "-1", "-1.05", "1e99", "-1e-99")],
        [datetime(draw(2, 9999), 1, 1, 0, 0, 0, draw(0, 999_999), EAST) for _ in range(50)],
        [date(draw(1, 9999), 2, 3) for _ in range(50)],
        [UUID(int=draw(0, 2**128 - 1)) for _ in range(50)],
    ]
    with decimal.localcontext(prec=2, capitals=0):
        for values in samples:
            codec = codec_of(type(values[0]), "")
            keys = sorted({encode_key(codec, value) for value in values})
            assert [decode_key(codec, key, 0)[0] for key in keys] == sorted(set(values))


def test_a_set_is_watched_and_undone_like_a_list(load: Load) -> None:
    module = load("""
        tags = Table("tags", key=bool, value=set[str])

        @command
        def fail(names: set[str]) -> None:
            names ^= {"a", "b"}
            raise ValueError

        @command
        def attempt() -> None:
            try:
                fail(names := {"a"})
            except ValueError:
                tags[True] = names

        @command
        def forget(key: bool) -> None:
            tags.get(key, set()).add("c")
    """)
    host = Host(module)
    host.call(module.attempt)
    assert host.rows(module.tags) == {True: {"a"}}
    for key in (False, True):
        with pytest.raises(CrashError, match="changed in place"):
            host.call(module.forget, key)


def test_a_machine_without_these_types_does_not_import_their_modules() -> None:
    script = (
        "import sys, statehouse.describe, statehouse.schema, statehouse.sources\n"
        "statehouse.Table('t', key=str, value=list[int]).prepare()\n"
        "assert not {'decimal', 'uuid'} & sys.modules.keys()"
    )
    subprocess.run([sys.executable, "-S", "-c", script], cwd=Path(__file__).parents[1], check=True)


def test_a_posted_dict_has_canonical_everyday_values() -> None:
    values = [
        Decimal("1E+2"),
        date(2027, 1, 2),
        datetime.fromisoformat("2027-01-01T10:00+01:00"),
        UUID(int=0),
    ]
    assert _json({"x": values}) == f'{{"x":["100","2027-01-02","2027-01-01T09:00:00Z","{UUID(int=0)}"]}}'
    with pytest.raises(TypeError, match="JSON cannot hold"):
        _json({"x": object()})

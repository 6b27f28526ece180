"""Replay files in the test host."""

import base64
import json
import sys
from pathlib import Path

import pytest

from statehouse import U32, Context, Refusal, Table, call, command, on_lease_end, on_upgrade, query, task
from statehouse.testing import CrashError, Host, ReplayError

MACHINE = sys.modules[__name__]
HEADER = {
    "format": 1,
    "world": "stored",
    "time": "1000",
    "revision": "5",
    "last_lease": "7",
    "last_entry": "9",
}

shares = Table("shares", key=str, value=U32)
seen: list[object] = []


class Unknown(Refusal):
    pass


@command
def split(name: str, parts: U32) -> dict[str, U32]:
    if name not in shares:
        raise Unknown()
    shares[name] //= parts
    return {"left": shares[name], "parts": parts}


@command
def first(reverse: bool, count: U32) -> list[str]:
    return list(shares.keys(reverse=reverse, limit=count))


@command
def clear(refuse: bool) -> None:
    shares.clear()
    if refuse:
        raise Unknown()


@command
def plan(ctx: Context) -> list[int]:
    return [ctx.after(1, call(observe)), ctx.grant(60)]


@task
def observe(ctx: Context) -> None:
    seen.append(
        (ctx.index, ctx.time_ms, ctx.revision, ctx.user, ctx.timer, ctx.outcome and ctx.outcome.status.name)
    )


@command
def greet(ctx: Context) -> str:
    return f"{ctx.user} {ctx.sender} {ctx.remaining(7)} {ctx.roles} {ctx.claims}"


@query
def left(name: str) -> U32 | None:
    return shares.get(name)


@on_lease_end
def ended(lease: int, keys: list[str]) -> None:
    seen.append((lease, keys))


@on_upgrade
def upgraded(ctx: Context) -> None:
    seen.append(ctx.previous_module)


def key(name: str) -> str:
    return f"shares\0{name}\0\1"


def row(name: str, value: str | None) -> object:
    return {"row": {"key": key(name), "value": value}}


def given(outcome: object, **fields: object) -> object:
    position = {"index": "41", "offset": 0, "time": "2000", "revision": "6", "user": None}
    return {"input": {**position, "outcome": outcome, **fields}}


def sent(name: str, arguments: object, outcome: object, **fields: object) -> object:
    return given(outcome, command=json.dumps({name: arguments}, ensure_ascii=False), **fields)


def text_of(*lines: object) -> str:
    inputs = sum(isinstance(line, dict) and "input" in line for line in lines)
    whole = [{"replay": HEADER}, *lines, {"end": {"inputs": inputs}}]
    return "".join(json.dumps(line, ensure_ascii=False) + "\n" for line in whole)


def play(folder: Path, content: str | bytes, compare: bool = True) -> Host:
    path = folder / "replay.jsonl"
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return Host.replay(MACHINE, path, compare=compare, fresh_globals=False)


NAME = "zoë\u2028"
HALVED = sent("split", {"name": NAME, "parts": 2}, {"ok": '{ "parts": 2.0, "left": 4 }'})
GOOD = text_of(
    {"row": {"key": {"base64": base64.b64encode(key(NAME).encode()).decode()}, "value": "8", "new": 1}},
    row("bob", None),
    {"host": {"applied": ""}},
    {"new": []},
    HALVED,
    sent("split", {"name": "bob", "parts": 2}, {"refused": {"code": 1, "message": '"unknown"'}}),
    sent("split", {"name": NAME, "parts": 0}, {"host": "unknown-session"}),
    sent("split", {"name": NAME, "parts": 4}, {"host": "trapped"}),
)


@pytest.mark.parametrize(
    "content",
    [GOOD, GOOD.rstrip(), "\ufeff" + GOOD.replace("\n", "\r\n \r\n"), GOOD.encode("utf-16")],
    ids=["as written", "without the last newline", "from Notepad", "from PowerShell"],
)
def test_a_file_is_played_and_the_test_goes_on(tmp_path: Path, content: str | bytes) -> None:
    host = play(tmp_path, content)
    assert (host.call(left, NAME), host.call(left, "bob"), host.time_ms) == (1, None, 2000)
    with pytest.raises(CrashError, match=r"lacks the key .*eve.*--all-rows"):
        host.call(left, "eve")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", "is cut off"),
        (GOOD[: GOOD.index('{"end"')], "lacks the line `end`"),
        (GOOD[:-5], ":10 is cut off or not JSON"),
        (GOOD + GOOD, ":11: it follows the line `end`"),
        (GOOD.replace('"inputs": 4', '"inputs": 5'), "counts 5 inputs, but the file has 4"),
        (GOOD.replace('"format": 1', '"format": 2'), "the format is 2"),
        (GOOD.replace("stored", "resident"), "module run"),
        (GOOD.replace('"outcome"', '"other"'), ":6: 'outcome' is missing"),
        ('{"a":1}', "begins with"),
        (b"\0asm\x80", "is not text"),
    ],
)
def test_a_damaged_file_is_refused(tmp_path: Path, content: str | bytes, message: str) -> None:
    with pytest.raises(ReplayError, match=message):
        play(tmp_path, content)


def test_a_crash_fails_with_its_cause(tmp_path: Path) -> None:
    content = text_of(row("ann", "8"), sent("split", {"name": "ann", "parts": 0}, {"host": "trapped"}))
    with pytest.raises(ReplayError, match=r"the input 41\.0 .*split.* crashed") as raised:
        play(tmp_path, content, compare=False)
    assert isinstance(raised.value.__cause__, ZeroDivisionError)
    raised.match("random numbers.*statehouse module run")


def test_another_outcome_fails_unless_the_comparison_is_off(tmp_path: Path) -> None:
    for value, now in [("6", 'the answer {"left":3'), (None, 'the refusal "unknown"')]:
        content = text_of(row(NAME, value), HALVED)
        with pytest.raises(
            ReplayError, match=f"in production, and now has {now}.*random numbers.*module run"
        ):
            play(tmp_path, content)
        play(tmp_path, content, compare=False)


def test_scans_end_where_the_file_ends(tmp_path: Path) -> None:
    low = {"span": {"start": "shares\0", "end": key("b")}}
    high = {"span": {"start": key("y"), "end": None}}
    host = play(tmp_path, text_of(*(row(name, "1") for name in "abmyz"), low, high))
    assert (host.call(first, False, 2), host.call(first, True, 2)) == (["a", "b"], ["z", "y"])
    assert host.call(left, "aa") is None
    with pytest.raises(Unknown):
        host.call(clear, True)
    for reverse in (False, True):
        with pytest.raises(CrashError, match="--all-rows"):
            host.call(first, reverse, 3)
    host.call(clear, False)
    assert host.rows(shares) == {}


def test_inputs_have_their_context_and_origin(tmp_path: Path) -> None:
    seen.clear()
    null, reply = {"ok": "null"}, {"id": "3", "status": "unknown-receiver", "code": 0, "body": ""}
    content = text_of(
        {"lease": {"id": "7", "end": "5000", "keys": ["k"]}},
        sent(
            "greet",
            {},
            {"ok": "\"machine:shop shop 3.0 ['ops'] {'age': 7}\""},
            user="machine:shop",
            roles=["ops"],
            claims='{"age":7}',
            origin={"machine": "shop"},
        ),
        sent("plan", {}, {"ok": '["10","8"]'}),
        sent("observe", {}, null, origin={"timer": "10"}, time="3000"),
        sent("observe", {}, null, origin={"reply": reply}, time="3000", index="42"),
        given(null, lease_ended={"lease": "7", "keys": ["k"]}, time="5000"),
        given(null, upgraded={"previous": "ab", "argument": ""}, time="5000"),
    )
    play(tmp_path, content).advance(10)
    assert seen == [
        (41, 3000, 6, None, 10, None),
        (42, 3000, 6, None, None, "UNKNOWN_RECEIVER"),
        (7, ["k"]),
        "ab",
    ]

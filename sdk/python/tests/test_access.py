"""Queries with an access function, and `is_before`."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from conftest import Load

from statehouse import DeclarationError, context
from statehouse.observed import ObservedContext
from statehouse.testing import CrashError, Host, RefusedError

BOARD = """
    roles = Table("roles", key=str, value=str)
    seen = []

    @dataclass
    class Banned(Refusal): ...

    @command
    def join(user: str, role: str) -> None:
        roles[user] = role

    def role_of(ctx: Context, room: int) -> str | None:
        seen.append(ctx.user)
        if ctx.user == "mallory":
            raise Banned
        return roles.get(ctx.user) if room == 1 else None

    @query(access=role_of, refuses=True)
    def board(ctx: SharedContext[str], title: str, room: int = 1) -> str:
        return f"{title}: {ctx.access} in {room} {seen}"

    @command
    def relay(ctx: Context, role: str | None) -> str:
        return board(ctx.with_access(role), ctx.user)

    @query
    def careless(ctx: Context) -> str:
        return board(ctx, "")

    @query(access=lambda: "staff")
    def forwarding(ctx: SharedContext[str]) -> str:
        return board(ctx, "")

    @query(access=lambda: True)
    def nosy(ctx: SharedContext[bool], subject: str) -> None:
        getattr(ctx, subject, None)
"""


def test_the_rest_gets_only_the_verdict_and_others_are_refused(load: Load) -> None:
    machine = load(BOARD)
    host = Host(machine, user="ann")
    host.call(machine.join, "ann", "staff")
    assert host.call(machine.board, "news") == "news: staff in 1 []"
    assert host.query(b'{ "board": {"title": "", "room": "1"} }') == b'": staff in 1 []"'
    with pytest.raises(RefusedError, match="access denied to the query board") as refused:
        host.call(machine.board, "news", 2)
    assert refused.value.code == 6
    host.user = "mallory"
    with pytest.raises(machine.Banned):
        host.call(machine.board, "news")
    for subject in ("user", "roles", "claims"):
        with pytest.raises(CrashError, match=f"the query nosy .* has no `{subject}`: return what it needs"):
            host.call(machine.nosy, subject)


def test_a_direct_call_passes_the_verdict(load: Load) -> None:
    machine = load(BOARD)
    host = Host(machine, user="mallory")
    assert host.call(machine.relay, "guest") == "mallory: guest in 1 []"
    with pytest.raises(RefusedError, match="access denied"):
        host.call(machine.relay, None)
    for function in (machine.careless, machine.forwarding):
        with pytest.raises(CrashError, match=r"query board has an access function.*with_access\(verdict\)"):
            host.call(function)


def passed(load: Load, hint: str, verdict: str) -> object:
    machine = load(f"""
        @dataclass
        class Member:
            team: U64

        @dataclass(eq=False)
        class Unique:
            team: U64

        @query(access=lambda: {verdict})
        def probe(ctx: SharedContext[{hint}]) -> str:
            return repr(ctx.access)
    """)
    return Host(machine).call(machine.probe)


@pytest.mark.parametrize(
    ("hint", "verdict"),
    [
        ("int", "0"),
        ("str", "''"),
        ("Member", "Member(team=7)"),
        ("str", repr("é" * 511)),
        ("set[str]", "{'a'}"),
    ],
)
def test_a_verdict_arrives_equal(load: Load, hint: str, verdict: str) -> None:
    assert passed(load, hint, verdict) == verdict


@pytest.mark.parametrize(
    ("hint", "verdict", "error", "message"),
    [
        ("bool", "False", RefusedError, "access denied"),
        ("str | None", "None", RefusedError, "access denied"),
        ("str", "7", CrashError, "the verdict of probe"),
        ("Unique", "Unique(7)", CrashError, "the verdict of probe .* not equal"),
        ("str", "'é' * 512", CrashError, "the verdict of probe has 1026 bytes of JSON; the limit is 1024"),
    ],
)
def test_other_verdicts_fail(
    load: Load, hint: str, verdict: str, error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        passed(load, hint, verdict)


@pytest.mark.parametrize(
    ("decorator", "parameters", "message"),
    [
        ("command(access=lambda: True)", "", "wrong: only a @query has `access`"),
        ("task(access=lambda: True)", "", "wrong: only a @query has `access`"),
        ("query(access=None)", "ctx: SharedContext[bool]", "wrong: `access` takes a function, not None"),
        (
            "query(access=lambda: True)",
            "ctx: Context",
            r"wrong has an access function.*SharedContext\[TYPE\]",
        ),
        ("query(access=lambda rom: True)", "ctx: SharedContext[bool], room: int", "`rom`.* it can take room"),
        ("query", "ctx: SharedContext[bool]", r"wrong takes a SharedContext: write @query\(access"),
    ],
)
def test_wrong_declarations_fail_by_name(load: Load, decorator: str, parameters: str, message: str) -> None:
    with pytest.raises(DeclarationError, match=message):
        Host(load(f"@{decorator}\ndef wrong({parameters}) -> None: ..."))


def test_is_before_compares_the_clock() -> None:
    ctx = context.Context(None, 1, 5, 1)
    times = [datetime(1970, 1, 1, microsecond=number, tzinfo=UTC) for number in (5000, 5001)]
    assert [ctx.is_before(time) for time in (5, 6, times[0], times[1])] == [False, True, False, True]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({b"\0?before:6": b"true", b"\0?time": b"9"}, True),
        ({b"\0?before:6": b"false", b"\0?time": b"1"}, False),
    ],
)
def test_an_observed_query_asks_the_node(
    monkeypatch: pytest.MonkeyPatch, values: dict[bytes, bytes], expected: bool
) -> None:
    monkeypatch.setattr(context, "current", SimpleNamespace(get=values.get))
    assert ObservedContext(None).is_before(6) is expected

"""Declarations, dispatch, tables and the test host."""

import random
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from conftest import IMPORTS, Load

from statehouse import DeclarationError, UnknownLeaseError
from statehouse.testing import CrashError, Host, RefusedError

PACKAGE = Path(__file__).parent.parent

RUNNER = """
    rows = Table("rows", key=str, value=str)
    ended = Table("ended", key=int, value=tuple[list[str], int, str | None])
    step = None

    class No(Refusal):
        why: str

    class Ping(Event):
        pass

    @command
    def run(ctx) -> str | None:
        return step(ctx)

    @query
    def look(ctx: Context) -> str | None:
        return step(ctx)

    @on_lease_end
    def end(ctx, lease: int, keys: list[str]) -> None:
        ended[lease] = (keys, ctx.time_ms, ctx.user)
        if "bad" in keys:
            raise KeyError("bad")
"""


class Runner:
    """A machine that runs the test's functions."""

    def __init__(self, load: Load) -> None:
        self.module = load(RUNNER)
        self.host = Host(self.module, time_ms=1000)

    def command(self, step: Callable[[Any], object]) -> None:
        self.module.step = lambda ctx: [step(ctx), None][1]
        self.host.call(self.module.run)

    def query(self, step: Callable[[Any], object]) -> Any:
        found = []
        self.module.step = lambda ctx: found.append(step(ctx))
        self.host.call(self.module.look)
        return found[0]


@pytest.fixture
def runner(load: Load) -> Runner:
    return Runner(load)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("@command\ndef f(a) -> None: ...", "`a` of f has no type hint"),
        ("@command\ndef f(a: int): ...", "f has no type hint for its answer"),
        ("@command\ndef f(a: set) -> None: ...", "`a` of f: WIT has no type for <class 'set'>"),
        ("@command\ndef f(a: set[list[int]]) -> None: ...", "a set cannot hold list<s64>"),
        ("import typing\n@query\ndef f() -> typing.Literal['1st']: ...", "`1st` is not a WIT name"),
        ("import typing\n@query\ndef f() -> typing.Literal['a_b', 'a-b']: ...", "`a-b` is used twice"),
        ("@command(formerly='g')\ndef f() -> None: ...", "only a @task"),
        ("@task(formerly='g')\ndef f() -> None: ...\n@task\ndef g() -> None: ...", "`g` is used twice"),
        ("@command\ndef f(a: list) -> None: ...", "WIT has no type for <class 'list'>"),
        ("@command\ndef f(a: int | str) -> None: ...", "declare a Variant"),
        ("@command\ndef f(a: list[U8]) -> None: ...", "write `bytes`"),
        ("@command\ndef f(a: dict[bool, int]) -> None: ...", "strings or integers"),
        ("@command\ndef f(a: 'Missing') -> None: ...", "f: cannot evaluate"),
        ("@command\ndef f(*a: int) -> None: ...", "passed by name"),
        ("@command\ndef f(a: int, c: Context) -> None: ...", "must be the first"),
        ("@command\ndef f(a: U8 = 300) -> None: ...", "the default of the parameter `a`"),
        ("@command\ndef f(a: int | None = 3) -> None: ...", "make None the default"),
        ("@command\ndef f(userId: int) -> None: ...", "`userId` is not a WIT name"),
        ("@command\ndef f(a: int, a_: int) -> None: ...", "`a` is used twice"),
        ("@command\ndef f() -> Result[int, str]: ...", "raise a Refusal"),
        ("@command\nasync def f() -> None: ...", "remove `async`"),
        ("@command\n@query\ndef f() -> None: ...", "both @query and @command"),
        ("@query(refuses=True)\ndef f() -> None: ...", "no subclass of Refusal"),
        ("@on_create\ndef f() -> int: ...", "has no answer"),
        ("@on_create\ndef f() -> None: ...\n@on_create\ndef g() -> None: ...", "f and g both have"),
        ("@on_lease_end\ndef f(keys: list[str]) -> None: ...", "needs `lease: int, keys: list[str]`"),
        ("@dataclass\nclass N:\n  n: 'N | None'\n@query\ndef f() -> N: ...", "N.n: N contains itself"),
        ("class V(Variant): ...\n@query\ndef f() -> V: ...", "V: a variant needs at least one case"),
        ("class No(Refusal):\n  args: str", "No.args: exceptions use this name"),
        ("t = Table('t', key=float, value=int)", "table `t`: f64 has no order"),
        ("t = Table('a\\0', key=int, value=int)", "not a name for a table"),
        (
            "a = Table('t', key=int, value=int)\nb = Table('t', key=int, value=int)",
            "two tables are named `t`",
        ),
        ("ts = [Table('t', key=int, value=int) for _ in 'ab']", "two tables are named `t`"),
        ("@dataclass\nclass A:\n  cap: int | None = 500\n@query\ndef f() -> A: ...", "A.cap: None and a"),
        ("class E(Event):\n  a: int\n  b: int | None = field(default_factory=int)", "E.b: None and a"),
        ("@dataclass\nclass A: ...\nclass B(A):\n  b: int = 0\n@query\ndef f() -> B: ...", "add @dataclass"),
        ("@wit_name('a', b='c')\n@dataclass\nclass A:\n  b: int", "`b` is no member of an enum"),
        ("import sys\ndef f(): return sys.maxsize", ".py:5: `sys.maxsize` is only 2147483647"),
        ("from sys import maxsize as end", "`sys.maxsize` is only"),
        ("WIT_PACKAGE = 'bank'", "WIT_PACKAGE is 'bank'"),
        (
            "class No(Refusal): ...\n@dataclass\nclass Failure:\n  a: int\n@command\ndef f() -> Failure: ...",
            "are both the type `failure`",
        ),
    ],
)
def test_mistakes_in_declarations_are_named(load: Load, source: str, message: str) -> None:
    with pytest.raises(DeclarationError, match=re.escape(message)):
        Host(load(source + "\n@query\ndef valid() -> None: ..."))


def test_the_build_refuses_a_function_that_would_be_lost(tmp_path: Path) -> None:
    (tmp_path / "other.py").write_text(IMPORTS + "@command\ndef lost() -> None: ...")
    (tmp_path / "machine.py").write_text(IMPORTS + "import other\n@command\ndef kept() -> None: ...")
    check = "import machine, statehouse.machine as m; m.Machine(machine).check_complete()"
    environment = {"PYTHONPATH": str(PACKAGE), "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run([sys.executable, "-c", check], cwd=tmp_path, env=environment, capture_output=True)
    assert b"other.lost is not part of the machine" in done.stderr


def test_the_interface_has_docstrings_keywords_and_aliases(load: Load) -> None:
    source = '''
        class Type(enum.Enum):
            DARK_GREEN = 1
            """Like firs."""

        @dataclass
        class Tree:
            from_: Type
            """One \\u202e line."""

        @query
        def tree(limit: U32 = 5) -> Tree | None:
            """First.

            Second.
            """
    '''
    assert Host(load(source)).interface.splitlines() == [
        "package local:machine;",
        "",
        "interface types {",
        "  enum %type {",
        "    /// Like firs.",
        "    dark-green,",
        "  }",
        "  record tree {",
        "    /// One \\u202e line.",
        "    %from: %type,",
        "  }",
        "}",
        "",
        "interface queries {",
        "  use types.{tree as tree-type};",
        "  /// First.",
        "  ///",
        "  /// Second.",
        "  tree: func(limit: option<u32>) -> option<tree-type>;",
        "}",
    ]


def test_missing_arguments_take_their_defaults(load: Load) -> None:
    host = Host(load("@query\ndef add(a: U8 | None, b: U8 = 5) -> U8:\n  return (a or 0) + b"))
    assert host.query(b'{"add":{}}') == host.query(b'{"add":{"b":null}}') == b"5"
    assert host.query(b'{"add":{"a":1,"b":0}}') == b"1"


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (b'{"look":{}}', 'unknown command "look"; commands: run; queries: look'),
        (b'{"run":{"a":1}}', 'run: unknown argument "a"'),
        (b'{"run":{"\\ud800":1}}', "unknown argument"),
        (b'{"run":[]}', "expected an object of arguments"),
        (b'{"run":{},"run":{}}', "FUNCTION"),
        (b"\xff", "not JSON"),
        pytest.param(b"[" * 100_000, "nested", id="deep"),
    ],
)
def test_bad_requests_are_refused_with_code_2(runner: Runner, command: bytes, message: str) -> None:
    with pytest.raises(RefusedError, match=re.escape(message)) as refused:
        runner.host.apply(command)
    assert refused.value.code == 2


def test_refusals_and_crashes_roll_everything_back(runner: Runner) -> None:
    module = runner.module
    runner.command(lambda ctx: module.rows.__setitem__("a", "old"))

    def change(ctx: Any) -> None:
        module.rows.clear()
        module.rows["b"] = "new"
        ctx.attach(ctx.grant(1), "b")
        ctx.emit(module.Ping())
        raise error

    for error, raised in ((module.No("x"), module.No), (KeyError(), CrashError)):  # noqa: B007
        with pytest.raises(raised):
            runner.command(change)
        runner.host.advance(5)
        assert runner.host.rows(module.rows) == {"a": "old"}
        assert (runner.host.events, runner.host.rows(module.ended)) == ([], {})


def test_a_refusal_must_be_declared_and_small(runner: Runner) -> None:
    def refuse(why: str) -> None:
        raise runner.module.No(why)

    with pytest.raises(CrashError, match=r"@query\(refuses=True\)"):
        runner.query(lambda ctx: refuse(""))
    with pytest.raises(CrashError, match="the limit is 4096"):
        runner.command(lambda ctx: refuse("x" * 4096))


def test_queries_cannot_change_anything(runner: Runner) -> None:
    module = runner.module
    changes: list[Callable[[Any], object]] = [
        lambda ctx: module.rows.__setitem__("a", ""),
        lambda ctx: module.rows.clear(),
        lambda ctx: ctx.emit(module.Ping()),
        lambda ctx: ctx.grant(1),
    ]
    for change in changes:
        with pytest.raises(CrashError, match="a query may not change"):
            runner.query(change)


def test_the_limits_of_the_host_apply(runner: Runner) -> None:
    module, large = runner.module, "x" * (3 << 20)
    steps: dict[str, Callable[[Any], object]] = {
        "bytes of a key": lambda ctx: module.rows.get("k" * 65536),
        "bytes of a value": lambda ctx: module.rows.__setitem__("a", large * 2),
        "bytes written": lambda ctx: [module.rows.__setitem__("a", large) for _ in range(6)],
        "events of one input": lambda ctx: [ctx.emit(module.Ping()) for _ in range(10_001)],
        "lease changes": lambda ctx: [ctx.detach("a") for _ in range(10_001)],
    }
    for message, step in steps.items():
        with pytest.raises(CrashError, match=message):
            runner.command(step)


def test_events_have_keys_and_revisions(runner: Runner) -> None:
    ping = runner.module.Ping()
    runner.command(lambda ctx: [ctx.emit(ping), ctx.emit(ping, key="")])
    runner.command(lambda ctx: ctx.emit(ping, key="k"))
    assert [(each.revision, each.key) for each in runner.host.events] == [(2, "ping"), (2, "ping"), (3, "k")]


def test_leases_end_in_order_at_their_deadlines(runner: Runner) -> None:
    host = runner.host
    host.user = "ann"
    runner.command(lambda ctx: [ctx.attach(ctx.grant(5), "a"), ctx.grant(2), ctx.attach(1, "moved")])
    runner.command(lambda ctx: [ctx.attach(2, "moved"), ctx.revoke(ctx.grant(1))])
    host.advance(1.5)
    seen = runner.query(lambda ctx: (ctx.remaining(1), ctx.remaining(3), ctx.user, ctx.now.timestamp()))
    assert seen == (3.5, None, "ann", 2.5)
    host.advance(10)
    assert host.rows(runner.module.ended) == {1: (["a"], 6000, None), 2: (["moved"], 3000, None)}


def test_a_clients_lease_lives_while_it_is_renewed_and_ends_despite_a_crash(runner: Runner) -> None:
    host = runner.host
    lease = host.grant(10)
    runner.command(lambda ctx: ctx.attach(lease, "bad"))
    host.advance(9)
    host.renew(lease)
    host.advance(9)
    with pytest.raises(CrashError, match="KeyError"):
        host.advance(1)
    with pytest.raises(UnknownLeaseError):
        host.renew(lease)
    assert host.rows(runner.module.ended) == {}


def test_hooks_take_arguments_and_may_cancel_an_upgrade(load: Load) -> None:
    common = "t = Table('t', key=str, value=int)\n@query\ndef n() -> int:\n  return t['n']\n"
    old = load(common + "@on_create\ndef create(n: int) -> None:\n  t['n'] = n")
    new = load(
        common + "class No(Refusal): ...\n@on_upgrade(refuses=True)\ndef up(by: int) -> None:\n"
        "  t['n'] *= by\n  if not by: raise No"
    )
    with pytest.raises(TypeError, match="missing a required argument: 'n'"):
        Host(old)
    host = Host(old, {"n": 3})
    with pytest.raises(new.No):
        host.upgrade(new, {"by": 0})
    assert host.call(old.n) == 3
    host.upgrade(new, {"by": 2})
    assert host.call(new.n) == 6


def test_iteration_agrees_with_a_sorted_list(runner: Runner) -> None:
    table = runner.module.Table("t", key=tuple[str, int], value=int)
    neighbour = runner.module.Table("t2", key=bool, value=int)
    keys = sorted((text, number) for text in ("", "\0", "a", "a\0", "ab", "é") for number in range(-20, 20))
    runner.command(lambda ctx: [neighbour.__setitem__(True, 1), [table.__setitem__(k, k[1]) for k in keys]])
    draw = random.Random(1)
    for _ in range(200):
        start, after, end = (draw.choice([None, draw.choice(keys)]) for _ in range(3))
        prefix = draw.choice(keys)[: draw.choice([0, 0, 1, 2])]
        reverse, limit = draw.random() < 0.5, draw.choice([None, None, 0, 1, 50])
        expected = [
            (key, key[1])
            for key in keys
            if (not start or key >= start) and (not after or key > after) and (not end or key < end)
            if key[: len(prefix)] == prefix
        ][:: -1 if reverse else 1][:limit]
        rows = table.items(start=start, after=after, end=end, prefix=prefix, reverse=reverse, limit=limit)
        assert runner.query(lambda ctx, rows=rows: list(rows)) == expected  # type: ignore[misc]


def test_a_page_is_full_although_the_host_limits_the_bytes_of_a_scan(runner: Runner) -> None:
    rows = runner.module.rows
    runner.command(lambda ctx: [rows.__setitem__(key, "x" * 600_000) for key in "abcdef"])
    assert [key for key, _ in runner.query(lambda ctx: rows.page("a", 4))] == list("bcde")


def test_the_examples_of_the_readme_run(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    readme = (PACKAGE / "README.md").read_text()
    machine, access, versions, _, test, *_ = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    module = load(access)
    with pytest.raises(RefusedError, match="access denied to the query notice"):
        Host(module).call(module.notice, 1)
    module = load(versions)
    assert module.to_cents(module.AccountV1(5)) == module.Account(500)
    monkeypatch.setitem(sys.modules, "machine", load(machine))
    load(test).test_the_last_item_is_announced()

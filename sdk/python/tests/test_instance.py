"""The test host's globals, clock and time zone are those of a node."""

import datetime
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from conftest import IMPORTS, Load

from statehouse import DeclarationError
from statehouse.testing import CrashError, Host


def machine(top: str, body: str) -> str:
    imports = "import collections, contextvars, datetime, functools, itertools, random, threading, time\n"
    return f"{imports}{top}\n@command\ndef f(ctx) -> int:\n  {body}"


@pytest.mark.parametrize(
    ("top", "body"),
    [
        ("n = 0", "global n; n += 1; return n"),
        ("g = {'a': ([],)}", "g['a'][0].append(1); return len(g['a'][0])"),
        ("g = set()", "g.add(ctx.index); return len(g)"),
        ("g = collections.Counter()", "g[0] += 1; return g[0]"),
        ("g = collections.OrderedDict(a=1, b=2)", "return g.popitem(last=False)[1]"),
        ("g = collections.deque([2, 1])", "return g.pop()"),
        ("class C: n = 0", "C.n += 1; return C.n"),
        ("class C: n = 0\ng = C()", "g.n += 1; return g.n"),
        ("@dataclass(slots=True)\nclass C: n: int\ng = C(0)", "g.n += 1; return g.n"),
        ("def g(a=[]): a.append(1); return len(a)", "return g()"),
        ("def make(n):\n  def g(): nonlocal n; n += 1; return n\n  return g\ng = make(0)", "return g()"),
        ("g = functools.cache(list)", "g().append(1); return len(g())"),
        ("g = functools.lru_cache(list)", "g().append(1); return len(g())"),
        ("g = contextvars.ContextVar('g', default=0)", "g.set(g.get() + 1); return g.get()"),
        ("g = threading.local(); g.n = 0", "g.n += 1; return g.n"),
        ("g = random.Random(1)", "return 1 if g.random() == random.Random(1).random() else 2"),
    ],
)
def test_each_call_has_fresh_globals_unless_that_is_turned_off(load: Load, top: str, body: str) -> None:
    module = load(machine(top, body))
    for host, answers in [(Host(module), [1, 1]), (Host(module, fresh_globals=False), [1, 2])]:
        assert [host.call(module.f), host.call(module.f)] == answers


@pytest.mark.parametrize(
    "ids", ["itertools.count(1)", "iter([1, 2])", "(n for n in range(9))", "itertools.cycle([1, 2])"]
)
def test_an_iterator_in_a_global_fails_by_name(load: Load, ids: str) -> None:
    module = load(machine(f"ids = {ids}", "return next(ids)"))
    with pytest.raises(CrashError, match=r"the global `machine\d+\.ids`.*keep the state in a Table"):
        Host(module).call(module.f)


def test_other_modules_are_reset_and_checked(
    load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = "t = Table('t', key=int, value=int)\n"
    (tmp_path / "late.py").write_text(IMPORTS + table + "n = 0\ndef g(): global n; n += 1; return n")
    monkeypatch.syspath_prepend(tmp_path)
    module = load(machine("", "from late import g; return g()"))
    host = Host(module)
    assert [host.call(module.f), host.call(module.f)] == [1, 1]
    with pytest.raises(DeclarationError, match="two tables are named `t`"):
        Host(load(machine(table + "from late import g", "return 0")))
    del sys.modules["late"]


def test_random_numbers_do_not_repeat(load: Load) -> None:
    module = load(machine("from random import randrange", "return randrange(2**63)"))
    host = Host(module)
    assert host.call(module.f) != host.call(module.f)


def test_patches_and_mocks_of_a_test_stay(load: Load) -> None:
    module = load(machine("", "return price()"))
    host = Host(module)
    module.price = Mock(side_effect=[5, 6])
    assert [host.call(module.f), host.call(module.f), module.price.call_count] == [5, 6, 2]


@pytest.mark.parametrize(
    ("top", "seconds"),
    [
        ("", "time.time()"),
        ("from time import time_ns", "time_ns() / 1e9"),
        ("", "datetime.datetime.now(datetime.UTC).timestamp()"),
        ("", "datetime.datetime.now().hour * 3600"),
        ("", "datetime.datetime(1970, 1, 1, 2).timestamp()"),
        ("", "datetime.date.today().year - 1970 + 7200"),
        ("", "int(time.strftime('%H')) * 3600"),
        (
            "@dataclass\nclass C: at: object = field(default_factory=datetime.datetime.now)",
            "C().at.timestamp()",
        ),
    ],
)
def test_only_the_machine_has_the_logs_clock_and_utc(load: Load, top: str, seconds: str) -> None:
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "EST5")
            time.tzset()
            module = load(machine(top, f"return int({seconds})"))
            assert Host(module, time_ms=7_200_000).call(module.f) == 7200
            assert time.localtime(0).tm_hour == 19
            assert min(datetime.datetime.now().year, time.gmtime().tm_year) > 2000
    finally:
        time.tzset()


ROWS = """
import secrets, uuid
t = Table("t", key=int, value=list[int])
class No(Refusal):
  left: int
@on_create
def create() -> None: t[0] = [10]
@command
def overdraw() -> None:
  cached = row()
  cached[0] -= 50
  raise No(cached[0])
"""


@pytest.mark.parametrize("body", ["overdraw()", "try: overdraw()\n  except No: return row()[0]"])
@pytest.mark.parametrize(
    "cache",
    [
        "g = {}\ndef row(): return g.setdefault(0, t[0])",
        "g = None\ndef row(): global g; g = g or [t[0][0]]; return g",
        "g = row = functools.cache(lambda: t[0])",
        "g = row = functools.lru_cache(lambda: t[0])",
    ],
)
def test_a_cached_row_that_a_refusal_has_changed_fails_by_name(load: Load, cache: str, body: str) -> None:
    module = load(machine(ROWS + cache, body))
    with pytest.raises(CrashError, match=r"keeps state in the global `machine\d+\.g`:"):
        Host(module).call(module.f)


@pytest.mark.parametrize(
    "step",
    [
        "t[1] = [random.randrange(2**60), secrets.randbits(60), uuid.uuid4().node, time.time_ns()]",
        "t[1] = [random.Random().randrange(2**60)]",
        "g.clear(); g.update(t.items())",
        "ctx.after(ctx.grant(5), call(overdraw))",
    ],
)
def test_memoization_and_scratch_space_are_no_state(load: Load, step: str) -> None:
    top = ROWS + "g = {}\ndouble = functools.cache(lambda n: 2 * n)"
    module = load(machine(top, f"{step}; t[0] = [double(t[0][0])]; return t[0][0]"))
    host = Host(module)
    assert [host.call(module.f), host.call(module.f)] == [20, 40]


def test_a_command_that_may_call_a_mock_runs_once(load: Load) -> None:
    module = load(machine(ROWS + "g = functools.cache(abs)", "return g(t[0][0]) + price()"))
    module.price = Mock(side_effect=[5])
    assert Host(module).call(module.f) == 15

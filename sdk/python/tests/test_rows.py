"""A row is what the program wrote, or the command fails by name."""

import random
import textwrap
import weakref
from typing import Any

import pytest
from conftest import Load

from statehouse import copies, cursor
from statehouse.testing import CrashError, Host

BANK = """
import copy, functools

@dataclass
class Account:
    balance: int
    tags: list[str] = field(default_factory=list)
    frozen = False

    @functools.cached_property
    def label(self) -> str:
        return str(self.balance)

@dataclass
class Premium(Account):
    bonus: int = 0

@dataclass(slots=True)
class Slim:
    count: int

@dataclass
class Plain:
    rate: float

class Shape(Variant): ...

class Line(Shape):
    points: list[int]

class No(Refusal): ...

class Ping(Event):
    number: int

t = Table("accounts", key=str, value=Account)
history = Table("history", key=int, value=Account)
deep = Table("deep", key=int, value=dict[str, tuple[Slim | None, Result[Shape, None], Plain]])
numbers = Table("numbers", key=int, value=int)
ended = Table("ended", key=int, value=list[str])

@on_create
def create(ctx) -> None:
    t["a"] = Account(100, ["new"])
    deep[0] = {"k": (Slim(1), Ok(Line([1])), Plain(float("nan")))}
    ctx.attach(ctx.grant(10), "held")
    ctx.after(1000, call(pay, 1))

@on_lease_end
def end(lease: int, keys: list[str]) -> None:
    ended[lease] = keys

@remote
def other() -> None: ...

@task
def pay(amount: int, stores: bool = True) -> None:
    a = t["a"]
    a.balance -= amount
    if stores:
        t["a"] = a
    if a.balance < 0:
        raise No

def attempt(step, refuses=True):
    @command
    def inner() -> None:
        step()
        if refuses:
            raise No
    try:
        inner()
    except No:
        pass

@command
def run(ctx) -> None:
"""


def run(load: Load, body: str, **more: object) -> tuple[Host, Any]:
    module = load(BANK + textwrap.indent(textwrap.dedent(body), "    "))
    module.__dict__.update(more)
    host = Host(module)
    host.call(module.run)
    return host, module


@pytest.mark.parametrize(
    "body",
    [
        "t['a'].balance -= 30",
        "t.get('a').tags[0] = 'old'",
        "t['a'].tags = None",
        "for a in t.values(): a.balance += 1",
        "t.page(None, 1)[0][1].tags.clear()",
        "t.get('b', Account(0)).tags.append('x')",
        "t['b'] = b = Account(0); b.balance = 5",
        "a = t['a']; t['a'] = a; a.balance = 5",
        "a = t['a']; a.balance = 5; history[0] = a",
        "t['a'].tags.clear(); pay(1)",
        "pay(1, stores=False)",
        "t['a'].tags.append('x'); t['a'] = replace(t['a'], balance=t['a'].balance + 1)",
        "t['a'].balance = 5; attempt(t.clear)",
        "deep[0]['k'][0].count += 1",
        "deep[0]['k'][1].value.points.append(2)",
        "deep[0]['k'][2].rat = 1",
        "del deep[0]['k']",
    ],
)
def test_a_change_in_place_that_is_not_stored_crashes(load: Load, body: str) -> None:
    with pytest.raises(CrashError, match=r"row ('a'|'b'|0) of the table `(accounts|deep)` was changed in"):
        run(load, body)


@pytest.mark.parametrize(
    ("body", "balances"),
    [
        ("pay(30); pay(30); deep[0]; t['a'].label", {"a": 40}),
        ("a = t['a']; a.label; t['a'] = a", {"a": 100}),
        ("t.copy_of('a').balance = 0; copy.deepcopy(t['a']).tags.clear()", {"a": 100}),
        ("a = t['a']; a.balance = 5; a.balance = 100", {"a": 100}),
        ("a = t['a']; a.tags.clear(); t['a'] = replace(a, balance=5)", {"a": 5}),
        ("a = t['a']; a.balance = 5; t['b'] = a; del t['a']", {"b": 5}),
        ("a = t['a']; t.delete('a'); a.balance = 5; t['b'] = a", {"b": 5}),
        ("t['a'].balance = 5; t.clear()", {}),
        ("a = t['a']; history[0] = a; a.balance = 5; t['a'] = a", {"a": 5}),
        ("a = Account(0)\nfor k in 'ab': a.balance += 1; t[k] = a", {"a": 1, "b": 2}),
        ("b = t.get('b', Account(0)); b.balance += 1; t['b'] = b; t.get('c', [])", {"a": 100, "b": 1}),
        ("a = t['a']; a.tags.clear(); t['a'] = replace(a, balance=t['a'].balance + 1)", {"a": 101}),
        ("a = t['a']; a.balance = 5; t['a'] = replace(t['a'], balance=a.balance)", {"a": 5}),
        ("t['a'].tags.clear(); t['a']; t['a'] = Account(0, ['new'])", {"a": 0}),
        ("a = t['a']; a.balance = 5; attempt(lambda: pay(500)); t['a'] = a", {"a": 5}),
        ("former = t['a']; pay(1); t['a'] = former", {"a": 100}),
        ("attempt(lambda: pay(500, stores=False))", {"a": 100}),
        ("a = t['a']; attempt(lambda: pay(500)); a.balance += 1; t['a'] = a", {"a": 101}),
    ],
)
def test_a_change_that_is_stored_or_harmless_passes(load: Load, body: str, balances: dict[str, int]) -> None:
    host, module = run(load, body)
    assert {name: account.balance for name, account in host.rows(module.t).items()} == balances


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("a, b = t['a'], t['a']; a.balance -= 1; b.balance += 1; t['a'] = a; t['a'] = b", "two copies"),
        ("a = t['a']; pay(30); a.tags.clear(); t['a'] = a", "two copies"),
        ("a = t['a']; a.frozen = True; t['a'] = a", "`frozen` is no field of Account"),
        ("p = Ping(1); p.numbr = 2; ctx.emit(p)", "`numbr` is no field of Ping"),
        ("t['a'] = Premium(1, [], 2)", "found its subclass Premium"),
        ("attempt(lambda: ctx.send('m', other()))", "inner raised No after it had sent a message to `m`"),
        ("attempt(lambda: attempt(lambda: ctx.post('d', 1), False))", "posted to `d`"),
        ("attempt(lambda: ctx.cancel(1))", "cancelled the timer 1"),
        ("for k in range(10_001): numbers[k] = 0\nattempt(numbers.clear)", "more than 10000 rows"),
        ("for k in range(3): ended[k] = ['x' * (3 << 20)]\nattempt(ended.clear)", "more than 8388608 bytes"),
        ("attempt(lambda: [ctx.revoke(1), ctx.attach(1, 'k')])", "UnknownLeaseError"),
    ],
)
def test_other_losses_crash_by_name(load: Load, body: str, message: str) -> None:
    with pytest.raises(CrashError, match=message):
        run(load, body)


@pytest.mark.parametrize("change", ["t['a'].balance = 0; read()", "a = t['a']; read(); a.balance = 0"])
def test_a_long_loop_keeps_only_the_copies_that_matter(
    load: Load, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    monkeypatch.setattr(copies, "SWEEP_BYTES", 10_000)
    body = f"""
        def read():
            for k in range(1000): history[k] = Account(k)
            references = [ref(a) for a in history.values()]
            assert sum(each() is not None for each in references) < 100
        {change}
    """
    with pytest.raises(CrashError, match="'a' of the table `accounts` was changed"):
        run(load, body, ref=weakref.ref)


@pytest.mark.parametrize("refuses", [True, False])
def test_an_inner_command_has_all_of_its_effects_or_none(load: Load, refuses: bool) -> None:
    body = f"""
        def step():
            pay(30)
            attempt(lambda: [pay(5), ctx.emit(Ping(0))])
            ctx.emit(Ping(2))
            ctx.attach(ctx.grant(5), "held")
            ctx.revoke(1)
            ctx.after(1000, call(pay, 1))
            ctx.cancel(ctx.after(1, call(pay, 1)))
        ctx.emit(Ping(1))
        attempt(step, {refuses})
        ctx.emit(Ping(3))
    """
    host, module = run(load, body)
    host.advance(10)
    assert host.rows(module.t)["a"].balance == (100 if refuses else 70)
    assert [each.event for each in host.events] == [*map(module.Ping, [1, 3] if refuses else [1, 2, 3])]
    assert host.rows(module.ended) == {1 if refuses else 2: ["held"]}
    assert [timer.id for timer in host.outbox] == ([1] if refuses else [1, 2])


@pytest.mark.parametrize("ending", ["pass", "t['a'] = a"])
def test_a_refused_inner_command_restores_its_arguments(load: Load, ending: str) -> None:
    body = f"""
        class Short(Refusal):
            account: Account
        @command
        def change(account, parts) -> None:
            account.balance = parts.pop("k")[0].count = 0
            account.tags.clear()
            t["a"] = account
            raise Short(account)
        a = t["a"]
        try:
            change(a, parts=deep[0])
        except Short as short:
            assert short.account == Account(0)
        {ending}
    """
    host, module = run(load, body)
    assert host.rows(module.t) == {"a": module.Account(100, ["new"])}


def test_a_refusal_after_a_message_is_no_crash_unless_it_is_caught(load: Load) -> None:
    with pytest.raises(Exception, match=r"^No\(\)$"):
        run(load, "attempt(lambda: ctx.send('m', other())); raise No")


@pytest.mark.parametrize("seed", range(20))
def test_a_loop_agrees_with_a_model_under_random_changes(load: Load, seed: int) -> None:
    draw, reverse, limit = random.Random(seed), seed % 2 == 1, 30 if seed % 3 == 0 else None

    def check(table: Any, attempt: Any) -> None:
        def change(model: dict[int, int]) -> None:
            key, kind = draw.randrange(200), draw.randrange(300)
            if kind == 0:
                table.clear()
                model.clear()
            elif kind < 60:
                attempt(lambda: list(map(change, [{}, {}, {}])))
            elif kind < 150:
                table.delete(key)
                model.pop(key, None)
            else:
                table[key] = model[key] = kind

        model = dict.fromkeys(range(0, 200, 2), 0)
        for key in model:
            table[key] = 0
        rows, left = table.items(start=5, end=190, reverse=reverse, limit=limit), range(5, 190)
        for _ in range(limit or 200):
            if not (ahead := sorted(model.keys() & left, reverse=reverse)):
                break
            assert next(rows) == (ahead[0], model[ahead[0]])
            left = range(5, ahead[0]) if reverse else range(ahead[0] + 1, 190)
            for _ in range(3):
                change(model)
        assert (list(rows), dict(table.items())) == ([], model)

    run(load, "check(numbers, attempt)", check=check)
    assert not cursor.pages


def test_a_loop_that_writes_reads_no_row_twice(load: Load) -> None:
    body = """
        from statehouse.context import current
        scan, read = current.scan, []
        current.scan = lambda *span: read.extend(rows := scan(*span)) or rows
        for k in range(500): numbers[k] = 1
        for k, v in numbers.items(end=499): numbers[k + 1] += v; numbers[k] = 0
        assert len(read) == 499
    """
    host, module = run(load, body)
    assert host.rows(module.numbers)[499] == 500


def test_post_init_runs_once_for_each_value(load: Load) -> None:
    module = load("""
        @dataclass
        class Price:
            cents: int
            def __post_init__(self):
                self.cents = self.cents * 119 // 100

        prices = Table("prices", key=int, value=Price)

        @task
        def later(price: Price) -> None:
            prices[1] = price

        @command
        def put(ctx, price: Price, repeats: bool = False) -> Price:
            prices[0] = price
            ctx.after(0, call(put if repeats else later, price))
            return prices[0]
    """)
    host = Host(module)
    assert host.apply(b'{"put":{"price":{"cents":100}}}') == b'{"cents":"119"}'
    assert host.call(module.put, module.Price(100)).cents == 119
    host.advance(0)
    assert [price.cents for price in host.rows(module.prices).values()] == [119, 119]
    with pytest.raises(CrashError, match="would change an argument of put a second time"):
        host.call(module.put, module.Price(100), True)


@pytest.mark.parametrize(
    ("hint", "factory", "shown"),
    [
        ("list[str]", "list", "[]"),
        ("list[str]", "list[str]", "[]"),
        ("list[str]", "lambda: list(TAGS)", "['a']"),
        ("list[str]", "TAGS.copy", "['a']"),
        ("Inner", "Inner", "Inner(tags=[])"),
        ("list[Role]", "lambda: [Role.USER]", "[<Role.USER: 1>]"),
        ("str", "lambda: uuid.uuid4().hex", None),
        ("float", "time.time", None),
        ("Stamped", "Stamped", None),
    ],
)
def test_a_new_field_has_the_same_default_at_each_read(
    load: Load, hint: str, factory: str, shown: str | None
) -> None:
    module = load(f"""
        import time, uuid
        TAGS, Role = ["a"], enum.Enum("Role", "USER")
        Inner = make_dataclass("Inner", [("tags", list[str], field(default_factory=list))])
        Stamped = make_dataclass("Stamped", [("at", float, field(default_factory=time.time))])

        @dataclass
        class Row:
            new: {hint} = field(default_factory={factory})

        rows = Table("rows", key=bool, value=Row)

        @query
        def show() -> str:
            return repr(rows[True].new)
    """)
    host = Host(module)
    host._state.rows[b"rows\0\1"] = b"{}"
    if shown:
        assert host.call(module.show) == shown
    else:
        with pytest.raises(CrashError, match="`new` is missing, and its default_factory"):
            host.call(module.show)


WAITING = """
lists = Table("lists", key=bool, value=dict[int, dict[str, bool]])

@command
def join(day: int, name: str) -> None:
    days = lists.get(True, {})
    days.setdefault(day, {})[name] = True
    lists[True] = days

@command
def drop(all: bool) -> None:
    lists.clear() if all else lists.delete(True)

@query
def show() -> str:
    return " ".join(f"{day}:{name}" for day, names in lists[True].items() for name in names)
"""


def test_a_dict_keeps_its_order_in_a_canonical_row_and_through_a_conversion(load: Load) -> None:
    module = load(WAITING)
    host = Host(module)
    for day, name in [(10, "zoe"), (9, "eve"), (10, "ann"), (100, "bob")]:
        host.call(module.join, day, name)
    expected = "10:zoe 10:ann 9:eve 100:bob"
    assert host.call(module.show) == expected
    canonical = b'{"10":{"ann":true,"zoe":true},"100":{"bob":true},"9":{"eve":true}}'
    assert host._state.rows[b"lists\0\1"] == canonical

    module = load(WAITING + "lists = lists.with_version(2, dict[int, dict[str, bool]], dict)")
    host.upgrade(module)
    assert host.call(module.show) == expected
    assert (host.migrate()[0].converted, host.call(module.show)) == (1, expected)
    # Another library has changed the row.
    host._state.rows[b"lists\0\1"] = b"v2:" + canonical.replace(b"zoe", b"joe")
    assert host.call(module.show) == "9:eve 10:ann 10:joe 100:bob"


@pytest.mark.parametrize("all", [True, False])
def test_the_order_takes_a_row_only_while_it_is_needed(load: Load, all: bool) -> None:
    module = load(WAITING)
    host = Host(module)
    for day, rows in [(9, 1), (10, 1), (8, 2)]:
        host.call(module.join, day, "ann")
        assert len(host._state.rows) == rows
    host.call(module.drop, all)
    assert host._state.rows == {}

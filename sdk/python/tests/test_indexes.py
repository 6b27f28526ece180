"""Indexes, counts, ids and renames in Python's terms. tests/typed/market_cases.py checks their bytes."""

import json
import re
from typing import Any

import pytest
from conftest import Load

from statehouse import DeclarationError, DuplicateError, IndexNotReadyError
from statehouse.editing import OPERATOR
from statehouse.testing import CrashError, Host, RefusedError

USERS = """
from contextlib import suppress

@dataclass
class User:
    email: str | None
    team: str
    age: int

users = Table("users", key=U8, value=User, {options})

@command
def run(ctx: Context, code: str) -> str:
    scope = globals() | dict(ctx=ctx, out=None)
    exec(code, scope)
    return repr(scope["out"])

@task
def tally() -> None:
    users[0] = User(None, "", users.count())

@on_lease_end
def ended(lease: int, keys: list[str]) -> None:
    users[1] = User(keys[0], "", 0)
"""
OPTIONS = 'unique=["email"], index=[("team", "age")], counted=True'


def run(host: Host, *lines: str) -> Any:
    return json.loads(host.apply(json.dumps({"run": {"code": "\n".join(lines)}}).encode()))


def filled(load: Load, options: str = OPTIONS, count: int = 6) -> Host:
    host = Host(load(USERS.format(options=options)))
    run(host, f"for n in range(1, {count} + 1): users.insert(User(f'u{{n}}', 'ab'[n % 2], 50 - n))")
    return host


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("[bool(f(t)) for f in (teams.keys, teams.values, teams.items) for t in 'az']", [True, False] * 3),
        (
            "[bool(f(start=k)) for f in (users.keys, users.values, users.items) for k in (6, 7)]",
            [True, False] * 3,
        ),
        ("bool(keys := teams.keys('a')), users.delete(6), next(keys), list(keys)", (True, None, 4, [2])),
        ("bool(teams.keys(limit=0)), bool(users.keys(limit=0))", (False, False)),
        ("bool(teams), users.clear(), bool(teams)", (True, None, False)),
        ("list(teams)", [6, 4, 2, 5, 3, 1]),
        ("list(teams.keys('a', after=44))", [4, 2]),
        ("list(teams.keys('a', start=44, end=48, reverse=True))", [4, 6]),
        ("list(teams.keys(after='a', limit=2))", [5, 3]),
        ("list(teams.keys(limit=0)), list(teams.keys('x' * 70_000))", ([], [])),
        ("[user.age for user in teams.values('b')]", [45, 47, 49]),
        ("list(dict(teams.page('b', limit=5, cursor=teams.page('b', limit=1).cursor).rows))", [3, 1]),
        ("users.by('email').get('u3')[0], users.by('email').get('u')", (3, None)),
        ("users.insert(User(None, '', 0)), users.by('email').get(None)", (7, None)),
        ("users.delete(6), users.next_id(), users.count()", (None, 7, 5)),
    ],
)
def test_look_ups(load: Load, expression: str, expected: object) -> None:
    assert run(filled(load), "teams = users.by('team', 'age')", f"out = {expression}") == repr(expected)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("users.by('email').get('u1')[1].age += 1", "the row 1 of the table `users` was changed in place"),
        ("users.by('email').get(1)", "`email` in the index of the table users by email: expected string"),
        ("users.by('email').items('a', end='b')", "no field for a range"),
        ("users.by('email').items(email='a')", "unknown argument `email`"),
        ("'u1' in users.by('email')", "is ambiguous"),
        ("users.by('team', 'age').get('a', 1)", "is not unique"),
        ("users[255] = User(None, '', 0); users.next_id()", "no id left after 255"),
        ("Table('new', key=U8, value=User, counted=True).delete(1)", "is not part of the machine"),
        ("Table('users', key=U8, value=User).delete(1)", "two tables are named `users`"),
        ("Table('new', key=U8, value=User).count()", "counted=True"),
    ],
)
def test_mistakes_in_calls_are_named(load: Load, line: str, message: str) -> None:
    with pytest.raises(CrashError, match=re.escape(message)):
        run(filled(load), line)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("index=['mail']", "unknown field `mail`; the fields are: email, team, age"),
        ("unique=('team', 'age')", "write unique=[('team', 'age')]"),
        ("index=['age', ('age',)]", "twice"),
        ("index=[()]", "1 to 8 different fields"),
        ("index=['age'])\ndef later(): users.by('aeg'", "has no index by('aeg'); its indexes are: by('age')"),
        ("formerly='old')\nold = Table('old', key=int, value=int", "two tables are named `old`"),
    ],
)
def test_mistakes_in_declarations_are_named(load: Load, options: str, message: str) -> None:
    with pytest.raises(DeclarationError, match=re.escape(message)):
        Host(load(USERS.format(options=options)))


def test_a_caught_duplicate_writes_nothing_and_is_no_lost_change(load: Load) -> None:
    host, change = filled(load), "user = users[2]; user.email = 'u1'"
    before, caught = dict(host._state.rows), "with suppress(DuplicateError): users[2] = user"
    with pytest.raises(DuplicateError) as raised:
        run(host, change, "users[2] = user")
    assert (raised.value.table, raised.value.fields, raised.value.key) == ("users", ("email",), 1)
    run(host, change, caught)
    run(host, change, caught, "user.email = 'u2'")
    assert host._state.rows == before
    with pytest.raises(CrashError, match="changed in place"):
        run(host, change, caught, "user.age = 1")


def test_a_table_works_during_a_build_and_timers_and_leases_wait_for_its_end(load: Load) -> None:
    host = filled(load, "", 150)
    run(host, "ctx.after(0, call(tally))", "ctx.attach(ctx.grant(0), 'late')")
    host.upgrade(load(USERS.format(options=OPTIONS)))
    assert run(host, "out = bool(users), len(list(users))") == "(True, 150)"
    assert [(build.done, build.visited) for build in host.index_builds] == [(False, 100)]
    with pytest.raises(IndexNotReadyError):
        run(host, "users.by('email').get('u1')")
    host.advance(0)
    assert [(entry.is_failed, entry.reason[:19]) for entry in host.outbox] == [(False, "refused with code 4")]
    host.advance(60)
    assert run(host, "out = users[0].age, users.by('email').get('late')[0]") == "(150, 1)"


def test_an_upgrade_of_many_tables_leaves_some_to_the_timer(load: Load) -> None:
    many = USERS + "many = [Table(f't{{n}}', key=U8, value=User, {options}) for n in range(7)]"
    host = Host(load(many.format(options="")))
    run(host, "for n in range(700): many[n % 7].insert(User(None, '', n))")
    host.upgrade(load(many.format(options="index=['age']")))
    assert [build.table for build in host.index_builds if not build.done] == ["t5", "t6"]
    host.migrate()
    assert run(host, "out = list(many[6].by('age').keys(699))") == "[100]"


def test_renames_keep_rows_and_waiting_timers_and_are_described(load: Load) -> None:
    first = load("""
        Item = make_dataclass("Item", [("nick_name", str | None)])
        items = Table("items", key=int, value=Item)

        @task
        def end(item: Item) -> None: ...

        @command
        def begin(ctx: Context) -> None:
            items.insert(Item("a"))
            ctx.after(1, call(end, Item("b")))
    """)
    second = load("""
        from typing import Annotated

        @dataclass
        class Lot:
            title: Annotated[str, formerly("nick_name")] | None
            tags: set[str] = field(default_factory=set)

        tables = [Table("lots", key=int, value=Lot, formerly="items")]

        @task(formerly="end")
        def close(lot: Annotated[Lot, formerly("item")], key: U8 = 7) -> None:
            tables[0][key] = lot

        @command
        def begin() -> None: ...
    """)
    host = Host(first)
    host.call(first.begin)
    host.upgrade(second)
    host.advance(1)
    assert host.rows(second.tables[0]) == {1: second.Lot("a"), 7: second.Lot("b")}
    title = {"name": "title", "type": {"option": "string"}, "formerly": ["nick-name"]}
    lot = {"record": [title, {"name": "tags", "type": {"set": "string"}, "default": []}]}
    described = json.loads(host.query(b'{"$tables":{}}'))
    assert described["tables"][0]["versions"] == [{"version": 1, "type": lot}]
    assert described["tasks"][0]["parameters"] == [
        {"name": "lot", "type": lot, "formerly": ["item"]},
        {"name": "key", "type": "u8", "default": 7},
    ]


def test_an_operator_keeps_the_order_of_dicts_and_runs_no_initializer(load: Load) -> None:
    module = load("""
        @dataclass
        class Queue:
            waiting: dict[int, bool]

            def __post_init__(self): raise ValueError

        queues = Table("queues", key=bool, value=Queue)

        @query
        def waiting() -> list[int]:
            return list(queues[True].waiting)
    """)
    host, value = Host(module), b'{"waiting":{"9":true,"1":true,"10":false}}'
    put = b'{"$put":{"table":"queues","rows":[[true,%b]]}}' % value
    with pytest.raises(RefusedError, match="use `statehouse table`"):
        host.apply(put)
    host.user = OPERATOR
    host.apply(put)
    assert host.call(module.waiting) == [9, 1, 10]
    assert host.query(b'{"$get":{"table":"queues","keys":[true,false]}}') == b'[{"ok":%b},null]' % value


def test_an_entry_that_is_too_long_names_its_long_part(load: Load) -> None:
    host = Host(load(USERS.format(options=OPTIONS).replace("key=U8", "key=str")))
    with pytest.raises(CrashError, match="shorten the row's key"):
        run(host, "users['k' * 70_000] = User(None, 'a', 1)")
    with pytest.raises(CrashError, match="shorten the fields"):
        run(host, "users['k'] = User(None, 'a' * 70_000, 1)")

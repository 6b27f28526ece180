"""Versions of tables, and the conversion of their rows."""

import json
import uuid
from dataclasses import dataclass
from types import ModuleType
from typing import Any

import pytest

from statehouse import U32, DeclarationError, RowError, Table, command, query
from statehouse.machine import Machine
from statehouse.testing import CrashError, FailedRow, Host, Migration, RefusedError


@dataclass
class AccountV1:
    euros: str


@dataclass
class AccountV2:
    cents: int


@dataclass
class Account:
    cents: int
    currency: str


def to_cents(former: AccountV1) -> AccountV2:
    return AccountV2(int(former.euros) * 100)


first = Table("accounts", key=U32, value=AccountV1)
second = first.with_version(2, AccountV2, to_cents)
third = second.with_version(3, Account, lambda former: Account(former.cents, "EUR"))
notes = Table("notes", key=str, value=str)


def machine(accounts: Table[int, Any], **more: object) -> ModuleType:
    @command
    def fill(start: U32, end: U32, euros: str) -> None:
        for key in range(start, end):
            first[key] = AccountV1(euros)

    @command
    def touch(key: U32) -> None:
        accounts[key] = accounts[key]

    @command
    def note(key: str, text: str) -> None:
        notes[key] = text

    @query
    def show(key: U32) -> str:
        return repr(accounts[key])

    module = ModuleType("machine")
    vars(module).update(accounts=accounts, fill=fill, touch=touch, note=note, show=show, **more)
    return module


def fill(host: Host, start: int, end: int, euros: str = "7") -> None:
    host.apply(json.dumps({"fill": {"start": start, "end": end, "euros": euros}}).encode())


def filled(count: int) -> Host:
    host = Host(machine(first))
    fill(host, 0, count)
    return host


def show(host: Host, key: int) -> object:
    return json.loads(host.query(b'{"show":{"key":%d}}' % key))


def stored(host: Host, key: int) -> bytes:
    return host._state.rows[b"accounts\0" + key.to_bytes(8)]


def test_reading_converts_and_writing_uses_the_present_version() -> None:
    host = filled(2)
    host.upgrade(machine(third))
    assert show(host, 0) == "Account(cents=700, currency='EUR')"
    assert stored(host, 0) == b'{"euros":"7"}'
    host.apply(b'{"touch":{"key":0}}')
    assert stored(host, 0) == b'v3:{"cents":"700","currency":"EUR"}'
    assert host.rows(third) == {0: Account(700, "EUR"), 1: Account(700, "EUR")}


def test_many_rows_are_converted_in_bounded_steps() -> None:
    host = filled(11_500)
    host.upgrade(machine(second))
    assert host.migrate(steps=2) == [Migration("accounts", 2, False, 200, 0, [])]
    assert host._state.rows[b"\0migrations"] == (
        b'{"timer":"3","tables":[{"table":"accounts","version":2,"done":false,"converted":200,'
        b'"failed":0,"failures":[],"cursor":"YWNjb3VudHMAAAAAAAAAAMc="}]}'
    )
    host.advance(0)
    assert json.loads(host.query(b'{"$migrations":{}}')) == [
        {"table": "accounts", "version": 2, "done": True, "converted": "11500", "failed": "0", "failures": []}
    ]
    assert {stored(host, key) for key in range(11_500)} == {b'v2:{"cents":"700"}'}
    host.upgrade(machine(second))
    assert host.outbox == []


def test_the_progress_of_release_0_3_is_taken_over_with_its_timer() -> None:
    host = filled(250)
    host.upgrade(machine(second))
    host.migrate(steps=2)
    del host._state.rows[b"\0migrations"]
    host._state.rows[b"\0$migrations"] = (
        b'{"timer":"3","tables":[{"migration":{"table":"accounts","version":2,"done":false,"converted":"200",'
        b'"failed":"0","failures":[]},"cursor":"YWNjb3VudHMAAAAAAAAAAMc="}]}'
    )
    host.upgrade(machine(second))
    assert [timer.id for timer in host.outbox] == [4]
    assert b"\0$migrations" not in host._state.rows
    assert host.migrate() == [Migration("accounts", 2, True, 250, 0, [])]


def test_a_random_conversion_is_read_only_after_it_has_been_stored() -> None:
    host = filled(1)
    host.upgrade(machine(first.with_version(2, str, lambda _: uuid.uuid4().hex)))
    with pytest.raises(CrashError, match="gives another value at each read"):
        show(host, 0)
    host.migrate()
    assert show(host, 0) == show(host, 0)


def test_a_step_is_bounded_in_bytes_and_each_table_is_converted() -> None:
    host = filled(1)
    for key, size in [("a", 10_000), ("b", 100_000), ("c", 3 << 19)]:
        host.apply(json.dumps({"note": {"key": key, "text": "x" * size}}).encode())
    host.upgrade(machine(second, notes=notes.with_version(2, str, lambda text: text * 3)))
    assert [each.converted for each in host.migrate(steps=3)] == [1, 1]
    too_large = FailedRow('"c"', "it grows to 4718597 bytes, and the limit is 4194304")
    assert host.migrate()[1] == Migration("notes", 2, True, 2, 1, [too_large])


def test_bad_rows_are_reported_and_retried_by_the_next_upgrade(capsys: pytest.CaptureFixture[str]) -> None:
    host = filled(300)
    fill(host, 5, 155, "seven")
    host._state.rows[b"accounts\0" + bytes(8)] = b"{}"
    host.upgrade(machine(second))
    with pytest.raises(CrashError, match=r"row 5 of the table `accounts`: the conversion .* 'seven'"):
        show(host, 5)
    [progress] = host.migrate()
    assert (progress.done, progress.converted, progress.failed, len(progress.failures)) == (
        True,
        149,
        151,
        100,
    )
    missing = "it does not fit version 1: euros: expected string, but the field is missing"
    assert progress.failures[0] == FailedRow("0", missing)
    assert capsys.readouterr().err.count("cannot convert the row") == 100

    host.upgrade(machine(first.with_version(2, AccountV2, lambda _: AccountV2(0))))
    assert host.migrate() == [Migration("accounts", 2, True, 299, 1, [FailedRow("0", missing)])]


def test_a_conversion_must_return_the_next_type() -> None:
    host = filled(1)
    wrong: Table[int, Any] = first.with_version(2, AccountV2, lambda former: former)
    host.upgrade(machine(wrong))
    with pytest.raises(RowError, match="the conversion to version 2 failed") as raised:
        host.rows(wrong)
    assert (raised.value.table, raised.value.key) == ("accounts", "0")


@pytest.mark.parametrize("former", [first, second])
def test_a_row_of_a_later_version_names_the_remedies(former: Table[int, Any]) -> None:
    host = filled(1)
    host.upgrade(machine(third))
    host.migrate()
    host.upgrade(machine(former))
    with pytest.raises(CrashError, match=r"row 0 .* has version 3.*upgrade again.*machine rollback --state"):
        show(host, 0)


def test_a_second_upgrade_replaces_the_chain_and_converts_two_versions() -> None:
    host = filled(250)
    host.upgrade(machine(second))
    host.migrate(steps=1)
    host.upgrade(machine(second))
    host.upgrade(machine(third))
    assert len(host.outbox) == 1
    assert (stored(host, 0)[:3], stored(host, 249)[:3]) == (b"v2:", b'{"e')
    assert host.migrate() == [Migration("accounts", 3, True, 250, 0, [])]
    assert {stored(host, key) for key in range(250)} == {b'v3:{"cents":"700","currency":"EUR"}'}


def test_the_conversion_resumes_after_a_module_that_refused_its_step() -> None:
    host = filled(250)
    host.upgrade(machine(second))
    host.migrate(steps=1)
    host.upgrade(machine(first))
    with pytest.raises(CrashError, match="unknown command"):
        host.migrate()
    fill(host, 0, 1)
    host.upgrade(machine(second))
    assert host.migrate() == [Migration("accounts", 2, True, 251, 0, [])]
    assert host.outbox == []


def test_only_a_timer_sends_a_step_and_the_interface_has_neither_function() -> None:
    host = Host(machine(second))
    assert (host.migrations, host.outbox) == ([Migration("accounts", 2, True, 0, 0, [])], [])
    with pytest.raises(RefusedError, match="unknown command"):
        host.apply(b'{"$migrate":{}}')
    assert "migrat" not in host.interface


def test_a_machine_without_versions_has_no_timer_and_no_reserved_row() -> None:
    host = filled(1)
    host.upgrade(machine(first))
    assert (host.outbox, len(host._state.rows), host.query(b'{"$migrations":{}}')) == ([], 1, b"[]")


def test_mistakes_in_declarations(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(DeclarationError, match="the next is 2, not 3"):
        first.with_version(3, AccountV2, to_cents)
    complete, incomplete = Machine(machine(third, second=second)), Machine(machine(second))
    monkeypatch.setattr("statehouse.machine.declared", [])
    monkeypatch.setattr("statehouse.machine.leaves", lambda _: [])
    monkeypatch.setattr("statehouse.machine.declared_tables", [first, second, third])
    complete.check_complete()
    with pytest.raises(
        DeclarationError, match="version 3 of the table `accounts` is not part of the machine"
    ):
        incomplete.check_complete()

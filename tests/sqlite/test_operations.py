"""Failures, limits, rights and backups."""

import contextlib
import itertools
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import STATEHOUSE, wait_for
from conftest import MEMORY_BYTES
from database import GUEST, NUMBERS, Database, SqlError

from statehouse.client import CallError


@contextlib.contextmanager
def writers(db, attempt, count=6):
    """Calls `attempt` with new numbers from several threads, so that commands share batches."""
    numbers, done = itertools.count(1), threading.Event()

    def write():
        while not done.is_set():
            attempt(next(numbers))

    with ThreadPoolExecutor(count) as pool:
        futures = [pool.submit(write) for _ in range(count)]

        def wait(description, condition):
            wait_for(description, lambda: condition() or any(future.done() for future in futures))

        try:
            yield wait
        finally:
            done.set()
        for future in futures:
            future.result()


def test_no_row_is_lost_through_kills_refusals_and_a_reseed(cluster, db, tmp_path):
    db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE); CREATE TABLE total AS SELECT 0 AS n")
    acknowledged = []

    def attempt(number):
        insert = f"INSERT INTO t VALUES ({number}, randomblob(300)); UPDATE total SET n = n + 1"
        if number % 4:
            db.execute(insert)
            acknowledged.append(number)
        else:
            with pytest.raises(SqlError, match="UNIQUE"):
                db.execute(f"{insert}; {insert}")

    def restart_leader():
        cluster.restart(cluster.leader(db.name))

    def reseed():
        follower = next(node.name for node in cluster.nodes if node.name != cluster.leader(db.name))
        db.run("machine", "reseed", db.name, "--node", follower)

    def save():
        assert db.file("save", tmp_path / "saved.sqlite")[0] == 0

    with writers(db, attempt) as wait:
        for step in [restart_leader, save, restart_leader, reseed, lambda: None]:
            goal = len(acknowledged) + 100
            wait("more rows are written", lambda goal=goal: len(acknowledged) > goal)
            step()
    assert db.query("SELECT id FROM t ORDER BY id") == [(number,) for number in sorted(acknowledged)]
    assert db.value("SELECT n FROM total") == len(acknowledged)
    db.check()
    with contextlib.closing(sqlite3.connect(tmp_path / "saved.sqlite")) as saved:
        assert saved.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        [(rows, total)] = saved.execute("SELECT count(*), (SELECT n FROM total) FROM t")
        assert 200 < rows == total < len(acknowledged)


def test_a_full_quota_undoes_only_the_commands_that_exceed_it(create, tmp_path):
    db = create("--set", "state_bytes_max=1MiB")
    db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
    acknowledged, undone = [], []

    def attempt(number):
        try:
            db.execute("INSERT INTO t VALUES (?, randomblob(?))", number, 10 if number % 2 else 2_000_000)
            acknowledged.append(number)
        except CallError as error:
            assert error.reason == "LIMIT_REACHED"
            undone.append(number)

    with writers(db, attempt) as wait:
        wait("commands are undone", lambda: len(undone) > 40)
    assert len(acknowledged) > 30 and all(number % 2 for number in acknowledged)
    assert db.query("SELECT id FROM t ORDER BY id") == [(number,) for number in sorted(acknowledged)]
    with pytest.raises(CallError, match="LIMIT_REACHED"):
        for _ in range(1000):
            db.execute("INSERT INTO t(a) VALUES (randomblob(3000))")
    db.check()
    assert db.file("save", tmp_path / "full.sqlite")[0] == 0
    db.execute("DELETE FROM t")
    db.execute("VACUUM")
    db.execute("INSERT INTO t(a) VALUES (randomblob(500000))")
    db.check()


def test_a_database_is_larger_than_the_memory(create, tmp_path):
    db, copy, saved = create(replicas=1), create(replicas=1), tmp_path / "large.sqlite"
    db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
    for _ in range(7):
        db.execute(f"{NUMBERS} INSERT INTO t(a) SELECT zeroblob(100000) || i FROM n", 100)
    assert int(db.ask("status", {})["bytes"]) > MEMORY_BYTES
    with pytest.raises(SqlError, match=r"^too-large: out of memory"):
        db.query("SELECT id, a FROM t ORDER BY a")
    with pytest.raises(SqlError, match=r"^too-large: out of memory"):
        db.execute("UPDATE t SET a = a || 'x'")
    total = "SELECT sum(CAST(substr(CAST(a AS BLOB), 100001) AS INTEGER)) FROM t"
    assert db.value(total) == 7 * 5050
    assert db.value("PRAGMA integrity_check") == "ok"
    # An unoptimized program needs a minute to transfer all of it.
    db.execute("DELETE FROM t WHERE id > 100")
    db.execute("VACUUM")
    assert db.file("save", saved)[0] == 0
    assert copy.file("load", saved)[0] == 0
    assert copy.value(total) == 5050


@pytest.mark.parametrize(
    ("setting", "value", "rows", "key"),
    [
        ("input_write_bytes", "64MiB", 2_200, "random() || printf('%.900c', 'x')"),
        ("input_fuel", "100000000000", 8_000, "printf('%.200c', 'x') || random()"),
    ],
)
def test_an_index_succeeds_after_its_limit_is_raised(cluster, create, setting, value, rows, key):
    db = create(replicas=1)
    db.execute("CREATE TABLE t(a)")
    for _ in range(8):
        db.execute(f"{NUMBERS} INSERT INTO t SELECT {key} FROM n", rows)
    with pytest.raises(CallError):
        db.execute("CREATE INDEX i ON t(a)")
    [leader] = [node for node in cluster.nodes if node.name == cluster.leader(db.name)]
    call = [STATEHOUSE, "--endpoints", leader.client, "--timeout", "120", "call", db.name, "execute"]
    error = subprocess.run([*call, "CREATE INDEX i ON t(a)"], capture_output=True, text=True).stderr
    assert setting in error
    assert db.value("SELECT count(*) FROM sqlite_schema") == 1
    db.run("machine", "set", db.name, f"{setting}={value}")
    db.execute("CREATE INDEX i ON t(a)")
    assert db.value("SELECT count(a) FROM t INDEXED BY i") == 8 * rows
    # As a command, because the check may need more fuel than a query has.
    assert db.execute("PRAGMA integrity_check")["rows"] == [[{"text": "ok"}]]


def test_a_backup_is_restored_and_upgraded(cluster, db, tmp_path):
    db.execute("CREATE TABLE t(a UNIQUE)")
    db.execute(f"{NUMBERS} INSERT INTO t SELECT random() FROM n", 5000)
    rows = db.query("SELECT * FROM t")
    db.run("backup", tmp_path / "backups", "--machine", db.name)
    db.execute("DROP TABLE t")
    db.run("restore", tmp_path / "backups", "--machine", db.name, "--as", "restored")
    db.run("machine", "upgrade", "restored", "--module", cluster.module)
    restored = Database(cluster.nodes, "restored")
    assert restored.query("SELECT * FROM t") == rows
    restored.execute("INSERT INTO t VALUES (1)")
    restored.check()
    db.run("machine", "create", "notes", "--module", GUEST.parent / "notes/notes.component.wasm")
    with pytest.raises(AssertionError, match="holds no database"):
        db.run("machine", "upgrade", "notes", "--module", cluster.module)


def test_a_user_with_the_right_to_query_cannot_write(cluster, db, tmp_path, monkeypatch):
    db.execute("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
    assert db.file("save", tmp_path / "t.sqlite")[0] == 0
    program = [STATEHOUSE, "--endpoints", db.nodes[0].client]
    db.run("role", "add", "readers")
    db.run("role", "grant", "readers", "query", "--machine", db.name)
    subprocess.run([*program, "user", "add", "ann", "--role", "readers"], input=b"ann's password", check=True)
    monkeypatch.setenv("STATEHOUSE_PASSWORD", "root's password")
    db.run("auth", "enable")
    root = db.run("login", "root").strip()
    try:
        monkeypatch.setenv("STATEHOUSE_PASSWORD", "ann's password")
        reader = Database(cluster.nodes, db.name, user="ann", password="ann's password")
        assert reader.query("SELECT * FROM t") == [(1,)]
        with pytest.raises(CallError, match="DENIED"):
            reader.execute("DELETE FROM t")
        with pytest.raises(SqlError, match="a query cannot write"):
            reader.query("DELETE FROM t")
        with pytest.raises(CallError, match='unknown query "execute"'):
            reader.ask("execute", {"sql": "DELETE FROM t"})
        code, output = db.file("load", tmp_path / "t.sqlite", "--replace", "--user", "ann")
        assert code == 1 and "has no role that grants this" in output
    finally:
        db.run("--token", root, "auth", "disable")
    assert db.query("SELECT * FROM t") == [(1,)]

"""Loading and saving database files."""

import base64
import contextlib
import sqlite3
from pathlib import Path

import apsw
import pytest
from cluster import wait_for
from database import Database, SqlError

MIB = 1 << 20


def make_file(path, pragmas="", rows=300):
    """Creates a database with free pages, and returns its open connection."""
    connection = sqlite3.connect(path, isolation_level=None)
    connection.executescript(f"""
        {pragmas}; PRAGMA synchronous = OFF; PRAGMA user_version = 7;
        CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT UNIQUE, data BLOB);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})
        INSERT INTO t SELECT i, 'näme 火 ' || i, randomblob(3000) FROM n;
        DELETE FROM t WHERE id % 3 = 0;
        CREATE VIRTUAL TABLE search USING fts5(name); INSERT INTO search SELECT name FROM t;
    """)
    return connection


def read_file(path, sql="SELECT * FROM t"):
    with contextlib.closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return connection.execute(sql).fetchall()


def upload(db, data):
    """Sends a file without the tool, and returns the lease of the unfinished load."""
    lease = grant(db)
    try:
        db.command("load-begin", {"lease": lease, "bytes": len(data)})
        for offset in range(0, len(data), MIB):
            part = base64.b64encode(data[offset : offset + MIB]).decode()
            db.command("load-write", {"lease": lease, "offset": offset, "data": part})
    except SqlError:
        revoke(db, lease)
        raise
    return lease


def grant(db):
    return db.run("lease", "grant", "--machine", db.name, "--ttl", "1h").strip()


def begin_save(db):
    lease = grant(db)
    return {"lease": lease, "bytes": db.command("save-begin", {"lease": lease})}


def revoke(db, lease):
    db.run("lease", "revoke", "--machine", db.name, lease)


def download(db, save, path):
    offsets = range(0, int(save["bytes"]), MIB)
    parts = [db.ask("save-read", {"lease": save["lease"], "offset": offset}) for offset in offsets]
    path.write_bytes(b"".join(map(base64.b64decode, parts)))


@pytest.mark.parametrize(
    "pragmas",
    [
        "PRAGMA page_size = 512",
        "PRAGMA page_size = 65536",
        "PRAGMA encoding = 'UTF-16le'",
        "PRAGMA encoding = 'UTF-16be'; PRAGMA auto_vacuum = FULL",
        "PRAGMA auto_vacuum = INCREMENTAL",
        "PRAGMA journal_mode = WAL",
    ],
)
def test_a_file_is_loaded_changed_and_saved(db, tmp_path, pragmas):
    source, saved = tmp_path / "a b?#.sqlite", tmp_path / "saved.sqlite"
    make_file(source, pragmas).close()
    assert db.file("load", source)[0] == 0
    assert list(tmp_path.iterdir()) == [source]
    assert db.query("SELECT * FROM t") == read_file(source)
    assert db.value("PRAGMA user_version") == 7
    assert db.value("SELECT name FROM search('20')") == "näme 火 20"
    db.execute("DELETE FROM t WHERE id > 100; INSERT INTO t(name) VALUES ('neü'); PRAGMA incremental_vacuum")
    db.check()
    assert db.file("save", saved)[0] == 0
    assert read_file(saved) == db.query("SELECT * FROM t")
    before = int(db.ask("status", {})["bytes"])
    db.execute("VACUUM")
    assert int(db.ask("status", {})["bytes"]) <= before
    assert read_file(saved) == db.query("SELECT * FROM t")
    db.check()


def test_a_load_includes_the_log_of_an_open_file(db, tmp_path):
    source = tmp_path / "open.sqlite"
    with contextlib.closing(make_file(source, "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0")):
        assert source.stat().st_size == 4096
        assert db.file("load", source)[0] == 0
    assert db.value("SELECT count(*) FROM t") == 200


def test_bad_files_are_refused_and_change_nothing(db, tmp_path):
    source, bad = tmp_path / "good.sqlite", tmp_path / "bad.sqlite"
    make_file(source).close()
    good = source.read_bytes()
    old = apsw.Connection(str(tmp_path / "fts4.sqlite"))
    old.execute("CREATE VIRTUAL TABLE f USING fts4(a)")
    old.close()
    db.execute("CREATE TABLE kept(a)")
    # The content, the tool's message, and that of the machine to a client without the tool.
    for data, of_tool, of_machine in [
        (b"", "it is empty", "has 0 bytes"),
        (bytes(range(256)) * 16, "no SQLite database", "no SQLite database"),
        (good[:50], "truncated", "has 50 bytes"),
        (good[:-10], "truncated", "truncated"),
        (good[:-4096], "malformed", "truncated"),
        (good[:16] + b"\x03\x00" + good[18:], "damaged|not a database", "page size is 768"),
        (good[:4096] + bytes(4096) + good[8192:], "damaged|malformed", "damaged|malformed"),
        (good.replace(b"CREATE TABLE t(", b"CREATE TABEL t("), "malformed", "malformed database schema"),
        ((tmp_path / "fts4.sqlite").read_bytes(), "no such module: fts4", "no such module: fts4"),
    ]:
        bad.write_bytes(data)
        code, output = db.file("load", bad, "--replace")
        assert code == 1 and any(word in output for word in of_tool.split("|")), output
        with pytest.raises(SqlError, match=f"^bad-file: .*({of_machine})"):
            lease = upload(db, data)
            try:
                db.command("load-finish", {"lease": lease})
            finally:
                revoke(db, lease)
    assert "add --replace" in db.file("load", source)[1]
    assert "add --replace" in db.file("save", source)[1]
    assert "No such file" in db.file("load", tmp_path / "missing", "--replace")[1]
    assert db.query("SELECT name FROM sqlite_schema") == [("kept",)]
    assert source.read_bytes() == good and db.ask("status", {})["transfers"] == []


@pytest.mark.parametrize(
    ("schema", "problem"),
    [
        ("CREATE TABLE t(x, y AS (own(x)))", "table t: unknown function: own"),
        ("CREATE TABLE t(x, y AS (own(x)) STORED)", "table t: unknown function: own"),
        ("CREATE TABLE t(x DEFAULT (own(1)))", "table t: unknown function: own"),
        ("CREATE TABLE t(x CHECK (own(x)))", "table t: unknown function: own"),
        ("CREATE TABLE t(x); CREATE INDEX i ON t(own(x))", "table t: unknown function: own"),
        ('CREATE TABLE t("a""b" COLLATE LOCALIZED)', "table t: no such collation sequence: LOCALIZED"),
        ("CREATE TABLE t(x); CREATE INDEX i ON t(x COLLATE LOCALIZED)", "table t: no such collation"),
        ("CREATE VIEW v AS SELECT own(1)", "view v: no such function: own"),
        ("CREATE VIEW v AS SELECT * FROM generate_series(1, 2)", "view v: no such table"),
        ("CREATE VIRTUAL TABLE t USING fts5(x, tokenize = own)", "table t: no such tokenizer: own"),
        *[
            (
                f"CREATE TABLE t(x); CREATE TRIGGER r AFTER {change} ON t BEGIN SELECT own(1); END",
                "table t: no such function: own",
            )
            for change in ["INSERT", "UPDATE OF x", "DELETE"]
        ],
    ],
)
def test_a_schema_that_needs_missing_features_is_loaded_only_by_force(
    db: Database, tmp_path: Path, schema: str, problem: str
) -> None:
    source = tmp_path / "source.sqlite"
    with contextlib.closing(apsw.Connection(str(source))) as native:
        native.create_scalar_function("own", lambda value: value, deterministic=True)
        native.create_collation("LOCALIZED", lambda *_: 0)
        native.register_fts5_tokenizer("own", lambda *_: lambda *_: [])
        native.execute(f"{schema}; CREATE TABLE plain AS SELECT 2")
    db.execute("CREATE TABLE plain AS SELECT 1")
    code, output = db.file("load", source, "--replace", "--skip-check")
    assert code == 1 and problem in output and "--force" in output, output
    assert db.value("SELECT * FROM plain") == 1
    code, output = db.file("load", source, "--replace", "--skip-check", "--force")
    assert code == 0 and f"warning: {problem}" in output, output
    assert db.value("SELECT * FROM plain") == 2


def test_a_load_takes_effect_at_once_and_leaves_no_garbage(create, tmp_path):
    db, source = create("--init", '{"events":["*"]}'), tmp_path / "source.sqlite"
    make_file(source, "PRAGMA journal_mode = WAL", rows=3000).close()
    db.execute("CREATE TABLE old(a)")
    empty, abandoned = db.stored_bytes(), upload(db, source.read_bytes())
    with pytest.raises(SqlError, match="another load is in progress"):
        db.command("load-begin", {"lease": grant(db), "bytes": 4096})
    with pytest.raises(SqlError, match="has a transfer already"):
        db.command("save-begin", {"lease": abandoned})
    with pytest.raises(SqlError, match="has no lease 5"):
        db.command("save-begin", {"lease": 5})
    with pytest.raises(SqlError, match="the next one is"):
        db.command("load-write", {"lease": abandoned, "offset": 0, "data": ""})
    revoke(db, abandoned)
    wait_for("the abandoned pages are deleted", lambda: db.stored_bytes() < 2 * empty)
    with pytest.raises(SqlError, match="may have expired"):
        db.command("load-finish", {"lease": abandoned})
    lease = upload(db, source.read_bytes())
    db.execute("INSERT INTO old VALUES (1)")
    assert db.query("SELECT name FROM sqlite_schema") == [("old",)]
    db.command("load-finish", {"lease": lease})
    assert db.value("SELECT count(*) FROM t") == 2000
    db.execute("DELETE FROM t WHERE id = 1")
    assert [key for key, _ in db.events()] == ["schema-changed", "old", "loaded", "t"]
    db.check()


def test_saves_keep_their_state_through_writes_a_vacuum_and_a_load(db, tmp_path):
    source, saved = tmp_path / "source.sqlite", tmp_path / "saved.sqlite"
    make_file(source, rows=600).close()
    assert db.file("load", source)[0] == 0
    saves = []
    for sql in [
        "UPDATE t SET data = randomblob(5000) WHERE id % 2",
        "DELETE FROM t WHERE id > 99",
        "VACUUM",
        "",
    ]:
        saves.append((begin_save(db), db.query("SELECT * FROM t")))
        if sql:
            db.execute(sql)
    with pytest.raises(SqlError, match="4 saves are in progress"):
        begin_save(db)
    make_file(tmp_path / "small.sqlite", "PRAGMA page_size = 1024", rows=2).close()
    assert db.file("load", tmp_path / "small.sqlite", "--replace")[0] == 0
    for save, rows in saves:
        download(db, save, saved)
        assert read_file(saved) == rows
        revoke(db, save["lease"])
    wait_for("the kept pages are deleted", lambda: db.stored_bytes() < 100_000)
    assert db.value("SELECT count(*) FROM t") == 2
    db.check()

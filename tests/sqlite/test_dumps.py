"""Loading dumps and other files of SQL."""

import gzip
from pathlib import Path

import pytest
from database import Database, SqlError

DUMP = Path(__file__).with_name("dump.sql").read_text("utf-8")


@pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")]
)
def test_a_dump_with_fts5_is_loaded(db: Database, tmp_path: Path, encoding: str, newline: str) -> None:
    source = tmp_path / "dump.sql"
    source.write_text(DUMP, encoding, newline=newline)
    code, output = db.file("load", source)
    assert code == 0 and "warning" not in output, output
    assert db.value("SELECT name FROM artist") == "Motörhead"
    assert db.execute("INSERT INTO album VALUES (NULL, 1, 'loud')")["last-insert-rowid"] == "6"
    assert db.query("SELECT * FROM search('loud')") == [("it's;\n-- loud",), ("loud",)]
    db.check()


def test_a_dump_without_virtual_tables_also_runs_as_a_command(db: Database) -> None:
    with pytest.raises(SqlError, match="sqlite-file load"):
        db.execute(DUMP)
    lines = [line for line in DUMP.splitlines() if "writable_schema" not in line and "VIRTUAL" not in line]
    db.execute("\n".join(lines))
    assert db.query("SELECT album.id, name FROM album, artist") == [(5, "Motörhead")]


def test_a_file_of_sql_may_be_larger_than_a_command(db: Database, tmp_path: Path) -> None:
    source, long = tmp_path / "large.sql", "a;\r\n" * 600_000
    source.write_text(
        f"CREATE TABLE t(a); /* ; */ INSERT INTO t VALUES ('{long}');; VACUUM;"
        "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); CREATE VIEW stale AS SELECT * FROM dropped;"
        r"INSERT INTO t VALUES (unistr('a\u000a\\u000a')) -- no semicolon"
    )
    code, output = db.file("load", source)
    assert code == 0, output
    assert db.query("SELECT * FROM t") == [(long,), ("a\n\\u000a",)]


def test_broken_foreign_keys_load_with_a_warning(db: Database, tmp_path: Path) -> None:
    source = tmp_path / "orphans.sql"
    for key, warning in [("PRIMARY KEY", "rows of c have no parent in p"), ("", "foreign key mismatch")]:
        source.write_text(f"CREATE TABLE p(a {key}); CREATE TABLE c(a REFERENCES p); INSERT INTO c SELECT 1")
        code, output = db.file("load", source, "--replace")
        assert code == 0 and f"warning: {warning}" in output, output


def test_bad_sql_is_refused_with_its_line_and_changes_nothing(db: Database, tmp_path: Path) -> None:
    source, start = tmp_path / "bad.sql", b"CREATE TABLE t(\r\na);\r\n-- it's;\r\n"
    db.execute("CREATE TABLE kept(a)")
    for data, message in [
        (start + b"INSERT INTO\nu VALUES (1);", "bad.sql:4: no such table: u"),
        (start + b"INSERT INTO t VALUES ('cut;", "bad.sql:4: unrecognized token"),
        (start + b"BEGIN; INSERT INTO t VALUES (1);", "BEGIN has no COMMIT"),
        (start + b"BEGIN; ROLLBACK; -- due to errors", "bad.sql:4: ROLLBACK would discard"),
        (start + b".mode csv\n", "bad.sql:4: .mode is a command of sqlite3"),
        (start + f"ATTACH '{tmp_path}/other' AS other".encode(), "bad.sql:4: a machine has one database"),
        (start + f"VACUUM INTO '{tmp_path}/other'".encode(), "bad.sql:4: a machine has one database"),
        (start + b"INSERT INTO t VALUES ('\xe4');", "line 4 is not text in UTF-8"),
        (DUMP.encode("utf-16")[:-1], "truncated"),
        (DUMP.encode("utf-16-le"), "byte-order mark"),
        (gzip.compress(start), "compressed"),
        (b"-- nothing\n", "creates no tables"),
    ]:
        source.write_bytes(data)
        code, output = db.file("load", source, "--replace")
        assert code == 1 and message in output and "Traceback" not in output, output
    assert db.query("SELECT name FROM sqlite_schema") == [("kept",)]
    assert list(tmp_path.iterdir()) == [source]

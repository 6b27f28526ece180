"""Scripts that change the schema: BEGIN and COMMIT, and foreign keys."""

import pytest
from database import GUEST, Database, SqlError, rows_of

REBUILD = """
    CREATE TABLE new(id INTEGER PRIMARY KEY, added); INSERT INTO new(id) SELECT id FROM users;
    DROP TABLE users; ALTER TABLE new RENAME TO users;
"""


def add_tables(db: Database, action: str = "CASCADE") -> None:
    db.execute(f"""
        CREATE TABLE users(id INTEGER PRIMARY KEY, name, credit); INSERT INTO users VALUES (1, 'ann', 0);
        CREATE TABLE posts(author REFERENCES users ON DELETE {action}); INSERT INTO posts VALUES (1)
    """)


def test_a_parent_is_rebuilt_without_foreign_keys(db: Database) -> None:
    add_tables(db)
    manual = (GUEST.parents[1] / "docs/sqlite.md").read_text().split("```sql")[1].split("```")[0]
    for statements in [
        [manual],
        [f"PRAGMA foreign_keys=OFF; BEGIN; {REBUILD} COMMIT; PRAGMA foreign_keys=ON"],
        ["BEGIN IMMEDIATE", "PRAGMA foreign_keys = 0", REBUILD, "END"],
    ]:
        db.transaction(*statements)
        assert db.query("SELECT * FROM posts") == [(1,)]
    db.execute("DELETE FROM users")
    assert db.query("SELECT * FROM posts") == []
    db.check()


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT"])
def test_dropping_a_parent_does_not_change_its_children(db: Database, action: str) -> None:
    add_tables(db, action)
    copy_child = "CREATE TABLE copy AS SELECT * FROM posts; DROP TABLE posts"
    for sql in [
        REBUILD,
        f"PRAGMA defer_foreign_keys = ON; {REBUILD}",
        "DROP TABLE users",
        f"DROP TABLE users; {copy_child}",
    ]:
        with pytest.raises(SqlError, match=r"^constraint: DROP TABLE users .* of posts .*foreign_keys = OFF"):
            db.execute(sql)
        assert db.query("SELECT * FROM posts") == [(1,)]


def test_drops_that_lose_no_other_rows_work(db: Database) -> None:
    for statements in [
        ["DROP TABLE users; DROP TABLE IF EXISTS missing; DROP TABLE posts"],
        ["DELETE FROM users; DROP TABLE users", "DROP TABLE posts"],
        [
            "ALTER TABLE users ADD boss REFERENCES users ON DELETE CASCADE; UPDATE users SET boss = 1",
            "DROP TABLE posts",
            "DROP TABLE users",
        ],
    ]:
        add_tables(db)
        for sql in statements:
            db.execute(sql)
        assert db.query("SELECT * FROM sqlite_schema") == []


def test_foreign_keys_are_checked_at_the_end_of_the_command(db: Database) -> None:
    add_tables(db)
    orphan = "INSERT INTO posts VALUES (7)"
    for sql in [
        f"PRAGMA foreign_keys = OFF; {orphan}",
        f"PRAGMA foreign_keys = OFF; {orphan}; PRAGMA foreign_keys = ON",
        f"PRAGMA defer_foreign_keys = ON; {orphan}; PRAGMA defer_foreign_keys = OFF",
    ]:
        with pytest.raises(SqlError, match=r"^constraint: .*row 2 of posts has no parent in users"):
            db.execute(sql)
    with pytest.raises(SqlError, match="lasts for one command"):
        db.execute("PRAGMA foreign_keys = OFF")
    with pytest.raises(SqlError, match="takes ON or OFF, not onn"):
        db.execute("PRAGMA foreign_keys = onn; SELECT 1")
    db.execute("PRAGMA foreign_keys = ON")
    db.execute(f"PRAGMA foreign_keys = OFF; {orphan}; INSERT INTO users(id) VALUES (7)")
    db.command("configure", {"foreign-keys": False})
    db.execute("PRAGMA foreign_keys = OFF; DELETE FROM users WHERE id = 7; PRAGMA foreign_keys = ON")
    db.execute("PRAGMA foreign_keys = ON; DELETE FROM users")
    assert db.query("SELECT * FROM posts") == [(7,)]


def test_begin_and_commit_do_not_divide_a_command(db: Database) -> None:
    db.execute("CREATE TABLE t(a)")
    insert = "BEGIN; INSERT INTO t VALUES (1) RETURNING a;"
    for rest, message in [
        ("", "has no COMMIT"),
        ("BEGIN", "another BEGIN"),
        ("ROLLBACK", "needs a savepoint"),
        ("COMMIT; COMMIT", "has no BEGIN"),
        ("COMMIT; SELECT missing", "no such column"),
    ]:
        with pytest.raises(SqlError, match=message):
            db.execute(insert + rest)
    with pytest.raises(SqlError, match="query-many"):
        db.query("BEGIN; SELECT * FROM t")
    assert rows_of(db.execute(insert + "COMMIT")) == db.query("SELECT * FROM t") == [(1,)]

"""Values, parameters, transactions, refusals and events."""

import json
import time
from collections.abc import Callable

import pytest
from database import COMPONENT, GUEST, NUMBERS, Database, SqlError, encode, rows_of, statement


def test_the_committed_interface_is_current(db):
    described = db.client.query(b'{"$describe":{}}').decode()
    assert described == (GUEST / "interface.wit").read_text(), f"write this to interface.wit:\n{described}"


def test_values_of_all_types_return_unchanged(db):
    values = [
        None,
        0,
        -(2**63),
        2**63 - 1,
        2.0,
        5e-324,
        float("-inf"),
        "",
        "a\0b\n火🙂",
        b"",
        bytes(range(256)),
    ]
    db.execute("CREATE TABLE t(a)")
    outcome = db.command(
        "execute-many", {"sql": "INSERT INTO t VALUES (?)", "params": [[encode(v)] for v in values]}
    )
    assert outcome == {"columns": [], "rows": [], "changes": "11", "last-insert-rowid": "11"}
    assert repr([value for (value,) in db.query("SELECT a FROM t")]) == repr(values)
    invalid = {"invalid-text": "/w=="}
    assert db.query("SELECT CAST(x'ff' AS TEXT), typeof(?1), hex(?1)", invalid) == [(invalid, "text", "FF")]


def test_parameters_by_position_and_name(db):
    assert db.query("SELECT ?2, ?1, ?2", 1, 2) == [(2, 1, 2)]
    assert db.query("SELECT :a, @b, $c, :a, ?", 4, **{"a": 1, "@b": None, "c": 3}) == [(1, None, 3, 1, 4)]
    assert db.query("SELECT ?, ';' ; -- comment", 1) == [(1, ";")]
    for params, named, message in [
        ([1], {}, r"parameter 2 of 2 \(:b\) has no value"),
        ([1, 2, 3], {}, "3 given, 2 expected"),
        ([1, 2], {"c": 3}, 'no parameter for the name "c"'),
    ]:
        with pytest.raises(SqlError, match=f"^parameters: .*{message}"):
            db.query("SELECT :a, :b", *params, **named)
    with pytest.raises(SqlError, match="must be one statement"):
        db.execute("SELECT ?; SELECT ?", 1)


def test_numbered_parameters_are_bound_by_their_numbers(db: Database) -> None:
    db.execute("CREATE TABLE a(id, n); INSERT INTO a VALUES (1, 0), (2, 0), (3, 0)")
    update = "UPDATE a SET n = $2 WHERE id = $1"
    db.execute(update, 1, 2)
    db.command("execute-many", {"sql": update, "params": [[encode(3), encode(1)]]})
    assert db.query("SELECT * FROM a") == [(1, 2), (2, 0), (3, 1)]
    for columns in ["$2, $1, $2", ":2, :1, :2", "@1, @0, @1", "$2::int, $1, $2", "$10, $9, $10"]:
        assert db.query(f"SELECT {columns}", 1, 2) == [(2, 1, 2)]
    assert db.query("SELECT :a, $2, $1", 1, 2, a=3) == [(3, 2, 1)]
    assert db.query("SELECT $2, $1", **{"1": 1, "$2": 2}) == [(2, 1)]
    assert db.query("SELECT $1, ?", 1, 2) == [(1, 2)]
    for columns, message in [
        ("$2, ?", "ambiguous"),
        ("$3, $2, $1", r"\$3\) has no value"),
        ("$2", "2 given"),
    ]:
        with pytest.raises(SqlError, match=f"^parameters: .*{message}"):
            db.query(f"SELECT {columns}", 1, 2)


def test_an_error_in_a_script_has_its_position_line_and_column(db: Database) -> None:
    start = (
        "\ufeffCREATE TABLE t(a UNIQUE, [b;'], `c;`, \"d;\");; -- it's;\r\n"
        "CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT 1 - 1; /* ; ' */ SELECT 4 / 2; END;\r\n"
        "INSERT INTO t(a) VALUES ('x;''\n');\r\n"
        "/* 火 */ "
    )
    for sql, expected in [
        (start + "SELECT 1,\n '火' FORM t; SELECT 2", ["sql", 3, 6, 11]),
        (start + "SELECT * FROM missing", ["sql", 3, 5, 9]),
        (start + "INSERT INTO t\nSELECT * FROM t;", ["constraint", 3, 5, 9]),
        (start + "PRAGMA journal_mode = WAL;", ["not-allowed", 3, 5, 9]),
        ("\ufeffSELEC 1; SELECT 2", ["sql", 0, 1, 1]),
        ("\n SELECT 1,\n  missing ;\n", ["sql", None, 3, 3]),
    ]:
        with pytest.raises(SqlError) as raised:
            db.execute(sql)
        assert [raised.value.failure.get(key) for key in ["kind", "position", "line", "column"]] == expected


def test_a_failing_command_changes_nothing(db):
    db.execute("CREATE TABLE t(a UNIQUE); CREATE TABLE u(a REFERENCES t(a) DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(SqlError) as raised:
        db.transaction(
            "INSERT INTO t VALUES (1)", "CREATE TABLE v(a)", "INSERT OR FAIL INTO t VALUES (2), (1)"
        )
    message = "UNIQUE constraint failed: t.a"
    assert raised.value.failure == {"kind": "constraint", "message": message, "code": 2067, "position": 2}
    with pytest.raises(SqlError, match="FOREIGN KEY"):
        db.execute("INSERT INTO t VALUES (1); INSERT INTO u VALUES (2)")
    assert db.query("SELECT count(*), (SELECT count(*) FROM sqlite_schema) FROM t") == [(0, 3)]
    db.command("configure", {"foreign-keys": False})
    assert db.execute("INSERT INTO u VALUES (2)")["changes"] == "1"
    db.check()


def test_scripts_as_editors_save_them(db):
    inserts = "".join(f"INSERT INTO t VALUES ({number});\r\n" for number in range(10_000))
    outcome = db.execute(
        f"\ufeffCREATE TABLE t(a);\r\n{inserts}SELECT 1; SELECT count(*) AS n FROM t;\r\n-- end"
    )
    assert (outcome["changes"], outcome["columns"], rows_of(outcome)) == ("10000", ["n"], [(10_000,)])
    for sql, message in [
        ("", "no statement"),
        ("; -- a;", "no statement"),
        ("SELECT 1\0; DROP TABLE t", "NUL"),
    ]:
        with pytest.raises(SqlError, match=message):
            db.execute(sql)


def test_a_command_sees_nothing_of_earlier_ones_in_the_connection(db):
    db.execute("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
    counters = "SELECT changes(), total_changes(), last_insert_rowid()"
    outcomes = db.transaction(
        counters, "INSERT INTO t VALUES (1), (2)", "DELETE FROM t WHERE a = 2", counters
    )
    assert [rows_of(outcomes[0]), rows_of(outcomes[3])] == [[(0, 0, 0)], [(1, 3, 3)]]
    assert rows_of(db.execute("CREATE TEMP TABLE x AS SELECT 5; SELECT * FROM x")) == [(5,)]
    with pytest.raises(SqlError, match="no such table"):
        db.execute("SELECT * FROM x")


def test_statements_that_would_outlive_their_command_are_refused(db):
    db.execute("CREATE TABLE t(a)")
    for sql in ["BEGIN", "COMMIT", "COMMIT;", "INSERT INTO t VALUES (1); END", "ROLLBACK", "ATTACH 'x' AS x"]:
        with pytest.raises(SqlError, match=r"^not-allowed"):
            db.execute(sql)
    for pragma in ["journal_mode = WAL", "foreign_keys = OFF", "writable_schema = ON", "PAGE_SIZE = 512"]:
        with pytest.raises(SqlError, match=r"^not-allowed: PRAGMA"):
            db.execute(f"PRAGMA {pragma}")
    with pytest.raises(SqlError, match="VACUUM alone"):
        db.execute("VACUUM INTO 'copy'")
    assert db.query("SELECT name FROM pragma_table_info('t')") == [("a",)]
    assert db.value("SELECT count(*) FROM t") == 0


def test_a_query_cannot_write(db):
    db.execute("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
    for sql in [
        "INSERT INTO t VALUES (2) RETURNING a",
        "SELECT 1; DELETE FROM t",
        "WITH x AS (SELECT 1) UPDATE t SET a = 3",
        "CREATE TEMP TABLE t(a)",
        "PRAGMA user_version = 1",
        "SAVEPOINT s",
        "ANALYZE",
        "VACUUM",
    ]:
        with pytest.raises(SqlError, match="a query cannot write"):
            db.query(sql)
    both = db.ask(
        "query-many", {"statements": [statement("SELECT * FROM t"), statement("PRAGMA user_version")]}
    )
    assert [rows_of(answer) for answer in both] == [[(1,)], [(0,)]]


def test_queries_follow_changes_of_rows_and_schema(db):
    db.execute("CREATE TABLE t(a); INSERT INTO t VALUES (0)")
    for number in range(1, 6):
        db.execute("UPDATE t SET a = ?", number)
        assert db.query("SELECT * FROM t") == [(number, *[7] * (number - 1))]
        db.execute(f"ALTER TABLE t ADD c{number} DEFAULT 7")
        assert db.query("SELECT * FROM t") == [(number, *[7] * number)]


def test_warm_instances_of_queries_check_their_caches(create: Callable[..., Database]) -> None:
    assert b"statehouse:checks-caches" in COMPONENT.read_bytes()
    db = create(replicas=1)
    db.execute("""
        CREATE TABLE t AS SELECT 0 AS a;
        CREATE VIRTUAL TABLE search USING fts5(a); CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)
    """)
    for number in range(1, 60):
        db.execute(f"""
            UPDATE t SET a = {number}; PRAGMA user_version = {number};
            INSERT INTO search VALUES ('word'); INSERT INTO boxes VALUES (NULL, 1, 2)
        """)
        for sql in [
            "SELECT a FROM t",
            "PRAGMA user_version",
            "SELECT count(*) FROM search('word')",
            "SELECT count(*) FROM boxes WHERE low > 0",
        ]:
            assert db.value(sql) == number
    for pragma, other in [("foreign_keys", 0), ("defer_foreign_keys", 1)]:
        for form in ["PRAGMA {} = {}", "EXPLAIN PRAGMA {} = {}", "PRAGMA {} = {} nonsense"]:
            with pytest.raises(SqlError):
                db.query(form.format(pragma, other))
            assert db.value(f"PRAGMA {pragma}") != other
    for sql in ["PRAGMA data_version", "SELECT * FROM pragma_data_version"] * 2:
        with pytest.raises(SqlError, match="watch events instead"):
            db.query(sql)


def test_replicas_agree_on_time_and_random_numbers(db):
    db.execute("CREATE TABLE t(a DEFAULT (random()), b DEFAULT (unixepoch('subsec')))")
    begun = time.time()
    for _ in range(10):
        db.execute("INSERT INTO t DEFAULT VALUES")
    rows = db.query("SELECT * FROM t")
    assert len({a for a, _ in rows}) == 10 and all(begun - 1 < b < time.time() + 1 for _, b in rows)
    for node in db.nodes:
        options = {"consistency": "local", "min_index": db.client.last_index}
        assert (
            rows_of(Database([node], db.name).ask("query", statement("SELECT * FROM t"), **options)) == rows
        )
    assert db.value("SELECT datetime(0, 'unixepoch', 'localtime')") == "1970-01-01 00:00:00"


def test_large_answers_are_refused_with_a_remedy(db):
    db.execute("CREATE TABLE t(a)")
    many = f"{NUMBERS} SELECT hex(zeroblob(500)) FROM n"
    assert len(db.query(many, 4000)) == 4000
    for send in [
        lambda: db.query(many, 4200),
        lambda: db.ask("show", statement(many, 4200)),
        lambda: db.query("SELECT zeroblob(3200000)"),
        lambda: db.query("SELECT zeroblob(30000000)"),
        lambda: db.transaction("INSERT INTO t VALUES (1)", statement(many, 3000), statement(many, 3000)),
    ]:
        with pytest.raises(SqlError, match=r"^too-large: the answer exceeds 4 MiB.*LIMIT"):
            send()
    with pytest.raises(SqlError, match=r"^sql: no such column: .*\.\.\.$"):
        db.query(f"SELECT [{chr(1) * 5000}]")
    assert db.value("SELECT count(*) FROM t") == 0


def test_nesting_up_to_the_limits_of_sqlite_fits_the_stack(db):
    assert db.value("SELECT " + "+".join(["1"] * 999)) == 999
    assert db.value("SELECT " + "abs(" * 400 + "1" + ")" * 400) == 1
    assert db.value("SELECT " + "(SELECT " * 30 + "1" + ")" * 30) == 1
    assert db.value("SELECT length(json(?))", "[" * 999 + "]" * 999) == 1998
    assert len(db.query(" UNION ".join(f"SELECT {number}" for number in range(499)))) == 499
    with pytest.raises(SqlError, match="too large"):
        db.value("SELECT " + "+".join(["1"] * 5000))


def summary(events):
    """Each event as its case, with the old and new values of a row."""

    def brief(event):
        if isinstance(event, str):
            return event
        [(case, change)] = event.items()
        rows = [change[side]["values"].values() for side in ["old", "new"] if side in change]
        return (case, change["table"], *rows_of({"rows": rows}))

    return [brief(event) for _, event in events]


def test_events_follow_the_schema_and_omit_rollbacks(create):
    db = create("--init", json.dumps({"events": ["T", "search", "last_event"]}))
    db.execute("CREATE TABLE t(a PRIMARY KEY) WITHOUT ROWID; CREATE TABLE other(a); INSERT INTO t VALUES (1)")
    db.execute("CREATE VIRTUAL TABLE search USING fts5(a); INSERT INTO search VALUES ('a')")
    assert db.ask("status", {})["emitting"] == ["t"]
    db.execute("INSERT INTO other VALUES (1); CREATE TEMP TABLE t(a); INSERT INTO t VALUES (9)")
    with pytest.raises(SqlError):
        db.execute("INSERT INTO t VALUES (2); INSERT INTO t VALUES (1)")
    db.execute(
        "SAVEPOINT s; ALTER TABLE t ADD x; INSERT INTO t VALUES (3, 3); ROLLBACK TO s; UPDATE t SET a = 4"
    )
    db.execute("ALTER TABLE t ADD b DEFAULT 5; REPLACE INTO t VALUES (4, 6)")
    db.execute("DELETE FROM t")
    assert summary(db.events()) == [
        "schema-changed",
        ("inserted", "t", (1,)),
        "schema-changed",
        ("updated", "t", (1,), (4,)),
        "schema-changed",
        ("deleted", "t", (4, 5)),
        ("inserted", "t", (4, 6)),
        ("deleted", "t", (4, 6)),
    ]


def test_a_repeated_statement_that_first_did_nothing_changes_the_schema(create):
    db, drop = create("--init", '{"events":["*"]}'), "DROP TABLE IF EXISTS t"
    db.transaction(drop, "CREATE TABLE t(a)", "INSERT INTO t VALUES (1)", drop)
    assert db.ask("status", {})["emitting"] == []
    assert summary(db.events()) == ["schema-changed", ("inserted", "t", (1,)), "schema-changed"]


def test_too_many_events_are_refused_with_a_remedy(create):
    db = create("--init", '{"events":["*"]}')
    db.execute("CREATE TABLE t(a)")
    insert = f"{NUMBERS} INSERT INTO t SELECT i FROM n"
    with pytest.raises(SqlError, match=r"^too-large: .* 10000 events.*`configure`"):
        db.execute(insert, 10_001)
    with pytest.raises(SqlError, match=r"^too-large: the event of one row"):
        db.execute("INSERT INTO t VALUES (zeroblob(3200000))")
    db.execute(insert, 10_000)
    db.command("configure", {"events": []})
    db.execute(insert, 10_001)
    assert db.value("SELECT count(*) FROM t") == 20_001

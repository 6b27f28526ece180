"""Generated SQL: the machine against a native SQLite, against its own events, and in `module check`."""

import json
import os
from collections import Counter

import apsw
import pytest
from cluster import STATEHOUSE, run
from database import COMPONENT, SqlError, decode, rows_of, statement
from generate import SCHEMA, TABLES, Generator

SEEDS = [int(seed) for seed in os.environ.get("SEEDS", "1,2").split(",")]
TRANSACTIONS = 700


def on_native(native, statements):
    """Runs a transaction, and returns each statement's rows, or the error's code and message."""
    # The machine begins each command with changes() at 0.
    native.execute("BEGIN; DELETE FROM audit WHERE false")
    try:
        results = [list(native.execute(sql, params)) for sql, params in statements]
        native.execute("COMMIT")
        return results
    except apsw.Error as error:
        if native.in_transaction:
            native.execute("ROLLBACK")
        return error.extendedresult, str(error)


def on_machine(run_statements):
    try:
        return [rows_of(answer) for answer in run_statements()]
    except SqlError as error:
        return error.failure["code"], error.failure["message"]


def replay(events):
    """The rows of each table, by its events alone."""
    tables = {table: {} for table in TABLES}
    for key, event in events:
        if event != "schema-changed":
            [change] = event.values()
            rows = tables[change["table"]]
            assert key == change["table"]
            if old := change.get("old"):
                assert rows.pop(int(old.get("rowid") or decode(old["values"]["id"]))) == old["values"]
            if new := change.get("new"):
                identity = int(new.get("rowid") or decode(new["values"]["id"]))
                assert identity not in rows
                rows[identity] = new["values"]
    return tables


@pytest.mark.parametrize("seed", SEEDS)
def test_generated_sql_gives_the_results_of_a_native_sqlite_and_matching_events(create, seed):
    has_events = seed % 2 == 1
    db, generator = create("--init", json.dumps({"events": ["*"] * has_events})), Generator(seed)
    assert db.value("SELECT sqlite_version()") == apsw.sqlite_lib_version()
    native = apsw.Connection(":memory:")
    native.execute("PRAGMA foreign_keys = ON;" + SCHEMA)
    db.execute(SCHEMA)
    counts = Counter()
    for number in range(TRANSACTIONS):
        statements, select = generator.transaction(), generator.select()
        expected = on_native(native, statements)
        sent = [statement(sql, *params) for sql, params in statements]
        # `repr` tells 2 from 2.0.
        actual = on_machine(lambda sent=sent: db.transaction(*sent))
        assert repr(actual) == repr(expected), f"SEEDS={seed}, transaction {number}: {statements}"
        answer = on_machine(lambda select=select: [db.ask("query", statement(select))])
        assert repr(answer) == repr(on_native(native, [(select, [])])), f"SEEDS={seed}: {select}"
        counts["failed" if isinstance(expected, tuple) else "committed"] += 1
        counts["rows"] += len(answer[0]) if isinstance(answer, list) else 0
    assert min(counts["failed"], counts["committed"]) > TRANSACTIONS / 10 and counts["rows"] > 1000, counts
    replayed = replay(db.events()) if has_events else {}
    for table in TABLES:
        sql = f"SELECT {'id' if table == 'keyed' else 'rowid'}, * FROM {table} ORDER BY 1"
        answer = db.ask("query", statement(sql))
        assert repr(rows_of(answer)) == repr(list(native.execute(sql)))
        if has_events:
            stored = {
                decode(row[0]): dict(zip(answer["columns"][1:], row[1:], strict=True))
                for row in answer["rows"]
            }
            assert replayed[table] == {
                key: {name: value for name, value in row.items() if name != "v"}
                for key, row in stored.items()
            }
    db.check()


# Statements whose result would show what a connection remembers.
REVEALING = [
    "INSERT INTO audit VALUES (random(), randomblob(9), datetime('subsec'), last_insert_rowid()) RETURNING *",
    "SELECT changes(), total_changes(), last_insert_rowid(), random()",
    "CREATE TEMP TABLE scratch AS SELECT random() AS a; SELECT * FROM scratch",
    "SELECT * FROM scratch",
    "UPDATE plain SET a = 1 WHERE id < 20; SELECT c FROM audit ORDER BY rowid DESC LIMIT 9",
    "PRAGMA defer_foreign_keys",
    "PRAGMA data_version",
    "PRAGMA foreign_keys",
    "PRAGMA foreign_keys = OFF; BEGIN; DELETE FROM plain WHERE id < 5; COMMIT",
    "BEGIN",
    "COMMIT",
    "ANALYZE",
    "DELETE FROM sqlite_stat1",
    "EXPLAIN QUERY PLAN SELECT * FROM plain JOIN child USING (id) WHERE plain.b = 'cat'",
    "VACUUM",
]


def test_results_and_rows_do_not_depend_on_batches(tmp_path):
    generator = Generator(SEEDS[0])
    calls = [{"execute": statement(SCHEMA)}]
    for number in range(600):
        statements = [statement(sql, *params) for sql, params in generator.transaction()]
        calls.append({"transaction": {"statements": statements}})
        if number % 4 == 0:
            calls.append({"execute": statement(generator.pick(REVEALING))})
        if number == 300:
            calls.append({"configure": {"events": ["*"]}})
    commands = tmp_path / "commands.txt"
    commands.write_text("".join(json.dumps(call) + "\n" for call in calls))
    options = ["--commands", commands, "--count", 200, "--share-instances"]
    print(run(STATEHOUSE, "module", "check", COMPONENT, *options))

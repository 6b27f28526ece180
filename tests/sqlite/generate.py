"""Generates transactions from a seed. Many of them fail, on purpose."""

import random

SCHEMA = """
CREATE TABLE plain(id INTEGER PRIMARY KEY AUTOINCREMENT, a, b TEXT COLLATE NOCASE, c REAL);
CREATE TABLE keyed(id INT, a NUMERIC, b TEXT UNIQUE, c CHECK (c IS NOT 3), PRIMARY KEY (id)) WITHOUT ROWID;
CREATE TABLE child(id INTEGER REFERENCES plain ON DELETE CASCADE ON UPDATE SET NULL, a, b, c);
CREATE TABLE late(id REFERENCES keyed DEFERRABLE INITIALLY DEFERRED, v AS (length(a)), a, b, c,
    s AS (typeof(b)) STORED);
CREATE TABLE typed(id INTEGER PRIMARY KEY, a ANY, b TEXT NOT NULL, c ANY) STRICT;
CREATE TABLE audit(id, a, b, c);
CREATE INDEX plain_b ON plain(b, a DESC);
CREATE INDEX child_id ON child(id) WHERE id > 5;
CREATE TRIGGER audited AFTER UPDATE OF a ON plain BEGIN
    SELECT RAISE(ABORT, 'seven is refused') WHERE new.a = 7;
    INSERT INTO audit VALUES (new.id, old.a, new.a, changes());
END;
CREATE VIRTUAL TABLE words USING fts5(body);
CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
"""
TABLES = ["plain", "keyed", "child", "late", "typed", "audit"]
WORDS = ["ant", "Bee", "cat", "dög", "eel", "火", "it's", "", "12", "1e3", " 7", '{"k":[1,2]}']
OPERATORS = ["+", "-", "*", "/", "%", "||", "<", "=", ">=", "IS", "AND", "OR", "&", "<<"]
FUNCTIONS = [
    *["abs(@)", "length(@)", "upper(@)", "typeof(@)", "quote(@)", "hex(@)", "round(@, 2)", "coalesce(@, @)"],
    *["substr(@, 2, 5)", "sqrt(@)", "floor(@)", "json_quote(@)", "json_extract(@, '$.k[1]')", "max(@, @)"],
    *["printf('%.3f|%d', @, @)", "date(@, 'unixepoch')", "iif(@, @, @)", "CAST(@ AS INTEGER)", "NOT @"],
    *["CAST(@ AS TEXT)", "CAST(@ AS REAL)", "@ BETWEEN @ AND @", "@ IN (SELECT id FROM plain)"],
    # Whether blobs match patterns depends on an option of SQLite's build.
    *["CAST(@ AS TEXT) LIKE '%a_'", "'cat' GLOB CAST(@ AS TEXT)"],
]


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.pick, self.number = self.random.choice, self.random.randrange

    def value(self):
        return self.pick(
            [
                None,
                self.number(10),
                self.number(-50, 50),
                self.pick([2**63 - 1, -(2**63), 2**53 + 1]),
                self.random.uniform(-1e3, 1e3),
                self.pick([0.0, 1e308, 5e-324, 2.0]),
                self.pick(WORDS),
                self.pick(WORDS) * self.number(1500),
                b"abc" * self.number(3),
            ]
        )

    def expression(self, depth=2):
        if depth == 0 or self.number(4) == 0:
            return self.pick(["id", "a", "b", "c", str(self.number(9)), "1.5", "'cat'", "NULL"])
        first, *rest = self.pick([self.pick(FUNCTIONS), f"@ {self.pick(OPERATORS)} @"]).split("@")
        return f"({first}{''.join(self.expression(depth - 1) + part for part in rest)})"

    def condition(self):
        return self.pick([f"id = {self.number(60)}", f"id % 11 = {self.number(11)}", self.expression()])

    def insert(self):
        conflict = self.pick(["", "", "OR IGNORE", "OR REPLACE", "OR REPLACE", "OR FAIL", "OR ROLLBACK"])
        ending = self.pick(["", "", "RETURNING *", "ON CONFLICT DO UPDATE SET a = excluded.a"])
        sql = f"INSERT {conflict} INTO {self.pick(TABLES)}(id, a, b, c) VALUES (?, ?, ?, ?) {ending}"
        return sql, [self.number(60), self.value(), self.value(), self.value()]

    def change(self):
        table, other, column = self.pick(TABLES), self.pick(TABLES), self.pick(["a", "a", "b", "c"])
        term = self.expression()
        source = f"SELECT id + 1, a, b, c FROM {other} WHERE id % 5 = {self.number(5)} ORDER BY 1, 2 LIMIT 9"
        return self.pick(
            [
                f"UPDATE {table} SET {column} = substr({term}, 1, 5000) WHERE {self.condition()}",
                f"UPDATE {table} SET {column} = {self.number(9)} WHERE {self.condition()} RETURNING id",
                f"UPDATE OR REPLACE {table} SET id = id + 1 WHERE id = {self.number(60)}",
                f"DELETE FROM {table} WHERE id % 17 = {self.number(17)}",
                f"INSERT OR IGNORE INTO {table}(id, a, b, c) {source}",
                f"INSERT INTO words VALUES ('{self.pick(WORDS[:6])} {self.pick(WORDS[:6])}')",
                f"DELETE FROM words WHERE rowid = {self.number(40)}",
                f"REPLACE INTO boxes VALUES ({self.number(99)}, {self.number(50)}, {self.number(40, 99)})",
            ]
        )

    def rare(self):
        table, number = self.pick(TABLES), self.number(3)
        return self.pick(
            [
                f"DELETE FROM {table}",
                f"CREATE {self.pick(['', 'UNIQUE'])} INDEX index{number} ON {table}({self.pick('abc')})",
                f"DROP INDEX index{number}",
                f"CREATE VIEW view{number} AS SELECT {self.expression()} FROM {table}",
                f"DROP VIEW view{number}",
                f"PRAGMA user_version = {number}",
                "PRAGMA defer_foreign_keys = ON",
                "INSERT INTO words(words) VALUES ('optimize')",
                "SELEC 1",
            ]
        )

    def select(self):
        table, other, term = self.pick(TABLES), self.pick(TABLES), self.expression()
        return self.pick(
            [
                f"SELECT id, {term}, {self.expression(3)} FROM {table} WHERE {self.condition()}",
                f"SELECT typeof({term}), count(*), total(id), min(a), max(c) FROM {table} GROUP BY 1",
                f"SELECT x.id, y.c FROM {table} x LEFT JOIN {other} y USING (id) ORDER BY 1, 2 LIMIT 20",
                f"SELECT id, rank() OVER (ORDER BY {term}), sum(id) OVER (ORDER BY id) FROM {table}",
                f"SELECT a FROM {table} {self.pick(['UNION', 'EXCEPT', 'INTERSECT'])} SELECT c FROM {other}",
                f"WITH n(i) AS (SELECT 1 UNION SELECT i * 3 % {self.number(99)} FROM n) SELECT * FROM n",
                f"SELECT rowid, highlight(words, 0, '[', ']') FROM words('{self.pick(WORDS[:6])}')",
                f"SELECT * FROM boxes WHERE low < {self.number(50)} AND high > 60",
                f"SELECT * FROM view{self.number(3)}",
            ]
        )

    def statement(self):
        """Returns SQL and its parameters."""
        kind = self.number(20)
        if kind < 10:
            return self.insert()
        return (self.change() if kind < 16 else self.select() if kind < 19 else self.rare()), []

    def transaction(self):
        statements = [self.statement() for _ in range(self.pick([1, 1, 1, 2, 4]))]
        if self.number(5) == 0:
            statements.insert(self.number(len(statements)), ("SAVEPOINT one", []))
            statements += [(self.pick(["ROLLBACK TO ONE", "RELEASE one"]), []), self.statement()]
        return statements

"""Live queries of SQL."""

import json
import random
import time
import urllib.request

from database import TIMEOUT_S, Database, rows_of, statement

QUERIES = [
    "SELECT count(*), sum(price) FROM lot",
    "SELECT id, price FROM lot ORDER BY price DESC, id LIMIT 3",
    "SELECT * FROM lot WHERE id = 7",
]


def test_live_answers_equal_fresh_queries_although_pages_are_cached(db: Database) -> None:
    db.execute("CREATE TABLE lot(id INTEGER PRIMARY KEY, price, text); CREATE INDEX by_price ON lot(price)")
    calls = [{"id": str(n), "function": "query", "arguments": statement(q)} for n, q in enumerate(QUERIES)]
    machine = f"{db.nodes[-1].url}/v1/machines/{db.name}"
    body = json.dumps({"calls": calls}).encode()
    request = urllib.request.Request(f"{machine}/-/live", body, {"Content-Type": "application/json"})
    seeded, live = random.Random(1), [None] * len(QUERIES)
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as stream:
        messages = (json.loads(line[5:]) for line in stream if line.startswith(b"data:"))
        for step in range(60):
            if step == 40:
                db.execute("ALTER TABLE lot ADD COLUMN sold DEFAULT 0")
            elif step % 4 == 3:
                db.execute("DELETE FROM lot WHERE id = ?", seeded.randrange(12))
            else:
                row = seeded.randrange(12), seeded.randrange(1000), "x" * 2000
                db.execute("REPLACE INTO lot(id, price, text) VALUES (?, ?, ?)", *row)
            # These also fill the page cache of a warm instance.
            fresh = [db.query(sql) for sql in QUERIES]
            with urllib.request.urlopen(f"{machine}/status", timeout=TIMEOUT_S) as status:
                index = int(status.headers["Statehouse-Index"])
            deadline = time.monotonic() + TIMEOUT_S
            while live != fresh:
                message = next(messages)
                for answer in message["answers"]:
                    live[int(answer["id"])] = rows_of(answer["body"])
                assert int(message["index"]) < index or live == fresh, f"step {step}"
                assert time.monotonic() < deadline

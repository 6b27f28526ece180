"""Calls a machine of guests/sqlite with Python's own values."""

import base64
import json
import math
import subprocess
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S

from statehouse.client import CallError, Client

GUEST = Path(__file__).resolve().parents[2] / "guests/sqlite"
COMPONENT = GUEST / "sqlite.component.wasm"
# The table `n` has the numbers `i` from 1 up to a parameter.
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"


class SqlError(Exception):
    """The machine's typed error. Its text is the kind and the message."""

    def __init__(self, failure):
        super().__init__(f"{failure['kind']}: {failure['message']}")
        self.failure = failure


def encode(value):
    match value:
        case int():
            return {"integer": str(value)}
        case float():
            return {"real": value if math.isfinite(value) else json.dumps(value)}
        case str():
            return {"text": value}
        case bytes():
            return {"blob": base64.b64encode(value).decode()}
    return value


def decode(value):
    match value:
        case {"integer": number}:
            return int(number)
        case {"real": number}:
            return float(number)
        case {"text": text}:
            return text
        case {"blob": data}:
            return base64.b64decode(data)
    return value


def statement(sql, *params, **named):
    named = {name: encode(value) for name, value in named.items()}
    return {"sql": sql, "params": [encode(value) for value in params], "named": named}


def rows_of(answer):
    return [tuple(map(decode, row)) for row in answer["rows"]]


class Database:
    def __init__(self, nodes, name, **options):
        self.nodes, self.name = nodes, name
        self.client = Client([node.url for node in nodes], name, timeout=120, attempt_timeout=60, **options)

    def _send(self, send, function, arguments, **options):
        try:
            return json.loads(send(json.dumps({function: arguments}).encode(), **options))
        except CallError as error:
            if error.reason == "REFUSED" and error.problem["code"] == 1:
                raise SqlError(json.loads(error.detail)) from None
            raise

    def command(self, function, arguments):
        return self._send(self.client.apply, function, arguments)

    def ask(self, function, arguments, **options):
        return self._send(self.client.query, function, arguments, **options)

    def execute(self, sql, *params, **named):
        return self.command("execute", statement(sql, *params, **named))

    def transaction(self, *statements):
        statements = [statement(each) if isinstance(each, str) else each for each in statements]
        return self.command("transaction", {"statements": statements})

    def query(self, sql, *params, **named):
        return rows_of(self.ask("query", statement(sql, *params, **named)))

    def value(self, sql, *params):
        [(value,)] = self.query(sql, *params)
        return value

    def run(self, *arguments):
        return self.nodes[0].run(*arguments)

    def file(self, action, path, *options):
        """Runs the tool for files, and returns its exit code and output."""
        endpoints = ",".join(node.client for node in self.nodes)
        command = [GUEST / "sqlite-file", action, self.name, path, *options, "--endpoints", endpoints]
        done = subprocess.run(
            [*command, "--timeout", "120"], capture_output=True, text=True, timeout=TIMEOUT_S
        )
        return done.returncode, done.stdout + done.stderr

    def events(self):
        """All events so far, as pairs of a key and the event."""
        self.execute("CREATE TABLE last_event(a); INSERT INTO last_event VALUES (1); DROP TABLE last_event")
        last, events = self.client.last_revision, []
        with self.client.watch(from_revision=1) as watch:
            for notification in watch:
                if notification.revision == last:
                    return events
                events.append((notification.key, notification.event))

    def stored_bytes(self):
        """About the size of the machine's rows, as the length of their export."""
        command = [STATEHOUSE, "--endpoints", self.nodes[0].client, "machine", "export", self.name]
        return len(subprocess.run(command, capture_output=True, check=True, timeout=TIMEOUT_S).stdout)

    def check(self):
        """Each node must find the database intact, and the replicas must be equal."""
        assert self.value("PRAGMA integrity_check") == "ok"
        for node in self.nodes:
            replica = Database([node], self.name)
            options = {"consistency": "local", "min_index": self.client.last_index}
            assert rows_of(replica.ask("query", statement("PRAGMA integrity_check"), **options)) == [("ok",)]
            replica.client.close()
        self.run("machine", "verify", self.name)

"""Compares the components of market/interface.wit with the model, on a node that is killed, upgraded and rolled back.

The outbox is paused while commands run, which holds each pass in the middle of its table.
"""

import json
import time
from collections.abc import Callable
from pathlib import Path

import behaviour_cases
from cluster import Node, cluster
from market_cases import SEEDS, Comparison
from market_model import DESCRIPTIONS
from table_model import Json, Refused, Store, text


def exported_bytes(value: Json) -> bytes:
    return value.encode() if isinstance(value, str) else bytes.fromhex(value["hex"])


class Deployment(Comparison):
    def __init__(self, node: Node, folder: Path) -> None:
        super().__init__(SEEDS[0])
        self.node, self.file = node, folder / "rows.jsonl"

    def run(self, line: str, *arguments: object) -> str:
        self.last = line
        return self.node.run(*line.split(), *arguments)

    def send(self, line: str) -> str:
        verb, _, request = line.partition(" ")
        return behaviour_cases.send(f"{self.node.url}/v1/machines/market/-/{verb}", request)

    def rows(self) -> Store:
        lines = self.node.run("machine", "export", "market").split("\n")[1:-2]
        return {exported_bytes(row["key"]): exported_bytes(row["value"]) for row in map(json.loads, lines) if "key" in row}

    def import_rows(self, table: str, rows: list[Json]) -> None:
        """Leaves out the rows that the model refuses, since an import is not atomic."""
        lines = []
        for key, value in {text(row[0]): row for row in rows}.values():
            try:
                self.model.call("$put", {"table": table, "rows": [[key, value]]})
            except Refused:
                continue
            lines.append(text({"key": key, "value": value}) + "\n")
        self.file.write_text("".join(lines), "utf-8")
        status = next(each for each in json.loads(self.run("table list market --json")) if each["name"] == table)
        self.run(f"table import market {table} --update --table-version {status['version']}", self.file)

    def create(self, component: Path) -> None:
        self.run("machine create market --module", component)
        self.model.upgrade(DESCRIPTIONS["market-before"])
        for table, rows in self.calls.first_rows(300).items():
            self.import_rows(table, rows)
        self.run("outbox pause market")

    def upgrade(self, language: str, component: Path) -> None:
        self.language = language
        self.run("machine confirm market")
        # The languages' interfaces differ in their errors. `--force` does not skip the check of the tables.
        self.run("machine upgrade market --force --no-wait --module", component)
        self.model.upgrade(DESCRIPTIONS["market"])
        self.compare(self.rows())

    def build_ahead(self, language: str, component: Path) -> None:
        """The host's entries, marks and counts equal those of the model's pass, and the library keeps them."""
        self.language = language
        self.run("machine confirm market")
        self.run("outbox resume market")
        self.run("machine upgrade market --force --module", component)
        self.model.upgrade(DESCRIPTIONS["market"])
        for table in self.model.building():
            table.continue_pass(len(table.rows()) + 1)
        for _ in range(15):
            self.call("apply", *self.calls.command())
            self.look_up()
        kinds = (b"\0i\0", b"\0ready\0", b"\0count\0")
        self.await_rows(lambda rows: {key: row for key, row in rows.items() if key.startswith(kinds)})

    def await_rows(self, select: Callable[[Store], Store]) -> None:
        """The host deletes former entries in the background."""
        deadline = time.monotonic() + 60
        while wrong := select(self.rows()).items() ^ select(self.model.store).items():
            self.check(time.monotonic() < deadline, f"these rows differ: {sorted(wrong)[:6]}")

    def work(self) -> None:
        for _ in range(15):
            self.call("apply", *self.calls.command())
            self.look_up()
        for table in (self.model.tables[name] for name in ["lots", "samples"]):
            self.import_rows(table.name, [[self.calls.key(table), self.calls.value(table)] for _ in range(10)])
        self.restart()
        self.compare(self.rows())

    def restart(self) -> None:
        self.node.kill()
        self.node.start()
        self.run("table list market")
        self.seen["kills"] += 1

    def finish(self) -> None:
        self.run("outbox resume market")
        self.restart()
        self.run("table list market --wait")
        self.follow_timers(rows := self.rows())
        self.compare(rows)
        self.model.audit()

    def read_as_operator(self) -> None:
        """The node decodes keys and follows entries with its own code."""
        for table in self.model.tables.values():
            values = {row: table.read(row) for row in table.rows()}
            lines = {row: text({"key": self.model.keys[row], "value": value}) for row, value in values.items()}
            found = self.run(f"table export market {table.name} --plain").split("\n")[:-1]
            self.check(found == list(lines.values()), f"found {found}")
            for index in (each for each in table.indexes if each.mark in self.model.store):
                fields = ",".join(field["name"] for field in index.fields)
                page = json.loads(self.run(f"table rows market {table.name} --json --limit 1000 --index {fields}"))
                order = sorted((index.start(value), row) for row, value in values.items())
                self.check(list(map(text, page["rows"])) == [lines[row] for _, row in order], f"found {page}")


def check(folder: Path, before: Path, components: dict[str, Path]) -> str:
    with cluster(folder, 1) as [node]:
        market = Deployment(node, folder)
        market.create(before)
        # Each language builds the indexes from the same rows.
        for language, component in components.items():
            saved = market.model.save()
            market.upgrade(language, component)
            market.work()
            market.finish()
            market.work()
            market.run("machine rollback market --state --yes")
            market.model.restore(saved)
            market.compare(market.rows())
            saved = market.model.save()
            market.build_ahead(language, component)
            market.run("machine rollback market --state --yes")
            market.model.restore(saved)
            market.await_rows(lambda rows: {key: row for key, row in rows.items() if key.startswith(b"\0i\0")})
            market.compare(market.rows())
        # Each takes over the pass of another.
        for language, component in components.items():
            market.upgrade(language, component)
            market.work()
            market.read_as_operator()
        market.finish()
        for market.language in reversed(list(components)[:-1]):
            market.run("machine rollback market")
            market.work()
        market.model.audit()
        market.read_as_operator()
        return ", ".join(f"{name}: {count}" for name, count in sorted(market.seen.items()))

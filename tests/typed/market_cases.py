"""Plays random histories of market/interface.wit on the test hosts, and compares each answer and the store with a model.

    tests/typed/LANGUAGE/run players DIR && python3 tests/typed/market_cases.py LANGUAGE=DIR...

SEEDS=3,4 selects other histories. A player reads these lines, and answers each with `= ` and a result as in
behaviour/cases.txt:

    create                          begins with a new machine
    rows, load KEY:VALUE...         the store in hexadecimal; begins with this store and an empty outbox
    upgrade                         to the player's own module
    [operator] apply|query BYTES
    step                            fires the oldest timer; `idle` if there is none
"""

import base64
import contextlib
import json
import os
import re
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

from market_model import DESCRIPTIONS, Calls
from table_model import ANY_REASON, KEY_BYTES_MAX, PROGRESS, Json, Refused, Store, text

SEEDS = [int(seed) for seed in os.environ.get("SEEDS", "1,2").split(",")]
TIMEOUT_S = 900
MIGRATIONS = b"\0migrations"
TIMER = re.compile(rb'(?<=^\{)"timer":"\d+",')
Player = Callable[[str], str]


def matches(expected: str, found: str) -> bool:
    return bool(re.fullmatch(".*".join(map(re.escape, expected.split(ANY_REASON))), found, re.DOTALL))


def parse_rows(line: str) -> Store:
    return {bytes.fromhex(key): bytes.fromhex(value) for key, value in (row.split(":") for row in line.split())}


class Comparison:
    """Makes the same calls of a machine and of the model."""

    def __init__(self, seed: int) -> None:
        self.calls = Calls(seed)
        self.model = self.calls.model
        self.seen = Counter[str]()
        self.language = self.last = self.cursor = ""

    def send(self, line: str) -> str:
        raise NotImplementedError

    def rows(self) -> Store:
        raise NotImplementedError

    def check(self, holds: bool, fault: str) -> None:
        assert holds, f"{self.language}, at {self.last:.1500}\n{fault}"

    def expect(self, line: str, function: str, arguments: Json) -> Json:
        """Returns the answer, or the model's refusal."""
        self.last = line
        try:
            answer = self.model.call(function, arguments)
            expected = "ok" if function == "$upgrade" else text(answer)
        except Refused as refused:
            answer = refused
            expected = f"refused {refused.code} {refused.message}" if refused.code else f"crashed {ANY_REASON}"
            self.seen[f"code {refused.code}" if refused.code else "crashes"] += 1
        self.seen["calls during a pass" if self.model.building() else "other calls"] += 1
        found = self.send(line)
        self.check(matches(expected, found), f"expected {expected:.1500}\nfound    {found:.1500}")
        if function == "by-owner" and ANY_REASON in self.model.cursors:
            answer["next"] = json.loads(found)["next"]
            self.model.cursors[answer["next"]] = self.model.cursors.pop(ANY_REASON)
        return answer

    def call(self, verb: str, function: str, arguments: Json) -> Json:
        return self.expect(f"{verb} {text({function: arguments})}", function, arguments)

    def look_up(self) -> None:
        function, arguments = self.calls.query()
        answer = self.call("query", function, arguments)
        if function == "by-owner":
            # This cursor is from another range, and often from another list.
            self.call("query", function, arguments | {"cursor": self.cursor})
            while "next" in answer and not self.calls.one_in(4):
                self.cursor = answer["next"]
                answer = self.call("query", function, arguments | {"cursor": self.cursor})

    def compare(self, rows: Store) -> None:
        """Only the ids of timers, the words for an unreadable row and the progress of conversions may differ."""
        store, rows = self.model.store, dict(rows)
        rows.pop(MIGRATIONS, None)
        progress, timers = TIMER.subn(b"", rows.pop(PROGRESS, b""))
        if rows != store:
            keys = sorted(key for key in {*rows, *store} if rows.get(key) != store.get(key))
            lines = [f"{key!r:.300}: {rows.get(key)!r:.300} instead of {store.get(key)!r:.300}" for key in keys[:6]]
            self.check(False, "\n".join([f"{len(keys)} rows differ", *lines]))
        expected = text(self.model.progress_row())
        self.check(matches(expected, progress.decode()), f"expected {expected}\nfound    {progress.decode()}")
        self.check(timers == bool(self.model.building() or self.model.dropped), f"{timers} timers are recorded")

    def follow_timers(self, rows: Store) -> None:
        """Takes the model's passes and conversion as far as the machine's: each library has its own size of steps."""
        progress = {each["table"]: each for each in json.loads(rows[PROGRESS])["tables"]}
        for table in self.model.building():
            found = progress[table.stored_name]
            table.continue_pass(int(found["visited"]) - int(table.progress["visited"]), may_end=found["done"])
        bids, [found] = self.model.tables["bids"], json.loads(rows[MIGRATIONS])["tables"]
        end = b"\xff" if found["done"] else base64.b64decode(found.get("cursor", ""))
        for row in bids.rows():
            if row <= end and bids.is_older(row) and (value := bids.read(row)):
                self.model.store[row] = bids.encode(value)


class History(Comparison):
    """One machine on the test hosts. Each upgrade takes it to the next language."""

    def __init__(self, seed: int, players: dict[str, dict[str, Player]]) -> None:
        super().__init__(seed)
        self.players, self.languages = players, self.calls.sample(list(players), len(players))
        self.language, self.version = self.languages[0], "market-before"

    def send(self, line: str) -> str:
        return self.players[self.language][self.version](line)

    def rows(self) -> Store:
        return parse_rows(self.send("rows"))

    def load(self, version: str, rows: Store) -> None:
        self.languages.append(self.languages.pop(0))
        self.language, self.version = self.languages[0], version
        # The new host numbers its timers from 1 again.
        rows = rows | {key: TIMER.sub(b'"timer":"9999",', rows[key]) for key in [PROGRESS, MIGRATIONS] if key in rows}
        assert self.send("load " + " ".join(f"{key.hex()}:{value.hex()}" for key, value in rows.items())) == "ok"

    def begin(self, line: str) -> Json:
        answer = self.expect(line, "$upgrade", {"description": DESCRIPTIONS[self.version]})
        expected, found = text(DESCRIPTIONS[self.version]), self.send('query {"$tables":{}}')
        self.check(found == expected, f"expected {expected}\nfound    {found}")
        return answer

    def upgrade(self) -> None:
        """Deletes the duplicates that refuse the upgrade, with the former code."""
        former = self.version
        self.seen["upgrades during a pass"] += bool(self.model.building())
        self.load("market", self.rows())
        while refused := self.begin("upgrade"):
            self.load(former, self.rows())
            table = "bids" if "bids" in refused.message else "lots" if former == "market" else "items"
            self.operate("$delete", {"table": table, "keys": [json.loads(refused.message.split(" and ")[1][:-1])]})
            self.load("market", self.rows())
        self.compare(self.rows())

    def operate(self, function: str, arguments: Json) -> None:
        self.call("operator query" if function == "$get" else "operator apply", function, arguments)

    def step(self) -> bool:
        before, self.last = self.rows()[PROGRESS], "step"
        result, rows = self.send("step"), self.rows()
        self.check(result in ("ok", "idle"), result)
        if rows[PROGRESS] != before and not self.model.building():
            self.model.sweep()
            self.seen["sweeps"] += 1
        self.follow_timers(rows)
        self.compare(rows)
        return result == "ok"

    def work(self, rounds: int) -> None:
        for _ in range(rounds):
            self.look_up()
            self.operate(*self.calls.of_operator())
            last = self.last
            self.call("apply", *self.calls.command())
            self.last = f"{last}, then {self.last}"
            self.compare(self.rows())

    def finish(self) -> None:
        """Completes the passes, mends the rows that they report, and audits the result."""
        for _ in range(1_000):
            if self.step():
                self.work(1)
                continue
            reported = [t for t in self.model.tables.values() if t.indexes and t.progress["failures"]]
            if not reported:
                self.model.audit()
                return
            for table in reported:
                first, *others = (json.loads(failure["key"]) for failure in table.progress["failures"])
                self.seen["mended rows"] += 1 + len(others)
                self.operate("$put", {"table": table.name, "rows": [[first, self.calls.value(table)]]})
                self.operate("$delete", {"table": table.name, "keys": others})
                self.operate("$reindex", {"table": table.name})
        self.check(False, "the passes do not end")

    def fill(self, count: int) -> None:
        self.begin("create")
        for table, rows in self.calls.first_rows(count).items():
            self.operate("$put", {"table": table, "rows": rows})

    def random(self) -> None:
        self.fill(230)
        for _ in range(30):
            self.operate(*self.calls.of_operator())
        twin = self.calls.value(self.model.tables["items"]) | {"code": "1"}
        self.operate("$put", {"table": "items", "rows": [["3", twin], ["801", twin]]})
        self.compare(self.rows())
        for _ in range(max(2, len(self.languages))):
            self.upgrade()
            self.call("query", "by-code", {"code": "1"})
            self.work(8)
            for _ in range(self.calls.randrange(3)):
                self.step()
        self.finish()
        self.upgrade()
        self.work(15)

    def large(self) -> None:
        """The dropped indexes have more entries than an upgrade deletes."""
        self.fill(520)
        self.upgrade()
        while self.step():
            pass
        self.model.audit()

    def returned(self) -> None:
        """The former code returns, and declares an index again that is half deleted. It cannot read all rows."""
        self.fill(520)
        self.upgrade()
        self.load("market-before", self.rows())
        self.begin("upgrade")
        self.compare(self.rows())
        self.upgrade()

    def damaged(self) -> None:
        """Rows that cannot be read are replaced and deleted. Their entries stay behind, and must do no harm."""
        self.fill(20)
        self.upgrade()
        lots = self.model.lots
        former = {id: lots.read(lots.row(id)) for id in ["2", "4", "6"]}
        damage = dict(zip(map(lots.row, former), [b"{", b"{}", b"v7:{}"], strict=True))
        self.model.store |= damage
        self.load("market", self.rows() | damage)
        self.operate("$get", {"table": "lots", "keys": list(former)})
        self.call("apply", "put", {"id": "2", "value": former["4"]})
        self.call("apply", "remove", {"id": "4"})
        self.operate("$put", {"table": "lots", "rows": [["6", former["2"]]]})
        for lot in former.values():
            self.call("query", "by-code", {"code": lot["code"]})
            self.call("query", "by-owner", {"owner": lot["owner"], "reverse": False, "limit": 2})
        self.operate("$reindex", {"table": "lots"})
        self.step()
        self.work(10)

    def cleared(self) -> None:
        """The table has one row more than an upgrade visits, and is cleared during its pass."""
        self.fill(101)
        self.upgrade()
        self.call("apply", "remove", {"id": self.model.keys[self.model.lots.cursor()]})
        self.compare(self.rows())
        self.call("apply", "replace", {"clear": True, "id": "0", "values": []})
        self.work(10)
        self.finish()
        self.work(40)

    def small(self) -> None:
        """The upgrade itself completes the indexes. Then come requests at and beyond the limits."""
        self.fill(100)
        self.upgrade()
        self.model.audit()
        long = self.calls.value(self.model.lots) | {"owner": "x" * KEY_BYTES_MAX}
        self.call("apply", "add", {"value": long})
        self.call("query", "by-code", {"code": long["owner"]})
        self.call("query", "codes-below", {"end": long["owner"]})
        self.operate("$put", {"table": "lots", "rows": [["1", long]]})
        self.operate("$delete", {"table": "lots", "keys": ["2"], "expected": ""})
        self.operate("$put", {"table": "notes", "rows": [["1.50", "the same key as 1.5"]]})
        self.operate("$reindex", {"table": "notes"})
        for limit, cursor in [(0, ""), (2**32 - 1, ""), (1, "!!!!"), (1, "AA~!"), (1, "AA"), (1, "__8")]:
            self.call("query", "by-owner", {"owner": "a", "reverse": False, "limit": limit, "cursor": cursor})
        for self.last in [
            'apply {"$put":{"table":"notes","rows":[["7","a"]]}}',
            'apply {"$delete":{"table":"lots","keys":["2"]}}',
            'apply {"$reindex":{"table":"lots"}}',
            'apply {"$index":{}}',
            'query {"$get":{"table":"lots","keys":["2"]}}',
            'operator query {"$get":{"table":"items","keys":["2"]}}',
            'operator apply {"$put":{"table":"notes","rows":[["7","a"],["8",8]]}}',
        ]:
            self.check((found := self.send(self.last)).startswith("refused 2 "), found)
        self.compare(self.rows())


@contextlib.contextmanager
def start(program: Path) -> Iterator[Player]:
    with subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as process:

        def send(line: str) -> str:
            assert process.stdin and process.stdout
            print(line, file=process.stdin, flush=True)
            answer = next((each for each in process.stdout if each.startswith("= ")), None)
            assert answer, f"{program} has ended, or run for {TIMEOUT_S} s, at {line:.200}"
            return answer[2:].rstrip("\n")

        watchdog = threading.Timer(TIMEOUT_S, process.kill)
        watchdog.start()
        try:
            yield send
        finally:
            watchdog.cancel()


def check(folders: dict[str, Path]) -> str:
    seen = Counter[str]()
    with contextlib.ExitStack() as stack:
        players = {
            language: {version: stack.enter_context(start(folder / version)) for version in DESCRIPTIONS}
            for language, folder in folders.items()
        }
        plays = [History.small, History.cleared, History.damaged, History.large, History.returned, History.random]
        runs = [({language: players[language]}, play, SEEDS[0]) for language in players for play in plays]
        for group, play, seed in runs + [(players, History.random, seed) for seed in SEEDS[1:]]:
            history = History(seed, group)
            try:
                play(history)
            except AssertionError as error:
                error.add_note(f"in the history `{play.__name__}` of {', '.join(group)} with the seed {seed}")
                raise
            seen += history.seen
    needed = {"code 2", "code 3", "code 4", "code 5", "sweeps", "mended rows", "upgrades during a pass"}
    assert needed <= set(seen), f"the histories had no {needed - set(seen)}"
    return ", ".join(f"{name}: {count}" for name, count in sorted(seen.items()))


if __name__ == "__main__":
    print(check({language: Path(folder) for language, folder in (word.split("=") for word in sys.argv[1:])}))

"""The functions of market/interface.wit on the model, and random calls of them. Look-ups scan the table."""

import base64
import json
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from random import Random
from uuid import UUID

from table_model import ANY_REASON, Json, Model, Refused, Table

DESCRIPTIONS = json.loads((Path(__file__).parent / "market/descriptions.json").read_text())
# UTF-16 would sort the last two strings the other way round.
STRINGS = ["", "a", "a\0", "ab", 'é"\n', "\uffee", "😀"]
INSTANTS = ["0001-01-01T00:00:00", "1969-12-31T23:59:59.999999", "1970-01-01T00:00:00", "9999-12-31T23:59:59.999999"]
INSTANTS += ["2027-01-01T10:00:00", "2027-01-01T10:00:00.000255", "2027-01-01T10:00:00.250"]
DECIMALS = ["-100", "-1.55", "-1.5", "-0.001", "0", "0.05", "1.5", "10", "12345678901234567890.12345"]
VALUES: dict[str, list[Json]] = {
    "bool": [False, True],
    "u8": [0, 1, 255],
    "u32": [0, 255, 70_000],
    "s32": [-(2**31), -1, 5, 255, 2**31 - 1],
    "s64": [str(number) for number in [-(2**63), 2**53 + 1, 2**63 - 1, *range(-500, 40_000, 1_050)]],
    "f64": ["-Infinity", -2.5, -0.0, 0, 5e-324, 0.1, 1e21, "Infinity", "NaN"],
    "char": ["\0", "a", "é", "😀"],
    "string": STRINGS,
    "bytes": ["", "AA==", "AP8=", "//8="],
    "timestamp": [f"{instant}Z" for instant in INSTANTS],
    "date": ["0001-01-01", "1969-12-31", "2024-02-29", "9999-12-31"],
    "decimal": DECIMALS,
    "uuid": [str(UUID(int=number)) for number in [0, 255, 0xAB << 120, 2**128 - 1]],
}


class Market(Model):
    @cached_property
    def cursors(self) -> dict[str, tuple[tuple[str, bool], bytes]]:
        """The list and the position of each cursor that the machine has given. The newest one is `ANY_REASON` at first."""
        return {}

    @property
    def lots(self) -> Table:
        return self.tables["lots"]

    def convert(self, value: Json) -> Json:
        return {"cents": str(value["euros"] * 100)} if value["euros"] >= 0 else None

    def call(self, function: str, arguments: Json) -> Json:
        method = function[1:] if function[0] == "$" else f"on_{function.replace('-', '_')}"
        saved = self.save()
        try:
            return getattr(self, method)(**arguments)
        except Refused:
            self.restore(saved)
            raise

    def on_add(self, value: Json) -> str:
        self.lots.write(id := self.lots.next_id(), value)
        return id

    def on_reserve(self) -> str:
        return self.lots.next_id()

    def on_put(self, id: str, value: Json) -> None:
        self.lots.write(id, value)

    def on_remove(self, id: str) -> None:
        self.lots.write(id, None)

    def on_replace(self, clear: bool, id: str, values: list[Json]) -> None:
        if clear:
            self.lots.clear()
        self.on_remove(id)
        for value in values:
            self.on_add(value)

    def on_put_each(self, clear: bool, id: str, groups: list[Json]) -> list[str]:
        others = []
        for values in groups:
            try:
                self.call("replace", {"clear": clear, "id": id, "values": values})
            except Refused as refused:
                if refused.code != 3:
                    raise
                others.append(refused.other)
        return others

    def on_postpone(self, owner: str, ends: str, reverse: bool) -> Json:
        ids = self.on_by_owner(owner, reverse, len(self.store))["ids"]
        for id in ids:
            self.on_put(id, self.lots.read(self.lots.row(id)) | {"ends": ends})
        return ids

    def scan(self, index: int) -> dict[str, Json]:
        if self.lots.indexes[index].mark not in self.store:
            raise Refused(4, self.lots.indexes[index].not_ready)
        return {self.keys[row]: self.lots.read(row) for row in self.lots.rows()}

    def on_by_owner(self, owner: str, reverse: bool, limit: int, cursor: str = "", **bounds: str) -> Json:
        scope, after = self.cursors.get(cursor, (None, b""))
        if limit == 0 or (cursor and scope != (owner, reverse)):
            raise Refused(2)
        time, lots, found = datetime.fromisoformat, self.scan(0), []
        for ends, id in sorted((time(lot["ends"]), int(id)) for id, lot in lots.items() if lot["owner"] == owner):
            if ("start" in bounds and ends < time(bounds["start"])) or (
                "end" in bounds and ends >= time(bounds["end"])
            ):
                continue
            entry = self.lots.entries(self.lots.row(str(id)), lots[str(id)])[0]
            place = entry.removeprefix(self.lots.indexes[0].prefix)
            if not cursor or (place < after if reverse else place > after):
                found.append((str(id), place))
        page = found[:: -1 if reverse else 1][:limit]
        if len(found) <= limit:
            return {"ids": [id for id, _ in page]}
        self.cursors[ANY_REASON] = (owner, reverse), page[-1][1]
        return {"ids": [id for id, _ in page], "next": ANY_REASON}

    def on_codes_below(self, end: str | None = None) -> list[str]:
        lots = self.scan(1)
        ids = [id for id, lot in lots.items() if end is None or lot.get("code", end) < end]
        return sorted(ids, key=lambda id: ("code" in lots[id], lots[id].get("code", "")))

    def on_by_rank(self, rank: int) -> list[str]:
        lots = self.scan(2)
        return sorted((id for id in lots if lots[id]["rank"] == rank), key=lambda id: Decimal(lots[id]["price"]))

    def on_by_code(self, code: str) -> Json:
        found = [lot for lot in self.scan(1).values() if lot.get("code") == code]
        if len(found) > 1:
            raise Refused(None)
        return found[0] if found else None

    def on_count_lots(self) -> str:
        return self.lots.count()

    def on_count_bids(self) -> str:
        return self.tables["bids"].count()


class Calls(Random):
    """Makes random calls, which often meet existing rows and the cursor of a pass."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.model = Market()

    def one_in(self, cases: int) -> bool:
        return self.randrange(cases) == 0

    def of_type(self, type_: Json) -> Json:
        match type_:
            case "u64":
                return str(self.randrange(700))
            case {"tuple": parts}:
                return [self.of_type(part) for part in parts]
            case {"list": element}:
                return [self.of_type(element) for _ in range(self.randrange(3))]
            case {"option": inner}:
                return None if self.one_in(3) else self.of_type(inner)
            case {"enum": names}:
                return self.choice(names)
        return self.choice(VALUES[type_])

    def key(self, table: Table) -> Json:
        if table in self.model.building() and table.cursor() and self.one_in(4):
            return self.model.keys[table.cursor()]
        if (rows := table.rows()) and not self.one_in(3):
            return self.model.keys[self.choice(rows)]
        return self.of_type(table.key_type)

    def code(self) -> str:
        return self.choice(STRINGS) if self.one_in(3) else str(self.randrange(700))

    def value(self, table: Table, key: Json = None) -> Json:
        """With a key, most fields keep the values of its row."""
        if not table.fields:
            return self.of_type("string")
        value = {name: self.of_type(field["type"]) for name, field in table.fields.items()}
        if value.get("code") is not None:
            value["code"] = self.code()
        if "price" in value and self.one_in(4):
            value["price"] = self.choice(["1.50", "0.00", "-100.0"])
        if key is not None and (former := table.read(table.row(key))):
            value |= {name: former.get(name) for name in value if not self.one_in(3)}
        return table.complete(value)

    def command(self) -> tuple[str, Json]:
        lots = self.model.lots
        id = self.key(lots)
        groups = [[self.value(lots) for _ in range(self.randrange(3))] for _ in range(3)]
        twins = [self.value(lots) | {"code": "twin"}] * 2
        order = {"owner": self.of_type("string"), "ends": self.of_type("timestamp"), "reverse": self.one_in(2)}
        calls: list[tuple[str, Json]] = [
            ("add", {"value": self.value(lots)}),
            ("reserve", {}),
            *[("put", {"id": id, "value": self.value(lots, id)}), ("remove", {"id": id})] * 2,
            ("replace", {"clear": False, "id": id, "values": groups[0]}),
            ("put-each", {"clear": False, "id": id, "groups": groups}),
            ("put-each", {"clear": self.one_in(2), "id": id, "groups": [twins]}),
            ("postpone", order),
        ]
        return self.choice(calls)

    def query(self) -> tuple[str, Json]:
        bounds = {name: self.of_type("timestamp") for name in ["start", "end"] if self.one_in(3)}
        page = {"owner": self.of_type("string"), **bounds, "reverse": self.one_in(2), "limit": self.randint(1, 30)}
        calls: list[tuple[str, Json]] = [
            *[("by-owner", page)] * 3,
            ("codes-below", {} if self.one_in(3) else {"end": self.code()}),
            ("by-rank", {"rank": self.of_type("s32")}),
            ("by-code", {"code": self.code()}),
            ("count-lots", {}),
            ("count-bids", {}),
        ]
        return self.choice(calls)

    def of_operator(self) -> tuple[str, Json]:
        table = self.choice([*self.model.tables.values(), *self.model.building()])
        keys = [self.key(table) for _ in range(self.randint(1, 3))]
        stored = base64.b64encode(self.model.store.get(table.row(keys[0]), b"")).decode()
        expected = {"expected": stored} if self.one_in(4) else {}
        rows = [[key, self.value(table, key)] for key in keys]
        if table.name == "lots" and self.one_in(2):
            del rows[0][1]["rank"]
        calls: list[tuple[str, Json]] = [
            *[("$put", {"table": table.name, "rows": rows, **expected})] * 3,
            ("$delete", {"table": table.name, "keys": keys, **expected}),
            ("$get", {"table": table.name, "keys": keys}),
        ]
        return self.choice(calls)

    def first_rows(self, count: int) -> dict[str, list[Json]]:
        """Rows for `market-before`, all of which `market` accepts."""
        items = self.model.tables["items"]
        lots = [
            [str(2 * n), items.complete(self.value(items) | {"code": str(n) if n % 4 else None})] for n in range(count)
        ]
        bids = [[[self.of_type("date"), str(UUID(int=self.getrandbits(128)))], {"euros": n}] for n in range(count)]
        return {"items": lots, "bids": bids, "notes": [[key, self.of_type("string")] for key in DECIMALS]}

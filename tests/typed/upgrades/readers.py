"""Checks `module check --against` with the readers of the Python and JavaScript libraries.

Each generated pair of machines differs in one field of a table. Both libraries write rows with the first
machine, and read them with the second. The comparison must accept the pair if and only if the values stay.

Usage: readers.py STATEHOUSE [SEED]
"""

import importlib
import json
import random
import subprocess
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
sys.path.insert(0, str(ROOT / "sdk/python"))

from statehouse.testing import Host  # noqa: E402

# The type in Python and in JavaScript, and some values as JSON.
TYPES: dict[str, tuple[str, str, list[Any]]] = {
    "u16": ("U16", "t.u16", [0, 65535]),
    "s32": ("S32", "t.s32", [-(2**31), 2**31 - 1]),
    "s64": ("S64", "t.s64", ["-1", str(2**63 - 1)]),
    "f32": ("F32", "t.f32", [0.1, "NaN"]),
    "f64": ("float", "t.f64", [0.123456789012, 1e300]),
    "decimal": ("Decimal", "t.decimal", ["1.50", "-3"]),
    "char": ("Char", "t.char", ["a", "é"]),
    "two": ('Literal["a", "b"]', 't.enum("state", ["a", "b"])', ["a", "b"]),
    "three": ('Literal["a", "b", "c"]', 't.enum("state", ["a", "b", "c"])', ["a", "c"]),
    "timestamp": ("datetime", "t.timestamp", ["2027-01-01T10:00:00.000001Z"]),
    "string": ("str", "t.string", ["", "text"]),
}
CHANGES = "u16-s32 s32-s64 s32-f64 s32-decimal s64-decimal s64-f64 f32-f64 char-string two-three two-string"

PYTHON = """from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Literal
from statehouse import *

@dataclass
class Row:
    id: U8
    {field}

rows = Table("rows", key=U8, value=Row)

@query
def ping() -> None: ...
"""
JAVASCRIPT = """import {{ query, t, table }} from "{library}";
export const rows = table("rows", t.u8, t.record("row", {{ id: t.u8, {field} }}));
export const ping = query({{}}, () => {{}});
"""


@dataclass(frozen=True)
class Field:
    type: str
    name: str = "value"
    formerly: str = ""
    default: int | None = None
    is_list: bool = False
    is_optional: bool = False

    def python(self) -> str:
        hint = f"list[{TYPES[self.type][0]}]" if self.is_list else TYPES[self.type][0]
        hint += " | None" * self.is_optional
        hint = f'Annotated[{hint}, formerly("{self.formerly}")]' if self.formerly else hint
        return f"{self.name}: {hint}" + (f" = {self.default}" if self.default else "")

    def javascript(self) -> str:
        text = f"t.list({TYPES[self.type][1]})" if self.is_list else TYPES[self.type][1]
        text = f"t.option({text})" if self.is_optional else text
        text += f'.formerly("{self.formerly}")' if self.formerly else ""
        return f"{self.name}: {text}" + (f".default({self.default})" if self.default else "")

    def values(self) -> list[Any]:
        values = TYPES[self.type][2]
        return ([values] if self.is_list else values) + [None] * self.is_optional


def pairs(rng: random.Random) -> list[tuple[Field | None, Field | None]]:
    """Changes of a field, each in both directions. `None` is a record without it."""
    found: list[tuple[Field | None, Field | None]] = []
    for change in [*CHANGES.split(), "timestamp-string"]:
        before, after = change.split("-")
        old = Field(before, is_list=rng.random() < 0.3, is_optional=rng.random() < 0.3)
        found.append((old, replace(old, type=after)))
    old = Field(rng.choice(list(TYPES)))
    optional = replace(old, is_optional=True)
    found += [(old, optional), (old, replace(old, name="other", formerly="value"))]
    found += [(optional, replace(optional, name="other")), (None, old), (None, optional)]
    found.append((None, Field("u16", default=7)))
    return found + [(new, old) for old, new in found]


def play_python(case: dict[str, Any]) -> list[str]:
    """Returns both descriptions, and the rows as the second machine reads them."""
    old, new = map(importlib.import_module, case["modules"])
    host = Host(old, user="\x01tables")
    host.apply(case["put"].encode())
    before = host.query(b'{"$tables":{}}')
    host.upgrade(new)
    return [
        text.decode() for text in (before, host.query(b'{"$tables":{}}'), host.query(case["get"].encode()))
    ]


def is_accepted(program: str, folder: Path, descriptions: list[str]) -> bool:
    old, new, tables = folder / "old.wasm", folder / "new.wasm", folder / "tables.json"
    for path, description in zip((old, new), descriptions, strict=True):
        path.write_bytes((ROOT / "guests/notes/notes.component.wasm").read_bytes())
        tables.write_text(description)
        subprocess.run(
            [program, "module", "embed", path, "--tables", tables], check=True, capture_output=True
        )
    command = [program, "module", "check", str(new), "--against", str(old), "--compare-only"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0 or "could lose or hide data" in done.stderr, done.stderr
    return done.returncode == 0


def meaning(value: Any) -> Any:
    """Some types write their numbers as strings."""
    return [meaning(item) for item in value] if isinstance(value, list) else str(value)


def write_case(folder: Path, number: int, old: Field | None, new: Field | None) -> dict[str, Any]:
    modules, library = [f"old{number}", f"new{number}"], (ROOT / "sdk/typescript/guest.js").as_uri()
    for name, field in zip(modules, (old, new), strict=True):
        (folder / name).mkdir()
        sys.path.append(str(folder / name))
        (folder / name / f"{name}.py").write_text(PYTHON.format(field=field.python() if field else ""))
        (folder / f"{name}.mjs").write_text(
            JAVASCRIPT.format(library=library, field=field.javascript() if field else "")
        )
    rows = [{"id": 1, old.name: value} for value in old.values()] if old else [{"id": 1}]
    put = {"$put": {"table": "rows", "rows": list(enumerate(rows))}}
    get = {"$get": {"table": "rows", "keys": list(range(len(rows)))}}
    return {"modules": modules, "put": json.dumps(put), "get": json.dumps(get)}


def main(program: str, folder: Path, seed: int) -> None:
    changes, accepted = pairs(random.Random(seed)), 0
    cases = [write_case(folder, number, old, new) for number, (old, new) in enumerate(changes)]
    played = subprocess.check_output(
        ["node", HERE / "reader.mjs", folder], input=json.dumps(cases), text=True
    )
    for (old, new), case, javascript in zip(changes, cases, json.loads(played), strict=True):
        python, context = play_python(case), f"seed {seed}: {old} to {new}"
        assert python[:2] == javascript[:2], f"{context}: the descriptions differ: {python}, {javascript}"
        verdict = is_accepted(program, folder, python[:2])
        expected = meaning(old.values() if old else [new and new.default])
        for answer in python[2], javascript[2]:
            read = [row["ok"].get(new and new.name) if "ok" in row else row for row in json.loads(answer)]
            assert (meaning(read) == expected) == verdict, (
                f"{context}: accepted: {verdict}, but read {answer}"
            )
        accepted += verdict
    print(f"{accepted} of {len(changes)} upgrades were accepted, and exactly those keep all values")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(sys.argv[1], Path(directory), int(sys.argv[2]) if len(sys.argv) > 2 else 1)

"""Measures the fuel of some calls, and compares it with the budgets in a language's fuel.json.

    STATEHOUSE=... python3 tests/typed/fuel.py LANGUAGE bank=COMPONENT market=COMPONENT shelves=COMPONENT

Any component may be left out. Fuel is exact, so a budget needs room only for other versions of a compiler.
"""

import json
import sys
from pathlib import Path

from cluster import STATEHOUSE, run

ARTICLE = {
    "title": "Crème brûlée à l'érable",
    "maker": "Müller & Söhne",
    "cents": "1250",
    "stock": 7,
    "active": True,
    "tags": ["süß", "甘い"],
}
# For each machine: the lines of `module run` that prepare it, and those that measure.
SETUP = {
    "bank": ["call deposit A 1000000", "call deposit B 1"],
    "market": [
        "apply " + json.dumps({"put-article": {"shop": "Zürich", "number": number, "value": ARTICLE}})
        for number in range(60)
    ],
    "shelves": ['apply {"fill":{"count":1000}}'],
}
MEASURED = {
    "bank": {"transfer": "fuel 100 transfer A B 1"},
    "market": {"update": "fuel 100 restock Zürich 7", "page": "fuel 10 list-articles Zürich"},
    # A quick path that ends after a few rows, or at nested values, shows here.
    "shelves": {
        "23 updates": "fuel 10 sell 23",
        "1000 updates": "fuel 1 sell 1000",
        "1000 nested updates": "fuel 1 visit 1000",
        "1000 nested reads": "fuel 1 count-visits 1000",
    },
}


def measure(machine: str, component: Path) -> dict[str, int]:
    script = "\n".join([*SETUP[machine], *MEASURED[machine].values()])
    lines = run(STATEHOUSE, "module", "run", component, text=script).splitlines()
    return dict(zip(MEASURED[machine], map(int, lines[len(SETUP[machine]) :]), strict=True))


def check(language: str, components: dict[str, Path]) -> str:
    budgets = json.loads((Path(__file__).parent / language / "fuel.json").read_text())
    used = {name: fuel for each in components.items() for name, fuel in measure(*each).items()}
    summary = ", ".join(f"{name} {fuel:,} of {budgets[name]:,}" for name, fuel in used.items())
    assert all(0 < fuel <= budgets[name] for name, fuel in used.items()), f"{language} exceeds a budget: {summary}"
    return summary


if __name__ == "__main__":
    print(check(sys.argv[1], {name: Path(file) for name, file in (word.split("=") for word in sys.argv[2:])}))

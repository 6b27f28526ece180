"""Plays the lines of tests/typed/market_cases.py in the test host, with the `machine` in $PYTHONPATH."""

import importlib
import sys

from statehouse.editing import OPERATOR
from statehouse.testing import CrashError, Host, RefusedError

machine = importlib.import_module("machine")


def play(host: Host, verb: str, rest: str) -> str:
    match verb:
        case "apply":
            return host.apply(rest.encode()).decode()
        case "query":
            return host.query(rest.encode()).decode()
        case "load":
            pairs = (pair.split(":") for pair in rest.split())
            host._state.rows = {bytes.fromhex(key): bytes.fromhex(value) for key, value in pairs}
        case "upgrade":
            host.upgrade(machine)
        case "step" if not host.outbox:
            return "idle"
        case "step":
            host.migrate(steps=1)
        case "rows":
            return " ".join(f"{key.hex()}:{value.hex()}" for key, value in sorted(host._state.rows.items()))
    return "ok"


for line in sys.stdin:
    verb, _, rest = line.removeprefix("operator ").rstrip("\n").partition(" ")
    if verb in ("create", "load"):
        host = Host(machine, fresh_globals=False)
    host.user = OPERATOR if line.startswith("operator ") else None
    try:
        result = play(host, verb, rest)
    except RefusedError as refused:
        result = f"refused {refused.code} {refused.message}"
    except CrashError as crash:
        result = f"crashed {crash}"
    print("=", result.replace("\n", " "), flush=True)

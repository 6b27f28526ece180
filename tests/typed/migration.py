"""Upgrades a new machine to a ledger, and checks that its rows are converted within the default fuel.

migration.py MACHINE GRPC_ADDRESS COMPONENT
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

ROWS = 11_000
NOTES = Path(__file__).resolve().parents[2] / "guests/notes/notes.component.wasm"
# For each library's machine: the beginning of the reason for the row that fails.
FAILURES = {
    "rust-ledger": "from version 1 to 2",
    "go-ledger": "from version 1 to 2",
    "python-ledger": "the conversion to version 2 failed: ValueError",
    "ts-ledger": "the conversion to version 2 failed",
}


def main(machine: str, address: str, component: str) -> None:
    if not address:
        sys.exit("the node's address is empty")

    def node(*arguments: str | Path) -> str:
        command = [os.environ["STATEHOUSE"], "--endpoints", address, "--timeout", "900", *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout

    node("machine", "create", machine, "--module", NOTES)
    node("machine", "upgrade", machine, "--no-wait", "--module", component, "--argument", json.dumps({"rows": ROWS}))
    answers = [json.loads(node("call", machine, "account", "9999"))]
    deadline = time.monotonic() + 120
    while not (report := json.loads(node("query", machine, '{"$migrations":{}}')))[0]["done"]:
        if time.monotonic() > deadline:
            sys.exit(f"the conversion is not done after 120 s: {report}")
        time.sleep(0.1)
    answers.append(json.loads(node("call", machine, "account", "9999")))
    failures = [{"key": '"eve"', "reason": f"{FAILURES[machine]}: the balance is negative"}]
    counts = {"converted": str(ROWS), "failed": "1", "failures": failures}
    if report != [{"table": "accounts", "version": 2, "done": True, **counts}] or answers != [{"cents": 999_900}] * 2:
        sys.exit(f"unexpected report or answers: {report} {answers}")


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Runs two machines of the project `orders` on a node: messages.py LANGUAGE GRPC_ADDRESS COMPONENT."""

import json
import os
import subprocess
import sys
import time

LANGUAGE, ADDRESS, COMPONENT = sys.argv[1:]
ORDERS, STOCK = f"{LANGUAGE}-orders", f"{LANGUAGE}-stock"
# The node compiles the component, on a computer that may be busy.
COMMAND_SECONDS = 900
DELIVERY_SECONDS = 60


def attempt(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [
        os.environ["STATEHOUSE"],
        "--endpoints",
        ADDRESS,
        "--timeout",
        str(COMMAND_SECONDS),
        *arguments,
    ]
    return subprocess.run(command, capture_output=True, check=False, text=True, timeout=COMMAND_SECONDS)


def run(*arguments: str) -> str:
    done = attempt(*arguments)
    assert done.returncode == 0, f"{arguments}: {done.stderr}"
    return done.stdout.strip()


def wait_for_notes(machine: str, order: str, *expected: str) -> None:
    deadline = time.monotonic() + DELIVERY_SECONDS
    while sorted(notes := json.loads(run("call", machine, "notes", order))) != sorted(expected):
        assert time.monotonic() < deadline, f"{machine} has {notes} for {order}, not {expected}"
        time.sleep(0.1)


module = run("module", "push", COMPONENT)
for name in (ORDERS, STOCK):
    run("machine", "create", name, "--module", module)

# No destination is named, so the webhook ends without a request.
run("call", ORDERS, "place", "first", STOCK, "7")
wait_for_notes(ORDERS, "first", "reserved, 3 left", "payment: unknown-receiver", "expired by timer 2")
wait_for_notes(STOCK, "first", f"taken by {ORDERS}")
run("call", ORDERS, "place", "second", STOCK, "4")
wait_for_notes(ORDERS, "second", "only 3 left", "cancelled")

forged = attempt("apply", ORDERS, '{"expire":{"order":"second"}}')
assert forged.returncode != 0 and "unknown command" in forged.stderr, forged
assert json.loads(run("call", ORDERS, "exceed")) == ["too-far", "too-large", "bad-name"]
print(f"{LANGUAGE}: timers, messages and webhooks work")

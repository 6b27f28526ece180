#!/usr/bin/env python3
"""Measures the time from a commit to an HTTP subscriber: of an event and of a live answer, in turn.

    benches/live_delay/run.py PROGRAM

A single node commits when its log is synced, and synced.c records that moment.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

HERE = Path(__file__).resolve().parent
GUEST = HERE.parents[1] / "guests/bank/bank.component.wasm"
PAIRS = 9
WRITES = 200


def delay_us(address: str, path: str, synced: Path) -> float:
    """The median delay of one stream."""
    delays = []
    with closing(HTTPConnection(address, timeout=30)) as reader, closing(HTTPConnection(address, timeout=30)) as writer:
        reader.request("GET", f"/v1/machines/bank/{path}", headers={"Accept": "text/event-stream"})
        messages = (line for line in reader.getresponse() if line.startswith(b"data:"))
        next(messages)
        for _ in range(WRITES):
            sent = time.monotonic_ns()
            body = b'{"account":"a","amount":1}'
            writer.request("POST", "/v1/machines/bank/deposit", body, {"Content-Type": "application/json"})
            message, received = next(messages), time.monotonic_ns()
            committed = int.from_bytes(synced.read_bytes(), sys.byteorder)
            assert writer.getresponse().read().strip() in message and sent < committed, message
            delays.append((received - committed) / 1000)
    return statistics.median(delays)


def main(folder: Path, program: str) -> None:
    synced, library = folder / "synced", folder / "synced.so"
    synced.write_bytes(bytes(8))
    subprocess.check_call(["cc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o", library, HERE / "synced.c"])
    ports = [word for flag in ["--client", "--peer", "--http"] for word in [flag, "127.0.0.1:0"]]
    # Releases before `init` fail here, and found their cluster by --bootstrap.
    subprocess.run([program, "init", "--data-dir", f"{folder}/data"], capture_output=True, check=False)
    serve = [program, "serve", "--json", "--log", "error", "--bootstrap", "--data-dir", f"{folder}/data", *ports]
    variables = {**os.environ, "LD_PRELOAD": str(library), "SYNCED_FILE": str(synced)}
    with subprocess.Popen(serve, stdout=subprocess.PIPE, env=variables) as node:
        try:
            assert node.stdout
            ready = json.loads(node.stdout.readline())["ready"]
            client = [program, "--endpoints", ready["client"]]
            subprocess.check_output([*client, "machine", "create", "bank", "--module", GUEST])
            paths = ["-/events?key=a", "balance?account=a"]
            pairs = [[delay_us(ready["http"], path, synced) for path in paths] for _ in range(PAIRS)]
        finally:
            node.kill()
    columns = zip(*([event, live, live / event] for event, live in pairs))
    for name, values in zip(["event, us", "live answer, us", "ratio"], columns):
        print(f"{name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary), sys.argv[1])

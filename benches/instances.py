#!/usr/bin/env python3
"""Measures what a pristine instance costs: a node's processor time for a transfer among many, in turn.

    benches/instances.py PROGRAM COMPONENT...

Each component is a typed bank, as `tests/typed/LANGUAGE/run build bank FILE` builds it. The transfers run in
shared instances, in rewound ones, and on a second node in fresh ones.
"""

import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from servers import Node, Servers

ROUNDS = 15
BATCHES = 10
CALLS = 200
TRANSFER = '{"source":"ann","target":"bob","amount":"1"}'
BATCH = f'{{"path":"transfer","length":{len(TRANSFER)}}}\n{TRANSFER}\n' * CALLS


class Bank:
    """A machine on a node."""

    def __init__(self, node: Node, name: str, component: str) -> None:
        self.node = node
        self.name = name
        subprocess.check_output(node.command("machine", "create", name, "--module", component))
        subprocess.check_output(node.command("call", name, "deposit", "ann", 10**12))

    def transfer_us(self) -> float:
        # The clock of another process's processor time, as clock_getcpuclockid(3) computes it on Linux.
        clock = (~self.node.pid << 3) | 2
        connection = HTTPConnection(self.node.http, timeout=60)
        begun = time.clock_gettime(clock)
        for _ in range(BATCHES):
            path = f"/v1/machines/{self.name}/-/batch"
            connection.request("POST", path, BATCH, {"Content-Type": "application/json"})
            answers = connection.getresponse().read()
            assert answers.count(b'"status":%d,"length"' % HTTPStatus.OK) == CALLS, answers
        connection.close()
        return (time.clock_gettime(clock) - begun) / BATCHES / CALLS * 1e6


def summary(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def compare(usual: Node, without_rewinding: Node, number: int, component: str) -> None:
    banks = {
        "shared": Bank(usual, f"shared-{number}", component),
        "rewound": Bank(usual, f"rewound-{number}", component),
        "fresh": Bank(without_rewinding, f"fresh-{number}", component),
    }
    subprocess.check_output(usual.command("machine", "share-instances", banks["shared"].name, "on"))

    # The first round only warms the nodes.
    rounds = [{way: bank.transfer_us() for way, bank in banks.items()} for _ in range(ROUNDS + 1)][1:]
    print(component)
    for way in banks:
        ratios = [each[way] / each["shared"] for each in rounds]
        print(f"  {way}: {summary([each[way] for each in rounds], 1)} us, ratio {summary(ratios, 2)}")


def main(program: Path, components: list[str]) -> None:
    with tempfile.TemporaryDirectory() as folder, Servers(Path(folder)) as servers:
        Path(folder, "fresh.toml").write_text("[guests]\nrewind = 0\n")
        usual = servers.node(program, "--bootstrap", "--data-dir", "usual")
        other = servers.node(program, "--bootstrap", "--data-dir", "fresh", "--config", "fresh.toml")
        for number, component in enumerate(components):
            compare(usual, other, number, component)


if __name__ == "__main__":
    main(Path(shutil.which(sys.argv[1]) or sys.argv[1]).resolve(), sys.argv[2:])

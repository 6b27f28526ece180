#!/usr/bin/env python3
"""Measures what the figures by function cost: a node's processor time for a call, in two programs in turn.

    benches/figures.py PROGRAM_WITHOUT PROGRAM_WITH [PAIRS]

The guest is in Rust and its calls are among the cheapest, so the figures weigh most. The same program twice shows the noise.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from instances import Bench

GUEST = Path(__file__).parent.parent / "guests/bank/bank.component.wasm"
PAIRS = 40
# The layout of a process's memory changes its speed, so the nodes start several times.
STARTS = 5
DEPOSIT = ("deposit", '{"account":"a","amount":"1"}')
BALANCE = ("balance", '{"account":"a"}')
# The call, the calls in a request, and the requests in a run.
LOADS = {
    "commands in batches": (DEPOSIT, 100, 8),
    "lone commands": (DEPOSIT, 1, 20),
    "queries in batches": (BALANCE, 100, 8),
}


@contextmanager
def bank(program: str) -> Iterator[Bench]:
    ports = [word for flag in ["--client", "--peer", "--http"] for word in [flag, "127.0.0.1:0"]]
    with tempfile.TemporaryDirectory() as folder:
        serve = [program, "serve", "--json", "--log", "error", "--bootstrap", "--data-dir", f"{folder}/data", *ports]
        with subprocess.Popen(serve, stdout=subprocess.PIPE) as node:
            try:
                assert node.stdout
                ready = json.loads(node.stdout.readline())["ready"]
                machine = [program, "--endpoints", ready["client"], "--timeout", "600", "machine"]
                subprocess.check_output([*machine, "create", "bank", "--module", GUEST])
                yield Bench(ready["http"], node.pid)
            finally:
                node.kill()


def call_us(bench: Bench, load: str) -> float:
    (function, arguments), calls, requests = LOADS[load]
    body = f'{{"path":"{function}","length":{len(arguments)}}}\n{arguments}\n' * calls
    begun = time.clock_gettime(bench.clock)
    for _ in range(requests):
        answers = bench.post("bank/-/batch", body)
        assert answers.count(b'"status":200,"length"') == calls, answers
    return (time.clock_gettime(bench.clock) - begun) / calls / requests * 1e6


def pair_us(benches: list[Bench], load: str, number: int) -> list[float]:
    """Runs both nodes, each of them first in every other pair."""
    step = 1 if number % 2 else -1
    return [call_us(bench, load) for bench in benches[::step]][::step]


def main(without: str, counting: str, pairs: int) -> None:
    starts: dict[str, list[list[list[float]]]] = {load: [] for load in LOADS}
    for _ in range(min(STARTS, pairs)):
        with bank(without) as first, bank(counting) as second:
            for load in LOADS:
                starts[load].append([pair_us([first, second], load, number) for number in range(pairs + 1)][1:])
    for load, runs in starts.items():
        base = statistics.median(before for run in runs for before, _ in run)
        costs = [statistics.median(after / before - 1 for before, after in run) for run in runs]
        print(f"{load}: {base:.1f} us {statistics.median(costs):+.1%} ({min(costs):+.1%} to {max(costs):+.1%})")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]) if len(sys.argv) > 3 else PAIRS)

#!/usr/bin/env python3
"""Measures what a resident machine's replays and snapshots cost, on one node with the default settings.

    benches/resident.py PROGRAM [calls | crash | memory | snapshots]...

All parts together take about three minutes. docs/benchmarks.md explains their methods.
"""

import copy
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path

GUEST = Path(__file__).parent.parent / "guests/mended/mended.component.wasm"
MIB = 1 << 20
# The states, by their size in MiB.
STATES = {"a tiny state": 0, "100 MiB": 100}
COMMAND_MS = 0.5
COMMANDS = 10_000
COMMANDS_PER_REQUEST = 20
ROUNDS = 3
DROPPED_BYTES = 1_000_000
LOAD_S = 15
LOAD_S_MAX = 120


class Node:
    """A node with the machine `m`."""

    def __init__(self, program: str, folder: Path) -> None:
        self.program = program
        self.folder = folder
        # Releases before `init` fail here, and found their cluster by --bootstrap.
        subprocess.run([program, "init", "--data-dir", folder / "data"], capture_output=True, check=False)

    def start(self) -> None:
        ports = [word for flag in ["--client", "--peer", "--http"] for word in [flag, "127.0.0.1:0"]]
        serve = [self.program, "serve", "--json", "--log", "error", "--bootstrap", "--no-machine", *ports]
        serve += ["--data-dir", str(self.folder / "data")]
        with (self.folder / "log").open("w") as log:
            self.process = subprocess.Popen(serve, stdout=subprocess.PIPE, stderr=log)
        assert self.process.stdout
        ready = self.process.stdout.readline()
        assert ready, (self.folder / "log").read_text()
        self.addresses = json.loads(ready)["ready"]

    def run(self, *arguments: str | Path) -> None:
        subprocess.check_output(
            [self.program, "--endpoints", self.addresses["client"], "--timeout", "600", *arguments]
        )

    def connect(self) -> None:
        self.connection = HTTPConnection(self.addresses["http"], timeout=120)
        self.connection.connect()

    def post(self, path: str, body: str) -> tuple[int, bytes]:
        self.connection.request(
            "POST", f"/v1/machines/m/-/{path}", body, {"Content-Type": "application/octet-stream"}
        )
        response = self.connection.getresponse()
        return response.status, response.read()

    def call_ms(self, path: str, body: str) -> float:
        begun = time.perf_counter()
        status, answer = self.post(path, body)
        assert status == 200, answer
        return (time.perf_counter() - begun) * 1e3

    def grow(self, size_mib: int) -> None:
        self.call_ms("apply", "add tiny")
        for _ in range(size_mib):
            self.call_ms("apply", f"grow {MIB}")

    def save(self) -> None:
        """A backup is the only command that asks for a snapshot."""
        self.run("backup", self.folder / "backups", "--machine", "m", "--keep", "1")
        self.connect()

    def newest_snapshot(self) -> int:
        """The index in the name of the newest snapshot file."""
        return max(int(file.stem.split("-")[1]) for file in (self.folder / "data/snapshots").glob("*.snap"))

    def memory_mib(self, field: str) -> float:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) / 1024

    def thread_s(self, name: str) -> float:
        """The processor time of a thread."""
        for task in Path(f"/proc/{self.process.pid}/task").iterdir():
            try:
                if (task / "comm").read_text().strip() == name:
                    return int((task / "schedstat").read_text().split()[0]) / 1e9
            except (FileNotFoundError, ProcessLookupError):
                continue  # Another thread has just ended.
        raise LookupError(f"the node has no thread {name}")


@contextmanager
def new_node(program: str) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as folder:
        node = Node(program, Path(folder))
        try:
            node.start()
            node.run("machine", "create", "m", "--module", GUEST, "--replicas", "1")
            node.connect()
            yield node
        finally:
            node.process.kill()
            node.process.wait()


def figure(values: list[float]) -> str:
    return f"{statistics.median(values):,.2f} ms ({min(values):,.2f} to {max(values):,.2f})"


def calibrated_command(program: str) -> str:
    """A command that takes COMMAND_MS on this computer."""
    fuel = 500_000_000
    with new_node(program) as node:
        time_ms = min(node.call_ms("apply", f"spin {fuel}") for _ in range(3))
    return f"spin {round(fuel * COMMAND_MS / time_ms)}"


def restart_ms(node: Node) -> float:
    """The time from the start of the process to the first answer, with no log after the snapshot."""
    node.save()
    node.process.terminate()
    assert node.process.wait() == 0, "the node did not stop cleanly"
    begun = time.perf_counter()
    node.start()
    node.connect()
    node.call_ms("apply", "drop")
    return (time.perf_counter() - begun) * 1e3


def crash_ms(node: Node) -> float:
    """The time for a command that crashes and for the next command, which may wait for an instance."""
    begun = time.perf_counter()
    status, answer = node.post("apply", "crash")
    assert status != 200 and b"TRAPPED" in answer.upper(), answer
    node.call_ms("apply", "drop")
    return (time.perf_counter() - begun) * 1e3


def measure_crashes(program: str) -> None:
    command = calibrated_command(program)
    batch = f'{{"path":"-/apply","length":{len(command)}}}\n{command}\n' * COMMANDS_PER_REQUEST
    print(f"A crash after {COMMANDS:,} commands of {COMMAND_MS} ms ({command})")
    for state, size_mib in STATES.items():
        with new_node(program) as node:
            empty_ms = min(restart_ms(node) for _ in range(ROUNDS))
            node.grow(size_mib)
            restore_ms = max(min(restart_ms(node) for _ in range(ROUNDS)) - empty_ms, 0)
            first, second = [], []
            for _ in range(ROUNDS):
                # Each round begins with a snapshot, and without the backlog of the crashes before it.
                restart_ms(node)
                for _ in range(COMMANDS // COMMANDS_PER_REQUEST):
                    answers = node.post("batch", batch)[1]
                    assert answers.count(b'"status":200,"length"') == COMMANDS_PER_REQUEST, answers
                first.append(crash_ms(node))
                second.append(crash_ms(node))
        print(f"  {state}: a restore takes {restore_ms:,.1f} ms")
        print(f"    the crash: {figure(first)}\n    a second one right after it: {figure(second)}")


def saturated_rate(node: Node) -> float:
    """The small commands that the machine accepts in a second, from two clients with 200 in each request."""
    batch = '{"path":"-/apply","length":5}\nadd x\n' * 200

    def send(_: int) -> int:
        client = copy.copy(node)
        client.connect()
        return sum(client.post("batch", batch)[1].count(b'"status":200,"length"') for _ in range(50))

    begun = time.perf_counter()
    with ThreadPoolExecutor() as clients:
        return sum(clients.map(send, range(2))) / (time.perf_counter() - begun)


def round_ms(node: Node, calls: list[tuple[str, str]]) -> float:
    """The mean time of some calls in a row, which may be refused."""
    begun = time.perf_counter()
    for path, body in calls * 100:
        status, answer = node.post(path, body)
        assert status == (422 if body == "refuse" else 200), answer
    return (time.perf_counter() - begun) * 10


def measure_calls(program: str) -> None:
    command, query = ("apply", "add x"), ("query", "count")
    rounds = {
        "two commands": [command, command],
        "a command and a refusal": [command, ("apply", "refuse")],
        "a command and a query": [command, query],
        "two queries": [query, query],
    }
    for state, size_mib in STATES.items():
        with new_node(program) as node:
            node.grow(size_mib)
            node.save()
            rates = sorted(saturated_rate(node) for _ in range(5))
            print(f"{state}: {rates[2]:,.0f} commands a second ({rates[0]:,.0f} to {rates[4]:,.0f})")
            node.save()
            node.call_ms(*query)
            for name, calls in rounds.items():
                print(f"  {name}: {figure([round_ms(node, calls) for _ in range(5)])}")


def measure_memory(program: str) -> None:
    print("The node's memory at the first query, after commands of 1 MB that store nothing")
    for commands in [80, 800]:
        with new_node(program) as node:
            for _ in range(commands):
                node.call_ms("apply", "drop ".ljust(DROPPED_BYTES, "x"))
            before = node.memory_mib("VmHWM")
            query_ms = node.call_ms("query", "count")
            after = node.memory_mib("VmHWM")
        peaks = f"a peak of {before:,.0f} MiB before, {after:,.0f} after its {query_ms:,.0f} ms"
        print(f"  {commands} commands: {peaks}")


def measure_snapshots(program: str) -> None:
    command = calibrated_command(program)
    print(f"One client sends commands of {COMMAND_MS} ms without a pause")
    for state, size_mib in STATES.items():
        with new_node(program) as node:
            node.grow(size_mib)
            node.save()
            snapshots = [node.newest_snapshot()]
            latencies = []
            begun = time.perf_counter()
            used_s = node.thread_s("snapshotter")
            # The run begins and ends with a new snapshot, so that it has whole cycles of work and rest.
            while True:
                latencies += [node.call_ms("apply", command) for _ in range(100)]
                elapsed_s = time.perf_counter() - begun
                assert elapsed_s < LOAD_S_MAX, f"no new snapshot within {LOAD_S_MAX} s"
                if (newest := node.newest_snapshot()) != snapshots[-1]:
                    snapshots.append(newest)
                    if elapsed_s >= LOAD_S:
                        break
            share = (node.thread_s("snapshotter") - used_s) / elapsed_s
        print(f"  {state}: {len(snapshots) - 1} snapshots in {elapsed_s:.0f} s take {share:.1%} of a core")
        median, tail = (statistics.quantiles(latencies, n=1000)[rank] for rank in [499, 998])
        print(f"    latency: median {median:.1f} ms, 99.9 % {tail:.1f} ms, longest {max(latencies):,.1f} ms")


PARTS = {
    "calls": measure_calls,
    "crash": measure_crashes,
    "memory": measure_memory,
    "snapshots": measure_snapshots,
}

if __name__ == "__main__":
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(PARTS):
        sys.exit(__doc__)
    for part in sys.argv[2:] or PARTS:
        PARTS[part](sys.argv[1])

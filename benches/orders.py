"""Compares Statehouse with PostgreSQL under a load derived from TPC-C. Start it with benches/orders/run.

The tables, the five transactions and their mix follow the TPC-C specification of the Transaction Processing
Performance Council. The figures are not TPC-C results, and cannot be compared with any: for example, there
are no terminals and no think times, and a delivery is not deferred.

Each machine has a node of its own, which wrk calls on 100 connections. PostgreSQL has procedures, all its
data in its buffers, and 8 clients of pgbench. All servers sync their writes, and take turns. Their data goes
to $TMPDIR, which must be on a disk. An unexpected failure ends the run, and so does a violation of the
specification's consistency conditions 1 to 4, which are checked after the last round.
"""

import argparse
import functools
import hashlib
import itertools
import os
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from operator import attrgetter
from pathlib import Path

import order_rows
from order_servers import SOURCES, Machine, Peer, Server, SlowReads, psql
from servers import LANGUAGES, Node, Servers

WARM_UP_SECONDS = 5
# A custom section with a name and no content. It gives a component other bytes, but the same code.
EXTRA_SECTION = b"\x00\x09\x08upgraded"


@dataclass
class Setup:
    """A program, with further options of `serve` and environment variables for its nodes."""

    program: Path
    options: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)


@functools.cache
def digest_of(path: Path) -> str:
    """Returns a digest of a file, or of the files in a folder."""
    files = sorted(file for file in [path, *path.rglob("*")] if file.is_file())
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()


class Bench(Servers):
    """Prepares the files that the servers need, and starts the servers."""

    def __init__(self, folder: Path, keep: Path, warehouses: int) -> None:
        super().__init__(folder)
        self.keep, self.warehouses, self.numbers = keep, warehouses, itertools.count(1)

    def kept(self, name: str, inputs: list[object], make: Callable[[Path], object]) -> Path:
        """Returns a kept file or folder, and first makes it unless that was done with the same inputs."""
        digest = hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]
        path = self.keep / f"{digest}-{name}"
        if not path.exists():
            print(f"making {path}", file=sys.stderr)
            # An interrupted run leaves nothing under the final name.
            with tempfile.TemporaryDirectory(dir=self.keep) as unfinished:
                make(Path(unfinished) / name)
                if not path.exists():
                    (Path(unfinished) / name).rename(path)
        return path

    def component(self, program: Path, language: str) -> Path:
        sources = SOURCES / LANGUAGES[language]

        def build(target: Path) -> None:
            shutil.copy(self.build(program, language, sources), target)
            shutil.rmtree(self.folder / language)

        return self.kept(f"{language}.wasm", [digest_of(program), digest_of(sources)], build)

    def rows(self) -> Path:
        inputs: list[object] = [digest_of(Path(order_rows.__file__))]
        return self.kept(
            f"rows-{self.warehouses}", inputs, lambda to: order_rows.write_files(to, self.warehouses)
        )

    def serve(self, setup: Setup, data: Path, variables: dict[str, str]) -> Node:
        options = ["--bootstrap", "--data-dir", data, *setup.options]
        return self.node(setup.program, *options, variables=setup.variables | variables)

    def machine_data(self, loader: Setup, component: Path) -> Path:
        """Returns a data directory with the first rows. It suits every component with the same tables."""
        rows = self.rows()

        def load(data: Path) -> None:
            node = self.serve(loader, data, {})
            self.run(*node.command("machine", "create", "orders", "--module", component))
            for name, table in order_rows.TABLES.items():
                key = (
                    [f"--key={column}" for column in table.key.split(",")] if table.key else ["--first-id=1"]
                )
                self.run(*node.command("table", "import", "orders", name, rows / f"{name}.csv", *key))
            Machine("loader", node, self.warehouses).wait_until_idle()
            node.process.terminate()
            assert node.process.wait() == 0, "the node did not stop cleanly"

        inputs: list[object] = [rows.name, digest_of(loader.program), loader.options, loader.variables]
        return self.kept(f"statehouse-{self.warehouses}", inputs, load)

    def machine(
        self, name: str, setup: Setup, component: Path, loaded: Path, delay_ms: float | None
    ) -> Machine:
        data = shutil.copytree(loaded, self.folder / f"data{next(self.numbers)}")
        slow_reads = None
        if delay_ms:
            library = self.folder / "slow_reads.so"
            if not library.exists():
                self.run(
                    "cc",
                    "-O2",
                    "-Wall",
                    "-Werror",
                    "-shared",
                    "-fPIC",
                    "-o",
                    library,
                    SOURCES / "slow_reads.c",
                )
            slow_reads = SlowReads(library, data.with_suffix(".reads"), delay_ms)
        node = self.serve(setup, data, slow_reads.variables if slow_reads else {})
        self.run(*node.command("machine", "upgrade", "orders", "--module", component, "--keep", 0))
        machine = Machine(name, node, self.warehouses)
        machine.slow_reads = slow_reads
        return machine

    def upgrade(self, machine: Machine, component: Path) -> None:
        """Upgrades a machine to the code that it has, and keeps its former state for the default time."""
        successor = self.folder / "successor.wasm"
        successor.write_bytes(component.read_bytes() + EXTRA_SECTION)
        self.run(*machine.node.command("machine", "upgrade", "orders", "--module", successor))

    def peer(self, load_seconds: int) -> Peer:
        rows, script, data = self.rows(), SOURCES / "peer.sql", self.folder / "postgres"

        def load(target: Path) -> None:
            with self.postgres(data, "wal_level=minimal", "max_wal_senders=0"):
                subprocess.check_call(psql(data, "-f", str(script)), cwd=rows)
            shutil.move(data, target)

        inputs: list[object] = [rows.name, digest_of(script), self.run("pg_ctl", "--version")]
        shutil.copytree(self.kept(f"postgres-{self.warehouses}", inputs, load), data)
        return Peer(self, data, self.warehouses, load_seconds)


def start_servers(bench: Bench, options: argparse.Namespace) -> list[Server]:
    load_seconds = 60 * options.minutes if options.minutes else options.rounds * options.seconds
    servers: list[Server] = [] if options.no_peer else [bench.peer(load_seconds)]
    peers = servers.copy()
    measured = Setup(
        options.program, shlex.split(options.serve), dict(pair.split("=", 1) for pair in options.env)
    )

    def start(
        machine: str, setup: Setup, suffix: str, references: list[Server], upgrades: bool = False
    ) -> Machine:
        component = (
            bench.component(setup.program, machine) if machine in LANGUAGES else Path(machine).resolve()
        )
        loaded = bench.machine_data(Setup(options.loaded_by) if options.loaded_by else setup, component)
        server = bench.machine(Path(machine).name + suffix, setup, component, loaded, options.read_delay)
        if upgrades:
            bench.upgrade(server, component)
        print(f"{server.name} is process {server.process_id}, at {server.node.client}", file=sys.stderr)
        server.references = peers + references
        servers.append(server)
        return server

    for machine in options.machines:
        baselines: list[Server] = [
            start(machine, Setup(each), f" on {each}", []) for each in options.baseline
        ]
        if options.shared:
            baselines.append(shared := start(machine, measured, " with sharing", []))
            bench.run(*shared.node.command("machine", "share-instances", "orders", "on"))
        fresh = start(machine, measured, "", baselines)
        if options.upgraded:
            start(machine, measured, " after an upgrade", [fresh], upgrades=True)
    return servers


def spread(values: list[float], style: str) -> str:
    """Returns the median and the range."""
    return f"{statistics.median(values):{style}} ({min(values):{style}} to {max(values):{style}})"


def report(server: Server) -> None:
    figures = {"rate": "transactions a second", "processor_us": "processor time for each, us"}
    if isinstance(server, Machine):
        figures["applying_us"] = "of that on the applying threads, us"
    print(server.name)
    for figure, title in figures.items():
        values = [*map(attrgetter(figure), server.rounds)]
        print(f"  {title}: {spread(values, ',.0f')}")
        for reference in server.references:
            others = [*map(attrgetter(figure), reference.rounds)]
            if all(others):
                ratios = [value / other for value, other in zip(values, others, strict=True)]
                print(f"    ratio to {reference.name}: {spread(ratios, '.2f')}")
    if server.slow_reads:
        applying = [each.applying_reads for each in server.rounds]
        print(f"  delayed reads for each, on the applying threads: {spread(applying, '.2f')}")
        transactions = sum(each.transactions for each in server.rounds)
        reads = sum((each.delayed_reads for each in server.rounds), Counter[str]())
        print(
            "    by thread:",
            ", ".join(f"{name} {count / transactions:.2f}" for name, count in reads.most_common()),
        )
    if isinstance(server, Machine):
        print(f"  peak resident memory, MiB: {server.peak_memory_mib():,.0f}")
    sys.stdout.flush()


def warm_up(server: Server, seconds: int) -> None:
    """Runs an uncounted round, which fills the server's caches."""
    server.load(1, min(seconds, WARM_UP_SECONDS))
    server.wait_until_idle()


def run_rounds(servers: list[Server], rounds: int, seconds: int) -> None:
    for server in servers:
        warm_up(server, seconds)
    for seed in range(2, rounds + 2):
        for server in servers:
            server.measure(seed, seconds, then_rest=True)


def run_minutes(server: Server, minutes: int) -> None:
    warm_up(server, 60)
    for minute in range(1, minutes + 1):
        rate = server.measure(minute + 1, 60, then_rest=minute == minutes).rate
        print(f"{server.name}, minute {minute}: {rate:,.0f} transactions a second", flush=True)


def check(server: Server) -> None:
    if found := list(order_rows.violations(server.read, server.warehouses)):
        sys.exit("\n".join(f"{server.name}: {violation}" for violation in found))
    print(f"{server.name} meets the consistency conditions 1 to 4", flush=True)


def parse_options() -> argparse.Namespace:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("program", type=path, help="an optimized statehouse")
    add("machines", nargs="*", default=list(LANGUAGES), help="rust, ts, go, python, or built components")
    add("--warehouses", type=int, default=1, help="each has half a million rows (default: 1)")
    add("--rounds", type=int, default=3, help="default: 3")
    add("--seconds", type=int, default=15, help="the length of a round (default: 15)")
    add(
        "--minutes",
        type=int,
        help="instead of rounds, one long run of each server, with the rate of each minute",
    )
    add("--no-peer", action="store_true", help="leave out PostgreSQL")
    add("--no-check", action="store_true", help="skip the consistency conditions, for example to profile")
    add(
        "--baseline",
        type=path,
        action="append",
        default=[],
        metavar="PROGRAM",
        help="also measure this program",
    )
    add(
        "--serve",
        default="",
        metavar="OPTIONS",
        help="for all nodes but the baselines: --serve='--config /a.toml'",
    )
    add("--env", action="append", default=[], metavar="NAME=VALUE", help="for all nodes but the baselines")
    add("--shared", action="store_true", help="also measure each machine with shared instances")
    add("--upgraded", action="store_true", help="also measure each machine while it keeps a former state")
    add("--read-delay", type=float, metavar="MS", help="delay and count the nodes' reads of .sst files")
    add(
        "--keep",
        type=path,
        metavar="DIR",
        help="keep the rows, components and loaded data here for later runs",
    )
    add(
        "--loaded-by",
        type=path,
        metavar="PROGRAM",
        help="start all nodes from the data that this program loads",
    )
    return parser.parse_intermixed_args()


def main() -> None:
    options = parse_options()
    with tempfile.TemporaryDirectory() as temporary:
        keep = options.keep or Path(temporary) / "kept"
        keep.mkdir(parents=True, exist_ok=True)
        with Bench(Path(temporary), keep, options.warehouses) as bench:
            servers = start_servers(bench, options)
            # Otherwise the copied data would be written to the disk during the first round.
            os.sync()
            if options.minutes:
                for server in servers:
                    run_minutes(server, options.minutes)
            else:
                run_rounds(servers, options.rounds, options.seconds)
            for server in servers:
                report(server)
            if not options.no_check:
                for server in servers:
                    check(server)


if __name__ == "__main__":
    main()

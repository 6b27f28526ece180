"""Compares an application's load on Statehouse with Node and PostgreSQL. Start it with benches/notes/run.

1,000 signed-in users on 100 connections read their newest notes, and add notes with idempotency keys. All
servers listen on loopback, sync their writes, and take turns. Their data goes to $TMPDIR, which must be on a
disk. A failed request ends the run.
"""

import argparse
import itertools
import json
import shutil
import statistics
import tempfile
from http.client import HTTPConnection
from pathlib import Path

from logins import ISSUER, issue_tokens
from servers import LANGUAGES, Node, Servers

HERE = Path(__file__).resolve().parent
USERS = 1_000
NOTES_MIN = 40_000
PAGE = 20
PEER = "Node and PostgreSQL"
# The share of writes, the notes of a read, and whether its arguments never repeat.
LOADS = {
    "pages": (0.1, PAGE, False),
    "one note": (0.1, 1, False),
    "unique pages": (0, PAGE, True),
    "writes": (1, 0, False),
}


class Bench(Servers):
    """Starts the servers of the notes, and sends them the load."""

    def __init__(self, program: Path, folder: Path) -> None:
        super().__init__(folder)
        self.program, self.numbers = program, itertools.count(1)
        self.tokens = issue_tokens(folder, [f"user{number}" for number in range(USERS)])
        (folder / "tokens").write_text("\n".join(self.tokens))

    def component(self, language: str) -> Path:
        return self.build(self.program, language, HERE.parent / "tests/typed" / LANGUAGES[language] / "notes")

    def peer(self) -> str:
        data = self.folder / "postgres"
        self.enter_context(self.postgres(data))
        self.run("npm", "install", "--prefix", "peer", "--no-audit", "--no-update-notifier", "pg@8")
        script = shutil.copy(HERE / "notes/peer.mjs", self.folder / "peer")
        _, ready = self.start("node", script, data, "keys.json")
        return f"127.0.0.1:{ready['port']}"

    def cluster(self, program: Path, component: Path, size: int) -> str:
        """Returns the HTTP address of the machine's leader."""

        def node(name: str, *role: str) -> Node:
            data = f"data{next(self.numbers)}"
            return self.node(program, "--name", name, "--data-dir", data, *role)

        first = node("n0", "--bootstrap")
        for number in range(1, size):
            node(f"n{number}", "--join", first.client)
        for line, last in [
            ("machine create notes --module", component),
            ("member transfer-leader --machine notes --to", "n0"),
            ("role add", "author"),
            ("role grant author call --machine notes --function", "*"),
            (f"issuer add app {ISSUER} --audience app --role author --keys", "keys.json"),
            # A fast computer exceeds the default rates of an issuer.
            ("issuer set app --limit total-command-rate=none --limit", "total-query-rate=none"),
        ]:
            self.run(*first.command(*line.split(), last))
        return first.http

    def load(self, address: str, name: str, seconds: int) -> tuple[float, float]:
        """Returns the requests a second, and their 99th percentile in ms."""
        options = ["-t1", "-c100", f"-d{seconds}", "--timeout", "30", "-s", str(HERE / "notes/load.lua")]
        output = self.run("wrk", *options, f"http://{address}", "tokens", next(self.numbers), *LOADS[name])
        requests, duration_us, p99_us, failed = map(float, output.split()[-4:])
        assert not failed, f"{name}: {output}"
        return requests / duration_us * 1e6, p99_us / 1e3

    def fill(self, address: str) -> None:
        """Adds the first notes, and checks that a user gets a whole page of their own."""
        notes = 0.0
        while notes < NOTES_MIN:
            notes += self.load(address, "writes", 1)[0]
        connection = HTTPConnection(address, timeout=30)
        headers = {"Authorization": f"Bearer {self.tokens[0]}", "Content-Type": "application/json"}
        connection.request("POST", "/v1/machines/notes/newest", json.dumps({"limit": PAGE}), headers)
        page = json.load(connection.getresponse())
        assert [note["owner"] for note in page] == ["app:user0"] * PAGE, page


def compare(bench: Bench, servers: dict[str, str], load: str, rounds: int, seconds: int) -> None:
    # An uncounted round warms the servers up. Node, for one, compiles its code while it runs.
    for address in servers.values():
        bench.load(address, load, seconds)
    runs = [{name: bench.load(at, load, seconds) for name, at in servers.items()} for _ in range(rounds)]
    for name in servers:
        rates, waits = zip(*(run[name] for run in runs), strict=True)
        ratio = statistics.median(run[name][0] / run[PEER][0] for run in runs)
        print(
            f"{load}, {name}: {statistics.median(rates):,.0f}/s ({min(rates):,.0f} to {max(rates):,.0f}), "
            f"ratio {ratio:.2f}, p99 {statistics.median(waits):.0f} ms",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="an optimized statehouse")
    parser.add_argument("machines", nargs="*", default=list(LANGUAGES), help="languages, or built components")
    parser.add_argument("--nodes", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=4)
    parser.add_argument("--baseline", type=Path, help="another statehouse, to measure on one node")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Bench(options.program.resolve(), Path(folder)) as bench:
        servers = {PEER: bench.peer()}
        for name in options.machines:
            component = bench.component(name) if name in LANGUAGES else Path(name).resolve()
            servers |= {
                f"{name} on {size}": bench.cluster(bench.program, component, size) for size in options.nodes
            }
            if options.baseline:
                servers[f"{name} on the baseline"] = bench.cluster(options.baseline.resolve(), component, 1)
        for address in servers.values():
            bench.fill(address)
        for load in LOADS:
            compare(bench, servers, load, options.rounds, options.seconds)


if __name__ == "__main__":
    main()

"""Sellers in all languages compete for the same seats, on three nodes whose leader is killed meanwhile.

The sellers that use HTTP make 16 calls at a time, which travel in batches.
"""

import contextlib
import json
import os
import subprocess
from pathlib import Path

from cluster import TIMEOUT_S, Node, cluster, free_ports, wait_for

SEATS = 2400
VOTERS = ["follower", "follower", "leader"]


class Seller:
    """A program that tries to buy every seat. Its output is in a file."""

    def __init__(self, folder: Path, name: str, command: list[str], page_port: int) -> None:
        self.name, self.output, self.errors = name, folder / f"{name}.out", folder / f"{name}.err"
        environment = {**os.environ, "PAGE_PORT": str(page_port)}
        with self.output.open("w") as output, self.errors.open("w") as errors:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=errors, env=environment
            )

    def lines(self, prefix: str) -> list[str]:
        assert not self.process.poll(), f"the seller {self.name} failed:\n{self.errors.read_text()}"
        lines = self.output.read_text().splitlines()
        return [line.removeprefix(prefix) for line in lines if line.startswith(prefix)]

    def begin(self) -> None:
        assert self.process.stdin
        self.process.stdin.write(b"go\n")
        self.process.stdin.close()


def roles(node: Node) -> dict[str, str]:
    """The role of each replica, by the name of its node. A replica that is starting has none."""
    replicas = json.loads(node.run("--json", "machine", "show", "seats"))["replica_logs"]
    return {replica["name"]: replica.get("role", "") for replica in replicas}


def check(folder: Path, component: Path, programs: dict[str, Path]) -> str:
    """Runs the scenario with the sellers `programs`, and returns a summary."""
    [page_port] = free_ports(1)
    with contextlib.ExitStack() as stack:
        nodes = stack.enter_context(cluster(folder, 3, "--http-origins", f"http://127.0.0.1:{page_port}"))
        nodes[0].run("machine", "create", "seats", "--module", component, "--init", json.dumps({"seats": SEATS}))
        wait_for("three replicas", lambda: sorted(roles(nodes[0]).values()) == VOTERS)
        leader = next(node for node in nodes if roles(nodes[0])[node.name] == "leader")
        # Every seller begins at the leader, so that the kill breaks its call and its watch.
        nodes = sorted(nodes, key=lambda node: node is not leader)
        sellers = []
        for name, program in programs.items():
            addresses = ",".join(node.client if name == "rust" else node.url for node in nodes)
            sellers.append(Seller(folder, name, [str(program), addresses, "seats", name, str(SEATS)], page_port))
            stack.callback(sellers[-1].process.terminate)
        wait_for("the sellers are ready", lambda: all(seller.lines("ready") for seller in sellers))
        for seller in sellers:
            seller.begin()

        def sold() -> int:
            return sum(len(seller.lines("won ")) for seller in sellers)

        wait_for("a quarter of the seats is sold", lambda: sold() >= SEATS // 4)
        leader.kill()
        sold_at_kill = sold()
        assert sold_at_kill < SEATS, "the sale ended before the leader was killed"
        for seller in sellers:
            seller.process.wait(TIMEOUT_S)
        won = check_results(sellers, nodes[1])
    return f"the leader was killed after {sold_at_kill} of {SEATS} seats; seats won: {won}"


def check_results(sellers: list[Seller], node: Node) -> dict[str, int]:
    # A purchase that was applied twice would be refused the second time, and then be missing here.
    won = sorted([int(seat), seller.name] for seller in sellers for seat in seller.lines("won "))
    assert [seat for seat, _ in won] == list(range(1, SEATS + 1)), f"not every seat was won once: {won}"
    bookings = json.loads(node.run("call", "seats", "bookings", f"limit={SEATS + 1}"))
    assert [[booking["seat"], booking["customer"]] for booking in bookings] == won
    first = json.loads(sellers[0].lines("events ")[0])
    assert sorted(first) == won, "the events differ from the purchases"
    for seller in sellers:
        assert json.loads(seller.lines("events ")[0]) == first, f"{seller.name} saw other events"
    return {seller.name: len(seller.lines("won ")) for seller in sellers}

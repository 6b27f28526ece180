"""Upgrades a stopped cluster of 0.5.0, on which end users have called a machine that leaks through globals.

    STATEHOUSE=OLD python3 tests/typed/separation_upgrade.py NEW

OLD builds the machine `leaky`, without its access functions. The test of separation must fail on OLD. NEW
must replay the calls of shared instances without a halt, and then keep the same callers apart.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

import separation
from cluster import STATEHOUSE, TIMEOUT_S, Node, free_ports, run, wait_for
from separation import Caller, Client, Tables
from viewers import Issuer

SOURCE = Path(__file__).resolve().parent / "typescript/leaky/machine.ts"
EARLIER_USERS = 8
CALLS_PER_USER = 25


def build(folder: Path) -> Path:
    run(STATEHOUSE, "module", "new", "leaky", "--lang", "ts", "--typed", cwd=folder)
    source, separator, _ = SOURCE.read_text().partition("export const board")
    assert separator
    (folder / "leaky/machine.ts").write_text(source)
    run(STATEHOUSE, "module", "build", "leaky", cwd=folder)
    return folder / "leaky/leaky.component.wasm"


def check_old_leaks(folder: Path, component: Path) -> None:
    try:
        separation.check(folder, component, has_access=False)
    except AssertionError as failure:
        assert "fresh instance" in str(failure), failure
    else:
        sys.exit("the test of separation passes on 0.5.0, so it shows nothing")


def start(folder: Path, stack: contextlib.ExitStack) -> list[Node]:
    nodes: list[Node] = []
    ports = iter(free_ports(9))
    for name in "abc":
        pairs = [(flag, f"127.0.0.1:{next(ports)}") for flag in ["--client", "--peer", "--http"]]
        flags = [word for pair in pairs for word in pair]
        nodes.append(Node(folder, name, *flags, *(["--join", nodes[0].client] if nodes else ["--bootstrap"])))
        stack.callback(nodes[-1].kill)
    return nodes


def fill(node: Node, issuer: Issuer) -> None:
    """Lets several users write at the same time, so that their commands share batches."""

    def write(number: int) -> None:
        client = Client(node, issuer.token(f"earlier{number}", 86_400))
        for call in range(CALLS_PER_USER):
            status, answer = client.call("put", separation.arguments_of("put", f"text-{call}"))
            assert status == HTTPStatus.OK, answer

    with ThreadPoolExecutor(EARLIER_USERS) as pool:
        list(pool.map(write, range(EARLIER_USERS)))


def check_replicas(node: Node) -> None:
    def are_equal() -> bool:
        verify = [STATEHOUSE, "--endpoints", node.client, "machine", "verify", "leaky"]
        done = subprocess.run(verify, capture_output=True, check=False, text=True, timeout=TIMEOUT_S)
        assert "halted" not in done.stdout + done.stderr, done
        return done.returncode == 0

    wait_for("the replicas are equal", are_equal)


def replace_all(nodes: list[Node], new: str) -> None:
    for node in nodes:
        node.kill()
        node.command[0] = new

    # No node is ready before a majority runs.
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(Node.start, nodes))


def upgrade(folder: Path, component: Path, new: str) -> str:
    with contextlib.ExitStack() as stack:
        nodes = start(folder, stack)
        issuer = Issuer(folder)
        nodes[0].run("machine", "create", "leaky", "--module", component)
        os.environ["STATEHOUSE_TOKEN"] = separation.secure(nodes[0], issuer)
        fill(nodes[0], issuer)
        # This also writes the state's hash to the log, so that a replay compares it.
        check_replicas(nodes[0])

        replace_all(nodes, new)
        check_replicas(nodes[0])

        nodes[0].run("cluster", "finalize")
        token = os.environ["STATEHOUSE_TOKEN"]
        callers = separation.new_callers(nodes[0], token, issuer, Tables(), has_access=False)
        with ThreadPoolExecutor(len(callers)) as pool:
            list(pool.map(Caller.play, callers, range(len(callers))))
        check_replicas(nodes[0])
        return f"{sum(caller.answer_count for caller in callers)} separate answers after the upgrade"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        leaky = build(Path(temporary))
        check_old_leaks(Path(temporary, "old"), leaky)
        print(upgrade(Path(temporary), leaky, str(Path(sys.argv[1]).resolve())))

"""Runs nodes and commands for the tests that replace one release's program with another's."""

import contextlib
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

GUESTS = Path(__file__).resolve().parents[2] / "guests"
TIMEOUT_S = 120


def free_address() -> str:
    """An address that the system chooses. A node keeps it, because the others know it."""
    with socket.socket() as chosen:
        chosen.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{chosen.getsockname()[1]}"


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {what}"
        time.sleep(0.2)


class Node:
    """A data directory with its addresses, which any program can serve."""

    def __init__(self, folder: Path, name: str, *options: str | Path) -> None:
        self.name = name
        self.data = folder / name
        self.log = folder / f"{name}.log"
        self.client = free_address()
        addresses = ["--client", self.client, "--peer", free_address()]
        self.options = ["--data-dir", self.data, "--name", name, *addresses, *options]
        self._process: subprocess.Popen[bytes] | None = None

    def launch(self, program: str, *options: str | Path) -> None:
        serve = [program, "serve", "--json", *self.options, *options]
        with self.log.open("a") as log:
            self._process = subprocess.Popen(serve, stdout=subprocess.PIPE, stderr=log)

    def wait_until_ready(self) -> None:
        assert self._process
        assert self._process.stdout
        assert self._process.stdout.readline(), f"{self.name} did not start"

    def start(self, program: str, *options: str | Path) -> None:
        self.launch(program, *options)
        self.wait_until_ready()

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit status."""
        assert self._process
        self._process.terminate()
        return self._process.wait(timeout=TIMEOUT_S)

    def replace(self, program: str, *options: str | Path) -> None:
        assert self.stop() == 0, f"{self.name} did not stop cleanly"
        self.start(program, *options)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()


def found(nodes: Sequence[Node], program: str, *options: str) -> None:
    """Starts a new cluster of a release. `options` are for its first node."""
    nodes[0].start(program, "--bootstrap", *options)
    for node in nodes[1:]:
        node.start(program, "--join", nodes[0].client)


def start_together(nodes: Sequence[Node], program: str) -> None:
    """Starts the nodes of a stopped cluster, none of which is ready before a majority runs."""
    for node in nodes:
        node.launch(program)
    for node in nodes:
        node.wait_until_ready()


def attempt(
    program: str, nodes: Sequence[Node], *arguments: str | Path, timeout_s: int = 60
) -> subprocess.CompletedProcess[str]:
    """Sends a command to these nodes, from the folder of their data."""
    endpoints = ",".join(node.client for node in nodes)
    command = [program, "--endpoints", endpoints, "--timeout", str(timeout_s), *arguments]
    folder = nodes[0].data.parent
    return subprocess.run(command, cwd=folder, capture_output=True, check=False, text=True, timeout=TIMEOUT_S)


def run(program: str, nodes: Sequence[Node], *arguments: str | Path) -> str:
    """The answer to a command, which must succeed."""
    done = attempt(program, nodes, *arguments)
    assert done.returncode == 0, done
    return done.stdout.strip()


@contextlib.contextmanager
def workspace() -> Iterator[tuple[Path, list[Node]]]:
    """Yields a temporary folder, and a list for the nodes to kill at the end. A failure prints the logs."""
    nodes: list[Node] = []
    with tempfile.TemporaryDirectory() as temporary:
        try:
            yield Path(temporary), nodes
        except BaseException:
            for log in sorted(Path(temporary).glob("*.log")):
                print(f"\nThe end of {log.name}:\n{log.read_text()[-3000:]}", file=sys.stderr)
            raise
        finally:
            for node in nodes:
                node.kill()


def programs() -> tuple[str, str]:
    """The script's first two arguments: the programs of the former release and of the later one."""
    old, new = (str(Path(program).resolve()) for program in sys.argv[1:3])
    return old, new

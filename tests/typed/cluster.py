"""Runs nodes and commands for the tests in this folder."""

import contextlib
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

STATEHOUSE = os.environ["STATEHOUSE"]
# The longest steps compile a component of Python or JavaScript, on a computer that may be busy.
TIMEOUT_S = 900


def run(*command: object, cwd: Path | None = None, text: str = "") -> str:
    """Returns the output of a command, which must succeed. `text` is its input."""
    words = [str(word) for word in command]
    done = subprocess.run(words, cwd=cwd, input=text, capture_output=True, check=False, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, f"{' '.join(words)} exited with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    return done.stdout


def wait_for(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {description}"
        time.sleep(0.02)


def free_ports(count: int) -> list[int]:
    """Different ports that the system chooses."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [each.getsockname()[1] for each in sockets]


class Node:
    def __init__(
        self, folder: Path, name: str, *arguments: str, wrapper: Sequence[str] = (), closed: bool = False
    ) -> None:
        self.name, self.log = name, folder / f"{name}.log"
        flags = [flag for flag in ["--client", "--peer", "--http"] if flag not in arguments]
        ports = [word for flag in flags for word in [flag, "127.0.0.1:0"]]
        serve = [STATEHOUSE, "serve", "--json", "--data-dir", str(folder / name), "--name", name, *ports]
        if "--bootstrap" in arguments:
            # Releases before `init` fail here, and found their cluster by the option.
            subprocess.run([STATEHOUSE, "init", "--data-dir", folder / name], capture_output=True, check=False)
        if closed:
            run(STATEHOUSE, "cluster", "close", "--data-dir", folder / name)
        self.command = [*wrapper, *serve, *arguments]
        self.start()

    def start(self) -> None:
        """Also starts a node again after `kill`, with other ports."""
        with self.log.open("a") as errors:
            # In a session of its own, so that it gets its share of the processors beside other steps.
            self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, stderr=errors, start_new_session=True)
        assert self.process.stdout
        line = self.process.stdout.readline()
        assert line, f"node {self.name} did not start:\n{self.log.read_text()[-2000:]}"
        ready = json.loads(line)["ready"]
        self.client: str = ready["client"]
        self.url = f"http://{ready['http']}"

    def run(self, *arguments: object) -> str:
        return run(STATEHOUSE, "--endpoints", self.client, "--timeout", TIMEOUT_S, *arguments)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def cluster(folder: Path, size: int, *arguments: str, closed: bool = False) -> Iterator[list[Node]]:
    folder.mkdir()
    settings = folder / "settings.toml"
    settings.write_text(f"[guests]\ncompile_seconds_max = {TIMEOUT_S}\n")
    nodes: list[Node] = []
    try:
        for name in "abc"[:size]:
            role = ["--join", nodes[0].client] if nodes else ["--bootstrap"]
            nodes.append(Node(folder, name, "--config", str(settings), *role, *arguments, closed=closed))
        yield nodes
    finally:
        for node in nodes:
            node.kill()

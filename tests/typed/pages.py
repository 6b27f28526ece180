"""Runs the code and commands of the tutorial and the README, as a reader would.

A block of Python is saved under the last file name before it, and a diff is applied to that file. In a console block,
each line with `$` is run. The lines below it, if any, are its output, in which `...` stands for any text. A command
must fail if its output has a line that begins with `error`, or reports problems. Ports are replaced by free ones.
"""

import contextlib
import os
import re
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from cluster import STATEHOUSE, cluster, free_ports, wait_for

PROJECT = Path(__file__).resolve().parents[2]
TOOLS = Path(os.environ.get("STATEHOUSE_TOOLS", Path.home() / ".cache/statehouse-tools"))
PATH = [Path(STATEHOUSE).resolve().parent, TOOLS / "typed/python/bin", TOOLS / "guests/py/bin"]


class Shell:
    def __init__(self, folder: Path, variables: dict[str, str]) -> None:
        self.output, self.status = folder.with_suffix(".output"), folder.with_suffix(".status")
        path = os.pathsep.join([*map(str, PATH), os.environ["PATH"]])
        environment = {**os.environ, **variables, "PATH": path, "no_proxy": "localhost,127.0.0.1"}
        self.process = subprocess.Popen(
            ["bash"],
            cwd=folder,
            env=environment,
            stdin=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            start_new_session=True,
        )

    def run(self, command: str, expected: str) -> None:
        assert self.process.stdin
        self.status.write_text("")
        # Without `disown`, bash would report a killed node in the output of a later command.
        redirected = f"{{ {command}\n}} </dev/null >'{self.output}' 2>&1"
        self.process.stdin.write(f"{redirected}; echo $? >'{self.status}'; disown -a\n")
        self.process.stdin.flush()
        wait_for(command, self.status.read_text)
        output = self.output.read_text().strip()
        failed = self.status.read_text().strip() != "0"
        must_fail = bool(re.search(r"^error|^\d+ problems? found", expected, re.MULTILINE))
        assert failed == must_fail, f"{command} exited with {self.status.read_text()}{output}"
        pattern = ".*".join(map(re.escape, expected.split("...")))
        assert not expected or re.fullmatch(pattern, output, re.DOTALL), f"{command} printed:\n{output}"
        # A reader is slower than a node's start.
        if address := re.search(r"serve .* --http (\S+)", command):
            wait_for(f"{address[1]} is ready", lambda: is_ready(address[1]))


def is_ready(address: str) -> bool:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/readyz", timeout=5):
            return True
    except OSError:
        return False


@contextlib.contextmanager
def open_shell(folder: Path, variables: dict[str, str]) -> Iterator[Shell]:
    folder.mkdir()
    shell = Shell(folder, variables)
    try:
        yield shell
    finally:
        os.killpg(shell.process.pid, signal.SIGKILL)
        shell.process.wait()


def patched(text: str, diff: str) -> str:
    lines = diff.splitlines(keepends=True)
    old, new = ("".join(line[1:] for line in lines if line[0] != sign) for sign in "+-")
    assert text.count(old) == 1, f"the file has these lines {text.count(old)} times:\n{old}"
    return text.replace(old, new)


def follow(page: str, folder: Path, variables: dict[str, str]) -> str:
    commands = 0
    with open_shell(folder, variables) as shell:
        for block in re.finditer(r"^```(python|diff|console)\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
            if block[1] != "console":
                file = folder / re.findall(r"`([\w/]+\.py)`", page[: block.start()])[-1]
                file.write_text(block[2] if block[1] == "python" else patched(file.read_text(), block[2]))
                continue
            for part in re.split(r"^\$ ", block[2], flags=re.MULTILINE)[1:]:
                command, _, expected = part.partition("\n")
                shell.run(command, expected.strip())
                commands += 1
    assert commands, "the page has no commands"
    return f"{commands} commands"


def check_tutorial(folder: Path) -> str:
    page = (PROJECT / "docs/tutorial.md").read_text()
    fixed = sorted(set(re.findall(r"127\.0\.0\.1:\d+", page)))
    free = {address: f"127.0.0.1:{port}" for address, port in zip(fixed, free_ports(len(fixed)), strict=True)}
    return follow(re.sub(r"127\.0\.0\.1:\d+", lambda found: free[found[0]], page), folder / "tutorial", {})


def check_readme(folder: Path) -> str:
    with cluster(folder / "readme-node", 1) as [node]:
        page = (PROJECT / "README.md").read_text().replace("localhost:7072", node.url)
        return follow(page, folder / "readme", {"STATEHOUSE_ENDPOINTS": node.client})

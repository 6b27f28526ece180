"""Follows the README and the guides, with the program in $STATEHOUSE.

guides.py readme     the README's lines that upload a component, and those that use the key-value machine
guides.py kv         docs/kv.md
guides.py contract   docs/contract.md
guides.py large      the same, and then moves 100 MiB between the page's resident machines in Rust and C
guides.py failures   the example of a slow disk in docs/failures.md
guides.py PAGE       the example in TypeScript of inbound, routes, sites, messages, live, simulation or
                     end-user-limits
"""

import contextlib
import json
import os
import re
import struct
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from cluster import STATEHOUSE, Node, cluster, free_ports, run, wait_for
from failover import VOTERS
from pages import PROJECT, follow, section

JOB_BYTES = 2**20 + 1
JOB_COUNT = 100
SLOW_SYNC_MS = 400
TYPESCRIPT_ENDINGS = {"ts": "ts", "toml": "toml", "json": "json"}
# The sections of each page that a reader can follow, or none for the whole page. The others have fragments.
EXAMPLES = {
    "inbound": [],
    "routes": [],
    "sites": ["## Example"],
    "messages": ["### Example: fetch an exchange rate"],
    "live": ["## Example", "## Sharing a run between users"],
    "simulation": ["## Example: a leak between users"],
    "end-user-limits": ["## Example"],
}


def with_free_ports(page: str) -> tuple[str, dict[str, str]]:
    """Lets the page's `statehouse dev` listen on free ports. Also returns the variables for its clients."""
    client, http = (f"127.0.0.1:{port}" for port in free_ports(2))
    page = page.replace("$ statehouse dev", f"$ statehouse dev --client {client} --http {http}")
    return page, {"STATEHOUSE_ENDPOINTS": client}


def check_readme(folder: Path) -> str:
    readme = (PROJECT / "README.md").read_text()
    # The README starts its node in another terminal, and is read in the clone.
    start = f"```console\n$ statehouse dev 2>node.log &\n$ ln -s '{PROJECT}/guests'\n```\n"
    upload = section(readme, "## Upload a state machine")
    kv = section(readme, "## Run the key-value machine")
    assert "```console" in upload and "```console" in kv, "a section of the README has no commands"
    page, variables = with_free_ports(start + upload + kv)
    return follow(page, folder / "readme", variables)


def check_kv(folder: Path) -> str:
    page, variables = with_free_ports((PROJECT / "docs/kv.md").read_text())
    return follow(page, folder / "kv", variables)


def check_contract(folder: Path) -> str:
    page, variables = with_free_ports((PROJECT / "docs/contract.md").read_text())
    contract = (PROJECT / "wit/machine.wit").read_text()
    [quoted] = re.findall(r"^```wit\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    for line in quoted.splitlines():
        assert line in contract, f"wit/machine.wit lacks {line}"
    # The projects in Rust share their compiled dependencies with those of tests/cli.
    target = Path(os.environ.get("CARGO_TARGET_DIR", PROJECT / "target")).resolve()
    variables["CARGO_TARGET_DIR"] = str(target / "tmp/machines")
    variables["STATEHOUSE_CACHE_DIR"] = str(target / "tmp/cache")
    return follow(page, folder / "contract", variables)


def job(number: int) -> str:
    """A job that differs from all others, and is too large for one `write`."""
    return (f"{number} " * JOB_BYTES)[:JOB_BYTES]


def move_large_queue(node: Node, folder: Path, first: Path, second: Path) -> None:
    """Fills the module `first`, and finds all jobs after an upgrade to `second`, a kill and a restore."""
    name = first.parent.name
    command = folder / "command"
    backups = folder / f"{name}-backups"
    node.run("machine", "create", name, "--module", first)
    for number in range(JOB_COUNT):
        command.write_text(f"push {job(number)}")
        node.run("apply", name, f"@{command}")
    node.run("machine", "upgrade", name, "--module", second)
    node.kill()
    node.start()
    node.run("backup", backups, "--machine", name)
    node.run("machine", "delete", name, "--yes")
    node.run("restore", backups, "--machine", name)
    for number in range(JOB_COUNT):
        assert node.run("apply", name, "pop") == job(number), f"job {number} of {name} has changed"
    assert node.run("query", name, "length") == "0"


def check_large(folder: Path) -> str:
    summary = check_contract(folder)
    rust, c = (folder / f"contract/{name}/{name}.component.wasm" for name in ["jobs", "cjobs"])
    run(STATEHOUSE, "module", "check", c, "--commands", folder / "contract/examples.txt", "--count", 1000)
    with cluster(folder / "large", 1) as [node]:
        move_large_queue(node, folder, rust, c)
        move_large_queue(node, folder, c, rust)
    return f"{summary}, and {JOB_COUNT} MiB in both directions"


def check_example(name: str, folder: Path) -> str:
    page = (PROJECT / f"docs/{name}.md").read_text()
    page = "".join(section(page, heading) for heading in EXAMPLES[name]) or page
    page = page.replace("$ statehouse dev", "$ statehouse dev --client 127.0.0.1:7070 --http 127.0.0.1:7072")
    page = page.replace(
        "$ statehouse serve", "$ statehouse serve --client 127.0.0.1:7070 --peer 127.0.0.1:7071"
    )
    fixed = ["7070", "7071", "7072", "8080", "8099"]
    free = dict(zip(fixed, map(str, free_ports(len(fixed))), strict=True))
    page = re.sub(rf"\b({'|'.join(fixed)})\b", lambda found: free[found[0]], page)
    return follow(
        page, folder / name, {"STATEHOUSE_ENDPOINTS": f"127.0.0.1:{free['7070']}"}, TYPESCRIPT_ENDINGS
    )


def check_failures(folder: Path) -> str:
    """Slows the disk of the node `a`, which leads."""
    library, hardware = folder / "hardware.so", folder / "hardware"
    run("cc", "-shared", "-fPIC", "-O1", "-o", library, PROJECT / "tests/lockstep/hardware.c")
    with hardware.open("wb") as settings, contextlib.ExitStack() as stack:
        os.pwrite(settings.fileno(), struct.pack("qq", 0, 0), 0)
        wrapper = ["env", f"LD_PRELOAD={library}", f"HARDWARE_FILE={hardware}"]
        nodes = [Node(folder, "a", "--bootstrap", wrapper=wrapper)]
        stack.callback(nodes[0].kill)
        for name in "bc":
            nodes.append(Node(folder, name, "--join", nodes[0].client))
            stack.callback(nodes[-1].kill)
        wait_for("kv has three voters", lambda: roles_of_replicas(nodes[0], "kv") == VOTERS)
        os.pwrite(settings.fileno(), struct.pack("qq", 0, SLOW_SYNC_MS), 0)
        page = section((PROJECT / "docs/failures.md").read_text(), "## Slow and stalled disks")
        page = page.replace("a.example.com:7072", nodes[0].url)
        return follow(
            page, folder / "failures", {"STATEHOUSE_ENDPOINTS": ",".join(node.client for node in nodes)}
        )


def roles_of_replicas(node: Node, machine: str) -> list[str]:
    replicas = json.loads(node.run("--json", "machine", "show", machine))["replica_logs"]
    return sorted(replica.get("role", "") for replica in replicas)


CHECKS: dict[str, Callable[[Path], str]] = {
    "readme": check_readme,
    "kv": check_kv,
    "contract": check_contract,
    "large": check_large,
    "failures": check_failures,
    **{name: partial(check_example, name) for name in EXAMPLES},
}

if __name__ == "__main__":
    if not sys.argv[1:] or not set(sys.argv[1:]) <= CHECKS.keys():
        sys.exit(__doc__)
    for check in sys.argv[1:]:
        begun = time.monotonic()
        with tempfile.TemporaryDirectory() as temporary:
            print(
                f"{check}: {CHECKS[check](Path(temporary))} in {time.monotonic() - begun:.0f} s", flush=True
            )

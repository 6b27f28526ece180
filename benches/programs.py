#!/usr/bin/env python3
"""Measures a node's processor time for one command of a WASI program, beside the same command in JavaScript.

    benches/programs.py PROGRAM [COMMANDS [ROUNDS]]

The command inserts a note into a table with an index. The programs are the templates of `module new`, and
one in C. They need the tools that `make test-compilers` installs, and the variables that
tests/programs/run sets. With STATEHOUSE_BASELINE, that program also builds and runs the one in C.
"""

import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from rooms import processor_ms
from servers import single_node
from turns import connect

CONNECTIONS = 32
PROGRAMS = ["c", "assemblyscript", "cpp", "kotlin", "lua"]

JAVASCRIPT = """import { command, t, table } from "./statehouse/guest.js";
const fields = { author: t.string, text: t.string };
export const notes = table("notes", t.u32, t.record("note", fields)).index("author");
export const add = command({ args: fields, returns: t.u32 }, (note) => notes.insert(note));
"""
C = r"""#include <stdio.h>
#include <stdlib.h>
int main(void) {
    char line[1024];
    fgets(line, sizeof line, stdin);
    printf("{\"insert\":{\"table\":\"notes\",\"value\":%.*s}}\n", (int)__builtin_strlen(line) - 9, line + 7);
    printf("{\"ok\":%d}\n", atoi(fgets(line, sizeof line, stdin)));
}
"""


def build(program: str, folder: Path, name: str) -> Path:
    template = {"js": ["js", "--typed"], "c": ["program"]}.get(name, [name])
    subprocess.run(
        [program, "module", "new", name, "--lang", *template], cwd=folder, check=True, capture_output=True
    )
    if name == "js":
        (folder / "js/machine.js").write_text(JAVASCRIPT)
    elif name == "c":
        (folder / "c/main.c").write_text(C)
        (folder / "c/build.sh").write_text(
            '#!/bin/sh\npython-zig cc -target wasm32-wasi -O2 -s main.c -o "$1"\n'
        )
    subprocess.run([program, "module", "build", name], cwd=folder, check=True, stdout=subprocess.DEVNULL)
    return folder / name / f"{name}.component.wasm"


async def load(address: str, machine: str, commands: int) -> None:
    async def send(author: int) -> None:
        connection = await connect(address, "none")
        for _ in range(commands // CONNECTIONS):
            note = {"author": f"user {author}", "text": "a note of ordinary length"}
            assert await connection.post("add", note, machine) == 200
        connection.writer.close()

    await asyncio.gather(*map(send, range(CONNECTIONS)))


def main(folder: Path, program: str, commands: str = "9600", rounds: str = "5") -> None:
    programs = {name: (program, name) for name in ["js", *PROGRAMS]}
    if baseline := os.environ.get("STATEHOUSE_BASELINE"):
        programs["baseline"] = (str(Path(baseline).resolve()), "c")
    costs: dict[str, list[float]] = {name: [] for name in programs}
    with ExitStack() as stack:
        hosts = {host for host, _ in programs.values()}
        nodes = {host: stack.enter_context(single_node(host)) for host in hosts}
        for name, (host, language) in programs.items():
            (folder / name).mkdir()
            create = nodes[host].command(
                "machine", "create", name, "--module", build(host, folder / name, language)
            )
            subprocess.check_output(create, stderr=subprocess.STDOUT)
            asyncio.run(load(nodes[host].http, name, 10 * CONNECTIONS))
        for name in list(programs) * int(rounds):
            node = nodes[programs[name][0]]
            begun_ms = processor_ms(node.pid)
            asyncio.run(load(node.http, name, int(commands)))
            costs[name].append(1000 * (processor_ms(node.pid) - begun_ms) / int(commands))
    for name, us in costs.items():
        ratio = statistics.median(own / base for own, base in zip(us, costs["js"], strict=True))
        print(f"{name}: {statistics.median(us):.0f} us ({min(us):.0f} to {max(us):.0f}): {ratio:.2f}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary), str(Path(sys.argv[1]).resolve()), *sys.argv[2:])

#!/usr/bin/env python3
"""Measures a developer's waits: from a save to the answer in TypeScript, and the README's steps in Python.

    benches/development.py PROGRAM [--only ts|python] [--saves N]

Each language begins with an empty cache. Processor time includes the node and all tools. Needs Linux, npm,
and Python's module venv.
"""

import argparse
import ctypes
import json
import os
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

LINES = 250
PR_SET_CHILD_SUBREAPER = 36
VERSION = "\nexport const version = query({ returns: t.u32 }, () => NUMBER);\n"
FILLER = """
const NoteNUMBER = t.record("noteNUMBER", { owner: t.string, text: t.string, stars: t.u32 });
export const notesNUMBER = table("notesNUMBER", t.u32, NoteNUMBER).index("owner");

export const writeNUMBER = command({ args: { owner: t.string, text: t.string }, returns: t.u32 }, (note) =>
  notesNUMBER.insert({ ...note, stars: 0 }),
);

export const readNUMBER = query({ args: { owner: t.string }, returns: t.list(NoteNUMBER) }, ({ owner }) =>
  Array.from(notesNUMBER.by("owner").entries({ prefix: [owner], limit: 20 }), ([, note]) => note),
);
"""


def processor_seconds() -> float:
    """The processor time of all descendants of this process, running or ended."""
    processes = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = file.read_text().rpartition(")")[2].split()
            processes[int(file.parent.name)] = int(fields[1]), sum(map(int, fields[11:15]))

    def below(root: int) -> int:
        return sum(ticks + below(pid) for pid, (parent, ticks) in processes.items() if parent == root)

    own = os.times()
    return own.children_user + own.children_system + below(os.getpid()) / os.sysconf("SC_CLK_TCK")


class Stopwatch:
    """Collects the times of consecutive steps."""

    def __init__(self) -> None:
        self.laps: dict[str, list[tuple[float, float]]] = {}
        self.last = processor_seconds(), time.monotonic()

    def lap(self, step: str) -> None:
        (processor, wall), self.last = self.last, (processor_seconds(), time.monotonic())
        self.laps.setdefault(step, []).append((self.last[0] - processor, self.last[1] - wall))

    def print(self) -> None:
        for step, laps in self.laps.items():
            processor, wall = map(statistics.median, zip(*laps, strict=True))
            print(f"| {step} | {processor:.1f} s | {wall:.1f} s |", flush=True)


def wait_for(steps: Iterator[str], name: str) -> Any:
    """Returns the next step or check of `module dev` with this name."""
    for line in steps:
        [(kind, fields)] = json.loads(line).items()
        if kind == "failed" or fields.get("passed") is False:
            raise SystemExit(line)
        if name in (kind, fields.get("check")):
            return fields
    raise SystemExit("`module dev` has ended")


@contextmanager
def develop(program: Path) -> Iterator[Iterator[str]]:
    options = ["--json", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]
    with subprocess.Popen(
        [program, "module", "dev", "bank", *options], stdout=subprocess.PIPE, text=True
    ) as dev:
        assert dev.stdout
        try:
            yield dev.stdout
        finally:
            dev.terminate()


def typescript(program: Path, saves: int) -> None:
    machine = Path("bank/machine.ts")
    source = machine.read_text() + VERSION
    while (lines := source.count("\n")) < LINES:
        source += FILLER.replace("NUMBER", str(lines))
    machine.write_text(source.replace("NUMBER", "0"))
    watch = Stopwatch()
    with develop(program) as steps:
        url = f"http://{wait_for(steps, 'ready')['http']}/v1/machines/bank/version"
        wait_for(steps, "determinism")
        watch.lap("TypeScript: the first start, with its checks")
        for number in range(1, saves + 1):
            machine.write_text(source.replace("NUMBER", str(number)))
            wait_for(steps, "upgraded")
            with urllib.request.urlopen(url) as answer:
                assert json.load(answer) == number
            watch.lap(f"TypeScript: from a save to the answer, median of {saves}")
            wait_for(steps, "determinism")
            watch.lap("TypeScript: the checks after that answer")
    watch.print()


def python(program: Path) -> None:
    watch, total = Stopwatch(), Stopwatch()
    with develop(program) as steps:
        node = wait_for(steps, "ready")["client"]
        wait_for(steps, "created")
        watch.lap("Python: `module dev`, until the machine runs")
        wait_for(steps, "determinism")
        watch.lap("Python: its checks")
        subprocess.check_output([program, "deploy", "bank", "--name", "live", "--endpoints", node])
        watch.lap("Python: `deploy` to that node")
        total.lap("Python: the sum")
    watch.print()
    total.print()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--only", choices=["ts", "python"])
    parser.add_argument("--saves", type=int, default=5)
    options = parser.parse_args()
    program = options.program.resolve()
    # A tool that outlives its parent, as esbuild does, then stays a descendant.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    print("| step | processor time | wall time |\n| --- | --- | --- |", flush=True)
    for language in [options.only] if options.only else ["ts", "python"]:
        with tempfile.TemporaryDirectory() as folder:
            os.chdir(folder)
            os.environ["STATEHOUSE_CACHE_DIR"] = f"{folder}/cache"
            subprocess.check_output([program, "module", "new", "bank", "--lang", language, "--typed"])
            if language == "ts":
                typescript(program, options.saves)
            else:
                python(program)


if __name__ == "__main__":
    main()

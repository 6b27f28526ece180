"""Builds the programs of these tests, and runs them in memory."""

import json
import shutil
import subprocess
from pathlib import Path

from cluster import STATEHOUSE, TIMEOUT_S, run

HERE = Path(__file__).resolve().parent
C_COMPILER = 'python-zig cc -target wasm32-wasi -O2 -s main.c -o "$1"'


def new(parent: Path, name: str, template: str = "program") -> Path:
    run(STATEHOUSE, "module", "new", name, "--lang", template, cwd=parent)
    return parent / name


def fill(project: Path, fixture: str, script: str = "") -> Path:
    """Gives a project the declarations of a fixture, and its program in C."""
    for name in ["interface.wit", "tables.json", "scenario.txt", "main.c"]:
        if (HERE / fixture / name).exists():
            shutil.copy(HERE / fixture / name, project)
    if script:
        (project / "build.sh").write_text(f"#!/bin/sh\nset -eu\n{script}\n")
    return project


def build(project: Path) -> Path:
    run(STATEHOUSE, "module", "build", project)
    return project / f"{project.name}.component.wasm"


def attempt(*arguments: object, text: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail."""
    words = [STATEHOUSE, *map(str, arguments)]
    return subprocess.run(words, input=text, capture_output=True, check=False, text=True, timeout=TIMEOUT_S)


def play(component: Path, script: str, *options: str) -> str:
    """Runs a script that must pass. Returns all of its output."""
    done = attempt("module", "run", component, *options, text=script)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def passes_its_scenario(project: Path) -> Path:
    component = build(project)
    play(component, (project / "scenario.txt").read_text())
    return component


def kotlin_module(parent: Path) -> Path:
    """Builds the conformance test from the committed output of Kotlin's compiler."""
    project = fill(new(parent, "kotlin"), "conformance", f'cp "{HERE}/conformance/kotlin.wasm" "$1"')
    return passes_its_scenario(project)


def change_tables(project: Path, change) -> None:
    tables = json.loads((project / "tables.json").read_text())
    change(tables)
    (project / "tables.json").write_text(json.dumps(tables))

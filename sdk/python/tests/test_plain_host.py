"""The test host of projects without types."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

TEMPLATE = Path(__file__).parents[3] / "guests/templates/python"

MACHINE = """
from wit_world.imports import events, leases, messages, store
import counter

class Behavior:
    def apply(self, context, input):
        counter.calls = getattr(counter, "calls", 0) + 1
        store.set(input.value, b"")
        events.emit(events.Kind.PUT, input.value, b"")
        leases.attach(leases.grant(1), input.value)
        messages.schedule(input.value, 0, 0)
        if input.value == b"no":
            raise counter.refusal(1, "no")
        return b"%d" % counter.calls

    def query(self, view, request):
        store.set(request, b"")
"""
TEST = """
import host, unittest

assert [host.apply(host.Input_Command(b"a")) for _ in range(2)] == [b"1", b"1"]
with unittest.TestCase().assertRaises(host.Err):
    host.apply(host.Input_Command(b"no"))
with unittest.TestCase().assertRaisesRegex(RuntimeError, "a query may not change"):
    host.query(b"b")
assert (list(host.store), len(host.events), len(host.attached), len(host.outbox)) == ([b"a"], 2, 2, 2)
host.fresh_globals = False
assert [host.apply(host.Input_Command(b"a")) for _ in range(2)] == [b"1", b"2"]
assert list(host.outbox) == [1, 2, 3, 4]
"""


def run(folder: Path, machine: str, *arguments: str) -> None:
    for file in TEMPLATE.glob("*.py"):
        shutil.copy(file, folder)
    (folder / "machine.py").write_text(machine)
    subprocess.run([sys.executable, *arguments], cwd=folder, check=True)


@pytest.mark.parametrize("world", ["stored", "resident"])
def test_the_templates_pass(tmp_path: Path, world: str) -> None:
    for file in (TEMPLATE / world).glob("*.py"):
        shutil.copy(file, tmp_path)
    run(tmp_path, (TEMPLATE / world / "machine.py").read_text(), "test_machine.py")


def test_globals_and_the_effects_of_a_refusal_do_not_last(tmp_path: Path) -> None:
    run(tmp_path, MACHINE, "-c", TEST)


def test_a_query_that_grants_access_runs_again_without_its_caller(tmp_path: Path) -> None:
    machine = """
from wit_world.imports import access, identity

class Behavior:
    def query(self, view, request):
        if request == b"nosy":
            identity.user()
        return access.current_verdict() or access.grant_access(request) or b""
"""
    test = """
import host, unittest

with unittest.TestCase().assertRaisesRegex(RuntimeError, "has no caller"):
    host.query(b"nosy")
assert host.query(b"staff") == b"staff"
"""
    run(tmp_path, machine, "-c", test)

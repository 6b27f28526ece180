"""Plays the file of cases in $BEHAVIOUR_CASES in the test host."""

import os
import re
from pathlib import Path

import pytest

import machine
from statehouse.testing import CrashError, Host, RefusedError

CASES = [case.splitlines() for case in Path(os.environ["BEHAVIOUR_CASES"]).read_text().split("\ncase ")[1:]]
assert CASES


def result_of(host: Host, action: str) -> str:
    kind, _, request = action.partition(" ")
    if kind == "events":
        return str(len(host.events))
    try:
        return {"apply": host.apply, "query": host.query}[kind](request.encode()).decode()
    except RefusedError as refused:
        return f"refused {refused.code} {refused.message}"


@pytest.mark.parametrize("lines", CASES, ids=lambda lines: lines[0])
def test_case(lines: list[str]) -> None:
    host = Host(machine)
    for line in lines[1:]:
        if not line or line.startswith(("#", "except ", "keeps globals")):
            continue
        action, expected = line.split(" => ")
        if expected.startswith("crashed"):
            with pytest.raises(CrashError, match=re.escape(expected.partition(" ")[2]) or None):
                result_of(host, action)
        else:
            assert result_of(host, action) == expected, line

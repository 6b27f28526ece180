"""Plays the file of cases in $BEHAVIOUR_CASES, and host.txt beside it, in the test host."""

import json
import os
import re
from pathlib import Path

import pytest

import machine
from statehouse import Status, UnknownLeaseError
from statehouse.testing import CrashError, Host, RefusedError

FILES = [Path(os.environ["BEHAVIOUR_CASES"]), Path(os.environ["BEHAVIOUR_CASES"]).with_name("host.txt")]
CASES = [case.splitlines() for file in FILES for case in file.read_text().split("\ncase ")[1:]]
assert CASES


def result_of(host: Host, action: str) -> str:
    kind, _, request = action.partition(" ")
    if kind == "events":
        return str(len(host.events))
    if kind == "outbox":
        entries = (f"{each.id}:{'failed' if each.is_failed else each.attempts}" for each in host.outbox)
        return f"[{' '.join(entries)}]"
    if kind == "user":
        name, roles, claims = re.split(r" ?--\w+ ", request)
        host.user, host.roles, host.claims = name or None, roles.split(","), json.loads(claims)
        return "ok"
    if kind == "settle":
        id, *options, name, value, status, code, body = re.split("[ :]", request)
        is_cut = "--cut" in options
        host.end(int(id), Status[status.upper()], int(code), body, headers={name: value}, is_cut=is_cut)
        return "ok"
    if kind == "grant":
        return str(host.grant(int(request) / 1000))
    if kind == "advance":
        host.advance(int(request) / 1000)
        return "ok"
    try:
        if kind in ("renew", "revoke"):
            getattr(host, kind)(int(request))
            return "ok"
        return {"apply": host.apply, "query": host.query}[kind](request.encode()).decode()
    except UnknownLeaseError:
        return "unknown"
    except RefusedError as refused:
        return f"refused {refused.code} {refused.message}"


@pytest.mark.parametrize("lines", CASES, ids=lambda lines: lines[0])
def test_case(lines: list[str]) -> None:
    host = Host(machine)
    cursors: dict[str, str] = {}
    for line in lines[1:]:
        if not line or line.startswith(("#", "except ", "keeps globals")):
            continue
        action, expected = re.sub(r"<\w+>", lambda name: cursors.get(name[0], name[0]), line).split(" => ")
        if expected.startswith("crashed"):
            with pytest.raises(CrashError, match=re.escape(expected.partition(" ")[2]) or None):
                result_of(host, action)
        elif name := re.search(r'"next":"(<\w+>)', expected):
            result = result_of(host, action)
            cursors[name[1]] = re.findall(r'"next":"([\w-]+)', result)[0]
            assert result == expected.replace(name[1], cursors[name[1]]), line
        else:
            assert result_of(host, action) == expected, line

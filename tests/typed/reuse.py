"""Checks that a node reuses the answers of a library's queries, and none that depends on the position.

tests/cli/live/reuse has the tests of the node, with the library for Rust.
"""

import contextlib
import http.client
import json
import re
import time
from email.message import Message
from pathlib import Path

from cluster import TIMEOUT_S, Node, cluster

ROOM = "private?room=0&limit=5"


def get(node: Node, path: str) -> tuple[str, Message]:
    address = node.url.removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.read().decode(), response.headers


def counts(node: Node) -> tuple[int, int]:
    """The cache's hits and recordings."""
    found = dict(re.findall(r"statehouse_query_cache_(\w+)_total (\d+)", get(node, "/metrics")[0]))
    return int(found["hits"]), int(found["recordings"])


def check_room(node: Node) -> None:
    """The access function and the rest have a recording each, and a command renews only one of them."""
    for command, part, expected in [
        (["join", 0, ""], "[]", (2, 2)),
        (["post", 0, 1, "hello"], '["hello"]', (5, 3)),
        (["leave", 0, ""], "members-only", (8, 4)),
        # The recording of the rest still holds, so all four calls are hits.
        (["join", 0, ""], '["hello"]', (12, 5)),
    ]:
        node.run("call", "m", *command)
        answers = [get(node, f"/v1/machines/m/{ROOM}")[0] for _ in range(4)]
        assert all(part in answer for answer in answers), (command, answers)
        assert counts(node) == expected, (command, counts(node))


def check_volatile(node: Node, source: str) -> None:
    hits, recordings = counts(node)
    for _ in range(4):
        answer, headers = get(node, f"/v1/machines/m/volatile?source={source}")
        if source in ("index", "revision"):
            assert json.loads(answer) == int(headers[f"statehouse-{source}"]), (source, answer)
        elif source == "random":
            assert 0 <= json.loads(answer) < 1, answer
        else:
            assert abs(json.loads(answer) / 1000 - time.time()) < TIMEOUT_S, (source, answer)
    assert counts(node) == (hits, recordings + 2), (source, counts(node))


def check_side_effects(node: Node) -> None:
    """One query writes to a global, and the other's answer depends on its caller's row."""

    def answers(function: str) -> set[bool]:
        return {json.loads(get(node, f"/v1/machines/m/{function}")[0]) for _ in range(4)}

    assert answers("impure") == {True}
    assert answers("filtered") == {False}
    node.run("call", "m", "join", 9, "")
    assert answers("filtered") == {True}


def check(folder: Path, component: Path) -> None:
    with cluster(folder, 1) as [node]:
        node.run("machine", "create", "m", "--module", component)
        check_room(node)
        for source in ("time", "index", "revision", "clock", "elapsed", "random"):
            check_volatile(node, source)
        check_side_effects(node)

"""Checks that no caller sees what another caller's call has left in a machine's globals.

    STATEHOUSE=... python3 tests/typed/separation.py COMPONENT [--seed N] [--without-access]

The component is a language's machine `leaky`, whose functions append their caller, arguments and rows to a
global list, and answer with it. Each answer must have exactly the notes of a fresh instance, for end users,
users of the cluster and anonymous callers. The node must get there by rewinding, and not by fresh instances.

`--without-access` is for a machine without `board`, `nosy` and `printed`, which also runs on release 0.5.0.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from cluster import STATEHOUSE, TIMEOUT_S, Node, cluster, wait_for
from viewers import ISSUER, Issuer

USERS = 16
CLUSTER_USERS = 4
ANONYMOUS_CALLERS = 4
LARGE_TEXT = "x" * 100_000
ROUNDS = 4
CALLS_PER_ROUND = 12
# A node keeps the second answer to a query, so the third is the first from its cache.
REPETITIONS = 3
# Several callers pass these, so that they could share a run.
COMMON_TEXTS = ["common-0", "common-1"]
FAR_FUTURE_MS = 2**50
MACHINE = "/v1/machines/leaky"
TYPED_ERROR = 1
ACCESS_DENIED = 6

Notes = tuple[str, ...]
# The notes of an answer, or the code of a refusal.
Ending = Notes | int


@dataclass
class Tables:
    """The machine's rows."""

    notes: dict[str, str] = field(default_factory=dict)
    members: dict[str, str] = field(default_factory=dict)
    ends: dict[str, int] = field(default_factory=dict)

    def fresh(self, user: str, function: str, text: str) -> Ending:
        """Returns the result of a call in a fresh instance."""
        role = self.members.get(user, "")
        if function == "board" and not (role and now_ms() < self.ends[user]):
            return ACCESS_DENIED
        endings: dict[str, Ending] = {
            "put": (user, text),
            "anonymous-put": (text,),
            "refused": TYPED_ERROR,
            "mine": (user, self.notes.get(user, "")),
            "echo": (text,),
            "checked": (user, role),
            "board": (role, text, self.notes.get("staff", "") if role == "staff" else ""),
        }
        return endings[function]


def now_ms() -> int:
    return int(time.time() * 1000)


def arguments_of(function: str, text: str) -> dict[str, str]:
    return {} if function in ("mine", "checked") else {"text": text}


def ending_of(status: int, body: Any) -> Ending:
    if status == http.HTTPStatus.OK:
        return tuple(body)
    assert "code" in body, f"a call failed with status {status}: {body}"
    return int(body["code"])


class Client:
    def __init__(self, node: Node, token: str) -> None:
        self._address = node.url.removeprefix("http://")
        self._headers = {"Content-Type": "application/json"} | (
            {"Authorization": f"Bearer {token}"} if token else {}
        )

    @contextlib.contextmanager
    def open(
        self, path: str, body: object = None
    ) -> Iterator[tuple[http.client.HTTPResponse, socket.socket]]:
        with contextlib.closing(http.client.HTTPConnection(self._address, timeout=TIMEOUT_S)) as connection:
            method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
            connection.request(method, path, data, self._headers)
            stream = connection.sock
            yield connection.getresponse(), stream

    def call(self, function: str, arguments: object) -> tuple[int, Any]:
        with self.open(f"{MACHINE}/{function}", arguments) as (response, _):
            return response.status, json.load(response)

    def metric(self, name: str) -> float:
        with self.open("/metrics") as (response, _):
            values = re.findall(
                rf"^statehouse_{name}(?:{{.*}})? (\S+)$", response.read().decode(), re.MULTILINE
            )
        assert values, f"the node has no metric {name}"
        return sum(map(float, values))


class Caller:
    """A user, or with the name "" an anonymous caller. It checks each answer that it gets."""

    def __init__(self, client: Client, user: str, label: str, functions: list[str], tables: Tables) -> None:
        self.user = user
        self.answer_count = 0
        self._client = client
        self._label = label
        self._functions = functions
        self._tables = tables
        self._queries = [
            function for function in functions if function in ("mine", "echo", "checked", "board")
        ]
        # For each live query, its results in a fresh instance so far, and the answers that have arrived.
        self._expected: dict[str, list[Ending]] = {query: [] for query in self._queries}
        self._arrived: dict[str, list[tuple[int, Any]]] = {query: [] for query in self._queries}

    def call(self, function: str, text: str) -> None:
        fresh = self._tables.fresh(self.user, function, text)
        if function == "put":
            self._tables.notes[self.user] = text
            self.expect_live_answers()
        ending = ending_of(*self._client.call(function, arguments_of(function, text)))
        assert ending == fresh, (
            f"{self._label} called {function}({text}) and got {ending}; a fresh instance gives {fresh}"
        )
        self.answer_count += 1

    def play(self, seed: int) -> None:
        """Makes the calls of one round."""
        generator = random.Random(seed)
        for _ in range(CALLS_PER_ROUND):
            function = generator.choice(self._functions)
            text = f"{self._label}-{generator.getrandbits(32):x}"
            if function in self._queries:
                text = generator.choice([text, generator.choice(COMMON_TEXTS)])
            for _ in range(REPETITIONS if function in self._queries else 1):
                self.call(function, text)

    def expect_live_answers(self) -> None:
        """Must follow each change of the tables."""
        for query in self._queries:
            self._expected[query].append(self._tables.fresh(self.user, query, COMMON_TEXTS[0]))

    @contextlib.contextmanager
    def subscribed(self) -> Iterator[None]:
        self.expect_live_answers()
        calls = [
            {"id": query, "function": query, "arguments": arguments_of(query, COMMON_TEXTS[0])}
            for query in self._queries
        ]
        with self._client.open(f"{MACHINE}/-/live", {"calls": calls}) as (response, stream):
            assert response.status == http.HTTPStatus.OK, response.read()
            reader = threading.Thread(target=self._read, args=[response])
            reader.start()
            try:
                yield
            finally:
                stream.shutdown(socket.SHUT_RDWR)
                reader.join()

    def _read(self, response: http.client.HTTPResponse) -> None:
        # `subscribed` ends the stream in the middle.
        with contextlib.suppress(http.client.IncompleteRead, ConnectionError):
            for line in response:
                if line.startswith(b"data:") and line.endswith(b"\n"):
                    for answer in json.loads(line.removeprefix(b"data:"))["answers"]:
                        self._arrived[answer["id"]].append((answer["status"], answer["body"]))

    def has_caught_up(self) -> bool:
        """Checks all live answers so far. Returns whether the last ones reflect the present tables."""
        is_current = True
        for query, expected in self._expected.items():
            endings = [ending_of(*answer) for answer in list(self._arrived[query])]
            for ending in endings:
                assert ending in expected, (
                    f"{self._label} follows {query} and got {ending}; fresh instances give {set(expected)}"
                )
            is_current &= endings[-1:] == expected[-1:]
        return is_current

    def live_count(self) -> int:
        return sum(map(len, self._arrived.values()))


class Operator:
    """Changes the memberships and the note for the staff, as root."""

    def __init__(self, client: Client, tables: Tables, callers: list[Caller]) -> None:
        self._client = client
        self._tables = tables
        self._callers = callers

    def _send(self, function: str, **arguments: str) -> None:
        for caller in self._callers:
            caller.expect_live_answers()
        status, body = self._client.call(function, arguments)
        assert status == http.HTTPStatus.OK, (function, body)

    def join(self, user: str, role: str, until_ms: int) -> None:
        self._tables.members[user] = role
        self._tables.ends[user] = until_ms
        self._send("join", user=user, role=role, until=str(until_ms))

    def leave(self, user: str) -> None:
        self._tables.members.pop(user, None)
        self._send("leave", user=user)

    def announce(self, text: str) -> None:
        self._tables.notes["staff"] = text
        self._send("announce", text=text)

    def reassign(self, user: str, generator: random.Random) -> None:
        role = generator.choice(["staff", "staff", "guest", "guest", ""])
        if role:
            self.join(user, role, generator.choice([1, FAR_FUTURE_MS, FAR_FUTURE_MS, FAR_FUTURE_MS]))
        else:
            self.leave(user)

    def wait_for_live_answers(self) -> None:
        wait_for("the live answers", lambda: all(caller.has_caught_up() for caller in self._callers))


def run_as(node: Node, token: str, *arguments: object) -> str:
    environment = {**os.environ, "STATEHOUSE_ENDPOINTS": node.client, "STATEHOUSE_TOKEN": token}
    command = [STATEHOUSE, "--timeout", *map(str, [TIMEOUT_S, *arguments])]
    return subprocess.check_output(command, input="correct horse", env=environment, text=True).strip()


def secure(node: Node, issuer: Issuer) -> str:
    """Lets end users and anonymous callers call the machine. Returns a token of root."""
    run_as(node, "", "auth", "enable")
    token = run_as(node, "", "login", "root")
    administer = partial(run_as, node, token)
    administer("role", "add", "visitor")
    administer("role", "grant", "visitor", "call", "--machine", "leaky", "--function", "*")
    administer("auth", "anonymous", "visitor")
    administer(
        "issuer", "add", "shop", ISSUER, "--audience", "bank", "--role", "visitor", "--keys", issuer.key_set
    )
    return token


def new_callers(
    node: Node, root_token: str, issuer: Issuer, tables: Tables, has_access: bool
) -> list[Caller]:
    functions = ["anonymous-put", "refused", "echo", "checked", *["board"] * has_access]
    with_row = ["put", "mine", *functions]
    callers = []
    for number in range(USERS):
        label = f"user{number}"
        callers.append(
            Caller(Client(node, issuer.token(label, 86_400)), f"shop:{label}", label, with_row, tables)
        )
    for number in range(CLUSTER_USERS):
        label = f"service{number}"
        run_as(node, root_token, "user", "add", label, "--role", "visitor", "--no-password")
        client = Client(node, run_as(node, root_token, "token", "create", label))
        callers.append(Caller(client, label, label, with_row, tables))
    for number in range(ANONYMOUS_CALLERS):
        # They all have the same row, which is predictable only if one of them uses it.
        callers.append(
            Caller(Client(node, ""), "", f"anonymous{number}", functions if number else with_row, tables)
        )
    return callers


def check_end_by_clock(operator: Operator, caller: Caller) -> None:
    """A member whose time has ended gets no note that is written afterwards."""
    operator.join(caller.user, "staff", FAR_FUTURE_MS)
    operator.wait_for_live_answers()
    end_ms = now_ms() + 2000
    operator.join(caller.user, "staff", end_ms)
    wait_for("the end of the membership", lambda: now_ms() > end_ms)
    operator.announce("after the end")
    caller.call("board", COMMON_TEXTS[0])
    operator.wait_for_live_answers()


def check_rewinding(node: Node, token: str) -> None:
    """No ordinary call has needed a fresh instance, and neither does a large one, or one that prints."""
    for function, text in [("put", LARGE_TEXT), ("echo", LARGE_TEXT), ("printed", "a line")] * 2:
        status, answer = Client(node, token).call(function, {"text": text})
        assert status == http.HTTPStatus.OK, answer
    replica = json.loads(run_as(node, token, "machine", "show", "leaky", "--json"))["replica"]
    # A large query exceeds the short budget of its first attempt.
    assert replica["rewinds"] > 0 and replica["fresh_instances"].keys() <= {"budget"}, replica


def check(folder: Path, component: Path, seed: int = 1, has_access: bool = True) -> str:
    generator, tables = random.Random(seed), Tables()
    with cluster(folder, 1) as [node], contextlib.ExitStack() as stack:
        node.run("machine", "create", "leaky", "--module", component)
        issuer = Issuer(folder)
        token = secure(node, issuer)
        root = Client(node, token)
        callers = new_callers(node, token, issuer, tables, has_access)
        operator = Operator(root, tables, callers)
        for caller in callers:
            stack.enter_context(caller.subscribed())
        pool = stack.enter_context(ThreadPoolExecutor(len(callers)))
        for number in range(ROUNDS):
            for user in sorted({caller.user for caller in callers}):
                operator.reassign(user, generator)
            operator.announce(f"for the staff in round {number}")
            list(pool.map(Caller.play, callers, [generator.getrandbits(64) for _ in callers]))
            operator.wait_for_live_answers()
        if has_access:
            check_rewinding(node, token)
            check_end_by_clock(operator, callers[0])
            status, problem = root.call("nosy", {})
            assert status != http.HTTPStatus.OK and re.search("nosy.*access function", problem["detail"]), (
                problem
            )
        hits = root.metric("query_cache_hits_total")
        joined = root.metric("batch_operations_sum") - root.metric("batch_operations_count")
        assert hits > 0, "no answer came from the cache"
        assert joined > 0, "no batch had two commands"
        plain = sum(caller.answer_count for caller in callers)
        live = sum(caller.live_count() for caller in callers)
        return f"seed {seed}: {plain} answers, {live} live ones, {hits:.0f} hits, {joined:.0f} batched"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("component", type=Path)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--without-access", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        print(
            check(Path(temporary, "separation"), options.component, options.seed, not options.without_access)
        )

"""Concurrent calls against a mock node that answers each call with its body."""

import io
import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from statehouse.client import CallError, Client

THREADS = 32
REFUSED = b'{"reason":"REFUSED","detail":"mock","applied":"no"}'


class Node(ThreadingHTTPServer):
    request_queue_size = 2 * THREADS

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.batches: list[list[dict[str, Any]]] = []
        self.fault: str | None = None
        self.released = threading.Event()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Node

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.endswith("/batch"):
            self.batch(io.BytesIO(body))
        else:
            time.sleep(0.002)
            self.reply(*self.answer(body))

    def answer(self, body: bytes) -> tuple[int, bytes]:
        if body.startswith(b"deny"):
            return 403, REFUSED.replace(b"REFUSED", b"PERMISSION_DENIED")
        return (422, REFUSED) if body.startswith(b"refuse") else (200, body)

    def reply(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        if not body.startswith(b"<html>"):
            # The client would take an index from 1 to 8, after a batch's 9, for that of a restored machine.
            self.send_header("Statehouse-Index", "0")
        self.end_headers()
        self.wfile.write(body)

    def batch(self, stream: io.BytesIO) -> None:
        calls = [line | {"body": stream.read(line["length"])} for line in map(json.loads, stream)]
        self.server.batches.append(calls)
        fault = self.server.fault
        if fault in ("404", "502", "200"):
            return self.reply(int(fault), b"<html>\n")
        self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for number, call in reversed(list(enumerate(calls))):
            if number == 0 and fault == "cut":
                break
            if number == 0 and fault == "slow":
                self.server.released.wait(60)
            status, body = self.answer(call["body"])
            line = {"call": number, "status": status, "length": len(body), "Statehouse-Index": "9"}
            answer = b"%s\n%s\n" % (json.dumps(line).encode(), body)
            for piece in (answer[:9], answer[9:-2], answer[-2:]):
                self.wfile.write(b"%x\r\n%s\r\n" % (len(piece), piece))
        self.wfile.write(b"0\r\n\r\n")


@pytest.fixture
def node() -> Iterator[Node]:
    with Node() as node:
        threading.Thread(target=node.serve_forever, args=(0.01,), daemon=True).start()
        yield node
        node.released.set()
        node.shutdown()


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    with Client(f"127.0.0.1:{node.server_port}", "m", attempt_timeout=30) as client:
        yield client


def until_batches(node: Node, count: int, call: Callable[[bytes], object]) -> None:
    """Makes calls with different bodies from many threads."""
    deadline = time.monotonic() + 30

    def work(thread: int) -> None:
        while len(node.batches) < count:
            assert time.monotonic() < deadline, "the calls are not batched"
            call(b"%d\n\xff %d" % (thread, time.monotonic_ns()))

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(work, range(THREADS)))


def test_each_call_gets_its_own_answer_or_error(node: Node, client: Client) -> None:
    def call(body: bytes) -> None:
        assert client.apply(body, idempotency_key="ä") == body
        assert client.query(body * 1000) == body * 1000
        with pytest.raises(CallError, match="REFUSED"):
            client.query(b"refuse", consistency="lease")

    until_batches(node, 50, call)
    sent = {(call["path"], call.get("Idempotency-Key")) for batch in node.batches for call in batch}
    assert sent == {("-/apply", "ä"), ("-/query?_consistency=lease", None)}
    assert client.last_index == 9
    count = len(node.batches)
    assert [client.query(b"alone") for _ in range(5)] == [b"alone"] * 5
    assert len(node.batches) == count


@pytest.mark.parametrize("fault", ["404", "502", "200", "cut"])
def test_calls_without_an_answer_are_sent_again(node: Node, client: Client, fault: str) -> None:
    def call(body: bytes) -> None:
        assert client.apply(body, idempotency_key="k") == body

    node.fault = fault
    until_batches(node, 5, call)


def test_a_proxys_page_leaves_the_calls_of_a_batch_in_doubt(node: Node, client: Client) -> None:
    in_doubt = set()

    def call(body: bytes) -> None:
        with pytest.raises(CallError, match="PERMISSION_DENIED") as error:
            client.apply(b"deny" + body, idempotency_key="k")
        if error.value.may_have_applied:
            in_doubt.add(b"deny" + body)

    node.fault = "404"
    until_batches(node, 3, call)
    assert in_doubt == {call["body"] for batch in node.batches for call in batch}


def test_a_slow_call_holds_back_no_other_and_ends_in_doubt(node: Node, client: Client) -> None:
    failed = {}

    def call(body: bytes) -> None:
        try:
            client.apply(body, idempotency_key="k", timeout=3)
        except CallError as error:
            failed[body] = (error.reason, error.may_have_applied)

    node.fault = "slow"
    until_batches(node, 1, call)
    assert failed == {batch[0]["body"]: ("DEADLINE_EXCEEDED", True) for batch in node.batches}

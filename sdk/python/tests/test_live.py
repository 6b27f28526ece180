"""Live queries against mock nodes whose streams the test writes."""

import asyncio
import base64
import contextlib
import gzip
import json
import queue
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import test_client as mock
from test_async import AsyncCounter, play
from test_client import Cluster, Counter, Failure, Handler, TooMuch, ending, fail, problem

from statehouse.client import AsyncLive, AsyncSubscription, CallError, Live, Subscription

cluster, counter = mock.cluster, mock.counter


class Stream:
    def __init__(self, handler: Handler) -> None:
        self.handler = handler
        self.hashes = {call["id"]: call.get("hash") for call in json.loads(handler.body)["calls"]}
        self.closed = threading.Event()

    def write(self, block: str) -> None:
        self.handler.wfile.write(f"{len(block):x}\r\n{block}\r\n".encode())

    def answer(self, index: int, status: int, body: object) -> None:
        answers = [{"id": id, "hash": f"h{index}", "status": status, "body": body} for id in self.hashes]
        self.write(f"data: {json.dumps({'index': str(index), 'answers': answers})}\n\n")


@pytest.fixture
def streams(cluster: Cluster) -> Iterator[Stream]:
    opened: queue.Queue[Stream] = queue.Queue()

    def serve(handler: Handler) -> None:
        mock.stream()(handler)
        opened.put(stream := Stream(handler))
        with contextlib.suppress(OSError):
            handler.rfile.read(1)
        stream.closed.set()

    cluster.faults["live"] = [serve] * 1000
    return iter(lambda: opened.get(timeout=60), None)


def subscribe(counter: Counter, argument: int = 0) -> Subscription[int | Failure]:
    return Subscription(Live(counter)._subscribe(Counter.add, [argument], Failure, None))


def test_problems_are_answers_and_a_slow_reader_gets_the_latest(
    counter: Counter, streams: Iterator[Stream]
) -> None:
    with subscribe(counter) as quick, subscribe(counter) as slow:
        stream = next(streams)
        stream.answer(1, *problem("REFUSED", code=1, error={"too-much": "4"}))
        assert next(quick) == TooMuch(4)
        stream.answer(2, *problem("GUEST_FAILED"))
        with pytest.raises(CallError, match="GUEST_FAILED"):
            next(quick)
        stream.answer(3, 200, "7")
        assert (next(quick), next(slow), slow.latest(), len(stream.hashes)) == (7, 7, 7, 1)
    assert stream.closed.wait(60) and list(quick) == []


def test_a_subscription_resumes_until_a_lasting_problem(
    cluster: Cluster, counter: Counter, streams: Iterator[Stream]
) -> None:
    answers = subscribe(counter)
    for index, end in enumerate(
        ["", ending("UNAVAILABLE", True), ending("UNAUTHENTICATED"), ending("NOT_FOUND")]
    ):
        stream = next(streams)
        stream.answer(index, 200, index)
        assert (next(answers), stream.hashes["1"]) == (index, f"h{index - 1}" if index else None)
        cluster.faults["live"][:0] = [mock.page(404)]
        stream.write(end)
    with pytest.raises(CallError, match="NOT_FOUND"):
        next(answers)


@pytest.mark.parametrize("joins", [False, True])
def test_an_own_command_is_awaited_with_a_new_stream(
    counter: Counter, streams: Iterator[Stream], joins: bool
) -> None:
    def read() -> object:
        if joins:
            return next(subscribe(counter))
        Live(counter).caught_up()
        return answers.latest()

    answers, former = subscribe(counter), next(streams)
    former.answer(0, 200, 0)
    assert (read(), counter.add(1)) == (0, 1)
    with ThreadPoolExecutor() as pool:
        seen, stream = pool.submit(read), next(streams)
        former.answer(1, 200, -1)
        assert not former.closed.wait(0.05)
        stream.answer(2, 200, 1)
        assert seen.result() == 1 and former.closed.wait(60)


def test_a_limit_ends_only_the_new_subscription(
    cluster: Cluster, counter: Counter, streams: Iterator[Stream]
) -> None:
    kept = subscribe(counter)
    next(streams).answer(1, 200, 1)
    assert next(kept) == 1
    cluster.faults["live"][:0] = [fail("LIMIT_REACHED")] * 3
    with pytest.raises(CallError, match="LIMIT_REACHED"):
        next(subscribe(counter, 1))
    next(streams).answer(2, 200, 2)
    assert next(kept) == 2


def test_a_lasting_limit_ends_a_running_subscription(
    cluster: Cluster, counter: Counter, streams: Iterator[Stream], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("statehouse.client.transport.GRACE_SECONDS", 0.05)
    answers, stream = subscribe(counter), next(streams)
    cluster.faults["live"] = [fail("LIMIT_REACHED")] * 60
    stream.answer(1, 200, 1)
    stream.write("")
    with pytest.raises(CallError, match="LIMIT_REACHED"):
        list(answers)


def test_the_first_answer_has_the_clients_timeout(cluster: Cluster) -> None:
    cluster.faults["live"] = [fail("UNAVAILABLE", retry=True)] * 1000
    with Counter(cluster.urls, timeout=0.1) as counter, pytest.raises(CallError, match="UNAVAILABLE"):
        next(subscribe(counter))


def test_a_forgotten_subscription_ends(counter: Counter, streams: Iterator[Stream]) -> None:
    answers, stream = subscribe(counter), next(streams)
    del answers
    stream.answer(1, 200, 1)
    assert stream.closed.wait(60)


def test_tasks_share_streams_of_256_calls(cluster: Cluster, streams: Iterator[Stream]) -> None:
    async def test(counter: AsyncCounter) -> None:
        viewers = [
            AsyncSubscription[int](AsyncLive(counter)._subscribe(Counter.add, [at % 300], None, None))
            for at in range(900)
        ]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(viewers[0]), 0.01)
        for _ in range(2):
            stream = await asyncio.to_thread(streams.__next__)
            stream.answer(1, 200, len(stream.hashes))
        assert [await anext(viewer) for viewer in viewers] == ([256] * 256 + [44] * 44) * 3

    play(cluster, test)


def test_a_subscription_at_a_silent_node_is_stale_and_moves(
    counter: Counter, streams: Iterator[Stream], monkeypatch: pytest.MonkeyPatch
) -> None:
    with subscribe(counter) as answers:
        silent = next(streams)
        silent.answer(1, 200, 1)
        assert (next(answers), answers.is_stale) == (1, False)
        with monkeypatch.context() as shortened:
            shortened.setattr("statehouse.client.feed.SILENCE_SECONDS", 0.5)
            silent.answer(1, 200, 1)
            other = next(streams)
        assert (answers.latest(), answers.is_stale) == (1, True)
        assert other.handler.server is not silent.handler.server


def test_a_patch_changes_the_last_answer_and_one_that_does_not_fit_causes_a_whole_answer(
    counter: Counter, streams: Iterator[Stream]
) -> None:
    def send(data: bytes, **members: object) -> None:
        answer = {"id": "1", "status": 200, "data": base64.b64encode(data).decode(), **members}
        stream.write(f"data: {json.dumps({'index': '1', 'answers': [answer]})}\n\n")

    answers, patch = subscribe(counter), struct.pack("<III", 0, 3, 2) + b'9"'
    for base, bad in [("a", patch), ("b", patch[:-1]), ("b", patch[:5]), ("b", b"\x09" + patch[1:])]:
        stream = next(streams)
        assert (stream.hashes, stream.handler.headers["Statehouse-Encodings"]) == ({"1": None}, "patch, gzip")
        send(gzip.compress(b'"1234"'), hash="a", gzip=True)
        assert next(answers) == 1234
        send(patch, hash="b", base="a")
        assert next(answers) == 129
        send(bad, hash="c", base=base)
    # An answer that is not encoded does not have the exact bytes.
    stream = next(streams)
    stream.answer(1, 200, "1234")
    send(patch, hash="b", base="h1")
    assert (next(streams).hashes, answers.latest()) == ({"1": None}, 1234)

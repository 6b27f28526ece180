"""The asyncio client against the mock nodes: its own HTTP, cancellation, and event loops."""

import asyncio
import contextlib
import gc
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import test_batch
import test_client as mock
from test_client import (
    Added,
    Cluster,
    Counter,
    Event,
    Failure,
    Fault,
    Handler,
    event,
    fail,
    raw,
    ready,
    stream,
)

from statehouse.client import AsyncClient, AsyncTypedClient, CallError

cluster, node = mock.cluster, test_batch.node


class AsyncCounter(AsyncTypedClient[Event]):
    _default_machine = "counter"
    _event_type = Event

    async def add(self, step: int, key: str | None = None) -> int:
        return await self._typed_command(Counter.add, [step], Failure, key, None)


def play(cluster: Cluster, test: Callable[[AsyncCounter], Awaitable[object]], **options: Any) -> object:
    """Runs a test with a client, and checks that closing it ends all its tasks."""

    async def main() -> object:
        async with asyncio.timeout(60):
            async with AsyncCounter(cluster.urls, **{"attempt_timeout": 60, **options}) as counter:
                result = await test(counter)
            await until(lambda: len(asyncio.all_tasks()) == 1)
            return result

    return asyncio.run(main())


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


@pytest.mark.parametrize("fault", [mock.lose_answer, mock.cut_answer, mock.hang, mock.proxy_error])
def test_a_command_is_applied_once_after_a_failover(cluster: Cluster, fault: Fault) -> None:
    cluster.faults["add"] = [fault]
    assert (play(cluster, lambda counter: counter.add(5), attempt_timeout=0.5), cluster.total) == (5, 5)


@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 3\r\n\r\nabc",
        b"Transfer-Encoding: chunked\r\n\r\n1;x\r\na\r\n2\r\nbc\r\n0\r\nT: 1\r\n\r\n",
    ],
)
def test_only_a_whole_response_is_an_answer(cluster: Cluster, rest: bytes) -> None:
    whole = b"HTTP/1.1 103\r\n\r\nHTTP/1.1 200 OK\r\nStatehouse-Index: 12\r\n" + rest

    async def test(counter: AsyncCounter) -> None:
        for length in range(len(whole) + 1):
            cluster.faults["query"] = [raw(whole[:length])]
            assert await counter.query(b"") == (b"abc" if length == len(whole) else b'"0"'), whole[:length]

    play(cluster, test)


def test_tls_needs_a_trusted_certificate_and_keeps_its_connection(cluster: Cluster, tmp_path: Path) -> None:
    cluster.urls = [mock.start_with_tls(cluster, tmp_path)]
    play(
        cluster,
        lambda counter: counter.add(1),
        tls=ssl.create_default_context(cafile=tmp_path / "certificate"),
    )
    assert (len(cluster.requests), len(cluster.connections)) == (3, 1)
    with pytest.raises(CallError, match="UNTRUSTED"):
        play(cluster, lambda counter: counter.add(1))


def test_cancelled_commands_leave_the_window(cluster: Cluster) -> None:
    def hold(handler: Handler) -> None:
        mock.lose_answer(handler)
        cluster.stopped.wait(60)

    async def test(counter: AsyncCounter) -> None:
        sent, waiting, last = (asyncio.create_task(counter.add(step)) for step in (1, 10, 100))
        await until(lambda: cluster.total)
        waiting.cancel()
        sent.cancel()
        assert await last == 101

    cluster.window, cluster.faults["add"] = 1, [hold]
    play(cluster, test)


def test_concurrent_calls_share_batches_and_cancelling_one_spares_the_others(node: test_batch.Node) -> None:
    async def main() -> None:
        async with AsyncClient(f"127.0.0.1:{node.server_port}", "m", attempt_timeout=60) as client:
            calls = {number: asyncio.create_task(client.query(b"%d" % number)) for number in range(300)}
            await asyncio.sleep(0)
            calls.pop(4).cancel()
            assert await asyncio.gather(*calls.values()) == [b"%d" % number for number in calls]

    asyncio.run(main())
    assert sorted(map(len, node.batches)) in ([40, 255], [40, 256])


def test_a_watch_survives_cancelled_waits_and_ends_when_it_is_dropped(cluster: Cluster) -> None:
    async def test(counter: AsyncCounter) -> None:
        watch, events = counter.watch(silence=0.3), list[Event]()
        while len(events) < 2:
            with contextlib.suppress(TimeoutError):
                events.append((await asyncio.wait_for(anext(watch), 0.001)).event)
        assert events == [Added(2), Added(3)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.01)
        del watch
        await until(lambda: gc.collect() >= 0 and len(asyncio.all_tasks()) == 1)

    cluster.faults["events"] = [stream(ready(at), event(at), hangs=True) for at in (2, 3)]
    play(cluster, test)


def test_a_lease_is_revoked_or_reports_its_end(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(counter: AsyncCounter) -> None:
        async with counter.lease(60) as lease:
            assert cluster.leases == {lease.id}
        assert not cluster.leases
        errors: asyncio.Queue[CallError] = asyncio.Queue()
        cluster.faults["renew"] = [mock.lose_answer, *[fail("NOT_FOUND")] * 2]
        lease = await counter.lease(60, on_lost=errors.put)
        assert (await errors.get()).reason == "NOT_FOUND" and lease.lost.is_set()

    monkeypatch.setattr("statehouse.client.lease.RENEWALS", 200)
    play(cluster, test)


def test_a_token_function_may_be_async(cluster: Cluster) -> None:
    async def token() -> str:
        return "t"

    cluster.token = "t"
    for function in (token, lambda: token(), lambda: "t"):
        play(cluster, lambda counter: counter.add(1), token=function)
    assert cluster.total == 3


def test_a_client_outlives_its_event_loop(cluster: Cluster) -> None:
    counter = AsyncCounter(cluster.urls)
    assert [asyncio.run(counter.add(1)) for _ in range(3)] == [1, 2, 3]

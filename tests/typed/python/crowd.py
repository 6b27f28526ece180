"""400 viewers of a live query, then of a watch, of `bank` behind FastAPI: `crowd.py HTTP_URL`."""

import asyncio
import gc
import resource
import socket
import sys
import threading
import time
from collections.abc import AsyncIterator

import uvicorn
from bank import AsyncBank
from fastapi import FastAPI
from fastapi.responses import StreamingResponse

VIEWERS = 400

app, bank = FastAPI(), AsyncBank(sys.argv[1], timeout=300)


@app.get("/ping")
def ping() -> str:
    """Runs in FastAPI's pool of 40 threads."""
    return "pong"


@app.get("/live/{account}")
async def live(account: str) -> StreamingResponse:
    async def lines() -> AsyncIterator[str]:
        async with bank.live.balance(account) as balances:
            async for balance in balances:
                yield f"changed {balance}" if balance else "ready"

    return StreamingResponse(lines())


@app.get("/watch/{account}")
async def watch(account: str) -> StreamingResponse:
    async def lines() -> AsyncIterator[str]:
        # Without `async with`, as a hurried programmer would write it.
        events = await bank.watch(key=account)
        yield "ready"
        async for each in events:
            yield f"changed {each.event}"

    return StreamingResponse(lines())


async def get(port: int, path: str, text: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    await reader.readuntil(text)
    return reader, writer


async def visit(port: int, kind: str) -> str:
    accounts, tasks = [f"{kind}-{number}" for number in range(VIEWERS)], len(asyncio.all_tasks())
    viewers = await asyncio.gather(*(get(port, f"/{kind}/{account}", b"ready") for account in accounts))
    began = time.monotonic()
    viewers.append(await get(port, "/ping", b"pong"))
    ping_ms, threads = (time.monotonic() - began) * 1000, threading.active_count()
    assert threads <= 3, threads
    assert await asyncio.gather(*(bank.deposit(account, 1) for account in accounts)) == [1] * VIEWERS
    await asyncio.gather(*(reader.readuntil(b"changed") for reader, _ in viewers[:-1]))
    for _, writer in viewers:
        writer.close()
    while len(asyncio.all_tasks()) > tasks:
        gc.collect()
        await asyncio.sleep(0.2)
    return f"{VIEWERS} viewers of /{kind}: {threads} threads, /ping in {ping_ms:.0f} ms"


async def main() -> None:
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", lifespan="off"))
    listener = socket.create_server(("127.0.0.1", 0), backlog=VIEWERS)
    async with asyncio.timeout(600), asyncio.TaskGroup() as tasks, bank:
        tasks.create_task(server.serve([listener]))
        print("; ".join([await visit(listener.getsockname()[1], kind) for kind in ("live", "watch")]))
        server.should_exit = True


# Each viewer takes up to three sockets.
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
asyncio.run(main())

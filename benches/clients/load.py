"""Sends transfers, and prints their number: `load.py URL CLIENTS CALLERS SECONDS`."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from statehouse.client import Client

client_count, callers, seconds = map(int, sys.argv[2:])
clients = [Client(sys.argv[1], "bank") for _ in range(client_count)]
end = time.monotonic() + seconds


def call(caller: int) -> int:
    count, transfer = 0, b'{"transfer":{"source":"A","target":"%d","amount":"1"}}' % caller
    while time.monotonic() < end:
        clients[caller % client_count].apply(transfer)
        count += 1
    return count


with ThreadPoolExecutor(callers) as pool:
    print(sum(pool.map(call, range(callers))))
for client in clients:
    client.close()

"""Sends transfers for the seconds on each line of its input, and prints their number.

load.py URL CLIENTS CALLERS
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from statehouse.client import Client

client_count, callers = map(int, sys.argv[2:])
clients = [Client(sys.argv[1], "bank") for _ in range(client_count)]


def call(caller: int, end: float) -> int:
    count, transfer = 0, b'{"transfer":{"source":"A","target":"%d","amount":"1"}}' % caller
    while time.monotonic() < end:
        clients[caller % client_count].apply(transfer)
        count += 1
    return count


with ThreadPoolExecutor(callers) as pool:
    for seconds in sys.stdin:
        ends = [time.monotonic() + float(seconds)] * callers
        print(sum(pool.map(call, range(callers), ends)), flush=True)
for client in clients:
    client.close()

"""Tries to buy every seat, and prints all sales: `seller.py ADDRESSES MACHINE CUSTOMER SEATS`."""

import itertools
import json
import os
import random
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor

from seats import Seats, Sold, Taken

addresses, machine, customer = sys.argv[1:4]
count = int(sys.argv[4])
authority = os.environ.get("SELLER_CA")
tls = ssl.create_default_context(cafile=authority) if authority else None
user, password = os.environ.get("SELLER_USER"), os.environ.get("SELLER_PASSWORD")
hall = Seats(addresses, machine, tls=tls, user=user, password=password)


def buy(seat: int) -> int | None:
    try:
        hall.buy(seat, customer)
    except Taken:
        return None
    return seat


with hall, hall.watch(from_revision=1) as watch:
    print("ready", flush=True)
    sys.stdin.readline()
    with ThreadPoolExecutor(16) as pool:
        for seat in filter(None, pool.map(buy, random.Random(customer).sample(range(1, count + 1), count))):
            print("won", seat, flush=True)
    sold = (each.event.value for each in watch if isinstance(each.event, Sold))
    print(
        "events", json.dumps([[booking.seat, booking.customer] for booking in itertools.islice(sold, count)])
    )

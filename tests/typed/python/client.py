"""Calls a fresh machine with 10 seats on a real node: `client.py HTTP_URL MACHINE`."""

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from time import sleep

import pytest
from seats import Booking, CallError, Held, Released, Seats, Sold, Taken, UnknownSeat

url, machine = sys.argv[1:]


@contextmanager
def failing(reason: str) -> Iterator[None]:
    with pytest.raises(CallError) as error:
        yield
    assert (error.value.reason, error.value.may_have_applied) == (reason, False), error.value


with Seats(url, machine) as hall, hall.watch() as watch:
    # Typed errors.
    assert hall.buy(1, "änn\n") == 1
    with pytest.raises(Taken) as taken:
        hall.buy(1, "bob")
    assert taken.value == Taken("änn\n")
    with pytest.raises(UnknownSeat):
        hall.buy(11, "bob")
    with failing("REFUSED"):
        hall.apply(b'{"buy":{"seat":"x"}}')
    with failing("NOT_FOUND"), Seats(url, "no-such-machine") as missing:
        missing.buy(1, "bob")

    # A key is applied once, also for another client.
    assert hall.buy(2, "bob", idempotency_key="python 2") == 2
    with Seats(url, machine) as other:
        assert other.buy(2, "bob", idempotency_key="python 2") == 2
    with failing("KEY_REUSED"):
        hall.buy(3, "bob", idempotency_key="python 2")

    # The machine's lease releases a seat.
    hall.hold(3, "eve", 1)
    assert [(each.key, each.event) for each in (next(watch) for _ in range(4))] == [
        ("1", Sold(Booking(1, "änn\n", True))),
        ("2", Sold(Booking(2, "bob", True))),
        ("3", Held(Booking(3, "eve", False))),
        ("3", Released(3)),
    ]
    with hall.watch(key="2", from_revision=1) as history:
        assert next(history).event == Sold(Booking(2, "bob", True))

    # A client's lease outlives its time to live, and a session that does not is replaced.
    with hall.lease(3) as lease, Seats(url, machine, session_ttl=2) as idle:
        assert idle.buy(3, "joe") == 3
        sleep(4)
        assert not lease.lost.is_set()
        assert idle.buy(4, "joe") == 4

    # Threads, paging and consistency.
    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(lambda seat: hall.buy(seat, "kim"), range(5, 11))) == list(range(5, 11))
    assert [booking.seat for booking in hall.bookings(None, 3)] == [1, 2, 3]
    assert [booking.seat for booking in hall.bookings(8, 3, consistency="lease")] == [9, 10]
    assert len(hall.bookings(None, 99, consistency="local", min_index=hall.last_index)) == 10
    assert hall.query(b'{"bookings":{"limit":0}}') == b"[]"
print("the Python client works")

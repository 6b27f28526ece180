import pytest

import machine
from machine import Booking, Released, Taken, UnknownSeat, bookings, buy, hold
from statehouse.testing import Host


@pytest.fixture
def hall() -> Host:
    return Host(machine, {"seats": 3})


def test_a_seat_is_sold_once(hall: Host) -> None:
    assert hall.call(buy, 1, "ann") == 1
    with pytest.raises(Taken):
        hall.call(buy, 1, "ann")
    with pytest.raises(UnknownSeat):
        hall.call(buy, 4, "ann")


def test_a_hold_ends_unless_the_seat_is_bought(hall: Host) -> None:
    hall.call(hold, 1, "ann", 60)
    hall.call(hold, 2, "ann", 60)
    with pytest.raises(Taken):
        hall.call(buy, 1, "bob")
    hall.call(buy, 2, "ann")
    hall.advance(60)
    assert hall.events[-1].event == Released(1)
    assert hall.call(bookings, None, 10) == [Booking(2, "ann", sold=True)]

"""The test host gives the results that `messages.py` expects of a node."""

import machine
from statehouse import Status
from statehouse.testing import Host


def test_an_order_is_reserved_charged_and_expired() -> None:
    host = Host(machine)
    host.call(machine.place, "first", "stock", 7)
    host.answer(1, machine.take_, 3)
    host.end(3, Status.UNKNOWN_RECEIVER)
    host.advance(0.1)
    notes = ["reserved, 3 left", "payment: unknown-receiver", "expired by timer 2"]
    assert (host.call(machine.notes, "first"), host.outbox) == (notes, [])


def test_a_shortage_cancels_the_timer() -> None:
    host = Host(machine)
    host.call(machine.place, "second", "stock", 4)
    host.refuse(1, machine.take_, machine.Shortage(3))
    assert (host.call(machine.notes, "second"), host.outbox) == (["only 3 left", "cancelled"], [])


def test_the_machine_catches_exceeded_limits() -> None:
    assert Host(machine).call(machine.exceed) == ["too-far", "too-large", "bad-name"]

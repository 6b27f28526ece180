import machine
from machine import Account, account
from statehouse.testing import Host


def test_a_row_is_converted_when_it_is_read() -> None:
    host = Host(machine)
    host.upgrade(machine, {"rows": 250})
    assert host.call(account, "249") == Account(24_900)

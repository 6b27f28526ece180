import pytest

import machine
from machine import BadAmount, Change, Changed, TooLittle, balance, deposit, transfer
from statehouse.testing import Host


def test_a_transfer_moves_money() -> None:
    bank = Host(machine)
    bank.call(deposit, "ann", 100)
    assert bank.call(transfer, "ann", "bob", 30) == 70
    assert bank.call(balance, "bob") == 30
    assert bank.events[-1].event == Changed(Change("bob", 30))


def test_an_account_cannot_be_overdrawn() -> None:
    bank = Host(machine)
    bank.call(deposit, "ann", 100)
    with pytest.raises(TooLittle) as refused:
        bank.call(transfer, "ann", "bob", 101)
    assert refused.value.balance == 100


def test_a_refused_transfer_changes_nothing() -> None:
    bank = Host(machine)
    bank.call(deposit, "ann", 100)
    bank.call(deposit, "bob", 2**63 - 1)
    with pytest.raises(BadAmount):
        bank.call(transfer, "ann", "bob", 1)
    assert bank.call(balance, "ann") == 100
    assert len(bank.events) == 2

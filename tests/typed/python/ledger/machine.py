"""Has a table of version 2. Its upgrade writes rows of version 1, in place of a former module."""

from dataclasses import dataclass

from statehouse import S32, U32, Table, on_upgrade, query


@dataclass
class Account:
    cents: U32


def to_cents(euros: S32) -> Account:
    if euros < 0:
        raise ValueError("the balance is negative")
    return Account(euros * 100)


former = Table("accounts", key=str, value=S32)
accounts = former.with_version(2, Account, to_cents)


@on_upgrade
def fill(rows: S32) -> None:
    for euros in range(rows):
        former[str(euros)] = euros
    former["eve"] = -1


@query
def account(name: str) -> Account | None:
    return accounts.get(name)

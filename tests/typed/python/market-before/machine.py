"""The tables of tests/typed/market before its upgrade."""

from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

from statehouse import S32, U64, Table, query

WIT_PACKAGE = "tests:market"


@dataclass
class Item:
    seller: str
    code: str | None
    price: Decimal
    ends: datetime


@dataclass
class Bid:
    euros: S32


items = Table("items", key=U64, value=Item, index=[("seller", "ends"), "code", "price"])
bids = Table("bids", key=tuple[date, UUID], value=Bid, index=["euros"], counted=True)
notes = Table("notes", key=Decimal, value=str, counted=True)


@query
def count_bids() -> U64:
    return bids.count()

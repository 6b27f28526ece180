"""Commands that touch many rows, whose fuel tests/typed/fuel.py measures."""

from dataclasses import dataclass

from statehouse import U32, Table, command


@dataclass
class Item:
    name: str
    maker: str
    cents: int
    stock: U32
    sold: U32


@dataclass
class Shelf:
    name: str
    labels: list[str]
    items: list[Item]
    visits: U32


items = Table("items", key=U32, value=Item)
shelves = Table("shelves", key=U32, value=Shelf)


@command
def fill(count: U32) -> None:
    for key in range(count):
        item = Item(f"Item number {key}", "Miller and Sons", cents=1250, stock=900, sold=0)
        items[key] = item
        shelves[key] = Shelf(f"Shelf number {key}", ["kitchen", "on sale", "fragile"], [item, item], visits=0)


@command
def sell(count: U32) -> None:
    for key in range(count):
        item = items[key]
        item.stock -= 1
        item.sold += 1
        items[key] = item


@command
def visit(count: U32) -> None:
    for key in range(count):
        shelf = shelves[key]
        shelf.visits += 1
        shelves[key] = shelf


@command
def count_visits(count: U32) -> U32:
    return sum(shelves[key].visits for key in range(count))

"""The first rows of benches/orders.py, and the conditions that its rows must always meet.

Both follow the TPC-C specification: clause 4.3.3 for the rows, and 3.3.2 for the conditions.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from random import Random
from string import ascii_letters, digits

DISTRICTS = 10
CUSTOMERS = 3_000
ITEMS = 100_000
FIRST_WAITING_ORDER = 2_101
SYLLABLES = ["BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"]
LAST_NAMES = ["".join(syllables) for syllables in product(SYLLABLES, repeat=3)]
# The constant C of NURand for the last names of the first customers.
NAME_SHIFT = 157
LOADED = "2027-01-01T00:00:00Z"
# Translates random bytes to letters and digits.
CHARACTERS = ((ascii_letters + digits) * 5)[:256].encode()
ADDRESS = "address.street1,address.street2,address.city,address.state,address.zip"


@dataclass
class Table:
    """The columns of a table's file. A table without a key gets generated ids."""

    key: str
    fields: str

    @property
    def header(self) -> str:
        return f"{self.key},{self.fields}".strip(",")


TABLES = {
    "warehouses": Table("warehouse", f"name,{ADDRESS},tax,year_to_date"),
    "districts": Table("warehouse,district", f"name,{ADDRESS},tax,year_to_date,next_order"),
    "customers": Table(
        "warehouse,district,customer",
        f"first_name,middle_name,last_name,{ADDRESS},phone,since,credit,credit_limit,discount,balance,"
        "year_to_date,payments,deliveries,data",
    ),
    "history": Table("", "customer_warehouse,customer_district,customer,warehouse,district,paid,amount,data"),
    "orders": Table("warehouse,district,order", "customer,entered,carrier,line_count,is_local"),
    "new_orders": Table("warehouse,district,order", ""),
    "order_lines": Table(
        "warehouse,district,order,number", "item,supplier,delivered,quantity,amount,district_info"
    ),
    "items": Table("item", "image,name,price,data"),
    "stock": Table("warehouse,item", "quantity,district_info,year_to_date,orders,remote_orders,data"),
}


class Generator(Random):
    """Makes the lines of the CSV files. Its methods for rows yield the table's name with each line."""

    def number(self, low: int, high: int) -> int:
        # This is several times as fast as `randint`.
        return low + int(self.random() * (high - low + 1))

    def text(self, length: int) -> str:
        return self.randbytes(length).translate(CHARACTERS).decode()

    def words(self, shortest: int, longest: int) -> str:
        return self.text(self.number(shortest, longest))

    def address(self) -> str:
        places = ",".join(self.words(10, 20) for _ in range(3))
        return f"{places},{self.text(2)},{self.number(0, 9_999):04}11111"

    def description(self) -> str:
        """Returns the data of an item or its stock. A tenth of them are marked as brands."""
        text = self.words(26, 50)
        if self.random() >= 0.1:
            return text
        start = self.number(0, len(text) - 8)
        return f"{text[:start]}ORIGINAL{text[start + 8 :]}"

    def rows(self, warehouses: int) -> Iterator[tuple[str, str]]:
        for item in range(1, ITEMS + 1):
            image, price = self.number(1, 10_000), self.number(100, 10_000)
            yield "items", f"{item},{image},{self.words(14, 24)},{price},{self.description()}"
        for warehouse in range(1, warehouses + 1):
            yield "warehouses", f"{warehouse},{self.office()},30000000"
            yield from self.stock(warehouse)
            for district in range(1, DISTRICTS + 1):
                yield "districts", f"{warehouse},{district},{self.office()},3000000,{CUSTOMERS + 1}"
                yield from self.customers(warehouse, district)
                yield from self.orders(warehouse, district)

    def office(self) -> str:
        """Returns the name, address and tax of a warehouse or district."""
        return f"{self.words(6, 10)},{self.address()},{self.number(0, 2_000)}"

    def stock(self, warehouse: int) -> Iterator[tuple[str, str]]:
        for item in range(1, ITEMS + 1):
            text = self.text(24 * DISTRICTS)
            infos = ",".join([text[start : start + 24] for start in range(0, len(text), 24)])
            yield (
                "stock",
                f'{warehouse},{item},{self.number(10, 100)},"{{{infos}}}",0,0,0,{self.description()}',
            )

    def customers(self, warehouse: int, district: int) -> Iterator[tuple[str, str]]:
        for customer in range(1, CUSTOMERS + 1):
            key = f"{warehouse},{district},{customer}"
            # The first thousand customers have one name each, so that every look-up finds a customer.
            name = customer - 1
            if name >= len(LAST_NAMES):
                name = ((self.number(0, 255) | self.number(0, 999)) + NAME_SHIFT) % len(LAST_NAMES)
            person = (
                f"{self.words(8, 16)},OE,{LAST_NAMES[name]},{self.address()},{self.randrange(10**16):016}"
            )
            terms = f"{'BC' if self.random() < 0.1 else 'GC'},5000000,{self.number(0, 5_000)}"
            yield "customers", f"{key},{person},{LOADED},{terms},-1000,1000,1,0,{self.words(300, 500)}"
            yield "history", f"{key},{warehouse},{district},{LOADED},1000,{self.words(12, 24)}"

    def orders(self, warehouse: int, district: int) -> Iterator[tuple[str, str]]:
        for order, customer in enumerate(self.sample(range(1, CUSTOMERS + 1), CUSTOMERS), 1):
            key = f"{warehouse},{district},{order}"
            is_waiting = order >= FIRST_WAITING_ORDER
            carrier, delivered = ("", "") if is_waiting else (str(self.number(1, 10)), LOADED)
            line_count = self.number(5, 15)
            yield "orders", f"{key},{customer},{LOADED},{carrier},{line_count},true"
            if is_waiting:
                yield "new_orders", key
            for number in range(1, line_count + 1):
                item = self.number(1, ITEMS)
                amount = self.number(1, 999_999) if is_waiting else 0
                yield (
                    "order_lines",
                    f"{key},{number},{item},{warehouse},{delivered},5,{amount},{self.text(24)}",
                )


def write_files(folder: Path, warehouses: int) -> None:
    """Writes TABLE.csv for each table. The same number of warehouses always gives the same files."""
    folder.mkdir()
    with ExitStack() as stack:
        files = {name: stack.enter_context((folder / f"{name}.csv").open("w")) for name in TABLES}
        for name, table in TABLES.items():
            files[name].write(f"{table.header}\n")
        for name, line in Generator(warehouses).rows(warehouses):
            files[name].write(f"{line}\n")


# Takes the names of a table and of some columns with integers, and returns these columns of all rows.
Reader = Callable[[str, list[str]], Iterable[list[int]]]


def violations(read: Reader, warehouse_count: int) -> Iterator[str]:
    """Describes each violation of the consistency conditions 1 to 4."""
    place = ["warehouse", "district"]
    warehouses = list(read("warehouses", ["warehouse", "year_to_date"]))
    districts = list(read("districts", [*place, "year_to_date", "next_order"]))
    if (len(warehouses), len(districts)) != (warehouse_count, warehouse_count * DISTRICTS):
        yield f"there are {len(warehouses)} warehouses and {len(districts)} districts"

    last_orders: Counter[tuple[int, int]] = Counter()
    ordered_lines: Counter[tuple[int, int]] = Counter()
    for warehouse, district, order, line_count in read("orders", [*place, "order", "line_count"]):
        last_orders[warehouse, district] = max(last_orders[warehouse, district], order)
        ordered_lines[warehouse, district] += line_count
    new_orders = defaultdict(list)
    for warehouse, district, order in read("new_orders", [*place, "order"]):
        new_orders[warehouse, district].append(order)
    stored_lines = Counter((warehouse, district) for warehouse, district in read("order_lines", place))

    for warehouse, total in warehouses:
        parts = sum(part for owner, _, part, _ in districts if owner == warehouse)
        if total != parts:
            yield f"condition 1: warehouse {warehouse} has received {total} cents, but its districts {parts}"
    for warehouse, district, _, next_order in districts:
        key = (warehouse, district)
        waiting = new_orders[key]
        if last_orders[key] != next_order - 1:
            yield f"condition 2: district {key} has order {last_orders[key]} last, and {next_order} next"
        if waiting and max(waiting) != next_order - 1:
            yield f"condition 2: district {key} has new order {max(waiting)} last, and {next_order} next"
        if waiting and len(waiting) != max(waiting) - min(waiting) + 1:
            yield f"condition 3: district {key} has a gap in its new orders"
        if ordered_lines[key] != stored_lines[key]:
            yield f"condition 4: district {key} has {stored_lines[key]} order lines of {ordered_lines[key]}"

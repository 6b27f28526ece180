"""The machine of benches/orders.py: a wholesaler's orders, derived from the TPC-C specification.

Money is in cents. Taxes and discounts are in hundredths of a percent.
"""

from dataclasses import dataclass
from datetime import datetime

from statehouse import U32, U64, Context, Refusal, Table, Variant, command, query

DISTRICTS_PER_WAREHOUSE = 10
HUNDRED_PERCENT = 10_000


@dataclass
class Address:
    street1: str
    street2: str
    city: str
    state: str
    zip: str


@dataclass
class Warehouse:
    name: str
    address: Address
    tax: U32
    year_to_date: int


@dataclass
class District:
    name: str
    address: Address
    tax: U32
    year_to_date: int
    next_order: U32


@dataclass
class Customer:
    warehouse: U32
    district: U32
    first_name: str
    middle_name: str
    last_name: str
    address: Address
    phone: str
    since: datetime
    credit: str
    credit_limit: int
    discount: U32
    balance: int
    year_to_date: int
    payments: U32
    deliveries: U32
    data: str


@dataclass
class HistoryEntry:
    customer_warehouse: U32
    customer_district: U32
    customer: U32
    warehouse: U32
    district: U32
    paid: datetime
    amount: int
    data: str


@dataclass
class Order:
    warehouse: U32
    district: U32
    customer: U32
    entered: datetime
    carrier: U32 | None
    line_count: U32
    is_local: bool


@dataclass
class WaitingOrder:
    order: U32


@dataclass
class OrderLine:
    item: U32
    supplier: U32
    delivered: datetime | None
    quantity: U32
    amount: int
    district_info: str


@dataclass
class Item:
    image: U32
    name: str
    price: int
    data: str


@dataclass
class Stock:
    quantity: U32
    district_info: list[str]
    year_to_date: U32
    orders: U32
    remote_orders: U32
    data: str


class UnknownWarehouse(Refusal):
    pass


class UnknownDistrict(Refusal):
    pass


class UnknownCustomer(Refusal):
    pass


class UnknownItem(Refusal):
    item: U32


class CustomerLookup(Variant):
    pass


class ById(CustomerLookup):
    customer: U32


class ByLastName(CustomerLookup):
    name: str


@dataclass
class Payer:
    warehouse: U32
    district: U32
    customer: CustomerLookup


@dataclass
class RequestedLine:
    item: U32
    supplier: U32
    quantity: U32


@dataclass
class ConfirmedLine:
    name: str
    in_stock: U32
    is_brand: bool
    price: int
    amount: int


@dataclass
class Confirmation:
    order: U32
    entered: datetime
    last_name: str
    credit: str
    discount: U32
    warehouse_tax: U32
    district_tax: U32
    total: int
    lines: list[ConfirmedLine]


@dataclass
class Account:
    customer: U32
    first_name: str
    middle_name: str
    last_name: str
    balance: int


@dataclass
class Receipt:
    paid: datetime
    warehouse_address: Address
    district_address: Address
    account: Account
    address: Address
    phone: str
    since: datetime
    credit: str
    credit_limit: int
    discount: U32
    data: str | None


@dataclass
class LastOrder:
    account: Account
    order: U32
    entered: datetime
    carrier: U32 | None
    lines: list[OrderLine]


@dataclass
class DeliveredOrder:
    district: U32
    order: U32


warehouses = Table("warehouses", key=U32, value=Warehouse)
districts = Table("districts", key=tuple[U32, U32], value=District)
customers = Table(
    "customers",
    key=tuple[U32, U32, U32],
    value=Customer,
    index=[("warehouse", "district", "last_name", "first_name")],
)
history = Table("history", key=U64, value=HistoryEntry)
orders = Table("orders", key=tuple[U32, U32, U32], value=Order, index=[("warehouse", "district", "customer")])
new_orders = Table("new_orders", key=tuple[U32, U32, U32], value=WaitingOrder)
order_lines = Table("order_lines", key=tuple[U32, U32, U32, U32], value=OrderLine)
items = Table("items", key=U32, value=Item)
stocks = Table("stock", key=tuple[U32, U32], value=Stock)


@command
def new_order(
    ctx: Context, warehouse: U32, district: U32, customer: U32, lines: list[RequestedLine]
) -> Confirmation:
    """Enters an order, and takes its items from the stock."""
    if (warehouse_row := warehouses.get(warehouse)) is None:
        raise UnknownWarehouse()
    if (district_row := districts.get((warehouse, district))) is None:
        raise UnknownDistrict()
    if (buyer := customers.get((warehouse, district, customer))) is None:
        raise UnknownCustomer()
    order = district_row.next_order
    district_row.next_order += 1
    districts[warehouse, district] = district_row

    key = (warehouse, district, order)
    entered = ctx.now
    is_local = all(line.supplier == warehouse for line in lines)
    orders[key] = Order(warehouse, district, customer, entered, None, len(lines), is_local)
    new_orders[key] = WaitingOrder(order)
    confirmed = [add_line((*key, number), line) for number, line in enumerate(lines, 1)]

    discounted = HUNDRED_PERCENT - buyer.discount
    taxed = HUNDRED_PERCENT + warehouse_row.tax + district_row.tax
    return Confirmation(
        order=order,
        entered=entered,
        last_name=buyer.last_name,
        credit=buyer.credit,
        discount=buyer.discount,
        warehouse_tax=warehouse_row.tax,
        district_tax=district_row.tax,
        total=sum(line.amount for line in confirmed) * discounted * taxed // HUNDRED_PERCENT**2,
        lines=confirmed,
    )


def add_line(key: tuple[int, int, int, int], line: RequestedLine) -> ConfirmedLine:
    warehouse, district, _, _ = key
    if (article := items.get(line.item)) is None:
        raise UnknownItem(line.item)
    if (stock := stocks.get((line.supplier, line.item))) is None:
        raise UnknownWarehouse()
    if stock.quantity < line.quantity + 10:
        stock.quantity += 91
    stock.quantity -= line.quantity
    stock.year_to_date += line.quantity
    stock.orders += 1
    if line.supplier != warehouse:
        stock.remote_orders += 1
    stocks[line.supplier, line.item] = stock

    amount = article.price * line.quantity
    district_info = stock.district_info[district - 1]
    order_lines[key] = OrderLine(line.item, line.supplier, None, line.quantity, amount, district_info)
    is_brand = "ORIGINAL" in article.data and "ORIGINAL" in stock.data
    return ConfirmedLine(article.name, stock.quantity, is_brand, article.price, amount)


@command
def payment(ctx: Context, warehouse: U32, district: U32, payer: Payer, amount: int) -> Receipt:
    """Books a customer's payment at a district."""
    if (warehouse_row := warehouses.get(warehouse)) is None:
        raise UnknownWarehouse()
    warehouse_row.year_to_date += amount
    warehouses[warehouse] = warehouse_row
    if (district_row := districts.get((warehouse, district))) is None:
        raise UnknownDistrict()
    district_row.year_to_date += amount
    districts[warehouse, district] = district_row

    id, customer = find_customer(payer.warehouse, payer.district, payer.customer)
    customer.balance -= amount
    customer.year_to_date += amount
    customer.payments += 1
    has_bad_credit = customer.credit == "BC"
    if has_bad_credit:
        note = f"{id} {payer.district} {payer.warehouse} {district} {warehouse} {amount} "
        customer.data = (note + customer.data)[:500]
    customers[payer.warehouse, payer.district, id] = customer

    paid = ctx.now
    names = f"{warehouse_row.name}    {district_row.name}"
    history.insert(
        HistoryEntry(payer.warehouse, payer.district, id, warehouse, district, paid, amount, names)
    )
    return Receipt(
        paid=paid,
        warehouse_address=warehouse_row.address,
        district_address=district_row.address,
        account=account_of(id, customer),
        address=customer.address,
        phone=customer.phone,
        since=customer.since,
        credit=customer.credit,
        credit_limit=customer.credit_limit,
        discount=customer.discount,
        data=customer.data[:200] if has_bad_credit else None,
    )


def find_customer(warehouse: int, district: int, lookup: CustomerLookup) -> tuple[int, Customer]:
    """Finds a customer. Of several with one last name, it takes the middle one by first name."""
    match lookup:
        case ById(id):
            if customer := customers.get((warehouse, district, id)):
                return id, customer
        case ByLastName(name):
            by_name = customers.by("warehouse", "district", "last_name", "first_name")
            if namesakes := list(by_name.items(warehouse, district, name)):
                (_, _, id), customer = namesakes[(len(namesakes) - 1) // 2]
                return id, customer
    raise UnknownCustomer()


def account_of(id: int, customer: Customer) -> Account:
    return Account(id, customer.first_name, customer.middle_name, customer.last_name, customer.balance)


@command
def delivery(ctx: Context, warehouse: U32, carrier: U32) -> list[DeliveredOrder]:
    """Delivers the oldest waiting order of each district, and charges its customer."""
    now = ctx.now
    delivered = []
    for district in range(1, DISTRICTS_PER_WAREHOUSE + 1):
        for key, waiting in new_orders.items(prefix=(warehouse, district), limit=1):
            del new_orders[key]
            order = orders[key]
            order.carrier = carrier
            orders[key] = order

            total = 0
            for line_key, line in order_lines.items(prefix=key):
                total += line.amount
                line.delivered = now
                order_lines[line_key] = line
            customer = customers[warehouse, district, order.customer]
            customer.balance += total
            customer.deliveries += 1
            customers[warehouse, district, order.customer] = customer
            delivered.append(DeliveredOrder(district, waiting.order))
    return delivered


@query(refuses=True)
def order_status(warehouse: U32, district: U32, customer: CustomerLookup) -> LastOrder | None:
    """Returns a customer's last order, if there is one."""
    id, buyer = find_customer(warehouse, district, customer)
    by_customer = orders.by("warehouse", "district", "customer")
    for key, order in by_customer.items(warehouse, district, id, reverse=True, limit=1):
        lines = list(order_lines.values(prefix=key))
        return LastOrder(account_of(id, buyer), key[2], order.entered, order.carrier, lines)
    return None


@query(refuses=True)
def stock_level(warehouse: U32, district: U32, threshold: U32) -> U32:
    """Counts the items of a district's last 20 orders whose stock is below a threshold."""
    if (district_row := districts.get((warehouse, district))) is None:
        raise UnknownDistrict()
    start = (warehouse, district, max(district_row.next_order - 20, 0), 0)
    end = (warehouse, district, district_row.next_order, 0)
    ordered = {line.item for line in order_lines.values(start=start, end=end)}
    found = (stocks.get((warehouse, item)) for item in ordered)
    return sum(stock is not None and stock.quantity < threshold for stock in found)

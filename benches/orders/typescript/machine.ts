// The machine of benches/orders.py: a wholesaler's orders, derived from the TPC-C specification.
// Money is in cents. Taxes and discounts are in hundredths of a percent.

import { command, type Infer, query, t, table } from "./statehouse/guest.js";

const DISTRICTS_PER_WAREHOUSE = 10;
const HUNDRED_PERCENT = 10_000n;

const Address = t.record("address", {
  street1: t.string,
  street2: t.string,
  city: t.string,
  state: t.string,
  zip: t.string,
});

const Warehouse = t.record("warehouse", { name: t.string, address: Address, tax: t.u32, yearToDate: t.s64 });

const District = t.record("district", {
  name: t.string,
  address: Address,
  tax: t.u32,
  yearToDate: t.s64,
  nextOrder: t.u32,
});

const Customer = t.record("customer", {
  warehouse: t.u32,
  district: t.u32,
  firstName: t.string,
  middleName: t.string,
  lastName: t.string,
  address: Address,
  phone: t.string,
  since: t.timestamp,
  credit: t.string,
  creditLimit: t.s64,
  discount: t.u32,
  balance: t.s64,
  yearToDate: t.s64,
  payments: t.u32,
  deliveries: t.u32,
  data: t.string,
});

const HistoryEntry = t.record("history-entry", {
  customerWarehouse: t.u32,
  customerDistrict: t.u32,
  customer: t.u32,
  warehouse: t.u32,
  district: t.u32,
  paid: t.timestamp,
  amount: t.s64,
  data: t.string,
});

const Order = t.record("order", {
  warehouse: t.u32,
  district: t.u32,
  customer: t.u32,
  entered: t.timestamp,
  carrier: t.option(t.u32),
  lineCount: t.u32,
  isLocal: t.bool,
});

const WaitingOrder = t.record("waiting-order", { order: t.u32 });

const OrderLine = t.record("order-line", {
  item: t.u32,
  supplier: t.u32,
  delivered: t.option(t.timestamp),
  quantity: t.u32,
  amount: t.s64,
  districtInfo: t.string,
});

const Item = t.record("item", { image: t.u32, name: t.string, price: t.s64, data: t.string });

const Stock = t.record("stock", {
  quantity: t.u32,
  districtInfo: t.list(t.string),
  yearToDate: t.u32,
  orders: t.u32,
  remoteOrders: t.u32,
  data: t.string,
});

const Failure = t.variant("failure", {
  unknownWarehouse: t.none,
  unknownDistrict: t.none,
  unknownCustomer: t.none,
  unknownItem: t.u32,
});

const CustomerLookup = t.variant("customer-lookup", { byId: t.u32, byLastName: t.string });

const Payer = t.record("payer", { warehouse: t.u32, district: t.u32, customer: CustomerLookup });

const RequestedLine = t.record("requested-line", { item: t.u32, supplier: t.u32, quantity: t.u32 });

const ConfirmedLine = t.record("confirmed-line", {
  name: t.string,
  inStock: t.u32,
  isBrand: t.bool,
  price: t.s64,
  amount: t.s64,
});

const Confirmation = t.record("confirmation", {
  order: t.u32,
  entered: t.timestamp,
  lastName: t.string,
  credit: t.string,
  discount: t.u32,
  warehouseTax: t.u32,
  districtTax: t.u32,
  total: t.s64,
  lines: t.list(ConfirmedLine),
});

const Account = t.record("account", {
  customer: t.u32,
  firstName: t.string,
  middleName: t.string,
  lastName: t.string,
  balance: t.s64,
});

const Receipt = t.record("receipt", {
  paid: t.timestamp,
  warehouseAddress: Address,
  districtAddress: Address,
  account: Account,
  address: Address,
  phone: t.string,
  since: t.timestamp,
  credit: t.string,
  creditLimit: t.s64,
  discount: t.u32,
  data: t.option(t.string),
});

const LastOrder = t.record("last-order", {
  account: Account,
  order: t.u32,
  entered: t.timestamp,
  carrier: t.option(t.u32),
  lines: t.list(OrderLine),
});

const DeliveredOrder = t.record("delivered-order", { district: t.u32, order: t.u32 });

export const warehouses = table("warehouses", t.u32, Warehouse);
export const districts = table("districts", t.tuple(t.u32, t.u32), District);
export const customers = table("customers", t.tuple(t.u32, t.u32, t.u32), Customer).index(
  "warehouse",
  "district",
  "lastName",
  "firstName",
);
export const history = table("history", t.u64, HistoryEntry);
export const orders = table("orders", t.tuple(t.u32, t.u32, t.u32), Order).index(
  "warehouse",
  "district",
  "customer",
);
export const newOrders = table("new_orders", t.tuple(t.u32, t.u32, t.u32), WaitingOrder);
export const orderLines = table("order_lines", t.tuple(t.u32, t.u32, t.u32, t.u32), OrderLine);
export const items = table("items", t.u32, Item);
export const stocks = table("stock", t.tuple(t.u32, t.u32), Stock);

export const newOrder = command(
  {
    description: "Enters an order, and takes its items from the stock.",
    args: { warehouse: t.u32, district: t.u32, customer: t.u32, lines: t.list(RequestedLine) },
    returns: Confirmation,
    throws: Failure,
  },
  ({ warehouse, district, customer, lines }, { time }) => {
    const warehouseRow = warehouses.get(warehouse);
    if (!warehouseRow) throw Failure.refusal("unknownWarehouse");
    const districtRow = districts.get([warehouse, district]);
    if (!districtRow) throw Failure.refusal("unknownDistrict");
    const buyer = customers.get([warehouse, district, customer]);
    if (!buyer) throw Failure.refusal("unknownCustomer");
    const order = districtRow.nextOrder++;
    districts.set([warehouse, district], districtRow);

    const entered = new Date(time);
    const isLocal = lines.every((line) => line.supplier === warehouse);
    orders.set([warehouse, district, order], {
      warehouse,
      district,
      customer,
      entered,
      lineCount: lines.length,
      isLocal,
    });
    newOrders.set([warehouse, district, order], { order });
    const confirmed = lines.map((line, index) => addLine([warehouse, district, order, index + 1], line));

    const sum = confirmed.reduce((sum, line) => sum + line.amount, 0n);
    const discounted = HUNDRED_PERCENT - BigInt(buyer.discount);
    const taxed = HUNDRED_PERCENT + BigInt(warehouseRow.tax + districtRow.tax);
    return {
      order,
      entered,
      lastName: buyer.lastName,
      credit: buyer.credit,
      discount: buyer.discount,
      warehouseTax: warehouseRow.tax,
      districtTax: districtRow.tax,
      total: (sum * discounted * taxed) / (HUNDRED_PERCENT * HUNDRED_PERCENT),
      lines: confirmed,
    };
  },
);

function addLine(key: [number, number, number, number], line: Infer<typeof RequestedLine>) {
  const [warehouse, district] = key;
  const { item, supplier, quantity } = line;
  const article = items.get(item);
  if (!article) throw Failure.refusal("unknownItem", item);
  const stock = stocks.get([supplier, item]);
  if (!stock) throw Failure.refusal("unknownWarehouse");
  if (stock.quantity < quantity + 10) stock.quantity += 91;
  stock.quantity -= quantity;
  stock.yearToDate += quantity;
  stock.orders += 1;
  if (supplier !== warehouse) stock.remoteOrders += 1;
  stocks.set([supplier, item], stock);

  const amount = article.price * BigInt(quantity);
  const districtInfo = stock.districtInfo[district - 1] ?? "";
  orderLines.set(key, { item, supplier, quantity, amount, districtInfo });
  return {
    name: article.name,
    inStock: stock.quantity,
    isBrand: article.data.includes("ORIGINAL") && stock.data.includes("ORIGINAL"),
    price: article.price,
    amount,
  };
}

export const payment = command(
  {
    description: "Books a customer's payment at a district.",
    args: { warehouse: t.u32, district: t.u32, payer: Payer, amount: t.s64 },
    returns: Receipt,
    throws: Failure,
  },
  ({ warehouse, district, payer, amount }, { time }) => {
    const warehouseRow = warehouses.get(warehouse);
    if (!warehouseRow) throw Failure.refusal("unknownWarehouse");
    warehouseRow.yearToDate += amount;
    warehouses.set(warehouse, warehouseRow);
    const districtRow = districts.get([warehouse, district]);
    if (!districtRow) throw Failure.refusal("unknownDistrict");
    districtRow.yearToDate += amount;
    districts.set([warehouse, district], districtRow);

    const { id, customer } = findCustomer(payer.warehouse, payer.district, payer.customer);
    customer.balance -= amount;
    customer.yearToDate += amount;
    customer.payments += 1;
    const hasBadCredit = customer.credit === "BC";
    if (hasBadCredit) {
      const note = `${id} ${payer.district} ${payer.warehouse} ${district} ${warehouse} ${amount} `;
      customer.data = (note + customer.data).slice(0, 500);
    }
    customers.set([payer.warehouse, payer.district, id], customer);

    const paid = new Date(time);
    history.insert({
      customerWarehouse: payer.warehouse,
      customerDistrict: payer.district,
      customer: id,
      warehouse,
      district,
      paid,
      amount,
      data: `${warehouseRow.name}    ${districtRow.name}`,
    });
    return {
      paid,
      warehouseAddress: warehouseRow.address,
      districtAddress: districtRow.address,
      account: accountOf(id, customer),
      address: customer.address,
      phone: customer.phone,
      since: customer.since,
      credit: customer.credit,
      creditLimit: customer.creditLimit,
      discount: customer.discount,
      data: hasBadCredit ? customer.data.slice(0, 200) : undefined,
    };
  },
);

/** Finds a customer. Of several with one last name, it takes the middle one by first name. */
function findCustomer(warehouse: number, district: number, lookup: Infer<typeof CustomerLookup>) {
  if (lookup.tag === "byId") {
    const customer = customers.get([warehouse, district, lookup.value]);
    if (!customer) throw Failure.refusal("unknownCustomer");
    return { id: lookup.value, customer };
  }
  const byName = customers.by("warehouse", "district", "lastName", "firstName");
  const namesakes = [...byName.entries({ prefix: [warehouse, district, lookup.value] })];
  const middle = namesakes[Math.floor((namesakes.length - 1) / 2)];
  if (!middle) throw Failure.refusal("unknownCustomer");
  const [[, , id], customer] = middle;
  return { id, customer };
}

function accountOf(id: number, { firstName, middleName, lastName, balance }: Infer<typeof Customer>) {
  return { customer: id, firstName, middleName, lastName, balance };
}

export const delivery = command(
  {
    description: "Delivers the oldest waiting order of each district, and charges its customer.",
    args: { warehouse: t.u32, carrier: t.u32 },
    returns: t.list(DeliveredOrder),
  },
  ({ warehouse, carrier }, { time }) => {
    const delivered = [];
    for (let district = 1; district <= DISTRICTS_PER_WAREHOUSE; district++) {
      const [oldest] = newOrders.entries({ prefix: [warehouse, district], limit: 1 });
      if (!oldest) continue;
      const [key, waiting] = oldest;
      newOrders.delete(key);
      const order = orders.get(key);
      if (!order) throw new Error(`the waiting order ${key} does not exist`);
      order.carrier = carrier;
      orders.set(key, order);

      let sum = 0n;
      for (const [lineKey, line] of orderLines.entries({ prefix: key })) {
        sum += line.amount;
        line.delivered = new Date(time);
        orderLines.set(lineKey, line);
      }
      const customer = customers.get([warehouse, district, order.customer]);
      if (!customer) throw new Error(`the order ${key} has no customer`);
      customer.balance += sum;
      customer.deliveries += 1;
      customers.set([warehouse, district, order.customer], customer);
      delivered.push({ district, order: waiting.order });
    }
    return delivered;
  },
);

export const orderStatus = query(
  {
    description: "Returns a customer's last order, if there is one.",
    args: { warehouse: t.u32, district: t.u32, customer: CustomerLookup },
    returns: t.option(LastOrder),
    throws: Failure,
  },
  ({ warehouse, district, customer: lookup }) => {
    const { id, customer } = findCustomer(warehouse, district, lookup);
    const byCustomer = orders.by("warehouse", "district", "customer");
    const [last] = byCustomer.entries({ prefix: [warehouse, district, id], reverse: true, limit: 1 });
    if (!last) return undefined;
    const [key, { entered, carrier }] = last;
    const lines = [...orderLines.values({ prefix: key })];
    return { account: accountOf(id, customer), order: key[2], entered, carrier, lines };
  },
);

export const stockLevel = query(
  {
    description: "Counts the items of a district's last 20 orders whose stock is below a threshold.",
    args: { warehouse: t.u32, district: t.u32, threshold: t.u32 },
    returns: t.u32,
    throws: Failure,
  },
  ({ warehouse, district, threshold }) => {
    const next = districts.get([warehouse, district])?.nextOrder;
    if (next === undefined) throw Failure.refusal("unknownDistrict");
    const lines = orderLines.values({
      start: [warehouse, district, Math.max(next - 20, 0), 0],
      end: [warehouse, district, next, 0],
    });
    const ordered = new Set(Array.from(lines, (line) => line.item));
    return [...ordered].filter((item) => {
      const stock = stocks.get([warehouse, item]);
      return stock !== undefined && stock.quantity < threshold;
    }).length;
  },
);

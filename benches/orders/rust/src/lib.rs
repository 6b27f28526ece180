//! The machine of `benches/orders.py`: a wholesaler's orders, derived from the TPC-C specification.
//!
//! Money is in cents. Taxes and discounts are in hundredths of a percent.

use std::collections::BTreeSet;

use statehouse_guest::typed::chrono::{DateTime, Utc};
use statehouse_guest::typed::{Context, Table, Type, View, by, machine};

const DISTRICTS_PER_WAREHOUSE: u32 = 10;
const HUNDRED_PERCENT: i64 = 10_000;

#[derive(Type)]
struct Address {
    street1: String,
    street2: String,
    city: String,
    state: String,
    zip: String,
}

#[derive(Type)]
struct Warehouse {
    name: String,
    address: Address,
    tax: u32,
    year_to_date: i64,
}

#[derive(Type)]
struct District {
    name: String,
    address: Address,
    tax: u32,
    year_to_date: i64,
    next_order: u32,
}

#[derive(Type)]
struct Customer {
    warehouse: u32,
    district: u32,
    first_name: String,
    middle_name: String,
    last_name: String,
    address: Address,
    phone: String,
    since: DateTime<Utc>,
    credit: String,
    credit_limit: i64,
    discount: u32,
    balance: i64,
    year_to_date: i64,
    payments: u32,
    deliveries: u32,
    data: String,
}

#[derive(Type)]
struct HistoryEntry {
    customer_warehouse: u32,
    customer_district: u32,
    customer: u32,
    warehouse: u32,
    district: u32,
    paid: DateTime<Utc>,
    amount: i64,
    data: String,
}

#[derive(Type)]
struct Order {
    warehouse: u32,
    district: u32,
    customer: u32,
    entered: DateTime<Utc>,
    carrier: Option<u32>,
    line_count: u32,
    is_local: bool,
}

#[derive(Type)]
struct WaitingOrder {
    order: u32,
}

#[derive(Type)]
struct OrderLine {
    item: u32,
    supplier: u32,
    delivered: Option<DateTime<Utc>>,
    quantity: u32,
    amount: i64,
    district_info: String,
}

#[derive(Type)]
struct Item {
    image: u32,
    name: String,
    price: i64,
    data: String,
}

#[derive(Type)]
struct Stock {
    quantity: u32,
    district_info: Vec<String>,
    year_to_date: u32,
    orders: u32,
    remote_orders: u32,
    data: String,
}

#[derive(Type)]
#[expect(clippy::enum_variant_names, reason = "clients see a case without the name of its type")]
enum Failure {
    UnknownWarehouse,
    UnknownDistrict,
    UnknownCustomer,
    UnknownItem(u32),
}

#[derive(Type)]
enum CustomerLookup {
    ById(u32),
    ByLastName(String),
}

#[derive(Type)]
struct Payer {
    warehouse: u32,
    district: u32,
    customer: CustomerLookup,
}

#[derive(Type)]
struct RequestedLine {
    item: u32,
    supplier: u32,
    quantity: u32,
}

#[derive(Type)]
struct ConfirmedLine {
    name: String,
    in_stock: u32,
    is_brand: bool,
    price: i64,
    amount: i64,
}

#[derive(Type)]
struct Confirmation {
    order: u32,
    entered: DateTime<Utc>,
    last_name: String,
    credit: String,
    discount: u32,
    warehouse_tax: u32,
    district_tax: u32,
    total: i64,
    lines: Vec<ConfirmedLine>,
}

#[derive(Type)]
struct Account {
    customer: u32,
    first_name: String,
    middle_name: String,
    last_name: String,
    balance: i64,
}

#[derive(Type)]
struct Receipt {
    paid: DateTime<Utc>,
    warehouse_address: Address,
    district_address: Address,
    account: Account,
    address: Address,
    phone: String,
    since: DateTime<Utc>,
    credit: String,
    credit_limit: i64,
    discount: u32,
    data: Option<String>,
}

#[derive(Type)]
struct LastOrder {
    account: Account,
    order: u32,
    entered: DateTime<Utc>,
    carrier: Option<u32>,
    lines: Vec<OrderLine>,
}

#[derive(Type)]
struct DeliveredOrder {
    district: u32,
    order: u32,
}

fn account_of(id: u32, customer: &Customer) -> Account {
    Account {
        customer: id,
        first_name: customer.first_name.clone(),
        middle_name: customer.middle_name.clone(),
        last_name: customer.last_name.clone(),
        balance: customer.balance,
    }
}

#[machine]
pub mod wholesaler {
    use super::*;

    const WAREHOUSES: Table<u32, Warehouse> = Table::new("warehouses");
    const DISTRICTS: Table<(u32, u32), District> = Table::new("districts");
    #[table(index(warehouse, district, last_name, first_name))]
    const CUSTOMERS: Table<(u32, u32, u32), Customer> = Table::new("customers");
    const HISTORY: Table<u64, HistoryEntry> = Table::new("history");
    #[table(index(warehouse, district, customer))]
    const ORDERS: Table<(u32, u32, u32), Order> = Table::new("orders");
    const NEW_ORDERS: Table<(u32, u32, u32), WaitingOrder> = Table::new("new_orders");
    const ORDER_LINES: Table<(u32, u32, u32, u32), OrderLine> = Table::new("order_lines");
    const ITEMS: Table<u32, Item> = Table::new("items");
    const STOCK: Table<(u32, u32), Stock> = Table::new("stock");

    /// Enters an order, and takes its items from the stock.
    #[command]
    fn new_order(
        ctx: &Context,
        warehouse: u32,
        district: u32,
        customer: u32,
        lines: Vec<RequestedLine>,
    ) -> Result<Confirmation, Failure> {
        let warehouse_tax = WAREHOUSES.get(ctx, warehouse).ok_or(Failure::UnknownWarehouse)?.tax;
        let mut district_row = DISTRICTS.get(ctx, (warehouse, district)).ok_or(Failure::UnknownDistrict)?;
        let buyer = CUSTOMERS.get(ctx, (warehouse, district, customer)).ok_or(Failure::UnknownCustomer)?;
        let order = district_row.next_order;
        district_row.next_order += 1;
        DISTRICTS.set(ctx, (warehouse, district), &district_row);

        let key = (warehouse, district, order);
        let entered = ctx.now();
        let line_count = lines.len() as u32;
        let is_local = lines.iter().all(|line| line.supplier == warehouse);
        ORDERS.set(
            ctx,
            key,
            Order { warehouse, district, customer, entered, carrier: None, line_count, is_local },
        );
        NEW_ORDERS.set(ctx, key, WaitingOrder { order });
        let lines = (1..)
            .zip(lines)
            .map(|(number, line)| add_line(ctx, (warehouse, district, order, number), line))
            .collect::<Result<Vec<_>, _>>()?;

        let sum: i64 = lines.iter().map(|line| line.amount).sum();
        let discounted = HUNDRED_PERCENT - i64::from(buyer.discount);
        let taxed = HUNDRED_PERCENT + i64::from(warehouse_tax + district_row.tax);
        Ok(Confirmation {
            order,
            entered,
            last_name: buyer.last_name,
            credit: buyer.credit,
            discount: buyer.discount,
            warehouse_tax,
            district_tax: district_row.tax,
            total: sum * discounted * taxed / (HUNDRED_PERCENT * HUNDRED_PERCENT),
            lines,
        })
    }

    fn add_line(
        ctx: &Context,
        key: (u32, u32, u32, u32),
        line: RequestedLine,
    ) -> Result<ConfirmedLine, Failure> {
        let (warehouse, district, ..) = key;
        let RequestedLine { item, supplier, quantity } = line;
        let article = ITEMS.get(ctx, item).ok_or(Failure::UnknownItem(item))?;
        let mut stock = STOCK.get(ctx, (supplier, item)).ok_or(Failure::UnknownWarehouse)?;
        if stock.quantity < quantity + 10 {
            stock.quantity += 91;
        }
        stock.quantity -= quantity;
        stock.year_to_date += quantity;
        stock.orders += 1;
        if supplier != warehouse {
            stock.remote_orders += 1;
        }
        STOCK.set(ctx, (supplier, item), &stock);

        let amount = article.price * i64::from(quantity);
        let district_info = stock.district_info[district as usize - 1].clone();
        ORDER_LINES.set(
            ctx,
            key,
            OrderLine { item, supplier, delivered: None, quantity, amount, district_info },
        );
        Ok(ConfirmedLine {
            name: article.name,
            in_stock: stock.quantity,
            is_brand: article.data.contains("ORIGINAL") && stock.data.contains("ORIGINAL"),
            price: article.price,
            amount,
        })
    }

    /// Books a customer's payment at a district.
    #[command]
    fn payment(
        ctx: &Context,
        warehouse: u32,
        district: u32,
        payer: Payer,
        amount: i64,
    ) -> Result<Receipt, Failure> {
        let mut warehouse_row = WAREHOUSES.get(ctx, warehouse).ok_or(Failure::UnknownWarehouse)?;
        warehouse_row.year_to_date += amount;
        WAREHOUSES.set(ctx, warehouse, &warehouse_row);
        let mut district_row = DISTRICTS.get(ctx, (warehouse, district)).ok_or(Failure::UnknownDistrict)?;
        district_row.year_to_date += amount;
        DISTRICTS.set(ctx, (warehouse, district), &district_row);

        let (id, mut customer) = find_customer(ctx, payer.warehouse, payer.district, payer.customer)?;
        customer.balance -= amount;
        customer.year_to_date += amount;
        customer.payments += 1;
        let has_bad_credit = customer.credit == "BC";
        if has_bad_credit {
            let note =
                format!("{id} {} {} {district} {warehouse} {amount} ", payer.district, payer.warehouse);
            customer.data = note.chars().chain(customer.data.chars()).take(500).collect();
        }
        CUSTOMERS.set(ctx, (payer.warehouse, payer.district, id), &customer);

        let paid = ctx.now();
        let entry = HistoryEntry {
            customer_warehouse: payer.warehouse,
            customer_district: payer.district,
            customer: id,
            warehouse,
            district,
            paid,
            amount,
            data: format!("{}    {}", warehouse_row.name, district_row.name),
        };
        HISTORY.insert(ctx, entry);
        Ok(Receipt {
            paid,
            warehouse_address: warehouse_row.address,
            district_address: district_row.address,
            account: account_of(id, &customer),
            address: customer.address,
            phone: customer.phone,
            since: customer.since,
            credit: customer.credit,
            credit_limit: customer.credit_limit,
            discount: customer.discount,
            data: has_bad_credit.then(|| customer.data.chars().take(200).collect()),
        })
    }

    /// Finds a customer. Of several with one last name, it takes the middle one by first name.
    fn find_customer(
        view: &View,
        warehouse: u32,
        district: u32,
        lookup: CustomerLookup,
    ) -> Result<(u32, Customer), Failure> {
        let found = match lookup {
            CustomerLookup::ById(id) => CUSTOMERS.get(view, (warehouse, district, id)).map(|row| (id, row)),
            CustomerLookup::ByLastName(name) => {
                let by_name = by!(CUSTOMERS, warehouse, district, last_name, first_name);
                let namesakes: Vec<_> =
                    by_name.equal(warehouse).equal(district).equal(name).iter(view).collect();
                let middle = namesakes.len().saturating_sub(1) / 2;
                namesakes.into_iter().nth(middle).map(|((_, _, id), row)| (id, row))
            }
        };
        found.ok_or(Failure::UnknownCustomer)
    }

    /// Delivers the oldest waiting order of each district, and charges its customer.
    #[command]
    fn delivery(ctx: &Context, warehouse: u32, carrier: u32) -> Vec<DeliveredOrder> {
        let mut delivered = Vec::new();
        for district in 1..=DISTRICTS_PER_WAREHOUSE {
            let Some((key, waiting)) = NEW_ORDERS.iter(ctx).prefix((warehouse, district)).next() else {
                continue;
            };
            NEW_ORDERS.delete(ctx, key);
            let mut order = ORDERS.get(ctx, key).expect("a waiting order exists");
            order.carrier = Some(carrier);
            ORDERS.set(ctx, key, &order);

            let mut sum = 0;
            for (line_key, mut line) in ORDER_LINES.iter(ctx).prefix(key) {
                sum += line.amount;
                line.delivered = Some(ctx.now());
                ORDER_LINES.set(ctx, line_key, line);
            }
            let customer_key = (warehouse, district, order.customer);
            let mut customer = CUSTOMERS.get(ctx, customer_key).expect("an order has a customer");
            customer.balance += sum;
            customer.deliveries += 1;
            CUSTOMERS.set(ctx, customer_key, customer);
            delivered.push(DeliveredOrder { district, order: waiting.order });
        }
        delivered
    }

    /// Returns a customer's last order, if there is one.
    #[query]
    fn order_status(
        view: &View,
        warehouse: u32,
        district: u32,
        customer: CustomerLookup,
    ) -> Result<Option<LastOrder>, Failure> {
        let (id, customer) = find_customer(view, warehouse, district, customer)?;
        let orders = by!(ORDERS, warehouse, district, customer).equal(warehouse).equal(district).equal(id);
        Ok(orders.rev().iter(view).next().map(|(key, order)| LastOrder {
            account: account_of(id, &customer),
            order: key.2,
            entered: order.entered,
            carrier: order.carrier,
            lines: ORDER_LINES.iter(view).prefix(key).map(|(_, line)| line).collect(),
        }))
    }

    /// Counts the items of a district's last 20 orders whose stock is below a threshold.
    #[query]
    fn stock_level(view: &View, warehouse: u32, district: u32, threshold: u32) -> Result<u32, Failure> {
        let next = DISTRICTS.get(view, (warehouse, district)).ok_or(Failure::UnknownDistrict)?.next_order;
        let first = (warehouse, district, next.saturating_sub(20), 0);
        let lines = ORDER_LINES.iter(view).start(first).end((warehouse, district, next, 0));
        let items: BTreeSet<u32> = lines.map(|(_, line)| line.item).collect();
        let stocks = items.into_iter().filter_map(|item| STOCK.get(view, (warehouse, item)));
        Ok(stocks.filter(|stock| stock.quantity < threshold).count() as u32)
    }
}

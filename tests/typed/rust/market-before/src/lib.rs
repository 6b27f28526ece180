//! The former version of the machine of `tests/typed/market`.

use statehouse_guest::typed::chrono::{DateTime, NaiveDate, Utc};
use statehouse_guest::typed::rust_decimal::Decimal;
use statehouse_guest::typed::uuid::Uuid;
use statehouse_guest::typed::{Table, Type, View, machine};

#[derive(Type)]
struct Item {
    seller: String,
    code: Option<String>,
    price: Decimal,
    ends: DateTime<Utc>,
}

#[derive(Type)]
struct Bid {
    euros: i32,
}

#[machine(package = "tests:market")]
pub mod market {
    use super::*;

    #[table(index(seller, ends), index(code), index(price))]
    const ITEMS: Table<u64, Item> = Table::new("items");
    #[table(index(euros), counted)]
    const BIDS: Table<(NaiveDate, Uuid), Bid> = Table::new("bids");
    #[table(counted)]
    const NOTES: Table<Decimal, String> = Table::new("notes");

    #[query]
    fn count_bids(view: &View) -> u64 {
        BIDS.count(view)
    }
}

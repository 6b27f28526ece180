//! A machine whose table has version 2. Its upgrade first writes rows of version 1, which saves building the
//! former module.

use statehouse_guest::typed::{Context, Table, Type, View, machine};

#[cfg(test)]
mod tests;

const ACCOUNTS_V1: Table<String, i32> = Table::alias("accounts");

#[derive(Debug, PartialEq, Type)]
struct Account {
    cents: u32,
}

fn to_cents(euros: i32) -> Result<Account, &'static str> {
    Ok(Account { cents: u32::try_from(euros * 100).map_err(|_| "the balance is negative")? })
}

#[machine]
mod ledger {
    use super::*;

    #[table(version = 2, from_1 = to_cents)]
    const ACCOUNTS: Table<String, Account> = Table::new("accounts");

    #[upgrade]
    fn fill(ctx: &Context, rows: i32) {
        (0..rows).for_each(|euros| ACCOUNTS_V1.set(ctx, euros.to_string(), euros));
        ACCOUNTS_V1.set(ctx, "eve", -1);
    }

    #[query]
    fn account(view: &View, name: &str) -> Option<Account> {
        ACCOUNTS.get(view, name)
    }
}

//! The machine of `tests/typed/behaviour`, written as a hurried user would.

use std::collections::BTreeMap;
use std::sync::Mutex;

use statehouse_guest::typed::{Context, Table, Type, View, machine};

const NUMBERS: Table<u32, i64> = Table::new("numbers");
const ACCOUNTS: Table<String, Account> = Table::new("accounts");
const STOCK: Table<String, i64> = Table::new("stock");

static CACHE: Mutex<BTreeMap<String, i64>> = Mutex::new(BTreeMap::new());

#[derive(Type)]
struct Account {
    balance: i64,
    tags: Vec<String>,
}

#[derive(Type)]
enum Failure {
    TooFew(i64),
}

#[derive(Type)]
enum Event {
    Taken(i64),
}

// `retag-in-place` does not compile, so it is in mistakes.txt.
#[machine(package = "tests:behaviour")]
pub mod behaviour {
    use super::*;

    #[command]
    fn fill(ctx: &Context, count: u32) {
        (0..count).for_each(|key| NUMBERS.set(ctx, key, 1));
    }

    #[command]
    fn carry(ctx: &Context, reverse: bool) {
        let step = |(key, value): (u32, i64)| {
            if let Some(next) = key.checked_add_signed(if reverse { -1 } else { 1 })
                && let Some(other) = NUMBERS.get(ctx, next)
            {
                NUMBERS.set(ctx, next, other + value);
                NUMBERS.set(ctx, key, 0);
            }
        };
        if reverse { NUMBERS.iter(ctx).rev().for_each(step) } else { NUMBERS.iter(ctx).for_each(step) }
    }

    #[command]
    fn thin(ctx: &Context) -> u32 {
        NUMBERS.iter(ctx).inspect(|(key, _)| NUMBERS.delete(ctx, key + 1)).count() as u32
    }

    #[command]
    fn extend(ctx: &Context, end: u32) -> u32 {
        let mut visited = 0;
        for (key, _) in NUMBERS.iter(ctx) {
            visited += 1;
            if key + 1 < end {
                NUMBERS.set(ctx, key + 1, 1);
            }
        }
        visited
    }

    #[command]
    fn open(ctx: &Context, name: &str) {
        ACCOUNTS.set(ctx, name, Account { balance: 100, tags: vec!["new".into()] });
    }

    #[command]
    fn withdraw(ctx: &Context, name: &str, amount: i64) {
        let mut account = ACCOUNTS.get(ctx, name).unwrap();
        account.balance -= amount;
        ACCOUNTS.set(ctx, name, account);
    }

    #[command]
    fn transfer(ctx: &Context, payer: &str, payee: &str, amount: i64) {
        let mut source = ACCOUNTS.get(ctx, payer).unwrap();
        let mut target = ACCOUNTS.get(ctx, payee).unwrap();
        source.balance -= amount;
        target.balance += amount;
        ACCOUNTS.set(ctx, payer, source);
        ACCOUNTS.set(ctx, payee, target);
    }

    #[command]
    fn take(ctx: &Context<Event>, item: &str, count: i64) -> Result<i64, Failure> {
        let former = left(ctx, item);
        STOCK.set(ctx, item, former - count);
        ctx.emit(Event::Taken(count));
        if former < count { Err(Failure::TooFew(former)) } else { Ok(former - count) }
    }

    #[command]
    fn take_each(ctx: &Context<Event>, item: &str, counts: Vec<i64>) -> u32 {
        counts.into_iter().filter(|count| take(ctx, item, *count).is_ok()).count() as u32
    }

    #[command]
    fn take_twice(ctx: &Context<Event>, item: &str, count: i64) -> Result<i64, Failure> {
        take(ctx, item, 1)?;
        take(ctx, item, count)
    }

    #[query]
    fn sum(view: &View) -> i64 {
        NUMBERS.iter(view).map(|(_, value)| value).sum()
    }

    #[query]
    fn show(view: &View, name: &str) -> Option<Account> {
        ACCOUNTS.get(view, name)
    }

    #[query]
    fn left(view: &View, item: &str) -> i64 {
        STOCK.get(view, item).unwrap_or(10)
    }

    #[query]
    fn cached_left(view: &View, item: &str) -> i64 {
        *CACHE.lock().unwrap().entry(item.into()).or_insert_with(|| left(view, item))
    }

    #[query]
    fn subtract(_: &View, a: u64, b: u64) -> u64 {
        a - b
    }
}

#[cfg(test)]
mod tests;

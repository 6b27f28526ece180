//! Tests the checks of the feature `strict`, and that they leave correct programs alone.

#![cfg(feature = "typed")]

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use statehouse_guest::typed::{Context, Table, Type, View, machine, scratch};
use statehouse_guest::{Answer, Change, LogLevel, Store, Stored, TestHost};

const ACCOUNTS: Table<u8, Account> = Table::new("accounts");
const COPIED: Table<u8, Account> = Table::new("accounts");
const ALIAS: Table<u8, Account> = Table::alias("accounts");
static SQUARES: LazyLock<Vec<u32>> = LazyLock::new(|| (0..9).map(|n| n * n).collect());

thread_local! {
    static LAST_ID: Cell<u32> = const { Cell::new(0) };
    static CACHE: Cell<Option<bool>> = const { Cell::new(None) };
}

#[derive(Default, Type)]
struct Account {
    balance: u32,
}

impl Account {
    fn add(&mut self, amount: u32) {
        self.balance += amount;
    }
}

fn is_in_both(view: &View) -> bool {
    ACCOUNTS.contains(view, 1) == COPIED.contains(view, 1)
}

#[machine]
mod hurried {
    use super::*;

    #[command]
    fn next_id(_: &Context) -> u32 {
        LAST_ID.replace(LAST_ID.get() + 1)
    }

    #[command]
    fn later(ctx: &Context) {
        ctx.at(0, Machine::next_id()).unwrap();
    }

    #[query]
    fn cached(view: &View) -> Option<bool> {
        CACHE.set(CACHE.get().or_else(|| Some(ACCOUNTS.contains(view, 1))));
        CACHE.get()
    }

    #[query]
    fn both(view: &View) -> bool {
        is_in_both(view)
    }
}

#[machine]
mod copied {
    use super::*;

    #[query]
    fn both(view: &View) -> bool {
        ACCOUNTS.contains(view, 1) == COPIED.contains(view, 1)
    }
}

#[machine]
mod careful {
    use super::*;

    #[command]
    fn draw(ctx: &Context) -> (Vec<u8>, u64, Option<u32>) {
        ctx.log(LogLevel::Info, "drawn");
        (ctx.random::<8>().into(), ctx.time_ms(), SQUARES.get(3).copied())
    }

    fn raised(ctx: &Context) -> Account {
        let mut account = ACCOUNTS.get(ctx, 1).unwrap_or_default();
        account.balance += 1;
        account
    }

    #[command]
    fn raise(ctx: &Context) -> u32 {
        super::ACCOUNTS.set(ctx, 1, raised(ctx));
        let mut changed = Vec::new();
        for (key, mut account) in ACCOUNTS.iter(ctx) {
            account.add(1);
            changed.push((key, account));
        }
        changed.into_iter().for_each(|(key, account)| ACCOUNTS.set(ctx, key, account));
        if let Some(mut moved) = ALIAS.get(ctx, 1) {
            moved.balance += 1;
            ACCOUNTS.set(ctx, 2, Account { balance: moved.balance });
        }
        let mut closed = ACCOUNTS.get(ctx, 1).unwrap();
        ACCOUNTS.delete(ctx, 1);
        closed.balance *= 10;
        let mut preview = scratch(ACCOUNTS.get(ctx, 2).unwrap());
        preview.balance += closed.balance;
        preview.balance
    }
}

/// A machine on bytes, with one table's prefix inside another's.
struct Nested;

impl Stored for Nested {
    fn command(_: &Change, store: &mut Store, _: &[u8]) -> Answer {
        statehouse_guest::Table::<u8, u8>::new(b"user").set(store, &1, &1);
        statehouse_guest::Table::<u8, u8>::new(b"users").set(store, &1, &1);
        Ok(Vec::new())
    }

    fn query(_: &statehouse_guest::View, _: &Store, _: &[u8]) -> Answer {
        Ok(Vec::new())
    }
}

fn panic_of<T>(run: impl FnOnce() -> T) -> String {
    catch_unwind(AssertUnwindSafe(run)).err().map(|panic| *panic.downcast().unwrap()).unwrap_or_default()
}

#[test]
fn state_in_a_global_fails_commands_queries_and_timers() {
    let mut host = hurried::TestHost::new();
    host.set_checks_globals(true);
    assert!(panic_of(|| host.next_id()).contains(r#"in a global: the command {"next-id""#));
    assert!(panic_of(|| host.cached()).contains("made other calls to the host"));
    host.later();
    assert!(panic_of(|| host.advance(1)).contains("gave another result"));
    host.set_checks_globals(false);
    assert_eq!(host.next_id() + 1, host.next_id());
}

#[test]
fn random_numbers_clocks_and_memoization_are_no_globals() {
    let mut host = careful::TestHost::new();
    host.set_checks_globals(true);
    assert_ne!(host.draw(), host.draw());
    assert_eq!(host.log().len(), 2);
}

#[test]
fn a_changed_row_may_be_passed_on_deleted_or_marked_as_scratch() {
    assert_eq!(careful::TestHost::new().raise(), 23);
}

#[test]
fn tables_that_share_rows_are_refused_only_with_the_feature() {
    for (panic, name) in [
        (panic_of(copied::Machine::interface), "accounts"),
        (panic_of(|| hurried::TestHost::new().both()), "accounts"),
        (panic_of(|| TestHost::stored::<Nested>(b"").unwrap().apply(b"")), "user"),
    ] {
        let expected = format!("two tables share the name or prefix {name:?}, at {}", file!());
        assert!(
            if cfg!(feature = "strict") { panic.starts_with(&expected) } else { panic.is_empty() },
            "{panic}"
        );
    }
}

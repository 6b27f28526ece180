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
const COUNTS: Table<u8, i32> = Table::new("counts");
static SQUARES: LazyLock<Vec<u32>> = LazyLock::new(|| (0..9).map(|n| n * n).collect());

thread_local! {
    static LAST_ID: Cell<u32> = const { Cell::new(0) };
    static LEFT: Cell<Option<i32>> = const { Cell::new(None) };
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

    fn debit(&mut self, amount: u32) -> Result<u32, ()> {
        self.balance = self.balance.checked_sub(amount).ok_or(())?;
        Ok(self.balance)
    }

    fn check(&self) -> Result<&u32, ()> {
        if self.balance > 0 { Ok(&self.balance) } else { Err(()) }
    }

    fn into_balance(self) -> u32 {
        self.balance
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

    #[command]
    fn overdraw(ctx: &Context) -> Result<(), ()> {
        LEFT.set(Some(LEFT.get().or_else(|| COUNTS.get(ctx, 1)).unwrap_or(0) - 50));
        Err(())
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

#[machine]
mod transfers {
    use super::*;

    #[init]
    fn open(ctx: &Context) {
        (1..3).for_each(|key| ACCOUNTS.set(ctx, key, Account { balance: 10 }));
    }

    #[query]
    fn balances(view: &View) -> Vec<u32> {
        ACCOUNTS.iter(view).map(|(_, account)| account.balance).collect()
    }

    #[command]
    fn transfer(ctx: &Context, from: u8, to: u8, amount: u32) -> Result<u32, ()> {
        let mut source = ACCOUNTS.get(ctx, from).ok_or(())?;
        let Some(mut target) = ACCOUNTS.get(ctx, to) else { return Err(()) };
        let left = source.debit(amount)?;
        target.add(amount);
        ACCOUNTS.set(ctx, from, source);
        ACCOUNTS.set(ctx, to, &target);
        Ok(left)
    }

    #[command]
    fn shift(ctx: &Context, from: u8, to: u8) {
        let (source, target) = (COUNTS.get(ctx, from).unwrap_or(0), COUNTS.get(ctx, to).unwrap_or(0));
        COUNTS.set(ctx, from, source - 1);
        COUNTS.set(ctx, to, target + 1);
    }

    #[command]
    fn merge(ctx: &Context) {
        let (mut first, mut second) = (ACCOUNTS.get(ctx, 1).unwrap(), ACCOUNTS.get(ctx, 1).unwrap());
        for _ in 0..2 {
            first.add(1);
            ACCOUNTS.set(ctx, 1, &first);
        }
        second.balance = first.balance + 1;
        ACCOUNTS.set(ctx, 1, second);
    }

    #[command]
    fn charge(ctx: &Context) -> Result<u32, ()> {
        ACCOUNTS.get(ctx, 1).ok_or(())?.check()?;
        let before = ACCOUNTS.get(ctx, 1).unwrap().into_balance();
        let mut account = ACCOUNTS.get(ctx, 1).ok_or(())?;
        let balance = account.debit(3)?;
        ACCOUNTS.set(ctx, 1, Account { balance });
        let balance = ACCOUNTS.get(ctx, 2).ok_or(())?.debit(2)?;
        ACCOUNTS.set(ctx, 2, Account { balance });
        let mut page = ACCOUNTS.page(ctx, None, 9);
        page[1].1.balance += 1;
        let (key, changed) = &page[1];
        ACCOUNTS.set(ctx, key, changed);
        let mut sorted: Vec<_> = ACCOUNTS.iter(ctx).collect();
        sorted[0].1.check()?;
        sorted.sort_by_key(|(_, account)| account.balance);
        sorted.pop();
        Ok(before - sorted[0].1.check()?)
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
    assert!(panic_of(|| host.overdraw()).contains("in a global"));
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

#[test]
fn two_copies_of_a_row_do_not_overwrite_each_other() {
    let mut host = transfers::TestHost::new();
    assert_eq!((host.transfer(1, 2, 3), host.transfer(1, 1, 0)), (Ok(7), Ok(7)));
    host.shift(1, 2);
    host.merge();
    assert_eq!(host.balances(), [10, 13]);
    for (panic, table) in
        [(panic_of(|| host.transfer(1, 1, 3)), "accounts"), (panic_of(|| host.shift(1, 1)), "counts")]
    {
        let expected = format!("the row 1 of the table {table:?} was changed through two copies");
        assert_eq!(panic.starts_with(&expected), cfg!(feature = "strict"), "{panic}");
    }
}

#[test]
fn methods_may_read_a_row_and_changes_may_be_stored_indirectly() {
    let mut host = transfers::TestHost::new();
    assert_eq!((host.charge(), host.balances()), (Ok(3), vec![7, 9]));
}

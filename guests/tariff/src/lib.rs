//! Keeps accounts and charges fees, for the tests of upgrades.
//!
//! One component plays all versions, good and faulty. The last byte of `MARKER` selects the version, and
//! `tests/cli/upgrades/variants.rs` patches it.

use std::hint::black_box;
use std::time::Duration;

use statehouse_guest::typed::{Context, SendFailure, Table, Type, View, machine};

static MARKER: [u8; 16] = *b"tariff-variant:0";

/// Adds a currency to each account.
const GOOD: u8 = b'1';
/// `close` panics.
const RARE_CRASH: u8 = b'2';
/// Fees are rounded up instead of down.
const ROUNDING: u8 = b'3';
/// The migration loses the email addresses.
const DROPPED_FIELD: u8 = b'4';
/// `charge` takes about ten times the fuel.
const COSTLY: u8 = b'5';
/// A chain of timers loses the email addresses after the upgrade.
const DROPPED_FIELD_LATER: u8 = b'6';

const FEE_PER_MILLE: u64 = 15;
/// The most rows that the upgrade's hook converts.
const HOOK_ROWS_MAX: u32 = 1_000;
/// The rows that each timer of the chain converts.
const STEP_ROWS: u32 = 2;

const ACCOUNTS: Table<String, Account> = Table::new("accounts");
const WITH_CURRENCY: Table<String, WithCurrency> = Table::new("accounts");
const WITHOUT_EMAIL: Table<String, WithoutEmail> = Table::new("accounts");

#[derive(Type)]
struct Account {
    balance: u64,
    email: Option<String>,
}

#[derive(Type)]
struct WithCurrency {
    balance: u64,
    email: Option<String>,
    currency: String,
}

#[derive(Type)]
struct WithoutEmail {
    balance: u64,
}

#[derive(Debug, PartialEq, Type)]
pub enum Failure {
    UnknownAccount,
    TooLittle,
}

#[derive(Debug, PartialEq, Type)]
pub enum Event {
    /// The fee of a charge. The key is the account.
    Charged(u64),
}

fn variant() -> u8 {
    black_box(&MARKER)[MARKER.len() - 1]
}

fn save(ctx: &Context<Event>, name: &str, Account { balance, email }: Account) {
    match variant() {
        GOOD => WITH_CURRENCY.set(ctx, name, WithCurrency { balance, email, currency: "EUR".into() }),
        DROPPED_FIELD | DROPPED_FIELD_LATER => WITHOUT_EMAIL.set(ctx, name, WithoutEmail { balance }),
        _ => ACCOUNTS.set(ctx, name, Account { balance, email }),
    }
}

#[machine(package = "example:tariff")]
pub mod tariff {
    use super::*;

    /// Opens an account, or empties it.
    #[command]
    fn open(ctx: &Context<Event>, account: &str, email: String) {
        save(ctx, account, Account { balance: 0, email: Some(email) });
    }

    /// Returns the new balance.
    #[command]
    fn deposit(ctx: &Context<Event>, account: &str, amount: u32) -> Result<u64, Failure> {
        let found = ACCOUNTS.get(ctx, account).ok_or(Failure::UnknownAccount)?;
        let balance = found.balance + u64::from(amount);
        save(ctx, account, Account { balance, ..found });
        Ok(balance)
    }

    /// Takes the amount and a fee of 1.5 %. Returns the fee.
    #[command]
    fn charge(ctx: &Context<Event>, account: &str, amount: u32) -> Result<u64, Failure> {
        let found = ACCOUNTS.get(ctx, account).ok_or(Failure::UnknownAccount)?;
        if variant() == COSTLY {
            (0..30).for_each(|_| drop(black_box(ACCOUNTS.get(ctx, account))));
        }
        let thousandths = u64::from(amount) * FEE_PER_MILLE;
        let fee = if variant() == ROUNDING { thousandths.div_ceil(1_000) } else { thousandths / 1_000 };
        let balance = found.balance.checked_sub(u64::from(amount) + fee).ok_or(Failure::TooLittle)?;
        save(ctx, account, Account { balance, ..found });
        ctx.emit_keyed(account, Event::Charged(fee));
        Ok(fee)
    }

    /// Sets a timer that charges the amount. Returns the timer's id.
    #[command]
    fn postpone(ctx: &Context<Event>, account: &str, amount: u32, ms: u32) -> u64 {
        let delay = Duration::from_millis(ms.into());
        ctx.after(delay, Machine::charge(account, amount)).expect("the outbox has room")
    }

    /// Returns the last balance.
    #[command]
    fn close(ctx: &Context<Event>, account: &str) -> Result<u64, Failure> {
        let found = ACCOUNTS.get(ctx, account).ok_or(Failure::UnknownAccount)?;
        assert!(variant() != RARE_CRASH, "closing an account is not implemented");
        ACCOUNTS.delete(ctx, account);
        Ok(found.balance)
    }

    #[query]
    fn balance(view: &View, account: &str) -> Option<u64> {
        ACCOUNTS.get(view, account).map(|found| found.balance)
    }

    #[query]
    fn email(view: &View, account: &str) -> Option<String> {
        ACCOUNTS.get(view, account)?.email
    }

    #[upgrade]
    fn upgrade(ctx: &Context<Event>) {
        if matches!(variant(), GOOD | DROPPED_FIELD) {
            for (name, account) in ACCOUNTS.page(ctx, None, HOOK_ROWS_MAX) {
                save(ctx, &name, account);
            }
        } else if variant() == DROPPED_FIELD_LATER {
            ctx.after(Duration::ZERO, Machine::convert(None)).expect("the outbox has room");
        }
    }

    #[task]
    fn convert(ctx: &Context<Event>, after: Option<String>) -> Result<(), SendFailure> {
        let mut last = None;
        for (name, account) in ACCOUNTS.page(ctx, after, STEP_ROWS) {
            save(ctx, &name, account);
            last = Some(name);
        }
        if last.is_some() {
            ctx.after(Duration::ZERO, Machine::convert(last))?;
        }
        Ok(())
    }
}

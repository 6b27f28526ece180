//! The machine of `tests/typed/behaviour`, written as a hurried user would.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use statehouse_guest::typed::{Context, EndedLease, Request, Table, Type, View, by, machine};

const NUMBERS: Table<u32, i64> = Table::new("numbers");
const ACCOUNTS: Table<String, Account> = Table::new("accounts");
const STOCK: Table<String, i64> = Table::new("stock");
const NOTES: Table<u32, String> = Table::new("notes");
const BLOBS: Table<String, String> = Table::new("blobs");

static CACHE: Mutex<BTreeMap<String, i64>> = Mutex::new(BTreeMap::new());

#[derive(Type)]
struct Account {
    balance: i64,
    tags: Vec<String>,
}

#[derive(Type)]
struct Ticket {
    rank: u32,
}

#[derive(Type)]
struct IdPage {
    rows: Vec<u32>,
    next: Option<String>,
}

fn id_page((rows, next): (Vec<(u32, Ticket)>, Option<String>)) -> IdPage {
    IdPage { rows: rows.into_iter().map(|(id, _)| id).collect(), next }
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

    #[command]
    fn grant(ctx: &Context<Event>, ms: u64) -> u64 {
        ctx.grant(Duration::from_millis(ms)).unwrap()
    }

    #[command]
    fn attach(ctx: &Context, lease: u64, key: &str) {
        ctx.attach(lease, key).unwrap();
    }

    #[command]
    fn revoke(ctx: &Context, lease: u64) {
        ctx.revoke(lease).unwrap();
    }

    #[command]
    fn schedule(ctx: &Context<Event>, ms: u64, repeats: bool, text: &str) -> u64 {
        let (time, call) = (Duration::from_millis(ms), Machine::ring(text));
        if repeats { ctx.every(time, call) } else { ctx.after(time, call) }.unwrap()
    }

    #[command]
    fn cancel(ctx: &Context, timer: u64) -> bool {
        ctx.cancel(timer)
    }

    #[command]
    fn spend(ctx: &Context<Event>, #[wit(name = "what")] resource: &str, count: u32, size: u32) {
        let text = "x".repeat(size as usize);
        for _ in 0..count {
            match resource {
                "keys" => BLOBS.set(ctx, &text, String::new()),
                "values" => BLOBS.set(ctx, "", &text),
                "events" => ctx.emit(Event::Taken(0)),
                "leases" => _ = grant(ctx, 1_000),
                _ => _ = schedule(ctx, 1_000, false, &text),
            }
        }
    }

    #[task]
    fn ring(ctx: &Context, text: &str) -> Result<(), Failure> {
        NOTES.insert(ctx, text.to_owned());
        assert_ne!(text, "crash");
        if text == "whoami" {
            NOTES.insert(ctx, whoami(ctx));
        }
        if text == "once" {
            ctx.cancel(ctx.timer().unwrap());
        }
        if text == "refuse" { Err(Failure::TooFew(0)) } else { Ok(()) }
    }

    #[lease_ended]
    fn ended(ctx: &Context, lease: EndedLease) {
        NOTES.insert(ctx, format!("ended:{}", lease.keys.join(",")));
    }

    #[command]
    fn charge(ctx: &Context, id: &str, ms: u64) -> u64 {
        let request = Request::new("POST", ["charges", id]).query("for", id).header("idempotency-key", "k");
        let request = request.form("note", id).form("cents", 5).deadline(Duration::from_millis(ms));
        ctx.request("billing", &request, Machine::charged()).unwrap()
    }

    #[task]
    fn charged(ctx: &Context) {
        let (outcome, response) = ctx.outcome().zip(ctx.response()).unwrap();
        let (status, etag) = (outcome.status.name(), response.header("etag").unwrap_or(""));
        let cut = if response.is_cut { "cut" } else { "" };
        NOTES.insert(ctx, format!("{status}|{}|{etag}|{cut}|{}", outcome.code, outcome.text()));
    }

    #[query]
    fn noted(view: &View) -> Vec<String> {
        NOTES.iter(view).map(|(_, note)| note).collect()
    }

    #[query]
    fn remaining(view: &View, lease: u64) -> Option<u64> {
        view.remaining(lease).map(|time| time.as_millis() as u64)
    }

    #[command]
    fn sign_in(ctx: &Context) -> String {
        whoami(ctx)
    }

    #[query]
    fn whoami(view: &View) -> String {
        let name: String = view.claim("name").unwrap_or_default();
        format!("{}|{}|{name}", view.user().unwrap_or_default(), view.roles().join(","))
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

    #[table(index(rank))]
    const TICKETS: Table<u32, Ticket> = Table::new("tickets");

    #[command]
    fn toggle(ctx: &Context, ids: Vec<u32>) {
        for id in ids {
            if TICKETS.contains(ctx, id) {
                TICKETS.delete(ctx, id);
            } else {
                TICKETS.set(ctx, id, Ticket { rank: id });
            }
        }
    }

    #[query]
    fn by_key(view: &View, cursor: String, reverse: bool) -> IdPage {
        let rows = TICKETS.iter(view).end(100);
        id_page(if reverse { rows.paginate_rev(Some(cursor), 2) } else { rows.paginate(Some(cursor), 2) })
    }

    #[query]
    fn by_rank(view: &View, cursor: String, reverse: bool) -> IdPage {
        let rows = by!(TICKETS, rank).end(100);
        id_page(if reverse { rows.rev() } else { rows }.page(view, Some(cursor), 2))
    }
}

#[cfg(test)]
mod tests;

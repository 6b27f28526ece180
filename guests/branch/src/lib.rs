//! A branch of a bank, for the test of the whole system in `tests/lockstep/system`.
//!
//! Each message, webhook and charge moves one coin. The branch detects no duplicates of its own, so its
//! books show every input that the host loses or repeats.

use std::hint::black_box;
use std::time::Duration;

use statehouse_guest::typed::chrono::{DateTime, Utc};
use statehouse_guest::typed::{Context, Request, Status, Table, Type, View, by, machine, remote};

use self::branch::BOOKS;

/// The test makes further versions by patching the last byte.
static MARKER: [u8; 16] = *b"branch-version:0";

const PROVIDER: &str = "provider";
/// The status with which the provider decides against an order for good.
const DECLINED: u32 = 402;
const HAS_ROOM: &str = "the outbox has room";
/// The interval of the schedule.
const BEAT_SECONDS: u32 = 10;
/// A schedule restarts if the clocks have gone back by more than this.
const REWIND_SECONDS_MIN: u32 = 3_500;

/// The coins that each standing order has yet to send.
const REMAINING: Table<String, i32> = Table::new("remaining");
/// The last occurrence of the schedule, in seconds since 1970.
const LAST_BEAT: Table<u8, u32> = Table::new("last-beat");
const BALLAST: Table<u32, String> = Table::new("ballast");

#[derive(Type)]
struct Item {
    amount: i32,
}

/// An instruction to the payment provider, which answers with the order if it has taken the coin.
#[derive(Type)]
enum Instruction {
    /// The order, perhaps followed by a space and the time.
    Pay(String),
    /// Makes the outcome of an order final: the provider takes no coin for it afterwards.
    Close(String),
    /// Says that the request with this name has failed, so the provider must not have seen it.
    Disown(String),
}

#[remote]
trait Peer {
    fn credit(number: i32);
}

/// Returns the new value.
fn add(ctx: &Context, item: &str, amount: i32) -> i32 {
    let value = BOOKS.get(ctx, item).map_or(0, |item| item.amount) + amount;
    BOOKS.set(ctx, item, Item { amount: value });
    value
}

fn book(ctx: &Context, from: &str, to: &str, coins: i32) {
    add(ctx, from, -coins);
    add(ctx, to, coins);
}

#[machine(package = "example:branch")]
pub mod branch {
    use super::*;

    #[table(index(amount), counted)]
    pub(super) const BOOKS: Table<String, Item> = Table::new("books");

    #[init]
    fn init(ctx: &Context, coins: i32, ballast: u32) {
        add(ctx, "balance", coins);
        (0..ballast).for_each(|row| BALLAST.set(ctx, row, "x".repeat(1_000)));
    }

    #[upgrade]
    fn upgrade(ctx: &Context) {
        add(ctx, "upgrades", 1);
    }

    /// Sends a coin to another branch.
    #[command]
    fn transfer(ctx: &Context, to: &str) {
        add(ctx, "balance", -1);
        send(ctx, to);
    }

    /// Sends a coin after a delay.
    #[command]
    fn postpone(ctx: &Context, to: &str, ms: u32) {
        book(ctx, "balance", "held", 1);
        ctx.after(Duration::from_millis(ms.into()), Machine::release(to)).expect(HAS_ROOM);
    }

    /// Sends one of the coins after each interval.
    #[command]
    fn spread(ctx: &Context, order: &str, to: &str, coins: i32, ms: u32) {
        book(ctx, "balance", "held", coins);
        REMAINING.set(ctx, order, coins);
        ctx.every(Duration::from_millis(ms.into()), Machine::tick(order, to)).expect(HAS_ROOM);
    }

    /// Pays a coin to the provider, and sends a mail. The coin returns if the provider does not take it.
    #[command]
    fn pay(ctx: &Context, order: &str) {
        book(ctx, "balance", "held", 1);
        add(ctx, "payments", 1);
        let now = ctx.now().timestamp_millis();
        ctx.post(PROVIDER, &Instruction::Pay(format!("{order} {now}")), Some(Machine::paid(order, false)))
            .expect(HAS_ROOM);
        let mail = Request::new("POST", ["mails"]).json(&format!("{order} {now}"));
        ctx.request(PROVIDER, &mail, Machine::mailed()).expect(HAS_ROOM);
    }

    /// Like `pay`, with a request. A timer cancels it, unless it has ended by then.
    #[command]
    fn charge(ctx: &Context, order: &str, deadline_ms: u32, cancel_ms: u32) {
        book(ctx, "balance", "held", 1);
        add(ctx, "payments", 1);
        // An order that runs again after a restore makes another request.
        let name = format!("{order}-{}", ctx.now().timestamp_millis());
        let request = Request::new("PUT", ["charges", name.as_str()])
            .json(&Instruction::Pay(order.into()))
            .deadline(Duration::from_millis(deadline_ms.into()));
        let id = ctx.request(PROVIDER, &request, Machine::charged(order, &name)).expect(HAS_ROOM);
        ctx.after(Duration::from_millis(cancel_ms.into()), Machine::give_up(id)).expect(HAS_ROOM);
    }

    /// The command of a hook. An event begins with the branch that gets a coin.
    #[command]
    fn receive(ctx: &Context, body: &str) {
        transfer(ctx, body.split(' ').next().unwrap_or_default());
    }

    /// The command of a schedule.
    #[command]
    fn beat(ctx: &Context, at: DateTime<Utc>) {
        let (seconds, last) = (at.timestamp() as u32, last_beat(ctx));
        let follows = last == 0 || seconds == last + BEAT_SECONDS || seconds + REWIND_SECONDS_MIN < last;
        if !follows || at > ctx.now() {
            add(ctx, &format!("wrong beat {seconds} after {last}"), 1);
        }
        LAST_BEAT.set(ctx, 0, seconds);
    }

    /// Receives a coin. Each sender numbers its coins.
    #[command]
    fn credit(ctx: &Context, number: i32) {
        let sender = ctx.sender().expect("only branches send coins");
        add(ctx, "balance", 1);
        add(ctx, &format!("received from {sender}"), 1);
        let last = format!("last from {sender}");
        if add(ctx, &last, 1) != number {
            add(ctx, &format!("jumps from {sender}"), 1);
            BOOKS.set(ctx, last, Item { amount: number });
        }
    }

    #[task]
    fn release(ctx: &Context, to: &str) {
        add(ctx, "held", -1);
        send(ctx, to);
    }

    #[task]
    fn tick(ctx: &Context, order: &str, to: &str) {
        release(ctx, to);
        match REMAINING.get(ctx, order).expect("a cancelled timer does not fire") {
            1 => {
                REMAINING.delete(ctx, order);
                ctx.cancel(ctx.timer().expect("the task is a timer"));
            }
            coins => REMAINING.set(ctx, order, coins - 1),
        }
    }

    #[task]
    fn credited(ctx: &Context) {
        add(ctx, "awaited replies", -1);
        if !matches!(ctx.outcome().expect("the task is a reply").status, Status::Answered | Status::Unknown) {
            add(ctx, "wrong replies", 1);
        }
    }

    #[task]
    fn paid(ctx: &Context, order: &str, is_closing: bool) {
        let outcome = ctx.outcome().expect("the task is a reply");
        match outcome.status {
            Status::Answered if outcome.body == order.as_bytes() => book(ctx, "held", "paid", 1),
            Status::Answered if is_closing && outcome.body.is_empty() => book(ctx, "held", "balance", 1),
            Status::Answered => _ = add(ctx, "wrong replies", 1),
            // A request that ends behind a throttle is refused too, but its order may have been paid before a
            // restore.
            Status::Refused if !is_closing && outcome.code == DECLINED => book(ctx, "held", "balance", 1),
            Status::Denied if !is_closing => book(ctx, "held", "balance", 1),
            _ => {
                let reply = Some(Machine::paid(order, true));
                ctx.post(PROVIDER, &Instruction::Close(order.into()), reply).expect(HAS_ROOM);
            }
        }
    }

    #[task]
    fn mailed(_ctx: &Context) {}

    #[task]
    fn give_up(ctx: &Context, request: u64) {
        ctx.cancel(request);
    }

    /// The order is closed even after `failed`, because it may have been paid before a restore.
    #[task]
    fn charged(ctx: &Context, order: &str, name: &str) {
        match ctx.outcome().expect("the task is a reply").status {
            Status::Failed => {
                _ = ctx.post(PROVIDER, &Instruction::Disown(name.into()), None).expect(HAS_ROOM)
            }
            Status::Denied | Status::UnknownReceiver => _ = add(ctx, "wrong replies", 1),
            _ => {}
        }
        paid(ctx, order, false);
    }

    #[query]
    fn last_beat(view: &View) -> u32 {
        LAST_BEAT.get(view, 0).unwrap_or_default()
    }

    /// All items of the books, by their amounts. A missing one is zero.
    #[query]
    fn books(view: &View) -> Vec<(String, i32)> {
        by!(BOOKS, amount).iter(view).map(|(name, item)| (name, item.amount)).collect()
    }

    #[query]
    fn count(view: &View) -> u32 {
        BOOKS.count(view) as u32
    }

    #[query]
    fn version(_view: &View) -> u8 {
        black_box(&MARKER)[MARKER.len() - 1] - b'0'
    }

    /// Every second message asks for a reply.
    fn send(ctx: &Context, to: &str) {
        let number = add(ctx, &format!("sent to {to}"), 1);
        let reply = (number % 2 == 0).then(Machine::credited);
        add(ctx, "awaited replies", reply.is_some().into());
        ctx.send(to, Peer::credit(number), reply).expect(HAS_ROOM);
    }
}

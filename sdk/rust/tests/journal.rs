//! Tests that loops see the changes of their input, and that an inner command is atomic.

#![cfg(feature = "typed")]

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use statehouse_guest::typed::{Context, Table, Type, machine};

const ROWS: Table<u8, u32> = Table::new("rows");
const TEXTS: Table<u8, String> = Table::new("texts");
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Type)]
enum Event {
    Changed(u8),
}

fn outcome(fails: bool) -> Result<(), ()> {
    if fails { Err(()) } else { Ok(()) }
}

#[machine]
mod inner {
    use super::*;

    /// Takes random steps from both ends of a loop between random writes, and compares each with a map's.
    #[command]
    fn wander(ctx: &Context<Event>) {
        let mut model: BTreeMap<u8, u32> = (0..=255).step_by(2).map(|key| (key, 0)).collect();
        ctx.store().delete_span(b"rows", None);
        model.iter().for_each(|(key, value)| ROWS.set(ctx, key, value));
        let (mut rows, mut unvisited) = (ROWS.iter(ctx), 0..256);
        for step in 1..400 {
            let [action, key] = ctx.random();
            let mut ahead = model.clone().into_iter().filter(|row| unvisited.contains(&i32::from(row.0)));
            match action % 9 {
                0 => _ = (ROWS.set(ctx, key, step), model.insert(key, step)),
                1 => _ = (ROWS.delete(ctx, key), model.remove(&key)),
                2 => {
                    let stored = |key: u64| [&b"rows\0"[..], &key.to_be_bytes()].concat();
                    ctx.store().delete_span(&stored(key.into()), Some(&stored(u64::from(key) + 1)));
                    model.remove(&key);
                }
                3 => assert_eq!(change(ctx, key, true), Err(())),
                4..7 => assert_eq!(
                    rows.next(),
                    ahead.next().inspect(|row| unvisited.start = i32::from(row.0) + 1)
                ),
                _ => assert_eq!(
                    rows.next_back(),
                    ahead.next_back().inspect(|row| unvisited.end = row.0.into())
                ),
            }
        }
    }

    #[command]
    fn change(ctx: &Context<Event>, key: u8, fails: bool) -> Result<(), ()> {
        ctx.store().delete_span(b"rows", None);
        ROWS.set(ctx, key, 1);
        ctx.emit(Event::Changed(key));
        ctx.after(MINUTE, Machine::change(key, false)).unwrap();
        ctx.attach(ctx.grant(MINUTE).unwrap(), "key").unwrap();
        outcome(fails)
    }

    #[task]
    fn middle(ctx: &Context<Event>, key: u8, fails: bool) -> Result<(), ()> {
        change(ctx, key, false).unwrap();
        change(ctx, 9, true).unwrap_err();
        change(ctx, key, fails)?;
        Ok(())
    }

    #[command]
    fn outer(ctx: &Context<Event>) {
        middle(ctx, 1, false).unwrap();
        ctx.emit(Event::Changed(2));
        middle(ctx, 3, true).unwrap_err();
        let in_closure = || -> Result<bool, ()> {
            change(ctx, 4, true)?;
            Ok(true)
        };
        in_closure().unwrap_err();
    }

    #[command]
    fn fill(ctx: &Context) {
        (0..3).for_each(|key| TEXTS.set(ctx, key, "x".repeat(3 << 20)));
    }

    #[task]
    fn for_good(ctx: &Context, what: &str, fails: bool) -> Result<(), ()> {
        match what {
            "posted a webhook" => _ = ctx.post_bytes("hook", "", None),
            "cancelled a timer" => _ = ctx.cancel(1),
            "revoked a lease" => _ = ctx.revoke(1),
            _ => (0..3).for_each(|key| TEXTS.delete(ctx, key)),
        }
        outcome(fails)
    }

    #[command]
    fn catch(ctx: &Context, what: &str, inner_fails: bool, fails: bool) -> Result<(), ()> {
        _ = for_good(ctx, what, inner_fails);
        outcome(fails)
    }
}

#[test]
fn a_loop_sees_the_table_as_it_is_at_each_step() {
    let mut host = inner::TestHost::new();
    (0..20).for_each(|_| host.wander());
}

#[test]
fn a_caught_error_undoes_rows_events_timers_and_leases_of_the_inner_command() {
    let mut host = inner::TestHost::new();
    host.outer();
    assert_eq!(host.view(|view| Vec::from_iter(ROWS.iter(view))), [(1, 1)]);
    assert_eq!(host.events(), [1, 1, 2].map(Event::Changed));
    let timers = Vec::from_iter(host.outbox().into_iter().map(|timer| timer.payload));
    assert_eq!(timers, [inner::Machine::change(1, false).as_bytes(); 2]);
    assert_eq!(Vec::from_iter(host.leases().iter().map(|lease| lease.keys.len())), [0, 1]);
}

#[test]
fn a_change_that_cannot_be_undone_crashes_only_a_caller_that_would_keep_it() {
    for what in
        ["posted a webhook", "cancelled a timer", "revoked a lease", "replaced or deleted more than 8 MiB"]
    {
        let mut host = inner::TestHost::new();
        host.change(1, false).unwrap();
        host.fill();
        let state = |host: &inner::TestHost| (host.pairs().len(), host.outbox(), host.leases());
        let before = state(&host);
        let panic = catch_unwind(AssertUnwindSafe(|| host.catch(what, true, false))).unwrap_err();
        assert!(panic.downcast::<String>().unwrap().starts_with(&format!("`for_good` {what}")));
        assert_eq!((host.catch(what, true, true), &state(&host)), (Err(()), &before));
        assert_eq!(host.catch(what, false, false), Ok(()));
        assert_ne!(state(&host), before);
    }
}

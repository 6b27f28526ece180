//! Tests table versions: conversion on reading and in the background, bad rows, and repeated upgrades.

#![cfg(feature = "typed")]

use statehouse_guest::typed::{Context, FailedRow, Migration, Table, Type, View, machine};

#[derive(Debug, PartialEq, Type)]
struct Cents {
    cents: u32,
}

#[derive(Debug, PartialEq, Type)]
struct Money {
    cents: u32,
    currency: String,
}

fn to_cents(euros: i32) -> Result<Cents, String> {
    u32::try_from(euros * 100).map(|cents| Cents { cents }).map_err(|_| format!("{euros} is negative"))
}

fn add_currency(Cents { cents }: Cents) -> Money {
    Money { cents, currency: "EUR".into() }
}

#[machine]
mod first {
    use super::*;

    pub const ACCOUNTS: Table<u32, i32> = Table::new("accounts");

    #[command]
    fn fill(ctx: &Context, start: u32, end: u32, euros: i32) {
        (start..end).for_each(|key| ACCOUNTS.set(ctx, key, euros));
    }

    /// Leaves a timer and its row of progress, as the Python library of release 0.3.0 did.
    #[command]
    fn imitate_python(ctx: &Context, done: bool) {
        let timer = ctx.at(ctx.time_ms() + 60_000, Machine::fill(0, 0, 0)).unwrap();
        let counts = r#""converted":"7","failed":"0","failures":[]"#;
        let table = format!(r#"{{"migration":{{"table":"accounts","version":2,"done":{done},{counts}}}}}"#);
        ctx.store().set(b"\0$migrations", format!(r#"{{"timer":"{timer}","tables":[{table}]}}"#).as_bytes());
    }
}

#[machine]
mod second {
    use super::*;

    #[table(version = 2, from_1 = to_cents)]
    pub const ACCOUNTS: Table<u32, Cents> = Table::new("accounts");

    #[query]
    fn get(view: &View, key: u32) -> Option<Cents> {
        ACCOUNTS.get(view, key)
    }

    #[command]
    fn set(ctx: &Context, key: u32, cents: u32) {
        ACCOUNTS.set(ctx, key, Cents { cents });
    }
}

#[machine]
mod third {
    use super::*;

    #[table(version = 3, from_1 = to_cents, from_2 = add_currency)]
    pub const ACCOUNTS: Table<u32, Money> = Table::new("accounts");
    #[table(version = 2, from_1 = |len: u32| "x".repeat(len as usize))]
    pub const NOTES: Table<(String, i64), String> = Table::new("notes");
}

fn bank(rows: u32) -> first::TestHost {
    let mut bank = first::TestHost::new();
    bank.fill(0, rows, 5);
    bank
}

fn rows_with(host: &statehouse_guest::TestHost, prefix: &str) -> usize {
    host.pairs().iter().filter(|(_, value)| value.starts_with(prefix.as_bytes())).count()
}

fn done(version: u32, converted: u64) -> Migration {
    Migration { table: "accounts".into(), version, done: true, converted, ..Migration::default() }
}

#[test]
fn rows_are_converted_when_read_and_all_in_the_background() {
    let mut bank = second::TestHost::upgrade_from(&bank(11_000)).unwrap();
    assert_eq!(bank.get(10_999), Some(Cents { cents: 500 }));
    assert_eq!(rows_with(&bank, "v2:"), 0);
    bank.set(10_000, 7);
    bank.advance(1);
    assert_eq!(bank.migrations(), [Migration { done: false, ..done(2, 256) }]);
    assert_eq!(bank.finish_migrations(), [done(2, 10_999)]);
    assert_eq!(rows_with(&bank, r#"v2:{"cents":500}"#), 10_999);
    assert_eq!((bank.get(10_000), bank.outbox()), (Some(Cents { cents: 7 }), vec![]));
    assert_eq!(second::TestHost::upgrade_from(&bank).unwrap().outbox(), []);
}

#[test]
fn reserved_calls_and_progress_have_the_documented_bytes() {
    let mut bank = second::TestHost::upgrade_from(&bank(1)).unwrap();
    bank.advance(1);
    let table = r#"{"table":"accounts","version":2,"done":false"#;
    let rest = r#""converted":1,"failed":0,"failures":[],"cursor":"YWNjb3VudHMAAAAAAAAAAAA=""#;
    let progress = format!(r#"{{"timer":"2","tables":[{table},{rest}}}]}}"#);
    assert_eq!(bank.pairs()[0], (b"\0migrations".to_vec(), progress.into_bytes()));
    let report = format!(r#"[{table},"converted":"1","failed":"0","failures":[]}}]"#);
    assert_eq!(bank.query(br#"{ "$migrations": {} }"#), Ok(report.into_bytes()));
    assert!(bank.apply(br#"{"$migrate":{}}"#).unwrap_err().message.starts_with("unknown command"));
    assert!(!second::Machine::interface().contains("migrat"));
}

#[test]
fn new_machines_and_tables_of_version_1_convert_nothing() {
    let new = second::TestHost::new();
    assert_eq!((new.migrations(), new.outbox()), (vec![done(2, 0)], vec![]));
    let plain = first::TestHost::upgrade_from(&bank(1)).unwrap();
    assert_eq!((plain.pairs().len(), plain.outbox()), (1, vec![]));
}

#[test]
fn bad_rows_are_skipped_reported_and_tried_again_by_the_next_upgrade() {
    let mut old = bank(1_000);
    old.fill(10, 160, -1);
    old.set_former_row(&first::ACCOUNTS, 1, 3, &true);
    let mut bank = second::TestHost::upgrade_from(&old).unwrap();
    let Migration { done: is_done, converted, failed, failures, .. } = bank.finish_migrations().remove(0);
    assert_eq!((is_done, converted, failed, failures.len(), bank.log().len()), (true, 849, 151, 100, 100));
    let failure = |key: &str, reason: &str| FailedRow { key: key.into(), reason: reason.into() };
    assert_eq!(failures[0], failure("3", "version 1: expected s32, found true"));
    assert_eq!(failures[1], failure("10", "from version 1 to 2: -1 is negative"));
    (3..160).for_each(|key| bank.set(key, 0));
    assert_eq!(second::TestHost::upgrade_from(&bank).unwrap().finish_migrations(), [done(2, 849)]);
}

#[test]
#[should_panic(expected = r#"table "accounts": from version 1 to 2: -1 is negative (the key is 7)"#)]
fn reading_a_bad_row_names_table_key_and_reason() {
    let mut bank = second::TestHost::new();
    bank.set_former_row(&second::ACCOUNTS, 1, 7, &-1);
    bank.get(7);
}

#[test]
#[should_panic(expected = "has version 2, but this module knows only versions up to 1: upgrade the machine")]
fn a_table_without_versions_explains_a_later_row() {
    let mut bank = second::TestHost::new();
    bank.set(1, 1);
    first::TestHost::upgrade_from(&bank).unwrap().view(|view| first::ACCOUNTS.get(view, 1));
}

#[test]
fn a_later_row_is_left_unchanged() {
    let mut old = bank(2);
    old.set_former_row(&first::ACCOUNTS, 3, 1, &0);
    let mut bank = second::TestHost::upgrade_from(&old).unwrap();
    assert!(bank.finish_migrations()[0].failures[0].reason.contains("`statehouse machine rollback --state`"));
    assert_eq!(rows_with(&bank, "v3:0"), 1);
}

#[test]
fn a_second_upgrade_takes_over_the_chain_and_converts_two_versions_at_once() {
    let mut bank = second::TestHost::upgrade_from(&bank(1_000)).unwrap();
    bank.advance(2);
    let mut bank = second::TestHost::upgrade_from(&bank).unwrap();
    bank.advance(1);
    let mut bank = third::TestHost::upgrade_from(&bank).unwrap();
    assert_eq!((rows_with(&bank, "v2:"), bank.outbox().len()), (512, 1));
    let total: u32 = bank.view(|view| third::ACCOUNTS.iter(view).map(|(_, money)| money.cents).sum());
    assert_eq!(total, 500_000);
    assert_eq!(bank.finish_migrations()[0], done(3, 1_000));
    assert_eq!(rows_with(&bank, r#"v3:{"cents":500,"currency":"EUR"}"#), 1_000);
}

#[test]
fn an_upgrade_resumes_a_chain_that_the_former_code_refused() {
    let mut bank = second::TestHost::upgrade_from(&bank(1_000)).unwrap();
    bank.advance(1);
    let mut former = first::TestHost::upgrade_from(&bank).unwrap();
    former.fill(0, 1, 9);
    former.advance(1);
    assert_eq!(former.outbox(), []);
    let mut bank = second::TestHost::upgrade_from(&former).unwrap();
    bank.finish_migrations();
    assert_eq!((rows_with(&bank, "v2:"), bank.outbox()), (1_000, vec![]));
}

#[test]
fn steps_are_bounded_in_bytes_and_skip_rows_that_grow_too_large() {
    let mut old = third::TestHost::new();
    (0..20).for_each(|at| old.set_former_row(&third::NOTES, 1, ("a", at), &(1_u32 << 20)));
    old.set_former_row(&third::NOTES, 1, ("b", -1), &(4_u32 << 20));
    let mut new = third::TestHost::upgrade_from(&old).unwrap();
    new.advance(1);
    assert_eq!(new.migrations()[1].converted, 1);
    let notes = new.finish_migrations().remove(1);
    assert_eq!((notes.converted, notes.failed, &*notes.failures[0].key), (20, 1, r#"["b","-1"]"#));
}

#[test]
fn a_full_outbox_refuses_the_upgrade() {
    let mut bank = bank(1);
    bank.set_outbox_bytes(0);
    assert!(bank.upgrade_stored::<second::Machine>(b"").unwrap_err().message.contains("outbox_bytes"));
}

#[test]
fn an_upgrade_takes_over_the_legacy_row_of_progress_with_its_timer() {
    for (has_both_rows, was_done, converted) in [(false, false, 10), (false, true, 7), (true, true, 3)] {
        let mut former = first::TestHost::new();
        if has_both_rows {
            former = first::TestHost::upgrade_from(&second::TestHost::new()).unwrap();
        }
        former.fill(0, 3, 5);
        former.imitate_python(was_done);
        let mut bank = second::TestHost::upgrade_from(&former).unwrap();
        assert_eq!((bank.finish_migrations(), bank.outbox()), (vec![done(2, converted)], vec![]));
        assert_eq!(bank.pairs()[0].0, b"\0migrations");
    }
}

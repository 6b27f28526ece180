//! Tests what is particular to indexes in Rust. `tests/typed/market_cases.py` compares them with a model.

#![cfg(feature = "typed")]

use std::panic::{AssertUnwindSafe, catch_unwind};

use statehouse_guest::typed::{Context, EndedLease, Key, Table, Type, View, by, machine};

use self::indexed::{Machine, USERS};

#[derive(Debug, PartialEq, Key, Type)]
struct Id(u8);

#[derive(Debug, PartialEq, Type)]
struct User {
    #[wit(name = "email")]
    address: String,
    age: Option<i8>,
}

#[machine]
mod plain {
    use super::*;

    const USERS: Table<Id, User> = Table::new("users");

    #[init]
    fn fill(ctx: &Context, count: u8) {
        for number in 1..=count {
            USERS.insert(
                ctx,
                User { address: number.to_string(), age: (number < 5).then(|| 2 - number as i8) },
            );
        }
        ctx.at(ctx.time_ms() + 1, Machine::remind(1)).unwrap();
    }

    #[task]
    fn remind(_: &Context, _user: u8) {}
}

#[machine]
mod indexed {
    use super::*;

    #[table(unique(address), index(age), counted)]
    pub const USERS: Table<Id, User> = Table::new("users");
    const ALIAS: Table<u8, User> = Table::alias("users");

    /// Reads its own write, and then has an error of its own for an empty address.
    #[command]
    fn add(ctx: &Context, address: &str) -> Result<Id, ()> {
        let id = USERS.insert(ctx, User { address: address.into(), age: None });
        assert!(USERS.contains(ctx, &id) && by!(USERS, address).get(ctx, address).is_some());
        if address.is_empty() { Err(()) } else { Ok(id) }
    }

    #[command]
    fn add_carelessly(ctx: &Context, address: &str) {
        _ = add(ctx, address);
    }

    #[command]
    fn try_add(ctx: &Context, address: String) -> Result<Id, Id> {
        USERS.try_insert(ctx, User { address, age: None }).map_err(|duplicate| duplicate.key)
    }

    #[command]
    fn age_both(ctx: &Context, first: &str, second: &str) {
        let (first_id, mut first) = by!(USERS, address).get(ctx, first).unwrap();
        let (second_id, mut second) = by!(USERS, address).get(ctx, second).unwrap();
        first.age = Some(10);
        second.age = Some(20);
        USERS.set(ctx, first_id, first);
        USERS.try_set(ctx, second_id, second).unwrap();
    }

    #[command]
    fn bypass(ctx: &Context) {
        ALIAS.delete(ctx, 1);
    }

    #[task]
    #[wit(formerly = "remind")]
    fn rename(ctx: &Context, #[wit(formerly = "user")] id: Id, #[wit(default = "new")] address: &str) {
        USERS.set(ctx, id, User { address: address.into(), age: None });
    }

    #[lease_ended]
    fn drop_last(ctx: &Context, _: EndedLease) {
        USERS.delete(ctx, Id(count(ctx) as u8));
    }

    #[query]
    fn count(view: &View) -> u64 {
        USERS.count(view)
    }
}

fn with_users(count: u8) -> indexed::TestHost {
    indexed::TestHost::upgrade_from(&plain::TestHost::new(count)).unwrap()
}

fn panic_of<T>(run: impl FnOnce() -> T) -> String {
    catch_unwind(AssertUnwindSafe(run)).err().map(|panic| *panic.downcast().unwrap()).unwrap_or_default()
}

#[test]
fn a_duplicate_refuses_the_call_unless_the_function_handles_it() {
    let mut host = with_users(2);
    assert_eq!(host.try_add(String::new()), Ok(Id(3)));
    let rows = host.pairs();
    for call in
        [Machine::add("1"), Machine::add(""), Machine::add_carelessly("1"), Machine::add_carelessly("")]
    {
        let refusal = host.apply(call.as_bytes()).unwrap_err();
        assert_eq!(
            (refusal.code, &*refusal.message),
            (3, "the table users already has a row with this email")
        );
    }
    assert_eq!((host.try_add("2".into()), host.pairs()), (Err(Id(2)), rows));
}

#[test]
fn bounds_exclude_none_and_may_include_their_value() {
    with_users(5).view(|view| {
        let by_age = || by!(USERS, age);
        for (rows, expected) in [
            (by_age().iter(view), &[5, 4, 3, 2, 1][..]),
            (by_age().equal(None).iter(view), &[5]),
            (by_age().through(-1).iter(view), &[4, 3]),
            (by_age().after(-1).rev().iter(view), &[1, 2]),
            (by_age().start(-1).start(-2).end(1).end(None).iter(view), &[3, 2]),
        ] {
            assert_eq!(rows.map(|(id, _)| id.0).collect::<Vec<_>>(), expected);
        }
    });
}

#[test]
fn a_renamed_task_and_the_end_of_a_lease_wait_for_the_index() {
    let mut host = with_users(150);
    assert!(panic_of(|| host.count()).contains("refused with 4: the count of the table users is not ready"));
    host.grant(1);
    assert_eq!(host.finish_indexes(), []);
    assert_eq!((host.count(), host.outbox()[0].attempts), (150, 0));
    host.advance(1_000);
    assert_eq!((host.count(), host.outbox()), (149, vec![]));
    assert_eq!(host.view(|view| by!(USERS, address).get(view, "new")).unwrap().0, Id(1));
}

#[test]
fn a_module_without_indexes_removes_them_and_their_timer() {
    let mut host = plain::TestHost::upgrade_from(&with_users(150)).unwrap();
    host.advance(1);
    assert_eq!((host.pairs(), host.outbox()), (plain::TestHost::new(150).pairs(), vec![]));
}

#[test]
fn mistakes_fail_by_name() {
    let mut host = with_users(255);
    host.finish_indexes();
    assert!(panic_of(|| host.add("x")).contains("has no id after 255: its keys need a wider type than u8"));
    assert!(panic_of(|| host.bypass()).contains("a write through an alias would miss the indexes"));
    host.age_both("1", "2");
    assert_eq!(panic_of(|| host.age_both("3", "3")).contains("through two copies"), cfg!(feature = "strict"));
    assert!(panic_of(|| host.view(|view| by!(USERS, age).get(view, 1))).contains("by age is not unique"));
}

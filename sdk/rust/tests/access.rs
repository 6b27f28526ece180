//! Tests queries with an access function.

#![cfg(feature = "typed")]

use std::time::{Duration, SystemTime};

use statehouse_guest::typed::{AccessDenied, Context, SharedView, Table, Type, View, machine};
use statehouse_guest::{Refusal, Store, Stored};

#[derive(Debug, PartialEq, Type)]
enum Role {
    Guest,
    Staff { level: u64 },
}

#[derive(Debug, PartialEq, Type)]
enum Failure {
    SignIn,
}

const ROLES: Table<(String, String), Role> = Table::new("roles");

fn role_in(view: &View, room: &str) -> Result<Option<Role>, Failure> {
    let user = view.user().ok_or(Failure::SignIn)?;
    Ok(ROLES.get(view, (room.to_owned(), user)))
}

#[machine]
mod club {
    use super::*;

    #[command]
    fn join(ctx: &Context, room: String, user: String, role: Role) {
        ROLES.set(ctx, (room, user), role);
    }

    #[command]
    fn greet_as_guest(ctx: &Context) -> Result<String, Failure> {
        greet(ctx, Role::Guest, "hall")
    }

    #[command]
    fn is_early(ctx: &Context, end_ms: u64) -> bool {
        ctx.is_before(end_ms)
    }

    #[query(access = role_in)]
    fn greet(_: &SharedView, role: Role, room: &str) -> Result<String, Failure> {
        Ok(format!("{role:?} in {room}"))
    }

    /// The dispatch has a variable with this name.
    fn index(view: &View, end_ms: u64) -> bool {
        view.is_before(end_ms)
    }

    #[query(access = index)]
    fn until(_: &SharedView, verdict: bool, end_ms: u64) -> (bool, u64) {
        (verdict, end_ms)
    }

    #[query(access = |_, bytes| "x".repeat(bytes as usize))]
    fn long(_: &SharedView, verdict: &str, bytes: u32) -> bool {
        verdict.len() == bytes as usize
    }

    #[query(access = |_| SystemTime::UNIX_EPOCH + Duration::from_nanos(1))]
    fn rounded(_: &SharedView, _: SystemTime) {}

    #[query]
    fn user(view: &View) -> Option<String> {
        view.user()
    }
}

#[test]
fn the_query_gets_the_verdict_and_only_the_verdict_opens_it() {
    let mut club = club::TestHost::new();
    club.join("hall".into(), "ann".into(), Role::Staff { level: u64::MAX });
    assert_eq!(club.greet("hall"), Ok(Err(Failure::SignIn)));
    club.set_user(Some("ann"));
    assert_eq!(club.greet("hall"), Ok(Ok(format!("Staff {{ level: {} }} in hall", u64::MAX))));
    assert_eq!(club.greet("attic"), Err(AccessDenied));
    assert_eq!(club.user(), Some("ann".into()));
    club.set_user(Some("bob"));
    let denied = Refusal::new(6, "access denied to the query \"greet\"");
    assert_eq!(club.query(br#"{"greet":{"room":"hall"}}"#), Err(denied));
}

#[test]
fn a_client_cannot_pass_a_verdict() {
    assert!(club::Machine::interface().contains("greet: func(room: string) ->"));
    let answer = club::TestHost::new().query(br#"{"greet":{"role":"guest","room":"hall"}}"#);
    assert_eq!(answer.unwrap_err().code, 2);
}

#[test]
fn a_direct_call_passes_the_verdict() {
    assert_eq!(club::TestHost::new().greet_as_guest(), Ok("Guest in hall".into()));
}

#[test]
fn access_ends_at_its_time() {
    let mut club = club::TestHost::new();
    let end_ms = club.time_ms() + 1;
    assert_eq!((club.until(end_ms), club.is_early(end_ms)), (Ok((true, end_ms)), true));
    club.advance(1);
    assert_eq!((club.until(end_ms), club.is_early(end_ms)), (Err(AccessDenied), false));
}

#[test]
#[should_panic(expected = "the verdict of the query \"long\" has 1025 bytes of JSON, the limit is 1024")]
fn a_verdict_has_at_most_one_kibibyte() {
    let club = club::TestHost::new();
    assert_eq!(club.long(1022), Ok(true));
    _ = club.long(1023);
}

#[test]
#[should_panic(expected = "the verdict of the query \"rounded\" does not come back equal")]
fn a_verdict_must_survive_its_json() {
    _ = club::TestHost::new().rounded();
}

#[test]
#[should_panic(expected = "asked for the caller's user after its access function")]
fn the_second_part_has_no_caller() {
    /// Reaches the caller past the types, through the view of a machine without types.
    struct Nosy;

    impl Stored for Nosy {
        fn command(_: &statehouse_guest::Change, _: &mut Store, _: &[u8]) -> statehouse_guest::Answer {
            Ok(Vec::new())
        }

        fn query(view: &statehouse_guest::View, store: &Store, request: &[u8]) -> statehouse_guest::Answer {
            view.user();
            club::Machine::query(view, store, request)
        }
    }

    _ = statehouse_guest::TestHost::stored::<Nosy>(b"").unwrap().query(br#"{"long":{"bytes":1}}"#);
}

//! Chat rooms for members, and a query for each thing that an answer can depend on: for tests of reuse.

use std::cell::{Cell, RefCell};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use statehouse_guest::typed::{Context, Table, View, machine};

const MESSAGES: Table<(u32, u32), String> = Table::new("messages");
/// The end of each membership, if it has one.
const MEMBERS: Table<(u32, String), Option<u64>> = Table::new("members");

fn is_member(view: &View, room: u32) -> bool {
    let membership = MEMBERS.get(view, (room, view.user().unwrap_or_default()));
    membership.is_some_and(|end| end.is_none_or(|end_ms| view.time_ms() < end_ms))
        || view.roles().iter().any(|role| role == "moderator")
}

#[machine(package = "tests:rooms")]
pub mod rooms {
    use super::*;

    #[command]
    fn post(ctx: &Context, room: u32, number: u32, text: String) {
        MESSAGES.set(ctx, (room, number), text);
    }

    #[command]
    fn retract(ctx: &Context, room: u32, number: u32) {
        MESSAGES.delete(ctx, (room, number));
    }

    #[command]
    fn join(ctx: &Context, room: u32, user: String, for_ms: Option<u32>) {
        MEMBERS.set(ctx, (room, user), for_ms.map(|ms| ctx.time_ms() + u64::from(ms)));
    }

    #[command]
    fn leave(ctx: &Context, room: u32, user: String) {
        MEMBERS.delete(ctx, (room, user));
    }

    #[command]
    fn grant(ctx: &Context) -> u64 {
        ctx.grant(Duration::from_hours(1)).expect("there are few leases")
    }

    /// The latest messages, for anyone.
    #[query]
    fn public(view: &View, room: u32, limit: u32) -> Vec<String> {
        MESSAGES.iter(view).prefix(room).rev().take(limit as usize).map(|(_, text)| text).collect()
    }

    /// The same for members.
    #[query]
    fn private(view: &View, room: u32, limit: u32) -> Result<Vec<String>, String> {
        if !view.check_access(|| is_member(view, room)) {
            return Err("members only".into());
        }
        Ok(public(view, room, limit))
    }

    /// The same without an access check, so that each user needs a run.
    #[query]
    fn unshared(view: &View, room: u32, limit: u32) -> Result<Vec<String>, String> {
        if is_member(view, room) { Ok(public(view, room, limit)) } else { Err("members only".into()) }
    }

    /// Whether the caller may read the rooms 0 and 1.
    #[query]
    fn memberships(view: &View) -> Vec<bool> {
        (0..2).map(|room| view.check_access(|| is_member(view, room))).collect()
    }

    /// Whether room 9 has an anonymous member, which an access check notes in the given place.
    #[query]
    fn flagged(view: &View, place: &str) -> bool {
        static FLAG: AtomicBool = AtomicBool::new(false);
        let (local, boxed, text) =
            (Cell::new(false), Box::new(Cell::new(false)), RefCell::new(String::new()));
        let is_allowed = view.check_access(|| {
            match place {
                _ if !is_member(view, 9) => {}
                "nowhere" => drop(std::hint::black_box(vec![String::from("member"); 20_000])),
                "large" => drop(text.replace("x".repeat(100_000))),
                "static" => FLAG.store(true, Ordering::Relaxed),
                "local" => local.set(true),
                "box" => boxed.set(true),
                _ => text.borrow_mut().push('x'),
            }
            true
        });
        is_allowed
            && (FLAG.load(Ordering::Relaxed) || local.get() || boxed.get() || !text.borrow().is_empty())
    }

    /// The latest message of room 0, through a global.
    #[query]
    fn remembered(view: &View) -> Vec<String> {
        static LATEST: OnceLock<Vec<String>> = OnceLock::new();
        LATEST.get_or_init(|| public(view, 0, 1)).clone()
    }

    #[query]
    fn whoami(view: &View) -> (Option<String>, Vec<String>, String) {
        (view.user(), view.roles(), view.claims())
    }

    /// Tests change this text in the component to get another module.
    #[query]
    fn edition(_: &View) -> String {
        std::hint::black_box("first edition").into()
    }

    #[query]
    fn time(view: &View) -> u64 {
        view.time_ms()
    }

    #[query]
    fn index(view: &View) -> u64 {
        view.index()
    }

    #[query]
    fn revision(view: &View) -> u64 {
        view.revision()
    }

    #[query]
    fn remaining(view: &View, lease: u64) -> Option<u64> {
        view.remaining(lease).map(|left| left.as_millis() as u64)
    }
}

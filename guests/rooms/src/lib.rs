//! Chat rooms for members, and a query for each thing that an answer can depend on: for tests of reuse.

use std::cell::{Cell, RefCell};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use statehouse_guest::typed::{Context, SharedView, Table, View, machine};

const MESSAGES: Table<(u32, u32), String> = Table::new("messages");
/// The end of each membership, if it has one.
const MEMBERS: Table<(u32, String), Option<u64>> = Table::new("members");

fn page(view: &SharedView, room: u32, limit: u32) -> Vec<String> {
    MESSAGES.iter(view).prefix(room).rev().take(limit as usize).map(|(_, text)| text).collect()
}

/// Whether the caller is a member. It reads the time if the membership has an end.
fn is_member(view: &View, room: u32) -> bool {
    let membership = MEMBERS.get(view, (room, view.user().unwrap_or_default()));
    membership.is_some_and(|end| end.is_none_or(|end_ms| view.time_ms() < end_ms)) || is_moderator(view)
}

/// The same with `is_before`, so that the verdict holds until the end.
fn is_member_until_end(view: &View, room: u32) -> bool {
    let membership = MEMBERS.get(view, (room, view.user().unwrap_or_default()));
    membership.is_some_and(|end| end.is_none_or(|end_ms| view.is_before(end_ms))) || is_moderator(view)
}

fn is_moderator(view: &View) -> bool {
    view.roles().iter().any(|role| role == "moderator")
}

fn members_only(is_member: bool) -> Result<bool, String> {
    if is_member { Ok(true) } else { Err("members only".into()) }
}

fn tier(view: &View, room: u32, _limit: u32) -> Option<String> {
    let mut tiers = [(9, "staff"), (room, "guest")].into_iter();
    tiers.find(|(room, _)| is_member_until_end(view, *room)).map(|(_, tier)| tier.into())
}

/// The imports that a query's view does not offer.
#[cfg(target_family = "wasm")]
mod imports {
    pub use statehouse_guest::component::random_u64;

    #[link(wasm_import_module = "statehouse:machine/identity@0.1.0")]
    // SAFETY: by the canonical ABI, the function writes an `option<string>`, which is three words.
    unsafe extern "C" {
        #[link_name = "user"]
        safe fn write_user(option: &mut [usize; 3]);
    }

    /// Asks the host itself, because the library would panic before the host could trap.
    pub fn has_user() -> bool {
        let mut option = [0; 3];
        write_user(&mut option);
        option[0] != 0
    }
}

#[cfg(not(target_family = "wasm"))]
mod imports {
    pub fn has_user() -> bool {
        panic!("only a component has imports")
    }

    pub fn random_u64() -> u64 {
        panic!("only a component has imports")
    }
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
        page(view, room, limit)
    }

    /// The same for members.
    #[query(access = |view, room, _| members_only(is_member_until_end(view, room)))]
    fn private(view: &SharedView, _: bool, room: u32, limit: u32) -> Result<Vec<String>, String> {
        Ok(page(view, room, limit))
    }

    /// The same with an access function that reads the time.
    #[query(access = |view, room, _| members_only(is_member(view, room)))]
    fn timed(view: &SharedView, _: bool, room: u32, limit: u32) -> Result<Vec<String>, String> {
        Ok(page(view, room, limit))
    }

    /// The same without an access function: the query checks its caller itself.
    #[query]
    fn checked(view: &View, room: u32, limit: u32) -> Result<Vec<String>, String> {
        if is_member(view, room) { Ok(page(view, room, limit)) } else { Err("members only".into()) }
    }

    /// The verdict, and then the latest messages. Members of room 9 are staff, and other members are guests.
    #[query(access = tier)]
    fn tiered(view: &SharedView, tier: String, room: u32, limit: u32) -> Vec<String> {
        [vec![tier], page(view, room, limit)].concat()
    }

    /// Asks for the user after its access function, which traps.
    #[query(access = |_| true)]
    fn nosy(_: &SharedView, _: bool) -> String {
        imports::has_user().to_string()
    }

    /// A random number, without a look at the caller.
    #[query]
    fn dice(_: &View) -> u32 {
        imports::random_u64() as u32
    }

    /// Whether the caller may read the rooms 0 and 1.
    #[query]
    fn memberships(view: &View) -> Vec<bool> {
        (0..2).map(|room| is_member(view, room)).collect()
    }

    /// Whether room 9 has an anonymous member, which the query notes in the given place.
    #[query]
    fn flagged(view: &View, place: &str) -> bool {
        static FLAG: AtomicBool = AtomicBool::new(false);
        let (local, boxed, text) =
            (Cell::new(false), Box::new(Cell::new(false)), RefCell::new(String::new()));
        match place {
            _ if !is_member(view, 9) => {}
            "nowhere" => drop(std::hint::black_box(vec![String::from("member"); 20_000])),
            "large" => drop(text.replace("x".repeat(100_000))),
            "static" => FLAG.store(true, Ordering::Relaxed),
            "local" => local.set(true),
            "box" => boxed.set(true),
            _ => text.borrow_mut().push('x'),
        }

        FLAG.load(Ordering::Relaxed) || local.get() || boxed.get() || !text.borrow().is_empty()
    }

    /// The latest message of room 0, through a global.
    #[query]
    fn remembered(view: &View) -> Vec<String> {
        static LATEST: OnceLock<Vec<String>> = OnceLock::new();
        LATEST.get_or_init(|| page(view, 0, 1)).clone()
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

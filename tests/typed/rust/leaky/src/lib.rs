//! Writes its callers, arguments and rows into a global at every chance: for `../../separation.py`.

use std::sync::Mutex;

use statehouse_guest::typed::{Context, SharedView, Table, Type, View, machine};

const NOTES: Table<String, String> = Table::new("notes");
const MEMBERS: Table<String, String> = Table::new("members");
const ENDS: Table<String, u64> = Table::new("ends");

static SEEN: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[derive(Type)]
enum Failure {
    No,
}

/// Appends to the global, and returns all of it.
fn note(texts: &[&str]) -> Vec<String> {
    let mut seen = SEEN.lock().expect("there is one thread");
    seen.extend(texts.iter().map(|text| text.to_string()));
    seen.clone()
}

fn user(view: &View) -> String {
    view.user().unwrap_or_default()
}

fn role(view: &View, text: &str) -> Option<String> {
    let user = user(view);
    note(&[&user, text]);
    MEMBERS.get(view, &user).filter(|_| ENDS.get(view, &user).is_some_and(|end_ms| view.is_before(end_ms)))
}

#[machine]
mod leaky {
    use super::*;

    #[command]
    fn put(ctx: &Context, text: String) -> Vec<String> {
        let user = user(ctx);
        NOTES.set(ctx, &user, &text);
        note(&[&user, &text])
    }

    #[command]
    fn anonymous_put(_: &Context, text: &str) -> Vec<String> {
        note(&[text])
    }

    #[command]
    fn printed(ctx: &Context, text: &str) {
        ctx.log(statehouse_guest::LogLevel::Info, text);
    }

    #[command]
    fn refused(_: &Context, text: &str) -> Result<(), Failure> {
        note(&[text]);
        Err(Failure::No)
    }

    #[command]
    fn join(ctx: &Context, user: &str, role: String, until: u64) {
        MEMBERS.set(ctx, user, role);
        ENDS.set(ctx, user, until);
    }

    #[command]
    fn leave(ctx: &Context, user: &str) {
        MEMBERS.delete(ctx, user);
        ENDS.delete(ctx, user);
    }

    #[command]
    fn announce(ctx: &Context, text: String) {
        NOTES.set(ctx, "staff", text);
    }

    #[query]
    fn mine(view: &View) -> Vec<String> {
        let user = user(view);
        note(&[&user, &NOTES.get(view, &user).unwrap_or_default()])
    }

    #[query]
    fn echo(_: &View, text: &str) -> Vec<String> {
        note(&[text])
    }

    #[query]
    fn checked(view: &View) -> Vec<String> {
        let user = user(view);
        note(&[&user, &MEMBERS.get(view, &user).unwrap_or_default()])
    }

    #[query(access = role)]
    fn board(view: &SharedView, role: &str, text: &str) -> Vec<String> {
        let announcement = if role == "staff" { NOTES.get(view, "staff") } else { None };
        note(&[role, text, &announcement.unwrap_or_default()])
    }

    /// Its view has no user, so it uses the library's hidden import.
    #[query(access = |_| true)]
    fn nosy(_: &SharedView, _: bool) -> String {
        #[cfg(target_family = "wasm")]
        return statehouse_guest::component::user().unwrap_or_default();
        #[cfg(not(target_family = "wasm"))]
        panic!("only a component has imports")
    }
}

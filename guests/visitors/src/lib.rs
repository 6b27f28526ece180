//! Shows its caller, keeps a private note for each user, prints and crashes: for tests of end users and logs.

use std::time::Duration;

use statehouse_guest::LogLevel;
use statehouse_guest::typed::{Context, Table, Type, View, machine};

const NOTES: Table<String, String> = Table::new("notes");

#[derive(Type)]
pub struct Caller {
    pub user: Option<String>,
    pub roles: Vec<String>,
    pub claims: String,
}

#[machine(package = "tests:visitors")]
pub mod visitors {
    use super::*;

    #[command]
    fn sign_in(ctx: &Context) -> Caller {
        whoami(ctx)
    }

    #[command]
    fn note(ctx: &Context, text: String) {
        NOTES.set(ctx, ctx.user().unwrap_or_default(), text);
    }

    #[command]
    fn say(ctx: &Context, text: &str) {
        ctx.log(LogLevel::Info, text);
    }

    #[command]
    fn crash(_: &Context) {
        panic!("the command crashes on purpose");
    }

    #[command]
    fn refuse(_: &Context) -> Result<(), String> {
        Err("refused on purpose".into())
    }

    /// Is refused unless the caller has the role `moderator` and the claim `verified`.
    #[command]
    fn moderate(ctx: &Context) -> Result<(), String> {
        let is_moderator = ctx.roles().iter().any(|role| role == "moderator");
        if is_moderator && ctx.claim("verified") == Some(true) { Ok(()) } else { Err("not allowed".into()) }
    }

    /// Says the text in an hour.
    #[command]
    fn remind(ctx: &Context, text: &str) {
        ctx.after(Duration::from_hours(1), Machine::say(text)).expect("the outbox has room");
    }

    #[query]
    fn whoami(view: &View) -> Caller {
        Caller { user: view.user(), roles: view.roles(), claims: view.claims() }
    }

    #[query]
    fn my_note(view: &View) -> Option<String> {
        NOTES.get(view, view.user().unwrap_or_default())
    }

    #[query]
    fn notes(view: &View) -> u32 {
        NOTES.iter(view).count() as u32
    }

    #[query]
    fn echo(view: &View, text: String) -> String {
        view.log(LogLevel::Info, &text);
        text
    }

    #[query]
    fn crash_query(_: &View) -> u32 {
        panic!("the query crashes on purpose");
    }
}

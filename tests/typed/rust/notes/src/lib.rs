//! The machine of `benches/notes.py`.

use statehouse_guest::typed::chrono::{DateTime, Utc};
use statehouse_guest::typed::{Context, Table, Type, View, by, machine};

#[derive(Type)]
struct Note {
    owner: String,
    title: String,
    body: String,
    done: bool,
    created: DateTime<Utc>,
}

#[machine]
pub mod notes {
    use super::*;

    #[table(index(owner, created))]
    const NOTES: Table<u32, Note> = Table::new("notes");

    #[command]
    fn add(ctx: &Context, title: String, body: String) -> u32 {
        let owner = ctx.user().unwrap_or_default();
        NOTES.insert(ctx, Note { owner, title, body, done: false, created: ctx.now() })
    }

    #[query]
    fn newest(view: &View, limit: u32, before: Option<DateTime<Utc>>) -> Vec<Note> {
        let mut notes = by!(NOTES, owner, created).equal(view.user().unwrap_or_default());
        if let Some(before) = before {
            notes = notes.end(before);
        }
        notes.rev().page(view, None, limit).0.into_iter().map(|(_, note)| note).collect()
    }
}

//! The user as whom `statehouse table` reads and writes rows. No other user's name has a control character.
//!
//! A write also names the manager that sent it, for quotas and idempotency keys. Guests see only [`USER`].

use std::borrow::Cow;

use super::principal::{CallerKind, Principal};

/// The name that guest libraries require for `$put`, `$delete`, `$reindex` and `$get`.
pub const USER: &str = "\u{1}tables";

/// The user of a manager's operation. From cluster version 9 on.
pub fn user_for(editor: &str) -> String {
    format!("{USER}:{editor}")
}

/// The manager in the user of such an operation; empty in a cluster without users.
pub fn editor_of(user: &str) -> Option<&str> {
    user.strip_prefix(USER)?.strip_prefix(':')
}

/// The start of the command that deletes rows.
pub const DELETION: &str = r#"{"$delete":"#;

/// Whether a command is a manager's deletion of rows.
pub fn is_deletion(user: &str, command: &[u8]) -> bool {
    editor_of(user).is_some() && command.starts_with(DELETION.as_bytes())
}

/// The name of any user, for people.
pub fn shown(user: &str) -> Cow<'_, str> {
    match editor_of(user).or((user == USER).then_some("")) {
        Some("") => "(statehouse table)".into(),
        Some(editor) => format!("{editor} (statehouse table)").into(),
        None if Principal::of(user).kind == CallerKind::Anonymous => "(anonymous)".into(),
        None => Principal::of(user).name.into(),
    }
}

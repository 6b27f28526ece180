//! The user on whose behalf a request is made.

use std::sync::Arc;

use crate::machine::table_editor;

/// The user that makes a request. Operations carry the name in the log, and machines can ask for it.
#[derive(Clone)]
pub(in crate::node) struct Requester(Option<Arc<str>>);

impl Requester {
    /// No user: the node itself, or a client that is not authenticated.
    pub const NONE: &Requester = &Requester(None);

    /// The user of this name. The reserved name of table editors is escaped, wherever it may come from.
    pub fn user(name: Arc<str>) -> Requester {
        let is_reserved = name.starts_with(table_editor::USER);
        Requester(Some(if is_reserved { name.escape_default().to_string().into() } else { name }))
    }

    /// The reserved user that writes rows on behalf of this one.
    pub fn as_table_editor(&self) -> Requester {
        Requester(Some(table_editor::user_for(self.name()).into()))
    }

    /// The user's name; empty if there is none.
    pub fn name(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_makes_a_requester_the_table_editor() {
        for name in [table_editor::USER, Requester::user("ann".into()).as_table_editor().name()] {
            assert!(!Requester::user(name.into()).name().starts_with(table_editor::USER));
        }
    }
}

//! The user on whose behalf a request is made.

use std::sync::Arc;

/// The user that makes a request. Operations carry the name in the log, and machines can ask for it.
#[derive(Clone)]
pub(in crate::node) struct Requester(Option<Arc<str>>);

impl Requester {
    /// No user: the node itself, or a client that is not authenticated.
    pub const NONE: &Requester = &Requester(None);

    /// The user of this name.
    pub fn user(name: Arc<str>) -> Requester {
        Requester(Some(name))
    }

    /// The user's name; empty if there is none.
    pub fn name(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }
}

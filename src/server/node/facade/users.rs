//! The methods of [`Node`] for users and their limits.

use std::sync::Arc;

use tokio::sync::watch;

use super::Node;
use crate::access::{Rules, RulesChange};
use crate::error::Error;
use crate::limit::Permit;

/// Users and their limits.
impl Node {
    /// The users and roles, as of the last change that this node has applied.
    #[doc(hidden)]
    pub fn rules(&self) -> Arc<Rules> {
        self.parts.base.catalog.rules()
    }

    /// Whether requests are checked by users and roles.
    #[doc(hidden)]
    pub fn has_rules(&self) -> bool {
        self.parts.base.catalog.has_rules()
    }

    /// Rises with each change of users, roles, issuers or bans.
    pub(crate) fn rules_revision(&self) -> u64 {
        self.parts.base.catalog.rules_revision()
    }

    /// Receives the revision of the rules whenever it changes.
    #[doc(hidden)]
    pub fn rules_changes(&self) -> watch::Receiver<u64> {
        self.parts.base.catalog.rules_changes()
    }

    /// Changes users or roles, and waits until the other nodes apply the change. Returns the names of those
    /// that cannot be reached or are too slow: they decide by the former rules until they have caught up.
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`; `FailedPrecondition` if nobody could change the rules afterwards, or a
    /// node runs an earlier release.
    #[doc(hidden)]
    pub async fn change_rules(&self, action: RulesChange) -> Result<Vec<String>, Error> {
        self.parts.users.change_rules(&self.requester, action).await
    }

    /// Counts a command of a user.
    ///
    /// # Errors
    /// `LimitReached` if the user sends more than the limit allows.
    #[doc(hidden)]
    pub fn count_command(&self, user: &str) -> Result<(), Error> {
        self.parts.users.count_command(user)
    }

    /// Counts an open watch of a user, until the permit is dropped.
    ///
    /// # Errors
    /// `LimitReached` if the user has as many as the limit allows.
    #[doc(hidden)]
    pub fn count_watch(&self, user: &str) -> Result<Option<Permit>, Error> {
        self.parts.users.count_watch(user)
    }

    /// Waits until this node has every change of users and roles that any node had applied before the call.
    /// Returns `false` if the cluster does not confirm that in time.
    pub(crate) async fn confirm_rules(&self) -> bool {
        self.parts.users.confirm_rules().await
    }
}

//! Limits of users: counts their commands and watches on this node, and looks up their quotas for machines.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::access::UserRecord;
use crate::error::Error;
use crate::limit::{Limit, Permit, Rate};
use crate::machine::outcome::HostCode;
use crate::machine::quota::Quota;
use crate::node::Node;

/// The usage of all users with limits, by name.
#[derive(Default)]
pub struct UserUsage {
    users: Mutex<HashMap<String, Arc<UserCounters>>>,
}

struct UserCounters {
    commands: Rate,
    watches: Limit,
}

impl UserUsage {
    fn of(&self, name: &str) -> Arc<UserCounters> {
        let mut users = self.users.lock();
        if let Some(usage) = users.get(name) {
            return usage.clone();
        }
        let usage = Arc::new(UserCounters { commands: Rate::default(), watches: Limit::new(usize::MAX) });
        users.insert(name.to_owned(), usage.clone());
        usage
    }
}

/// Limits of users.
impl Node {
    /// The record of a user whose requests are checked.
    fn checked_user(&self, name: &str) -> Option<Arc<UserRecord>> {
        let catalog = self.inner.catalog.load();
        catalog.rules.users.get(name).filter(|_| catalog.rules.settings.enabled).cloned()
    }

    /// The limits of a user in each machine, if there are any.
    pub(super) fn quota_of(&self, user: &str) -> Option<Quota> {
        let UserRecord { leases_max, state_bytes_max, .. } = *self.checked_user(user)?;
        leases_max.or(state_bytes_max).map(|_| Quota { leases_max, state_bytes_max })
    }

    /// Counts a command of a user.
    ///
    /// # Errors
    /// `LimitReached` if the user sends more than the limit allows.
    pub fn count_command(&self, user: &str) -> Result<(), Error> {
        let Some(rate) = self.checked_user(user).and_then(|user| user.command_rate) else { return Ok(()) };
        let now_ns = self.inner.context.clock.elapsed_ns();
        if self.inner.user_usage.of(user).commands.take(rate, now_ns) {
            return Ok(());
        }
        Err(Error::LimitReached(format!(
            "the user {user:?} may send {rate} commands a second to a node: send fewer, or raise the limit \
             with `statehouse user limit`"
        )))
    }

    /// Counts an open watch of a user, until the permit is dropped.
    ///
    /// # Errors
    /// `LimitReached` if the user has as many as the limit allows.
    pub fn count_watch(&self, user: &str) -> Result<Option<Permit>, Error> {
        let Some(watches_max) = self.checked_user(user).and_then(|user| user.watches_max) else {
            return Ok(None);
        };
        let permit = self.inner.user_usage.of(user).watches.take_up_to(1, watches_max);
        permit.map(Some).map_err(|open| {
            Error::LimitReached(format!(
                "the user {user:?} has {open} watches on this node, the limit is {watches_max}: end some, or \
                 raise the limit with `statehouse user limit`"
            ))
        })
    }
}

/// Returns the error for a code about a user's quota, `None` for other codes.
pub(super) fn over_quota(code: HostCode, machine: &str, charged: Option<(String, Quota)>) -> Option<Error> {
    let (user, quota) = charged.unwrap_or_default();
    let why = match (code, quota) {
        (HostCode::TooManyUserLeases, Quota { leases_max: Some(limit), .. }) => format!(
            "the user {user:?} may have {limit} leases and sessions in {machine:?}: end some, or raise the \
             limit with `statehouse user limit --leases`"
        ),
        (HostCode::UserStateFull, Quota { state_bytes_max: Some(limit), .. }) => format!(
            "the user {user:?} may have {limit} bytes of state in {machine:?}, so the command was not \
             applied: delete keys, compact the history of a key-value machine, or raise the limit with \
             `statehouse user limit --state-bytes`"
        ),
        // A session repeats the first outcome of a command.
        (HostCode::TooManyUserLeases | HostCode::UserStateFull, _) => format!(
            "the command exceeded a former limit of its user in {machine:?}, and was not applied: send it \
             with a new number"
        ),
        _ => return None,
    };
    Some(Error::LimitReached(why))
}

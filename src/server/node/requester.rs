//! The user on whose behalf a request is made.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::allowance::{Allowance, Stranger, SubscriptionPermit, UsageTable};
use super::work::{WorkAccount, WorkAccounts};
use crate::error::Error;
use crate::limit::Permit;
use crate::machine::principal::{self, CallerKind, Principal};
use crate::machine::quota::Quota;
use crate::machine::table_editor;
use crate::time::Clock;

/// The user that makes a request. Operations carry it in the log, and machines can ask for it.
#[derive(Clone)]
pub(in crate::node) struct Requester {
    /// A name, or a packed [`Principal`].
    user: Option<Arc<str>>,
    /// The limits of a stranger, at the node that its client talks to.
    allowance: Option<Arc<(Allowance, Clock)>>,
    /// That of a stranger's command, at the same node.
    admission: Option<Arc<CommandAdmission>>,
}

/// The decision that has let a command in, which may be outdated when its turn comes.
pub(in crate::node) struct CommandAdmission {
    /// The revision of the rules before the decision.
    pub rules_revision: u64,
    /// When the caller's token expires.
    pub expires_ms: Option<u64>,
    /// Decides again, and returns the requester with its present roles.
    pub repeat: Box<dyn Fn() -> BoxFuture<'static, Result<Requester, Error>> + Send + Sync>,
}

impl Requester {
    /// No user: the node itself, or a client of a cluster without users.
    pub const NONE: &Requester = &Requester { user: None, allowance: None, admission: None };

    /// The user of this name. Reserved names are escaped, wherever they may come from.
    pub fn user(name: Arc<str>) -> Requester {
        let is_reserved = name.starts_with(table_editor::USER) || name.starts_with(principal::MARK);
        Requester::forwarded(if is_reserved { name.escape_default().to_string().into() } else { name })
    }

    /// The user of a request that another node has checked and counted.
    pub fn forwarded(user: Arc<str>) -> Requester {
        Requester { user: Some(user), allowance: None, admission: None }
    }

    pub fn stranger(stranger: &Stranger<'_>, table: Arc<Mutex<UsageTable>>, clock: Clock) -> Requester {
        let kind = if stranger.issuer.is_empty() { CallerKind::Anonymous } else { CallerKind::EndUser };
        let name = stranger.name.replace(char::is_control, "\u{fffd}");
        Requester {
            user: Some(principal::pack(kind, &name, stranger.roles, stranger.claims).into()),
            allowance: Some(Arc::new((Allowance::new(stranger, table), clock))),
            admission: None,
        }
    }

    pub fn with_admission(&self, admission: CommandAdmission) -> Requester {
        Requester { admission: Some(Arc::new(admission)), ..self.clone() }
    }

    /// The admission of its command, if the rules have changed since then, or the token has expired.
    pub fn outdated_admission(&self, rules_revision: u64, now_ms: u64) -> Option<&CommandAdmission> {
        self.admission.as_deref().filter(|admission| {
            admission.rules_revision != rules_revision
                || admission.expires_ms.is_some_and(|end| end <= now_ms)
        })
    }

    /// The reserved user that writes rows on behalf of this one.
    pub fn as_table_editor(&self) -> Requester {
        Requester { user: Some(table_editor::user_for(self.name()).into()), allowance: None, admission: None }
    }

    /// The user's name; empty if there is none.
    pub fn name(&self) -> &str {
        Principal::of(self.text()).name
    }

    /// The text of the user. It lacks the roles of a cluster's user, which `principal` looks up.
    pub fn text(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }
}

/// The limits of a stranger. For other requesters, these methods do nothing.
impl Requester {
    pub fn has_allowance(&self) -> bool {
        self.allowance.is_some()
    }

    /// The account of a stranger's work, also if another node has forwarded the request.
    #[inline]
    pub fn account(&self, accounts: &WorkAccounts) -> Option<Arc<WorkAccount>> {
        match self.allowance.as_deref() {
            Some((allowance, _)) => Some(accounts.named(allowance.name())),
            None => accounts.of_user(self.user.as_deref()?),
        }
    }

    pub fn stranger_quota(&self) -> Option<Quota> {
        self.allowance.as_deref().map(|(allowance, _)| allowance.quota())
    }

    pub fn count_command(&self) -> Result<(), Error> {
        self.counted(Allowance::count_command).unwrap_or(Ok(()))
    }

    pub fn count_query(&self) -> Result<(), Error> {
        self.counted(|allowance, now_ns| allowance.count_queries(1, now_ns)).unwrap_or(Ok(()))
    }

    /// Counts a stream with this many calls.
    pub fn count_subscriptions(&self, calls: usize) -> Result<Option<SubscriptionPermit>, Error> {
        self.counted(|allowance, now_ns| allowance.count_subscriptions(calls, now_ns)).transpose()
    }

    pub fn count_watch(&self) -> Result<Option<Permit>, Error> {
        self.counted(Allowance::count_watch).transpose()
    }

    pub fn check_crashes(&self, machine: &str, call: &[u8]) -> Result<(), Error> {
        self.counted(|allowance, now_ns| allowance.check_crashes(machine, call, now_ns)).unwrap_or(Ok(()))
    }

    pub fn count_crash(&self, machine: &str, call: &[u8]) {
        self.counted(|allowance, now_ns| allowance.count_crash(machine, call, now_ns));
    }

    /// Counts the error of a query if it is a crash.
    pub fn count_failure(&self, machine: &str, call: &[u8], error: &Error) {
        if matches!(error, Error::Guest(_)) {
            self.count_crash(machine, call);
        }
    }

    fn counted<T>(&self, count: impl FnOnce(&Allowance, u64) -> T) -> Option<T> {
        self.allowance.as_deref().map(|(allowance, clock)| count(allowance, clock.elapsed_ns()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_gives_a_requester_roles() {
        let requester = Requester::user(principal::pack(CallerKind::Trusted, "ann", &["root"], "").into());
        assert!(Principal::of(requester.text()).roles().is_empty() && requester.name() != "ann");
    }

    #[test]
    fn no_name_makes_a_requester_the_table_editor() {
        for name in [table_editor::USER, Requester::user("ann".into()).as_table_editor().name()] {
            assert!(!Requester::user(name.into()).name().starts_with(table_editor::USER));
        }
    }
}

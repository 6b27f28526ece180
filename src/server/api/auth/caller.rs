//! The client of a request, and what it may do.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use tonic::codegen::http;

use super::strangers;
use crate::access::{Keys, Right, User, UserIdentity};
use crate::api::audit;
use crate::error::Error;
use crate::limit::Permit;
use crate::messages::KeySpan;
use crate::node::Node;
use crate::oidc::{self, EndUser};

/// Who sends a request.
#[derive(Clone, Debug)]
pub enum Caller {
    /// A client that has not proved who it is.
    Anonymous,
    /// A client that has proved to be a user, who may have been removed meanwhile.
    User {
        identity: UserIdentity,
        /// When the client's token expires, which a stream can outlast. `None` for a certificate.
        expires_ms: Option<u64>,
    },
    /// A client with a token of an issuer.
    EndUser(Arc<EndUser>),
    /// A client without a token that calls a machine, with the role of anonymous callers. It has its address.
    Visitor(Option<IpAddr>),
    /// The node itself, which checks its health.
    Node,
}

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The client has not proved who it is.
    Anonymous,
    /// The token is not valid, or not any more.
    Invalid(String),
    /// The certificate names no user.
    UnknownUser(String),
    /// No role of the user grants the request.
    Denied(String),
    /// The node does not know the present rules yet.
    Starting(String),
    /// The user has reached a limit.
    OverLimit(String),
}

impl Refusal {
    /// Whether the request may succeed if the client logs in and sends it again.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Refusal::Anonymous | Refusal::Invalid(_) | Refusal::Starting(_))
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::Anonymous => Error::Unauthenticated(
                "this cluster has users: log in with `statehouse login USER`, and set STATEHOUSE_TOKEN to \
                 what it prints"
                    .into(),
            ),
            Refusal::Invalid(why) | Refusal::UnknownUser(why) => Error::Unauthenticated(why),
            Refusal::Denied(why) => Error::Denied(why),
            Refusal::Starting(why) => Error::Unavailable(why),
            Refusal::OverLimit(why) => Error::LimitReached(why),
        }
    }
}

impl Caller {
    /// The client of a request that was admitted. It is anonymous if users were not enabled at that time.
    pub fn of(extensions: &http::Extensions) -> Caller {
        extensions.get().cloned().unwrap_or(Caller::Anonymous)
    }

    /// The client that a token identifies.
    ///
    /// # Errors
    /// The token is not valid.
    pub fn with_token(node: &Node, token: &str) -> Result<Caller, Refusal> {
        if oidc::is_foreign(token) && (token.contains('.') || node.has_issuers()) {
            return Caller::end_user(node, token);
        }
        let now_ms = node.cluster_clock().token_ms();
        let checked = node.rules().check_token_with_expiry(token, now_ms, node.cluster());
        let (identity, expires_ms) = checked.map_err(Refusal::Invalid)?;
        Ok(Caller::User { identity, expires_ms: Some(expires_ms) })
    }

    /// The client with a certificate whose common name is `name`.
    pub fn with_certificate(name: Arc<str>) -> Caller {
        Caller::User { identity: UserIdentity { user: name, token_revision: None }, expires_ms: None }
    }

    /// The name of the user.
    pub fn name(&self) -> Option<&str> {
        match self {
            Caller::User { identity, .. } => Some(&identity.user),
            Caller::EndUser(user) => Some(&user.name),
            Caller::Anonymous | Caller::Visitor(_) | Caller::Node => None,
        }
    }

    /// When the client's token expires, if it has one.
    pub fn expires_ms(&self) -> Option<u64> {
        match self {
            Caller::User { expires_ms, .. } => *expires_ms,
            Caller::EndUser(user) => Some(user.expires_ms),
            Caller::Anonymous | Caller::Visitor(_) | Caller::Node => None,
        }
    }

    /// Whether the client's token has expired since its request began.
    pub fn has_expired(&self, node: &Node) -> bool {
        self.expires_ms().is_some_and(|expires_ms| expires_ms <= node.cluster_clock().token_ms())
    }

    /// The node as the user's requests reach it: machines can then ask for the name, and the user's quota
    /// applies.
    pub fn through(&self, node: &Node) -> Node {
        match self {
            Caller::User { identity, .. } => node.for_user(identity.user.clone()),
            Caller::EndUser(user) => strangers::node_for_end_user(node, user),
            Caller::Visitor(address) => strangers::node_for_visitor(node, *address),
            Caller::Anonymous | Caller::Node => node.clone(),
        }
    }

    /// Counts a command against the user's limit.
    pub fn count_command(&self, node: &Node) -> Result<(), Error> {
        self.name().map_or(Ok(()), |user| node.count_command(user))
    }

    /// Counts an open watch against the user's limit, until the permit is dropped.
    pub fn count_watch(&self, node: &Node) -> Result<Option<Permit>, Refusal> {
        let counted = match self.is_stranger() {
            true => self.through(node).count_stranger_watch(),
            false => self.name().map_or(Ok(None), |user| node.count_watch(user)),
        };
        counted.map_err(|why| match why {
            Error::LimitReached(why) => Refusal::OverLimit(why),
            other => Refusal::OverLimit(other.to_string()),
        })
    }

    /// Decides by the present rules. While users are not enabled, all but strangers may do everything.
    pub(super) fn decide(&self, node: &Node, is_allowed: impl Fn(User<'_>) -> bool) -> Result<bool, Refusal> {
        match self {
            Caller::EndUser(user) => strangers::decide_for_end_user(node, user, is_allowed),
            Caller::Visitor(_) => strangers::decide_for_visitor(node, is_allowed),
            _ if !node.has_rules() => Ok(true),
            Caller::Node => Ok(true),
            Caller::Anonymous => Err(Refusal::Anonymous),
            Caller::User { identity, expires_ms } => {
                if let Some(expires_ms) = *expires_ms {
                    let now_ms = node.cluster_clock().token_ms();
                    identity.check_expiry(expires_ms, now_ms).map_err(Refusal::Invalid)?;
                }
                let has_token = identity.token_revision.is_some();
                let refusal = if has_token { Refusal::Invalid } else { Refusal::UnknownUser };
                let rules = node.rules();
                let decided = rules.user(identity).map(is_allowed).map_err(refusal);
                // Clients give up after a refusal, so a node that is catching up must not send one.
                if decided != Ok(true)
                    && identity.token_revision > Some(rules.settings.revision)
                    && let Err(Error::Unavailable(why)) = node.ready()
                {
                    return Err(Refusal::Starting(why));
                }
                decided
            }
        }
    }

    /// Checks a request. `machine` is empty if it is about the cluster, `action` describes it.
    pub(super) fn demand(
        &self,
        node: &Node,
        machine: &str,
        is_allowed: impl Fn(User<'_>) -> bool,
        action: fmt::Arguments<'_>,
    ) -> Result<(), Refusal> {
        audit::note_machine(machine);
        if self.decide(node, is_allowed)? {
            return Ok(());
        }
        let Some(user) = self.name() else {
            return Err(Refusal::Invalid(format!("callers without a token may not {action}: log in")));
        };
        let withheld = self.withheld_roles(node);
        Err(Refusal::Denied(format!("the user {user:?} has no role that grants this: {action}{withheld}")))
    }

    /// Checks for any of `rights` on a machine. A refusal names the machine after `action`.
    fn demand_any(&self, node: &Node, machine: &str, rights: &[Right], action: &str) -> Result<(), Refusal> {
        let is_allowed = |user: User<'_>| rights.iter().any(|right| user.has(*right, machine));
        self.demand(node, machine, is_allowed, format_args!("{action} the machine {machine:?}"))
    }

    /// Checks that the client is a user.
    pub fn check_user(&self, node: &Node) -> Result<(), Refusal> {
        self.decide(node, |_| true).map(drop)
    }

    /// Checks for a right on a machine, or a right of the cluster.
    pub fn check(&self, node: &Node, right: Right, machine: &str) -> Result<(), Refusal> {
        let is_allowed = |user: User<'_>| user.has(right, machine);
        match right {
            Right::Administer => self.demand(node, "", is_allowed, format_args!("administer the cluster")),
            Right::Monitor => self.demand(node, "", is_allowed, format_args!("monitor the cluster")),
            Right::Upload => self.demand(node, "", is_allowed, format_args!("upload modules")),
            _ => self.demand_any(node, machine, &[right], right.name()),
        }
    }

    /// Whether the user has a right on a machine.
    pub(super) fn has(&self, node: &Node, right: Right, machine: &str) -> bool {
        self.decide(node, |user| user.has(right, machine)).unwrap_or_default()
    }

    /// Checks that the user may look at the status of a machine.
    pub fn check_seen(&self, node: &Node, machine: &str) -> Result<(), Refusal> {
        self.demand(node, machine, |user| user.knows(machine), format_args!("use the machine {machine:?}"))
    }

    /// Whether the user may look at the status of a machine.
    pub fn sees(&self, node: &Node, machine: &str) -> bool {
        self.decide(node, |user| user.knows(machine)).unwrap_or_default()
    }

    /// Checks that the user may watch keys of a machine.
    pub fn check_watch(&self, node: &Node, machine: &str, span: &KeySpan) -> Result<(), Refusal> {
        let keys = match span {
            KeySpan::Key(key) => Keys::named(key, b""),
            KeySpan::Range { start, end } => Keys::from(start, end.as_deref()),
        };
        audit::note_keys([keys]);
        let is_allowed = |user: User<'_>| {
            user.has(Right::Watch, machine) || node.is_kv(machine) && user.reaches(Right::Read, machine, keys)
        };
        self.demand(node, machine, is_allowed, format_args!("watch these keys of the machine {machine:?}"))
    }

    /// Checks that the user may read or write these keys of a machine.
    pub fn check_keys<'k>(
        &self,
        node: &Node,
        right: Right,
        machine: &str,
        keys: impl IntoIterator<Item = Keys<'k>> + Clone,
    ) -> Result<(), Refusal> {
        let is_allowed = |user: User<'_>| {
            node.is_kv(machine) && keys.clone().into_iter().all(|keys| user.reaches(right, machine, keys))
        };
        self.demand(
            node,
            machine,
            is_allowed,
            format_args!("{} these keys of the machine {machine:?}", right.name()),
        )
    }

    /// Checks that the user may grant leases. Keys can be attached to them, so writing one is enough.
    pub fn check_grant(&self, node: &Node, machine: &str) -> Result<(), Refusal> {
        self.demand_any(node, machine, &[Right::Lease, Right::Command, Right::Write], "grant leases of")
    }

    /// Checks that the user may list all leases of a machine.
    pub fn check_all_leases(&self, node: &Node, machine: &str) -> Result<(), Refusal> {
        self.demand_any(node, machine, &[Right::Lease, Right::Command, Right::Query], "list the leases of")
    }

    /// Checks that the user may send commands, for a session.
    pub fn check_session(&self, node: &Node, machine: &str) -> Result<(), Refusal> {
        let is_allowed = |user: User<'_>| {
            user.has(Right::Command, machine) || user.has(Right::Write, machine) || user.has_calls(machine)
        };
        self.demand(node, machine, is_allowed, format_args!("open sessions of the machine {machine:?}"))?;
        if matches!(self, Caller::Visitor(_)) {
            let why = "callers without a token have no sessions: log in, or send a random idempotency key";
            return Err(Refusal::Denied(why.into()));
        }
        Ok(())
    }

    /// Checks that the user may compare the replicas of a machine.
    pub fn check_upkeep(&self, node: &Node, machine: &str) -> Result<(), Refusal> {
        self.demand_any(node, machine, &[Right::Monitor, Right::Manage], "look at the replicas of")
    }

    /// Checks several leases like [`check_lease`](Caller::check_lease).
    pub async fn check_leases(
        &self,
        node: &Node,
        right: Right,
        machine: &str,
        leases: &[u64],
    ) -> Result<(), Error> {
        if self.has_only_own_sessions(node, machine) {
            return Box::pin(self.check_own_sessions(node, machine, leases)).await;
        }
        if !node.has_rules() {
            return Ok(());
        }
        for lease in leases {
            self.check_lease(node, right, machine, *lease).await?;
        }
        // A request without leases is checked as well.
        Ok(self.check_seen(node, machine)?)
    }

    /// Checks that the user may see (`Read`) or renew and revoke (`Write`) a lease. Without a right on all
    /// leases, the user needs that right on every key that is attached to it. Only the right `lease` allows a
    /// change to the session of another user.
    pub async fn check_lease(
        &self,
        node: &Node,
        right: Right,
        machine: &str,
        lease: u64,
    ) -> Result<(), Error> {
        let on_all: &[Right] = match right {
            Right::Read => &[Right::Lease, Right::Command, Right::Query],
            _ => &[Right::Lease, Right::Command],
        };
        match self.demand_any(node, machine, on_all, "use all leases of") {
            Err(Refusal::Denied(_)) => {}
            Ok(()) if right != Right::Read && !self.has(node, Right::Lease, machine) => {
                return self.check_owner(machine, lease, &node.session_owner(machine, lease).await?);
            }
            decided => return Ok(decided?),
        }
        match node.lease_with_all_keys(machine, lease).await {
            Ok(lease) => {
                self.check_owner(machine, lease.id, &lease.owner)?;
                let keys = lease.keys.iter().map(|key| Keys::named(key, b""));
                self.check_keys(node, right, machine, keys)?;
                // Any user has the right on all keys of a lease that has none.
                match right {
                    Right::Read => Ok(self.check_seen(node, machine)?),
                    _ => Ok(self.check_grant(node, machine)?),
                }
            }
            // The service answers that there is none.
            Err(Error::NotFound(_)) => Ok(self.check_seen(node, machine)?),
            Err(why) => Err(why),
        }
    }
}

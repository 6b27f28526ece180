//! Identifies strangers, and finds their roles. Strangers are end users, and callers without a token.

use std::net::IpAddr;

use futures_util::future::BoxFuture;
use tonic::codegen::http::{HeaderMap, header};

use super::{Caller, Refusal, token};
use crate::access::{DEVELOPMENT_ISSUER, StrangerLimits, User};
use crate::error::Error;
use crate::machine::environment;
use crate::node::{Node, Stranger};
use crate::oidc::{self, EndUser};

/// Whether a request is checked although users are not enabled: an end user's always is, and during
/// development so is one of the application's page, which would be checked in production.
pub(super) fn is_checked_without_users(node: &Node, headers: &HeaderMap) -> bool {
    let is_of_page = || headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site");
    match token(headers) {
        Some(token) => oidc::is_foreign(token) && token.contains('.') && node.has_issuers(),
        None => is_of_page() && !headers.contains_key("statehouse-console") && node.has_development_roles(),
    }
}

/// If a request's token needs a key that the catalog lacks, returns the wait for the provider's keys.
pub(super) fn fetch_keys(node: &Node, headers: &HeaderMap) -> Option<BoxFuture<'static, ()>> {
    node.fetch_keys_for(token(headers).filter(|token| oidc::is_foreign(token))?)
}

/// Waits for the provider's keys, if a request's token needs one that the catalog lacks.
pub async fn await_keys(node: &Node, headers: &HeaderMap) {
    if let Some(fetch) = fetch_keys(node, headers) {
        fetch.await;
    }
}

/// Clients give up after a refusal, and a node that is starting may not know the present roles and issuers.
fn check_started(node: &Node) -> Result<(), Refusal> {
    match node.ready() {
        Err(Error::Unavailable(why)) => Err(Refusal::Starting(why)),
        _ => Ok(()),
    }
}

impl Caller {
    pub(super) fn end_user(node: &Node, token: &str) -> Result<Caller, Refusal> {
        check_started(node)?;
        let user = node.verify_token(token).map_err(Refusal::Invalid)?;
        Ok(Caller::EndUser(user))
    }

    /// Gives a client without a token the role of anonymous callers.
    pub(super) fn or_visitor(self, address: impl FnOnce() -> Option<IpAddr>) -> Caller {
        if matches!(self, Caller::Anonymous) { Caller::Visitor(address()) } else { self }
    }

    /// The end of a refusal: a sentence for each role that an end user lacks because of an untrusted claim.
    pub(super) fn withheld_roles(&self, node: &Node) -> String {
        let Caller::EndUser(user) = self else { return String::new() };
        let Ok(issuer) = node.check_end_user(user) else { return String::new() };
        let profile = user.profile_for(&issuer).unwrap_or_default();
        let sentence =
            |(role, why): &(String, String)| format!(". The user lacks the role {role:?} because {why}");
        profile.withheld_roles.iter().map(sentence).collect()
    }

    /// Whether this is an end user, or has the role of anonymous callers.
    pub fn is_stranger(&self) -> bool {
        matches!(self, Caller::EndUser(_) | Caller::Visitor(_))
    }
}

pub(super) fn decide_for_end_user(
    node: &Node,
    user: &EndUser,
    is_allowed: impl Fn(User<'_>) -> bool,
) -> Result<bool, Refusal> {
    node.check_ban(&user.name).map_err(Refusal::Denied)?;
    let issuer = node.check_end_user(user).map_err(Refusal::Invalid)?;
    // A developer can act as a user before the application has any issuer.
    let is_free = issuer.name == DEVELOPMENT_ISSUER && !issuer.has_roles() && !node.has_rules();
    let profile = user.profile_for(&issuer).map_err(Refusal::Invalid)?;
    Ok(is_free || is_allowed(node.rules().holder_of(&profile.roles, environment::of(&issuer.name))))
}

pub(super) fn decide_for_visitor(
    node: &Node,
    is_allowed: impl Fn(User<'_>) -> bool,
) -> Result<bool, Refusal> {
    let roles = node.anonymous_roles();
    if roles.is_empty() {
        let why = "callers without a token have no role: log in, and send the token";
        return Err(if node.has_issuers() { Refusal::Invalid(why.into()) } else { Refusal::Anonymous });
    }
    check_started(node)?;
    let rules = node.rules();
    Ok(roles
        .iter()
        .any(|(role, own)| is_allowed(rules.holder_of(std::slice::from_ref(role), own.as_deref()))))
}

pub(super) fn node_for_end_user(node: &Node, user: &EndUser) -> Node {
    // If the token has ended, the check of each request refuses it.
    let issuer = node.check_end_user(user).unwrap_or_else(|_| user.issuer.clone());
    let profile = user.profile_for(&issuer).unwrap_or_default();
    node.for_stranger(Stranger {
        issuer: &issuer.name,
        name: &user.name,
        roles: &profile.roles,
        claims: &profile.claims,
        limits: issuer.limits.as_ref().unwrap_or(&StrangerLimits::default()),
        address: None,
    })
}

pub(super) fn node_for_visitor(node: &Node, address: Option<IpAddr>) -> Node {
    let anonymous = node.anonymous_access();
    node.for_stranger(Stranger {
        issuer: "",
        name: "",
        roles: if anonymous.role.is_empty() { &[] } else { std::slice::from_ref(&anonymous.role) },
        claims: "",
        limits: anonymous.limits.as_ref().unwrap_or(&StrangerLimits::default()),
        address,
    })
}

//! Derives a user's roles and visible claims from the claims of a verified token.

use serde_json::{Map, Value};

use super::{ClaimCondition, names, trust};
use crate::access::{DEVELOPMENT_ISSUER, Issuer};
use crate::id::ClusterVersion;
use crate::machine::principal::CLAIMS_BYTES_MAX;

/// In a token of the login for development: the names of the claims that the developer has chosen.
pub(crate) const CHOSEN_CLAIMS: &str = "statehouse_claims";

/// The roles of an end user, and the claims that machines see.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserProfile {
    pub roles: Vec<String>,
    /// A JSON object.
    pub claims: String,
    /// For each role whose condition holds only by an untrusted claim: the role, and the reason.
    pub withheld_roles: Vec<(String, String)>,
    /// Whether the user's name lacks the tenant that makes it unique.
    pub has_unnamed_tenant: bool,
}

impl UserProfile {
    /// Applies an issuer's rules. The error is the reason why the token is refused.
    pub(super) fn of(all: &Value, issuer: &Issuer, version: ClusterVersion) -> Result<UserProfile, String> {
        trust::check_session(all)?;
        for requirement in &issuer.rules().requirements {
            let condition = ClaimCondition::parse(requirement)?;
            // The admitted values may be other customers' names.
            if let Some(claim) = condition.failed_claim(all)? {
                return Err(format!(
                    "the token's claim `{claim}` is missing, or has a value that the issuer {} does not \
                     admit: log in with another account",
                    issuer.name
                ));
            }
            condition.check_trust(all, version)?;
        }
        let mut roles = issuer.roles.clone();
        let mut withheld_roles = Vec::new();
        for rule in &issuer.rules().roles {
            let condition = ClaimCondition::parse(&rule.condition)?;
            if condition.failed_claim(all)?.is_none() && !roles.contains(&rule.role) {
                match condition.check_trust(all, version) {
                    Ok(()) => roles.push(rule.role.clone()),
                    Err(why) => withheld_roles.push((rule.role.clone(), why)),
                }
            }
        }
        withheld_roles.retain(|(role, _)| !roles.contains(role));
        let has_unnamed_tenant = names::has_unnamed_tenant(all, issuer);
        Ok(UserProfile { roles, claims: listed(all, issuer)?, withheld_roles, has_unnamed_tenant })
    }
}

/// The value of a claim. Fails if the provider has left it out for its size, as Entra does above 200 groups.
pub(super) fn read<'v>(all: &'v Value, name: &str) -> Result<Option<&'v Value>, String> {
    match find(all, name)? {
        None if all["_claim_names"].get(name).is_some() || name == "groups" && all["hasgroups"] == true => {
            Err(format!(
                "the provider has left the claim `{name}` out of the token, because it is too long: let it \
                 send only the values that are assigned to this application"
            ))
        }
        found => Ok(found),
    }
}

/// Follows a path such as `realm_access.roles`. Names can contain dots themselves, as Auth0's URLs do.
/// Fails if the path leads to different values, because a user may control one of them.
pub(super) fn find<'v>(all: &'v Value, path: &str) -> Result<Option<&'v Value>, String> {
    let (mut found, mut open) = (None, vec![(all, path)]);
    while let Some((object, rest)) = open.pop() {
        if object.get(rest).is_some_and(|value| *found.get_or_insert(value) != value) {
            return Err(format!(
                "the token has two values for the claim `{path}`, nested and under a name with a dot: let \
                 the provider send only one"
            ));
        }
        open.extend(
            rest.match_indices('.').filter_map(|(at, _)| Some((object.get(&rest[..at])?, &rest[at + 1..]))),
        );
    }
    Ok(found)
}

/// The claims that an issuer lists, as a JSON object. Without any issuer, a developer's choice is the list.
/// A machine sees an unverified claim only together with the flag that says so.
fn listed(all: &Value, issuer: &Issuer) -> Result<String, String> {
    let is_free = issuer.name == DEVELOPMENT_ISSUER && !issuer.has_roles();
    let chosen = all[CHOSEN_CLAIMS].as_array().filter(|_| is_free).into_iter().flatten();
    let mut listed = Map::new();
    let names =
        Vec::from_iter(issuer.claims.iter().map(String::as_str).chain(chosen.filter_map(Value::as_str)));
    for &name in &names {
        if trust::unverified_flag(all, name)?.is_none_or(|flag| names.contains(&flag.as_str())) {
            listed.extend(read(all, name)?.map(|value| (name.to_owned(), value.clone())));
        }
    }
    let claims = Value::Object(listed).to_string();
    if claims.len() > CLAIMS_BYTES_MAX {
        return Err(format!(
            "the token's claims for machines have {} bytes, the limit is {CLAIMS_BYTES_MAX}: list fewer \
             with `statehouse issuer set --claim`",
            claims.len()
        ));
    }
    Ok(claims)
}

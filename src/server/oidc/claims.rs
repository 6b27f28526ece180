//! Derives a user's name, roles and visible claims from the claims of a verified token.

use serde_json::{Map, Value};

use super::{ClaimCondition, lacks, quoted};
use crate::access::{DEVELOPMENT_ISSUER, Issuer, NAME_BYTES_MAX, check_name};
use crate::machine::principal::CLAIMS_BYTES_MAX;

/// In a token of the login for development: the names of the claims that the developer has chosen.
pub(crate) const CHOSEN_CLAIMS: &str = "statehouse_claims";

/// The roles of an end user, and the claims that machines see.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserProfile {
    pub roles: Vec<String>,
    /// A JSON object.
    pub claims: String,
}

impl UserProfile {
    /// Applies an issuer's rules. The error is the reason why the token is refused.
    pub(super) fn of(all: &Value, issuer: &Issuer) -> Result<UserProfile, String> {
        for requirement in &issuer.rules().requirements {
            // The admitted values may be other customers' names.
            if let Some(claim) = ClaimCondition::parse(requirement)?.failed_claim(all)? {
                return Err(format!(
                    "the token's claim `{claim}` is missing, or has a value that the issuer {} does not \
                     admit: log in with another account",
                    issuer.name
                ));
            }
        }
        let mut roles = issuer.roles.clone();
        for rule in &issuer.rules().roles {
            let is_met = ClaimCondition::parse(&rule.condition)?.failed_claim(all)?.is_none();
            if is_met && !roles.contains(&rule.role) {
                roles.push(rule.role.clone());
            }
        }
        Ok(UserProfile { roles, claims: listed(all, issuer)? })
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
fn find<'v>(all: &'v Value, path: &str) -> Result<Option<&'v Value>, String> {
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

/// `ISSUER:ID`, or `ISSUER:TENANT/ID`, because an id is unique only within its tenant.
pub(super) fn user_name(all: &Value, issuer: &Issuer) -> Result<String, String> {
    let claim = issuer.user_claim();
    let id = match find(all, claim)? {
        Some(Value::String(id)) if !id.is_empty() => id.clone(),
        Some(Value::Number(id)) if id.is_u64() => id.to_string(),
        _ => return Err(lacks(claim)),
    };
    // Anybody can enter another person's address or number. Cognito and Apple send the flag as a text.
    if find(all, &format!("{claim}_verified"))?.is_some_and(|flag| *flag != true && *flag != "true") {
        return Err(format!("the token's claim `{claim}` is not verified: confirm it, and log in again"));
    }
    let name = match all["tid"].as_str().filter(|_| issuer.has_tenants()) {
        Some(tenant) => format!("{}:{tenant}/{id}", issuer.name),
        None => format!("{}:{id}", issuer.name),
    };
    check_name("user", &name).map_err(|_| {
        format!("the user {} has control characters, or more than {NAME_BYTES_MAX} bytes", quoted(&name))
    })?;
    Ok(name)
}

/// The claims that an issuer lists, as a JSON object. Without any issuer, a developer's choice is the list.
fn listed(all: &Value, issuer: &Issuer) -> Result<String, String> {
    let is_free = issuer.name == DEVELOPMENT_ISSUER && !issuer.has_roles();
    let chosen = all[CHOSEN_CLAIMS].as_array().filter(|_| is_free).into_iter().flatten();
    let mut listed = Map::new();
    for name in issuer.claims.iter().map(String::as_str).chain(chosen.filter_map(Value::as_str)) {
        listed.extend(read(all, name)?.map(|value| (name.to_owned(), value.clone())));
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

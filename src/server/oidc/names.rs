//! Derives a user's name from the claims of a verified token.
//!
//! Promises: users of two tenants share a name only if the issuer lists those tenants as exceptions; a name
//! changes only with the issuer's settings.

use serde_json::Value;

use super::claims::find;
use super::{ClaimCondition, lacks, quoted, trust};
use crate::access::{DEVELOPMENT_ISSUER, Issuer, NAME_BYTES_MAX, check_name};

/// All tenants of a Firebase project have the same URL and audience. The project's own users lack this claim.
const FIREBASE_TENANT: &str = "firebase.tenant";

/// An issuer's user claim: `ID`, `ID per TENANT`, or `ID per TENANT except A,B`.
pub(super) struct UserClaim<'t> {
    id: &'t str,
    tenant: Option<&'t str>,
    /// The tenants whose users are named by their ids alone. `*` stands for all.
    exceptions: Vec<&'t str>,
}

impl<'t> UserClaim<'t> {
    pub fn parse(text: &'t str) -> Result<UserClaim<'t>, String> {
        let Some((id, rest)) = text.split_once(" per ") else {
            return Ok(UserClaim { id: text, tenant: None, exceptions: Vec::new() });
        };
        let (tenant, exceptions) = match rest.split_once(" except ") {
            Some((tenant, list)) => (tenant, Vec::from_iter(list.split(','))),
            None => (rest, Vec::new()),
        };
        if [id, tenant].iter().chain(&exceptions).any(|word| word.is_empty() || word.contains(' ')) {
            return Err(format!(
                "cannot read the user claim {}: write `CLAIM per CLAIM` or `CLAIM per CLAIM except \
                 TENANT,...`",
                quoted(text)
            ));
        }
        Ok(UserClaim { id, tenant: Some(tenant), exceptions })
    }

    /// The names of the claims that it reads.
    pub fn claims(&self) -> impl Iterator<Item = &'t str> + use<'t> {
        std::iter::once(self.id).chain(self.tenant)
    }

    /// `ID` or `TENANT/ID`.
    fn read(&self, all: &Value) -> Result<String, String> {
        let id = read_id(all, self.id)?;
        let Some(claim) = self.tenant else { return Ok(id) };
        let tenant = match find(all, claim)? {
            None if claim == FIREBASE_TENANT => None,
            _ => Some(read_id(all, claim)?),
        };
        // The first slash of a name must be the one behind its tenant.
        match tenant.filter(|tenant| !self.exceptions.iter().any(|it| *it == tenant || *it == "*")) {
            Some(tenant) => check_no_slash(claim, &tenant).map(|()| format!("{tenant}/{id}")),
            None => check_no_slash(self.id, &id).map(|()| id),
        }
    }
}

fn read_id(all: &Value, claim: &str) -> Result<String, String> {
    trust::check_author(claim)?;
    let id = match find(all, claim)? {
        Some(Value::String(id)) if !id.is_empty() => id.clone(),
        Some(Value::Number(id)) if id.is_u64() => id.to_string(),
        _ => return Err(lacks(claim)),
    };
    // Anybody can enter another person's address or number.
    match trust::unverified_flag_of_value(all, claim)? {
        Some(flag) => Err(trust::unverified(claim, &flag)),
        None => Ok(id),
    }
}

fn check_no_slash(claim: &str, value: &str) -> Result<(), String> {
    if value.contains('/') {
        return Err(format!(
            "the token's claim `{claim}` is {}, whose slash could make it a user of another tenant: log in \
             with another account",
            quoted(value)
        ));
    }
    Ok(())
}

/// `ISSUER:ID`, or `ISSUER:TENANT/ID`, because an id is unique only within its tenant.
pub(super) fn user_name(all: &Value, issuer: &Issuer) -> Result<String, String> {
    let id = UserClaim::parse(issuer.user_claim())?.read(all)?;
    let name = match all["tid"].as_str().filter(|_| issuer.has_tenants()) {
        Some(tenant) => format!("{}:{tenant}/{id}", issuer.name),
        None => format!("{}:{id}", issuer.name),
    };
    check_name("user", &name).map_err(|_| {
        format!("the user {} has control characters, or more than {NAME_BYTES_MAX} bytes", quoted(&name))
    })?;
    Ok(name)
}

fn tenant_claim(issuer: &Issuer) -> Option<&str> {
    UserClaim::parse(issuer.user_claim()).ok()?.tenant
}

/// The tenant of Firebase to which an issuer's requirements confine it.
fn only_tenant(issuer: &Issuer) -> Option<String> {
    let mut conditions = issuer.rules().requirements.iter().flat_map(|text| ClaimCondition::parse(text));
    conditions.find_map(|condition| condition.only_value(FIREBASE_TENANT).map(str::to_owned))
}

/// Whether a token is from a tenant of Firebase, whose users the issuer would confuse with those of others.
pub(super) fn has_unnamed_tenant(all: &Value, issuer: &Issuer) -> bool {
    !all["firebase"]["tenant"].is_null()
        && issuer.name != DEVELOPMENT_ISSUER
        && tenant_claim(issuer) != Some(FIREBASE_TENANT)
        && only_tenant(issuer).is_none()
}

/// The refusal of a token that [has an unnamed tenant](has_unnamed_tenant).
pub(super) fn unnamed_tenant(issuer: &Issuer) -> String {
    format!(
        "the token has the claim `{FIREBASE_TENANT}`, and equal ids in two tenants would be one user: give \
         the issuer {} the user claim `sub per {FIREBASE_TENANT}`, or let it require \
         `{FIREBASE_TENANT}=TENANT`",
        issuer.name
    )
}

/// Checks that the names of users do not pass from one tenant of Firebase to another.
pub(crate) fn check_tenant_of(issuer: &Issuer, former: &Issuer) -> Result<(), String> {
    if tenant_claim(issuer) == Some(FIREBASE_TENANT) || only_tenant(issuer) == only_tenant(former) {
        return Ok(());
    }
    Err(format!(
        "with another requirement on `{FIREBASE_TENANT}`, other people could become the users `{}:ID`, and \
         get their data. Choose another name for the issuer or, if each ID still means the same person, give \
         --same-users",
        issuer.name
    ))
}

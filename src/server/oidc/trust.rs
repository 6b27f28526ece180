//! Knows the marks by which providers say that a session or a claim must give no right.
//!
//! Promises: a mark counts for every issuer, because a provider's address does not tell its software.

use serde_json::Value;

use super::claims::find;
use super::names::UserClaim;
use super::{ClaimCondition, quoted};
use crate::access::Issuer;

/// The objects that Supabase, Auth0 and Clerk set aside for the user's own data.
const USER_WRITTEN: [&str; 3] = ["user_metadata", "unsafe_metadata", "unsafeMetadata"];
/// The standard claims that most providers let users edit.
const PROFILE_CLAIMS: [&str; 13] = [
    "address",
    "birthdate",
    "family_name",
    "gender",
    "given_name",
    "locale",
    "middle_name",
    "name",
    "nickname",
    "picture",
    "preferred_username",
    "website",
    "zoneinfo",
];
/// Entra's flag for `email`: whether the owner of the domain is verified.
const ENTRA_EMAIL_FLAG: &str = "xms_edov";

/// Refuses a session that Clerk holds back until its user has, for example, replaced a leaked password.
pub(super) fn check_session(all: &Value) -> Result<(), String> {
    if all["sts"] == "pending" {
        return Err("the token's claim `sts` says that the session is pending: finish the login at the \
            provider, and send a new token"
            .into());
    }
    Ok(())
}

/// The flag by which a token marks a claim as unverified, if it does.
pub(super) fn unverified_flag(all: &Value, claim: &str) -> Result<Option<String>, String> {
    // The second is Better Auth's spelling.
    let mut flags = vec![format!("{claim}_verified"), format!("{claim}Verified")];
    // The flags of the address also cover its copies, such as `https://example.com/email`.
    if claim.rsplit(['.', '/', ':']).next() == Some("email") {
        flags.extend(["email_verified", "emailVerified", ENTRA_EMAIL_FLAG].map(str::to_owned));
    }
    for flag in flags {
        // Some providers, such as Cognito, send a text or a number.
        let is_set = |value: &Value| *value == true || *value == "true" || *value == 1 || *value == "1";
        if find(all, &flag)?.is_some_and(|value| !is_set(value)) {
            return Ok(Some(flag));
        }
    }
    Ok(None)
}

/// Like [`unverified_flag`], but also for a claim that repeats an unverified address under another name,
/// such as `preferred_username`.
pub(super) fn unverified_flag_of_value(all: &Value, claim: &str) -> Result<Option<String>, String> {
    if let Some(flag) = unverified_flag(all, claim)? {
        return Ok(Some(flag));
    }
    let (Some(address), Some(value)) = (all["email"].as_str(), find(all, claim)?) else { return Ok(None) };
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let is_copy = items.iter().filter_map(Value::as_str).any(|item| item.eq_ignore_ascii_case(address));
    // The provider assigns the subject.
    if is_copy && claim != "sub" { unverified_flag(all, "email") } else { Ok(None) }
}

/// The reason why a claim with this flag gives no right.
pub(super) fn unverified(claim: &str, flag: &str) -> String {
    format!("the token's claim `{claim}` is not verified, as `{flag}` says: confirm it, and log in again")
}

/// Refuses a claim that users write themselves. Auth0 puts a URL in front of its name.
pub(super) fn check_author(claim: &str) -> Result<(), String> {
    if claim.split(['.', '/']).any(|part| USER_WRITTEN.contains(&part)) {
        return Err(format!(
            "users write the claim `{claim}` themselves, so it gives no right: let the issuer use a claim \
             that only administrators set, such as one in `app_metadata` or `public_metadata`"
        ));
    }
    Ok(())
}

/// Checks the claims by which an issuer identifies users and gives rights. Fails if users write one of them,
/// and returns a warning for each that users may write, depending on the provider's settings.
pub fn check_deciding_claims(issuer: &Issuer) -> Result<Vec<String>, String> {
    let rules = issuer.rules();
    let mut claims = Vec::from_iter(UserClaim::parse(issuer.user_claim())?.claims());
    for condition in rules.requirements.iter().chain(rules.roles.iter().map(|it| &it.condition)) {
        let condition = ClaimCondition::parse(condition)?;
        condition.check_brackets()?;
        claims.extend(condition.claims());
    }
    claims.sort_unstable();
    claims.dedup();
    claims.iter().try_for_each(|claim| check_author(claim))?;
    let risk = |claim: &str| match claim {
        _ if PROFILE_CLAIMS.contains(&claim) => Some("most providers let users edit it"),
        _ if claim.starts_with("custom:") => {
            Some("Cognito lets users write it, unless no app client has the permission")
        }
        "email" if claims.contains(&ENTRA_EMAIL_FLAG) => None,
        "email" | "unique_name" | "upn" if issuer.has_tenants() => {
            Some("the administrator of any tenant can choose it")
        }
        _ => None,
    };
    let warning = |claim: &str, risk: &str| {
        format!(
            "the issuer {} relies on the claim `{claim}`, but {risk}: prefer an id, a group or a role",
            quoted(&issuer.name)
        )
    };
    Ok(claims.iter().filter_map(|claim| Some(warning(claim, risk(claim)?))).collect())
}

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
/// In a test of a flag, this value stands for a token without the flag.
pub(super) const MISSING: &str = "missing";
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

/// Whether a claim is `email`, or a copy such as `https://example.com/email`.
pub(super) fn is_address(claim: &str) -> bool {
    claim.rsplit(['.', '/', ':']).next() == Some("email")
}

/// The flags by which providers say whether a claim is verified. The first is the standard's.
pub(super) fn flags_of(claim: &str) -> Vec<String> {
    // The second is Better Auth's spelling.
    let mut flags = vec![format!("{claim}_verified"), format!("{claim}Verified")];
    if is_address(claim) {
        flags.splice(..0, ["email_verified", "emailVerified", ENTRA_EMAIL_FLAG].map(str::to_owned));
    }
    flags
}

/// Whether a claim is the flag of another.
pub(super) fn is_flag(claim: &str) -> bool {
    claim.ends_with("_verified") || claim.ends_with("Verified") || claim == ENTRA_EMAIL_FLAG
}

/// The flag by which a token marks a claim as unverified, if it does.
pub(super) fn unverified_flag(all: &Value, claim: &str) -> Result<Option<String>, String> {
    for flag in flags_of(claim) {
        // Some providers, such as Cognito, send a text or a number.
        let is_set = |value: &Value| *value == true || *value == "true" || *value == 1 || *value == "1";
        if find(all, &flag)?.is_some_and(|value| !is_set(value)) {
            return Ok(Some(flag));
        }
    }
    Ok(None)
}

/// The remedy for a rule on a claim that no flag vouches for.
pub(super) fn acceptance(claim: &str) -> String {
    format!("add ` and {}=true,{MISSING}` to the condition", flags_of(claim)[0])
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

/// Why users may be able to choose a claim's value, depending on the provider's settings.
fn risk_of(claim: &str, issuer: &Issuer) -> Option<&'static str> {
    match claim {
        _ if PROFILE_CLAIMS.contains(&claim) => Some("most providers let users edit it"),
        _ if claim.starts_with("custom:") => {
            Some("Cognito lets users write it, unless no app client has the permission")
        }
        "email" | "unique_name" | "upn" if issuer.has_tenants() => {
            Some("the administrator of any tenant can choose it")
        }
        _ => None,
    }
}

/// The issuer's requirements, and the conditions of its roles.
fn conditions_of(issuer: &Issuer) -> Result<Vec<ClaimCondition<'_>>, String> {
    let rules = issuer.rules();
    let texts = rules.requirements.iter().chain(rules.roles.iter().map(|it| &it.condition));
    texts.map(|text| ClaimCondition::parse(text)).collect()
}

/// Checks the claims by which an issuer gives rights and identifies users. Fails if users may write one that
/// gives a right. For one that identifies them it returns a warning, because another claim would rename them
/// all.
pub fn check_deciding_claims(issuer: &Issuer) -> Result<Vec<String>, String> {
    let conditions = conditions_of(issuer)?;
    let names_flag = |claim: &str| conditions.iter().any(|condition| condition.names_flag_of(claim));
    for condition in &conditions {
        condition.check_brackets()?;
        for claim in condition.claims() {
            check_author(claim)?;
            if let Some(risk) = risk_of(claim, issuer).filter(|_| !names_flag(claim)) {
                return Err(format!(
                    "a rule relies on the claim `{claim}`, but {risk}: use an id, a group or a role. If only \
                     administrators set it at your provider, {}",
                    acceptance(claim)
                ));
            }
        }
    }

    let mut warnings = Vec::new();
    for claim in UserClaim::parse(issuer.user_claim())?.claims() {
        check_author(claim)?;
        warnings.extend(risk_of(claim, issuer).filter(|_| !names_flag(claim)).map(|risk| {
            format!(
                "the issuer {} relies on the claim `{claim}`, but {risk}: prefer an id",
                quoted(&issuer.name)
            )
        }));
    }
    Ok(warnings)
}

/// Whether an issuer has a rule on an address that holds only for tokens with a flag, and does not say so.
pub(crate) fn expects_address_flag(issuer: &Issuer) -> bool {
    let expects = |condition: &ClaimCondition| {
        condition.claims().any(|claim| is_address(claim) && !condition.names_flag_of(claim))
    };
    conditions_of(issuer).is_ok_and(|conditions| conditions.iter().any(expects))
}

//! Invents users whom an issuer would admit, for simulations.

use serde_json::{Map, Value};

use super::ClaimCondition;
use super::claims::UserProfile;
use super::condition::separator;
use crate::access::Issuer;
use crate::id::ClusterVersion;

/// The claims that providers send as lists end so.
const LIST_CLAIMS: [&str; 4] = ["amr", "groups", "permissions", "roles"];

/// An end user's roles, and the claims that machines see.
pub struct SampleUser {
    pub roles: Vec<String>,
    pub claims: Value,
}

impl SampleUser {
    /// A user who meets the issuer's requirements and a further condition. The `usual` claims give way to the
    /// requirements, and those to the `given` claims. Users with other numbers get other values.
    pub fn new(
        issuer: &Issuer,
        condition: Option<&str>,
        usual: Map<String, Value>,
        given: Map<String, Value>,
        number: usize,
    ) -> Result<SampleUser, String> {
        let (mut all, requirements) = (Value::Object(usual), &issuer.rules().requirements);
        requirements.iter().try_for_each(|requirement| meet(&mut all, requirement, number))?;
        given.into_iter().for_each(|(name, value)| all[name] = value);
        condition.map_or(Ok(()), |condition| meet(&mut all, condition, number))?;
        for text in requirements.iter().map(String::as_str).chain(condition) {
            if let Some(claim) = ClaimCondition::parse(text)?.failed_claim(&all)? {
                return Err(format!("the claim `{claim}` does not meet `{text}`"));
            }
        }
        if all.get("email").is_some() && all.get("email_verified").is_none() {
            all["email_verified"] = true.into();
        }
        let UserProfile { roles, claims, .. } = UserProfile::of(&all, issuer, ClusterVersion::NEWEST)?;
        Ok(SampleUser { roles, claims: serde_json::from_str(&claims).map_err(|why| why.to_string())? })
    }
}

/// Changes the claims that fail a condition.
fn meet(all: &mut Value, condition: &str, number: usize) -> Result<(), String> {
    for (claim, text) in ClaimCondition::parse(condition)?.samples(all, number) {
        match (&mut all[claim], separator(claim)) {
            (Value::Array(items), _) => items.push(text.into()),
            (Value::String(list), Some(separator)) => *list += &format!("{separator}{text}"),
            (value, _) if LIST_CLAIMS.iter().any(|end| claim.ends_with(end)) => *value = vec![text].into(),
            (value, _) => *value = text.parse().map_or_else(|_| Value::from(text.as_str()), Value::Bool),
        }
    }
    Ok(())
}

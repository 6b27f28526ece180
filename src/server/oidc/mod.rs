//! OpenID Connect: finds the keys of providers, and verifies their tokens.
//!
//! Promises: the key decides the algorithm; no address or key in a token is ever used.
//!
//! # Layout
//! - `discovery`: fetches a provider's keys; `keys`: reads key sets
//! - `token`: verifies tokens; `cache`: remembers the verified ones
//! - `parties`: chooses a token's issuer; `names`: derives its user's name; `claims`: the user's roles
//! - `condition`: tests claims; `trust`: knows the claims that give no right
//! - `sample`: invents users for simulations

mod cache;
mod claims;
mod condition;
mod discovery;
mod keys;
mod names;
mod parties;
mod sample;
#[cfg(test)]
mod tests;
mod token;
mod trust;

pub(crate) use self::cache::TokenCache;
pub(crate) use self::claims::CHOSEN_CLAIMS;
pub use self::condition::ClaimCondition;
pub(crate) use self::discovery::Discovery;
pub use self::keys::parse_key_set;
pub(crate) use self::names::check_tenant_of;
pub use self::sample::SampleUser;
pub use self::token::EndUser;
pub(crate) use self::token::{UnverifiedToken, is_foreign};
pub use self::trust::check_deciding_claims;
pub(crate) use self::trust::expects_address_flag;
use crate::access::{DEVELOPMENT_ISSUER, Issuer, StrangerLimits};
use crate::machine::environment;

/// Maximum length of an issuer's name.
const NAME_BYTES_MAX: usize = 32;
/// Maximum length of an issuer's URL.
const URL_BYTES_MAX: usize = 1_024;
/// Maximum number of an issuer's audiences, of its roles, and of its claims.
const ITEMS_MAX: usize = 16;
/// Maximum length of each of those, and of a key's id.
const ITEM_BYTES_MAX: usize = 255;
/// Maximum number of an issuer's conditions, and their length together.
const CONDITIONS_MAX: usize = 64;
const CONDITIONS_BYTES_MAX: usize = 32 << 10;
/// Maximum length of a value from a token or a provider in a message.
const QUOTED_BYTES_MAX: usize = 200;

/// Checks the settings of an issuer, without a request to its provider. The error names the mistake.
pub fn check_issuer(issuer: &Issuer) -> Result<(), String> {
    check_name(&issuer.name)?;
    check_text("URL", &issuer.url, URL_BYTES_MAX)?;
    if issuer.written_audiences().is_empty() {
        return Err("an issuer needs at least one audience, or `none` for tokens without any".into());
    }
    if !issuer.has_roles() {
        return Err("an issuer needs at least one role".into());
    }
    check_rules(issuer)?;
    check_list("audience", &issuer.audiences)?;
    check_list("role", &issuer.roles)?;
    check_list("claim", &issuer.claims)?;
    check_limits(issuer.limits.as_ref(), false)?;
    match (issuer.has_fixed_keys, issuer.authorities.is_empty()) {
        (true, true) => keys::check(&issuer.keys),
        (true, false) => Err("an issuer with fixed keys is never contacted: leave out its CA file".into()),
        (false, _) => discovery::check(issuer),
    }
}

fn check_rules(issuer: &Issuer) -> Result<(), String> {
    let rules = issuer.rules();
    check_text("user claim", issuer.user_claim(), ITEM_BYTES_MAX)?;
    names::UserClaim::parse(issuer.user_claim())?;
    if !rules.keys_url.is_empty() {
        check_text("URL of the keys", &rules.keys_url, URL_BYTES_MAX)?;
        if issuer.has_fixed_keys {
            return Err("give either the keys or their URL".into());
        }
    }
    rules.roles.iter().try_for_each(|it| check_text("role", &it.role, ITEM_BYTES_MAX))?;
    let conditions =
        Vec::from_iter(rules.requirements.iter().chain(rules.roles.iter().map(|it| &it.condition)));
    let (count, bytes) = (conditions.len(), conditions.iter().map(|it| it.len()).sum::<usize>());
    if count > CONDITIONS_MAX || bytes > CONDITIONS_BYTES_MAX {
        return Err(format!(
            "the issuer has {count} conditions of {bytes} bytes, the limits are {CONDITIONS_MAX} and \
             {CONDITIONS_BYTES_MAX}: show the claim to the machine, and check it there"
        ));
    }
    for condition in conditions {
        check_text("condition", condition, CONDITIONS_BYTES_MAX)?;
        ClaimCondition::parse(condition)?;
    }
    Ok(())
}

/// Checks the names and values of limits.
pub(crate) fn check_limits(limits: Option<&StrangerLimits>, is_anonymous: bool) -> Result<(), String> {
    let mut changed = limits.into_iter().flat_map(|limits| &limits.changed);
    changed.try_for_each(|(name, value)| StrangerLimits::default().set(name, Some(*value), is_anonymous))
}

/// Checks the form of an issuer's name.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let (name, suffix) = environment::split(name);
    suffix.map_or(Ok(()), environment::check_name)?;
    if name == "machine" || name == DEVELOPMENT_ISSUER {
        return Err(format!(
            "the names of users that begin with `{name}:` are reserved: give the issuer another name"
        ));
    }
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "{} cannot name an issuer: use 1 to {NAME_BYTES_MAX} of a-z, 0-9, '-', '_' and '.'",
        quoted(name)
    ))
}

/// Checks an issuer's audiences, roles or claims.
pub(crate) fn check_list(subject: &str, list: &[String]) -> Result<(), String> {
    if list.len() > ITEMS_MAX {
        return Err(format!("the issuer has {} {subject}s, the limit is {ITEMS_MAX}", list.len()));
    }
    list.iter().try_for_each(|item| check_text(subject, item, ITEM_BYTES_MAX))
}

fn check_text(subject: &str, text: &str, bytes_max: usize) -> Result<(), String> {
    if (1..=bytes_max).contains(&text.len()) && text.trim() == text && !text.contains(char::is_control) {
        return Ok(());
    }
    Err(format!(
        "the {subject} {} must have 1 to {bytes_max} bytes, no control characters, and no spaces at its ends",
        quoted(text)
    ))
}

fn lacks(claim: &str) -> String {
    format!("the token has no valid claim `{claim}`")
}

/// Shortens and escapes text from outside for a message.
fn quoted(text: &str) -> String {
    let rest = if text.len() > QUOTED_BYTES_MAX { "..." } else { "" };
    format!("{:?}{rest}", &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)])
}

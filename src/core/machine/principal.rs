//! The caller of an operation or a query: its kind, name, roles and claims.
//!
//! Stored logs have no separate field for this. So the text of a user, there and wherever a query takes
//! one, is either a plain name or, from cluster version 9 on, a packed principal: [`MARK`], a letter for the
//! kind, and then the name, the roles and the claims, separated by control characters. Names have none.
//!
//! A leader may learn of the cluster's version after the node that packed a principal, so the text is read in
//! the same way in batches of all versions.

/// The first character of a packed principal.
pub const MARK: char = '\u{2}';
/// The most bytes of a caller's claims, as JSON.
pub const CLAIMS_BYTES_MAX: usize = 12 << 10;

const FIELD_END: char = '\u{1f}';
const ROLE_END: char = '\u{1e}';
const NO_CLAIMS: &str = "{}";

/// The kinds of caller. End users and anonymous callers are *strangers*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CallerKind {
    /// A user of the cluster, a machine, the host, or any client of a cluster without users.
    Trusted = b't',
    /// The subject of an issuer's token.
    EndUser = b'e',
    /// A client without a token, which has the role for such callers.
    Anonymous = b'a',
}

impl CallerKind {
    /// The part of a machine's limit that one caller may use. All anonymous callers count as one.
    pub fn share(self, limit: u64) -> u64 {
        match self {
            CallerKind::Trusted => limit,
            CallerKind::EndUser => limit.div_ceil(100),
            CallerKind::Anonymous => limit.div_ceil(10),
        }
    }
}

/// The parts of the text of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Principal<'a> {
    pub kind: CallerKind,
    /// Empty if there is no user.
    pub name: &'a str,
    /// The owner of the caller's leases, rows and outbox entries: the name and, for a stranger, the kind.
    pub payer: &'a str,
    /// The roles and the claims.
    profile: &'a str,
}

impl<'a> Principal<'a> {
    #[inline]
    pub fn of(user: &'a str) -> Principal<'a> {
        let kind = match user.strip_prefix(MARK).and_then(|rest| rest.bytes().next()) {
            Some(b't') => CallerKind::Trusted,
            Some(b'e') => CallerKind::EndUser,
            Some(b'a') => CallerKind::Anonymous,
            _ => return Principal { kind: CallerKind::Trusted, name: user, payer: user, profile: "" },
        };
        let (marked, profile) = user.split_once(FIELD_END).unwrap_or((user, ""));
        let name = &marked[2..];
        Principal { kind, name, payer: if kind == CallerKind::Trusted { name } else { marked }, profile }
    }

    pub fn is_stranger(&self) -> bool {
        self.kind != CallerKind::Trusted
    }

    /// The name of an end user's issuer; empty for all other callers.
    pub fn issuer(&self) -> &'a str {
        self.name.split(':').next().filter(|_| self.kind == CallerKind::EndUser).unwrap_or_default()
    }

    /// The owner of the caller's sessions and idempotency keys. Anonymous callers must not have the empty
    /// name, with which the clients of a cluster without users may use any session.
    pub fn account(&self) -> &'a str {
        if self.kind == CallerKind::Anonymous { self.payer } else { self.name }
    }

    /// The names of the roles, sorted.
    pub fn roles(&self) -> Vec<String> {
        let roles = self.profile.split(FIELD_END).next().unwrap_or_default();
        let mut roles = Vec::from_iter(roles.split_terminator(ROLE_END).map(str::to_owned));
        roles.sort_unstable();
        roles.dedup();
        roles
    }

    /// The claims, as a JSON object.
    pub fn claims(&self) -> &'a str {
        self.profile.split_once(FIELD_END).map_or(NO_CLAIMS, |(_, claims)| claims)
    }
}

/// The text of a user. `claims` is a JSON object, or empty. Names must have no control characters.
pub fn pack(kind: CallerKind, name: &str, roles: &[impl AsRef<str>], claims: &str) -> String {
    let has_claims = !matches!(claims, "" | NO_CLAIMS);
    if kind == CallerKind::Trusted && roles.is_empty() && !has_claims {
        return name.to_owned();
    }
    let role_bytes: usize = roles.iter().map(|role| role.as_ref().len() + 1).sum();
    let mut user = String::with_capacity(4 + name.len() + role_bytes + claims.len());
    user.extend([MARK, char::from(kind as u8)]);
    user.push_str(name);
    user.push(FIELD_END);
    for role in roles {
        user.push_str(role.as_ref());
        user.push(ROLE_END);
    }
    if has_claims {
        user.push(FIELD_END);
        user.push_str(claims);
    }
    user
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_principal_has_its_parts_and_its_payer_has_no_profile() {
        let user = pack(CallerKind::EndUser, "shop:a:é", &["b, c", "a", "a"], r#"{"x":1}"#);
        let principal = Principal::of(&user);
        assert_eq!((principal.account(), principal.issuer()), ("shop:a:é", "shop"));
        assert_eq!(principal.roles(), ["a", "b, c"]);
        assert_eq!(principal.claims(), r#"{"x":1}"#);
        assert_eq!(Principal::of(principal.payer), Principal { profile: "", ..principal });
    }

    #[test]
    fn any_other_text_is_a_plain_name() {
        for name in ["", "ann", "shop:ann", "\u{2}", "\u{2}é", "ann\u{1f}root\u{1e}"] {
            let principal = Principal::of(name);
            assert_eq!(
                (principal.kind, principal.name, principal.claims()),
                (CallerKind::Trusted, name, "{}")
            );
            assert!(principal.roles().is_empty() && principal.issuer().is_empty());
        }
    }
}

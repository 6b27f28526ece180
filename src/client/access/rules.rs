//! All users and roles of a cluster, and the decisions by them.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use super::keys::Keys;
use super::record::{Membership, Right, RoleGrant, RoleRecord, RulesChange, Settings, UserRecord};
use super::token::{Claims, SECRET_BYTES};
use super::{ALL_FUNCTIONS, CALL, ROOT};
use crate::machine::environment;

/// The users and roles of a cluster. Copies share the records.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules {
    /// Whether requests are checked, and the revision of the rules.
    pub settings: Settings,
    /// By name.
    pub users: BTreeMap<String, Arc<UserRecord>>,
    /// By name.
    pub roles: BTreeMap<String, Arc<RoleRecord>>,
}

/// The user that a client has proved to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserIdentity {
    /// The user's name.
    pub user: Arc<str>,
    /// The revision of the rules at which a token was issued. `None` for a certificate.
    pub token_revision: Option<u64>,
}

impl UserIdentity {
    /// Fails if the user's token, which expires at `expires_ms`, has expired at `now_ms`.
    pub fn check_expiry(&self, expires_ms: u64, now_ms: u64) -> Result<(), String> {
        match expires_ms <= now_ms {
            true => Err(format!("the token of {:?} has expired: log in again", self.user)),
            false => Ok(()),
        }
    }
}

/// A user, with the rules that apply.
#[derive(Clone, Copy)]
pub struct User<'r> {
    rules: &'r Rules,
    record: &'r UserRecord,
    roles: &'r [String],
    /// The environment outside which it has no rights.
    environment: Option<&'r str>,
}

impl Rules {
    /// The user of an identity.
    ///
    /// # Errors
    /// There is no such user any more, or the user's tokens were revoked.
    pub fn user(&self, identity: &UserIdentity) -> Result<User<'_>, String> {
        let name = &*identity.user;
        let record = self.users.get(name).ok_or_else(|| format!("there is no user {name:?}"))?;
        if identity.token_revision.is_some_and(|revision| revision < record.tokens_since) {
            return Err(format!("the tokens of {name:?} were revoked: log in again"));
        }
        Ok(User { rules: self, record, roles: &record.roles, environment: None })
    }

    /// A user with these roles and an empty record: an end user, or a caller without a token. One that
    /// belongs to an environment has no rights outside it, whatever the roles grant.
    pub fn holder_of<'r>(&'r self, roles: &'r [String], environment: Option<&'r str>) -> User<'r> {
        static EMPTY: LazyLock<UserRecord> = LazyLock::new(UserRecord::default);
        User { rules: self, record: &EMPTY, roles, environment }
    }

    /// Issues a token for an existing user.
    ///
    /// # Errors
    /// The rules were never enabled, so there is nothing to sign with.
    pub fn issue_token(&self, user: &str, expires_ms: u64, cluster: u64) -> Result<String, String> {
        let claims = Claims { user: user.to_owned(), revision: self.settings.revision, expires_ms, cluster };
        Ok(claims.sign(self.secret()?))
    }

    /// Checks a token of the cluster `cluster` at the time `now_ms`.
    ///
    /// # Errors
    /// The reason why it is not valid.
    pub fn check_token(&self, token: &str, now_ms: u64, cluster: u64) -> Result<UserIdentity, String> {
        self.check_token_with_expiry(token, now_ms, cluster).map(|(identity, _)| identity)
    }

    /// Like [`check_token`](Rules::check_token), and also returns when the token expires.
    pub fn check_token_with_expiry(
        &self,
        token: &str,
        now_ms: u64,
        cluster: u64,
    ) -> Result<(UserIdentity, u64), String> {
        let Claims { user, revision, expires_ms, .. } = Claims::verify(token, self.secret()?, cluster)?;
        let identity = UserIdentity { user: user.into(), token_revision: Some(revision) };
        identity.check_expiry(expires_ms, now_ms)?;
        Ok((identity, expires_ms))
    }

    /// The user whom `change` takes from the administrators, if all that remain lack a password.
    pub fn last_administrator_with_password<'c>(&self, change: &'c RulesChange) -> Option<&'c str> {
        let name = match change {
            RulesChange::RemoveUser(user) => user,
            RulesChange::RevokeRole(Membership { user, role }) if role == ROOT => user,
            _ => return None,
        };
        let users = self.users.values().map(|record| User {
            rules: self,
            record,
            roles: &record.roles,
            environment: None,
        });
        let (leaving, remaining): (Vec<User<'_>>, Vec<User<'_>>) =
            users.filter(|user| user.is_administrator()).partition(|user| user.record.name == *name);
        let has_password = |users: &[User<'_>]| users.iter().any(|user| !user.record.password.is_empty());
        // The catalog itself refuses to remove the very last one.
        (has_password(&leaving) && !remaining.is_empty() && !has_password(&remaining)).then_some(name)
    }

    fn secret(&self) -> Result<&[u8; SECRET_BYTES], String> {
        let none = |_| "there are no tokens: users are not enabled in this cluster".to_owned();
        self.settings.secret.as_slice().try_into().map_err(none)
    }
}

impl<'r> User<'r> {
    /// The user's record.
    pub fn record(self) -> &'r UserRecord {
        self.record
    }

    fn grants(self) -> impl Iterator<Item = &'r RoleGrant> + Clone {
        let roles = self.roles.iter().filter_map(|role| self.rules.roles.get(role));
        roles.flat_map(|role| &role.grants).filter(move |grant| {
            self.environment.is_none()
                || grant.right == Right::Upload as i32
                || environment::of(&grant.machine) == self.environment
        })
    }

    /// Whether the user may do everything.
    pub fn is_administrator(self) -> bool {
        self.environment.is_none() && self.roles.iter().any(|role| role == ROOT)
            || self.grants().any(|grant| grant.right == Right::Administer as i32)
    }

    /// Whether the user has a right on a machine; for a right on keys, on any of its keys. The machine does
    /// not matter for rights of the cluster.
    pub fn has(self, right: Right, machine: &str) -> bool {
        let grants = |grant: &RoleGrant| {
            grant.right == right as i32 && (right.is_of_cluster() || grant.is_on(machine))
        };
        self.is_administrator() || self.grants().any(grants)
    }

    /// Whether the user may read or write all of `keys` of a machine of `builtin:kv`.
    pub fn reaches(self, right: Right, machine: &str, keys: Keys<'_>) -> bool {
        // A command can read, too.
        let whole: &[Right] = match right {
            Right::Read => &[Right::Query, Right::Command],
            Right::Write => &[Right::Command],
            _ => return false,
        };
        let granted = self.grants().filter(|grant| grant.is_on(machine)).filter_map(|grant| {
            if whole.iter().any(|whole| grant.right == *whole as i32) {
                Some(Keys::ALL)
            } else {
                (grant.right == right as i32).then(|| grant.keys())
            }
        });
        self.is_administrator() || keys.are_within(granted)
    }

    /// Whether the right `call` allows the user a function of a machine.
    #[doc(hidden)]
    pub fn may_call(self, machine: &str, function: &str) -> bool {
        let mut granted = self.grants().filter(|grant| grant.is_on(machine)).filter_map(RoleGrant::function);
        granted.any(|granted| granted == function || granted == ALL_FUNCTIONS)
    }

    /// Whether the user has the right `call` for any function of a machine.
    #[doc(hidden)]
    pub fn has_calls(self, machine: &str) -> bool {
        self.grants().any(|grant| grant.right == CALL && grant.is_on(machine))
    }

    /// Whether the user has the right `call`, and no other.
    #[doc(hidden)]
    pub fn has_only_calls(self) -> bool {
        !self.is_administrator() && self.grants().map(|grant| grant.right == CALL).min() == Some(true)
    }

    /// Whether the user has any right on a machine, other than `call`.
    pub fn knows(self, machine: &str) -> bool {
        self.is_administrator()
            || self.has(Right::Monitor, "")
            || self.grants().any(|grant| grant.right != CALL && grant.is_on(machine))
    }
}

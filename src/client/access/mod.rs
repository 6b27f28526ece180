//! Users, roles and tokens: who may do what in a cluster.
//!
//! The catalog keeps the records, so the log orders their changes, and each node has them in memory. This
//! module decides by them; it is pure, apart from the random salts of passwords.
//!
//! Promises: what no role of a user grants is denied; a range of keys is allowed only if grants cover all of
//! it; a token is valid until it expires, or until its user's tokens are revoked.
//!
//! # Layout
//! - `record`: the stored records, and the changes to them
//! - `rules`: all records, and the decisions; `keys`: ranges of keys
//! - `password`: hashes passwords; `token`: signs tokens

mod keys;
#[cfg(feature = "server")]
mod password;
mod record;
mod rules;
mod token;

#[cfg(test)]
mod tests;

pub use self::keys::{End, Keys};
#[cfg(feature = "server")]
pub use self::password::{
    PASSWORD_BYTES_MAX, PASSWORD_CHARS_MIN, check_password, hash_password, is_password,
};
pub use self::record::{
    Change, Enable, GrantChange, Membership, Right, RoleGrant, RoleRecord, RulesChange, Settings, UserLimits,
    UserRecord,
};
pub use self::rules::{Rules, User, UserIdentity};
pub use self::token::{Claims, SECRET_BYTES};

/// The role that grants everything. It always exists, and its grants cannot be changed.
pub const ROOT: &str = "root";

/// Maximum length of the name of a user or a role, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Maximum number of users, and of roles.
pub const RECORDS_MAX: u64 = 10_000;
/// Maximum number of a user's roles.
pub const USER_ROLES_MAX: usize = 100;
/// Maximum number of a role's grants.
pub const GRANTS_MAX: usize = 1_000;
/// Maximum size of all keys in a role's grants together.
pub const GRANT_KEYS_BYTES_MAX: usize = 64 << 10;

/// Checks the name of a user or a role. `subject` is `user` or `role`. The error contains the rules.
pub fn check_name(subject: &str, name: &str) -> Result<(), String> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(format!(
        "the name of a {subject} has 1 to {NAME_BYTES_MAX} bytes and no control characters; this one has {} \
         bytes",
        name.len()
    ))
}

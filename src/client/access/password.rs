//! Passwords are stored as their argon2id hashes, with the parameters that the library recommends: a check
//! takes 19 MiB of memory and about 20 ms of processor time.

use argon2::password_hash::phc::PasswordHash;
use argon2::{Argon2, PasswordHasher, PasswordVerifier};

/// Minimum length of a password, in characters.
pub const PASSWORD_CHARS_MIN: usize = 8;
/// Maximum length of a password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 1_024;

/// Checks that a new password of `user` is not easily guessed. The error contains the rule.
pub fn check_password(user: &str, password: &str) -> Result<(), String> {
    let chars = password.chars().count();
    if chars < PASSWORD_CHARS_MIN {
        return Err(format!(
            "a password needs at least {PASSWORD_CHARS_MIN} characters; this one has {chars}"
        ));
    }
    if password.to_lowercase() == user.to_lowercase() {
        return Err("a password cannot be the name of its user".into());
    }
    Ok(())
}

/// Hashes a password with a random salt.
///
/// # Errors
/// The password is longer than the limit, or the system provides no random salt.
pub fn hash_password(password: &str) -> Result<String, String> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(format!(
            "a password has at most {PASSWORD_BYTES_MAX} bytes; this one has {}",
            password.len()
        ));
    }
    let hashed: Result<PasswordHash, _> = Argon2::default().hash_password(password.as_bytes());
    hashed.map(|hash| hash.to_string()).map_err(|why| format!("the password cannot be hashed: {why}"))
}

/// Whether `password` is the one that was hashed to `hash`.
pub fn is_password(password: &str, hash: &str) -> bool {
    password.len() <= PASSWORD_BYTES_MAX
        && PasswordHash::new(hash)
            .is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

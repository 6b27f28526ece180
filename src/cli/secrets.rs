//! Removes secrets from error messages, which repeat the arguments that they refuse.
//!
//! A secret reaches an error when it is given in the wrong place: a private key for a path, a password in a
//! URL or after a user's name, a token without its option.

use std::ffi::OsString;

use clap::Arg;
use clap::error::{ContextKind, ErrorKind};

use crate::tls::is_key_text;

/// Stands in place of a secret.
const HIDDEN: &str = "***";
/// Variables whose values are secret.
const VARIABLES: [&str; 4] =
    ["STATEHOUSE_PASSWORD", "STATEHOUSE_TOKEN", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// A shorter value may also be an ordinary word of a message, and hiding that word would give it away.
const VALUE_BYTES_MIN: usize = 12;
/// Commands and options after which a surplus argument may be a password or a token.
const TAKE_SECRETS: [&str; 7] = ["login", "user", "auth", "token", "destination", "--user", "--token"];

/// Returns a message without private keys, passwords in URLs, and the values of secret variables.
pub fn hide(message: &str) -> String {
    let values = VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    let message = values.fold(message.to_owned(), |message, value| match value.trim() {
        value if value.len() >= VALUE_BYTES_MIN => message.replace(value, HIDDEN),
        _ => message,
    });
    hide_passwords(&hide_keys(&message), true)
}

/// Returns the message of an error in the arguments, without secrets.
pub fn hide_in_usage(error: &clap::Error, arguments: &[OsString]) -> String {
    let mut message = error.to_string();
    let takes_secrets = arguments.iter().any(|argument| TAKE_SECRETS.iter().any(|word| argument == word));
    if takes_secrets
        && error.kind() == ErrorKind::UnknownArgument
        && let Some(surplus) = error.get(ContextKind::InvalidArg).map(ToString::to_string)
        && !surplus.starts_with('-')
    {
        message = message.replacen(&format!("'{surplus}'"), &format!("'{HIDDEN}'"), 1);
    }
    hide_passwords(&hide(&message), false)
}

/// Keeps the help from showing an option's variable if that holds a key, or a name with a password.
pub fn hide_in_help(argument: Arg) -> Arg {
    let value = argument.get_env().and_then(|name| std::env::var(name).ok()).unwrap_or_default();
    let is_secret = is_key_text(&value) || (argument.get_id() == "user" && value.contains(':'));
    if is_secret { argument.hide_env_values(true) } else { argument }
}

/// Hides the text between the markers of each private key.
fn hide_keys(message: &str) -> String {
    const MARKER: &str = "PRIVATE KEY-----";
    let (mut shown, mut rest) = (String::new(), message);
    while let Some((before, after)) = rest.split_once(MARKER) {
        shown.extend([before, MARKER]);
        rest = after;
        let begins = before.rsplit("-----").next().is_some_and(|label| label.starts_with("BEGIN"));
        // Our own messages name the marker in backticks.
        if begins && !after.starts_with('`') {
            shown.push_str(HIDDEN);
            rest =
                &after[after.find("-----END").or_else(|| after.find(['\'', '"'])).unwrap_or(after.len())..];
        }
    }
    shown + rest
}

/// Hides the password in each `USER:PASSWORD@HOST`. With `only_urls`, a scheme must stand before it.
fn hide_passwords(message: &str, only_urls: bool) -> String {
    let hide_in_word = |word: &str| {
        let from = word.find("://").map(|at| at + 3).or((!only_urls).then_some(0))?;
        let (credentials, host) = word[from..].rsplit_once('@')?;
        let (user, _) = credentials.split_once(':')?;
        Some(format!("{}{user}:{HIDDEN}@{host}", &word[..from]))
    };
    let words = message.split_inclusive(char::is_whitespace);
    words.map(|word| hide_in_word(word).unwrap_or_else(|| word.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_passwords_are_hidden_and_the_rest_stays() {
        for (message, shown) in [
            (
                "'-----BEGIN EC PRIVATE KEY-----\nMIGH\n-----END EC PRIVATE KEY-----' found",
                "'-----BEGIN EC PRIVATE KEY-----***-----END EC PRIVATE KEY-----' found",
            ),
            ("'-----BEGIN PRIVATE KEY----- MIGH' found", "'-----BEGIN PRIVATE KEY-----***' found"),
            ("\"s3://id:a/b@c@bucket/x\" is wrong", "\"s3://id:***@bucket/x\" is wrong"),
        ] {
            assert_eq!(hide(message), shown);
        }
        for message in ["a line `-----BEGIN PRIVATE KEY-----` is expected", "no key \"user:ann@example.com\""]
        {
            assert_eq!(hide(message), message);
        }
    }
}

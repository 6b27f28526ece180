//! Masks the secrets of a destination in its responses. A response goes into the log and to the machine,
//! whose users are no administrators.
//!
//! Error pages quote requests, so they lose every part of a request that may be secret. An answer is the
//! machine's data, and often repeats harmless parts such as a version, so it loses only credentials.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use reqwest::Url;

use crate::catalog::Destination;

/// No secret is longer than the headers of a destination.
pub(super) const SECRET_BYTES_MAX: usize = 8 << 10;
/// Shorter values would match unrelated text.
const SECRET_BYTES_MIN: usize = 6;
/// A word of this length with a digit is taken for a token.
const TOKEN_BYTES_MIN: usize = 16;
/// A header or a parameter whose name contains one of these has a credential.
const CREDENTIAL_NAMES: [&str; 8] = ["auth", "code", "cookie", "key", "pass", "secret", "sig", "token"];

/// The texts that one response must not show.
pub(super) struct Mask(Vec<String>);

impl Mask {
    pub fn new(destination: &Destination, is_answer: bool) -> Mask {
        Mask(secrets(destination, is_answer))
    }

    /// Replaces each byte of a secret with `*`, so that lengths within the body stay valid.
    pub fn apply(&self, body: &[u8]) -> Vec<u8> {
        let mut masked = body.to_vec();
        for secret in self.0.iter().map(String::as_bytes) {
            for (start, window) in body.windows(secret.len()).enumerate() {
                if window[0] == secret[0] && window == secret {
                    masked[start..start + secret.len()].fill(b'*');
                }
            }
        }
        masked
    }
}

fn secrets(destination: &Destination, is_answer: bool) -> Vec<String> {
    let is_secret = |name: &str| {
        !is_answer || CREDENTIAL_NAMES.iter().any(|part| name.to_ascii_lowercase().contains(part))
    };
    let mut values = Vec::from_iter(destination.secrets.iter().map(|secret| STANDARD_NO_PAD.encode(secret)));
    for header in destination.headers.iter().filter(|header| is_secret(&header.name)) {
        // A credential may follow a scheme, such as `Bearer`.
        values.extend(header.value.split_once(' ').map(|(_, credential)| credential.to_owned()));
        values.push(header.value.clone());
    }
    let mut secrets = Vec::new();
    if let Ok(url) = Url::parse(&destination.url) {
        let pairs =
            url.query().unwrap_or_default().split('&').map(|pair| pair.split_once('=').unwrap_or(("", pair)));
        values.extend(pairs.filter(|(name, _)| is_secret(name)).map(|(_, value)| value.to_owned()));
        values.extend(
            url.query_pairs().filter(|(name, _)| is_secret(name)).map(|(_, value)| value.into_owned()),
        );
        if !is_answer {
            values.push(url.path().to_owned());
        } else if tokens(url.path()).next().is_some() {
            // Alone, the token may be the id of an account, which the machine needs.
            secrets.extend(spellings(url.path()));
        }
    }
    for value in values.iter().filter(|value| value.len() >= SECRET_BYTES_MIN) {
        secrets.extend(spellings(value).into_iter().chain(tokens(value).map(str::to_owned)));
    }
    secrets.sort_unstable();
    secrets.dedup();
    secrets
}

/// A value as it is, and with its slashes escaped for JSON, URLs and HTML.
fn spellings(value: &str) -> [String; 5] {
    ["/", "\\/", "%2F", "&#x2F;", "&#47;"].map(|slash| value.replace('/', slash))
}

/// The tokens in a value. No escaping changes them.
fn tokens(value: &str) -> impl Iterator<Item = &str> {
    let words = value.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter));
    words.filter(|word| word.len() >= TOKEN_BYTES_MIN && word.bytes().any(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Header;

    #[test]
    fn an_error_loses_all_parts_of_the_request_and_an_answer_only_the_credentials() {
        let header = |name: &str, value: &str| Header { name: name.into(), value: value.into() };
        let destination = Destination {
            url: "https://example.com/charges/0123456789abcdef?api_key=open%20sesame&shop=lisbon&v=1".into(),
            headers: vec![header("Authorization", "Bearer swordfish"), header("Version", "2024-06-20")],
            secrets: vec![vec![0; 24]],
            ..Destination::default()
        };
        for (quoted, in_error, in_answer) in [
            ("/charges/0123456789abcdef", true, true),
            ("\\/charges\\/0123456789abcdef", true, true),
            ("open%20sesame", true, true),
            ("open sesame", true, true),
            ("swordfish", true, true),
            ("AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", true, true),
            ("0123456789abcdef", true, false),
            ("lisbon", true, false),
            ("2024-06-20", true, false),
            ("1 of the charges", false, false),
            ("", false, false),
        ] {
            for (is_answer, is_masked) in [(false, in_error), (true, in_answer)] {
                let expected = if is_masked { "*".repeat(quoted.len()) } else { quoted.to_owned() };
                let masked = Mask::new(&destination, is_answer).apply(format!("<{quoted}>").as_bytes());
                assert_eq!(String::from_utf8(masked).unwrap(), format!("<{expected}>"), "{is_answer}");
            }
        }
    }
}

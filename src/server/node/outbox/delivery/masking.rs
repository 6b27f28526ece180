//! Masks the secrets of a destination in its responses. A response goes into the log and to the machine,
//! whose users are no administrators.
//!
//! Promises: the caller learns which parts were masked. If the operator has listed the secrets, only those
//! and the credentials are masked. Otherwise an error, which may quote the request, loses every value of the
//! destination; a success loses those from variables and files, and those with names like those of
//! credentials.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use reqwest::Url;

use crate::access::CREDENTIAL_HEADERS;
use crate::access::v1::Masking;
use crate::catalog::Destination;

/// No secret is longer than the headers of a destination, or a token.
pub(super) const SECRET_BYTES_MAX: usize = 16 << 10;
/// Shorter values would match unrelated text.
const SECRET_BYTES_MIN: usize = 6;
/// The last word of this length in a secret is masked alone too, because no escaping changes it. Earlier
/// words are often public, as the header of a JWT is.
const WORD_BYTES_MIN: usize = 16;
/// Headers that describe a request or its sender, and whose values responses often share.
const PUBLIC_HEADERS: [&str; 5] =
    ["accept", "accept-encoding", "accept-language", "content-type", "user-agent"];
/// A part counts as a credential if its name contains one of these.
const GUESSED_NAMES: [&str; 8] = ["auth", "code", "cookie", "key", "pass", "secret", "sig", "token"];

/// The texts that one response must not show.
#[derive(Default)]
pub(super) struct Mask {
    secrets: Vec<MaskedSecret>,
}

struct MaskedSecret {
    /// The part of the destination that has it.
    part: String,
    /// Whether it is known to be a secret. Otherwise a match may be the service's own data.
    is_certain: bool,
    spellings: BTreeSet<String>,
}

/// The parts of a destination that were masked in a response.
#[derive(Default)]
pub(super) struct MaskedParts {
    pub all: BTreeSet<String>,
    /// Those that the operator has not confirmed as secrets.
    pub uncertain: BTreeSet<String>,
}

impl Mask {
    /// The mask for an attempt, which had this token of OAuth.
    pub fn new(destination: &Destination, token: Option<&str>) -> Mask {
        let mut mask = Mask::default();
        for secret in &destination.secrets {
            mask.add("secret", true, &STANDARD_NO_PAD.encode(secret));
        }
        for value in destination.oauth.iter().map(|it| it.client_secret.as_str()).chain(token) {
            mask.add("oauth", true, value);
        }
        for name in CREDENTIAL_HEADERS {
            mask.add_part(destination, name, true);
        }
        let is_guessed =
            |part: &str| GUESSED_NAMES.iter().any(|name| part.to_ascii_lowercase().contains(name));
        match &destination.masking {
            Some(Masking { parts, is_stated: true }) => {
                parts.iter().for_each(|it| mask.add_part(destination, it, true))
            }
            masking => {
                let hidden = masking.as_ref().map_or(&[][..], |masking| &masking.parts);
                // Answers often have links below the path.
                let is_hidden = |part: &str| part != Masking::PATH && hidden.iter().any(|it| it == part);
                mask.add_uncertain(destination, |part| is_hidden(part) || is_guessed(part));
            }
        }
        mask
    }

    /// Extends the mask for an error.
    pub fn for_error(mut self, destination: &Destination) -> Mask {
        if destination.masking.as_ref().is_none_or(|masking| !masking.is_stated) {
            self.add_uncertain(destination, |part| !PUBLIC_HEADERS.contains(&part));
        }
        self
    }

    /// Adds some of the parts that may be secrets, although the operator has not said so.
    fn add_uncertain(&mut self, destination: &Destination, is_masked: impl Fn(&str) -> bool) {
        for part in destination.maskable_parts().into_iter().filter(|part| is_masked(part)) {
            if self.secrets.iter().all(|secret| secret.part != part) {
                self.add_part(destination, &part, false);
            }
        }
    }

    fn add_part(&mut self, destination: &Destination, part: &str, is_certain: bool) {
        for header in destination.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(part)) {
            self.add(part, is_certain, &header.value);
            // A credential may follow a scheme, such as `Bearer`.
            if let Some((_, credential)) = header.value.split_once(' ') {
                self.add(part, is_certain, credential);
            }
        }
        let Ok(url) = Url::parse(&destination.url) else { return };
        if part == Masking::PATH {
            self.add(part, is_certain, url.path());
        }
        let written = url.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        for (written, (name, value)) in written.zip(url.query_pairs()) {
            if part.strip_prefix('?') == Some(&*name) {
                self.add(part, is_certain, &value);
                self.add(part, is_certain, written.split_once('=').map_or(written, |(_, value)| value));
            }
        }
    }

    fn add(&mut self, part: &str, is_certain: bool, value: &str) {
        if value.len() >= SECRET_BYTES_MIN {
            let spellings = spellings(value).into_iter().chain(last_word(value).map(str::to_owned));
            self.secrets.push(MaskedSecret { part: part.into(), is_certain, spellings: spellings.collect() });
        }
    }

    /// Replaces each byte of a secret with `*`, so that lengths within the body stay valid. Only the first
    /// `kept_bytes` are returned, but a secret may reach beyond them.
    pub fn apply(&self, bytes: &[u8], kept_bytes: usize, found: &mut MaskedParts) -> Vec<u8> {
        let mut masked = bytes.to_vec();
        for MaskedSecret { part, is_certain, spellings } in &self.secrets {
            let mut is_found = false;
            for secret in spellings.iter().map(String::as_bytes) {
                for (start, window) in bytes.windows(secret.len()).enumerate().take(kept_bytes) {
                    if window[0] == secret[0] && window == secret {
                        masked[start..start + secret.len()].fill(b'*');
                        is_found = true;
                    }
                }
            }
            if is_found {
                found.all.insert(part.clone());
                found.uncertain.extend((!is_certain).then(|| part.clone()));
            }
        }
        masked.truncate(kept_bytes);
        masked
    }
}

/// A value as it is, and with its slashes escaped for JSON, URLs and HTML.
fn spellings(value: &str) -> [String; 5] {
    ["/", "\\/", "%2F", "&#x2F;", "&#47;"].map(|slash| value.replace('/', slash))
}

fn last_word(value: &str) -> Option<&str> {
    let mut words = value.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter));
    words.rfind(|word| word.len() >= WORD_BYTES_MIN && word.bytes().any(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Header;

    fn destination(masking: Option<Masking>) -> Destination {
        let header = |name: &str, value: &str| Header { name: name.into(), value: value.into() };
        Destination {
            url: "https://example.com/charges/0123456789abcdef?api_key=open%20sesame&shop=lisbon&v=1".into(),
            headers: vec![header("Authorization", "Bearer swordfish"), header("X-Auth-User", "4815162")],
            secrets: vec![vec![0; 24]],
            masking,
            ..Destination::default()
        }
    }

    /// The part that a mask reports for a text, which it must have hidden whole. Otherwise it is unchanged.
    fn masked_part(mask: &Mask, text: &str) -> String {
        let mut found = MaskedParts::default();
        let masked = mask.apply(format!("<{text}>").as_bytes(), usize::MAX, &mut found);
        let expected = if found.all.is_empty() { text.to_owned() } else { "*".repeat(text.len()) };
        assert_eq!(String::from_utf8(masked).unwrap(), format!("<{expected}>"));
        String::from_iter(found.all)
    }

    #[test]
    fn with_a_list_only_credentials_and_declared_secrets_are_masked() {
        let plain = destination(Some(Masking::stated([])));
        let declared = destination(Some(Masking::stated(["/", "?api_key", "X-Auth-User"].map(String::from))));
        let [plain, declared] = [plain, declared].map(|it| Mask::new(&it, Some("a-token")).for_error(&it));
        for (text, without, with) in [
            ("swordfish", "authorization", "authorization"),
            ("AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA", "secret", "secret"),
            ("a-token", "oauth", "oauth"),
            ("/charges/0123456789abcdef", "", "/"),
            ("\\/charges\\/0123456789abcdef", "", "/"),
            ("0123456789abcdef", "", "/"),
            ("open%20sesame", "", "?api_key"),
            ("open sesame", "", "?api_key"),
            ("4815162", "", "x-auth-user"),
            ("lisbon", "", ""),
            ("", "", ""),
        ] {
            assert_eq!([masked_part(&plain, text), masked_part(&declared, text)], [without, with], "{text}");
        }
    }

    #[test]
    fn another_token_with_the_same_header_stays() {
        let header = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";
        let token = format!("{header}.e30.0123456789abcdefgh");
        let mask = Mask::new(&destination(Some(Masking::default())), Some(&token));
        assert_eq!([masked_part(&mask, header), masked_part(&mask, "0123456789abcdefgh")], ["", "oauth"]);
    }

    #[test]
    fn without_a_list_a_response_loses_the_keys_and_an_error_every_value() {
        for unlisted in [destination(None), destination(Some(Masking::default()))] {
            assert_eq!(masked_part(&Mask::new(&unlisted, None), "open sesame"), "?api_key");
            for (text, part) in [("lisbon", "?shop"), ("0123456789abcdef", "/")] {
                let mask = Mask::new(&unlisted, None);
                assert_eq!(masked_part(&mask, text), "");
                assert_eq!(masked_part(&mask.for_error(&unlisted), text), part);
            }
        }
    }
}

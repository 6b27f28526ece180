//! Names a module on the command line by its digest, or by the first digits that tables show of it.

use std::str::FromStr;

use crate::client::Client;
use crate::id::Digest;

const DIGITS_MIN: usize = 12;
const DIGITS_MAX: usize = 64;

/// A digest or its first digits, in lower case.
#[derive(Clone, Debug)]
pub struct DigestPrefix(String);

impl FromStr for DigestPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<DigestPrefix, String> {
        if (DIGITS_MIN..=DIGITS_MAX).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit()) {
            return Ok(DigestPrefix(text.to_ascii_lowercase()));
        }
        Err(format!(
            "a module's digest has {DIGITS_MAX} hexadecimal digits: give at least the first {DIGITS_MIN}, as \
             `statehouse module list` prints them"
        ))
    }
}

impl DigestPrefix {
    /// Returns the whole digest. Asks the cluster only if digits are missing.
    pub async fn complete(&self, client: &Client) -> anyhow::Result<Digest> {
        match self.0.parse() {
            Ok(digest) => Ok(digest),
            Err(_) => self.select(client.modules().await?.iter().map(|module| module.digest)),
        }
    }

    fn select(&self, digests: impl Iterator<Item = Digest>) -> anyhow::Result<Digest> {
        let prefix = &self.0;
        match Vec::from_iter(digests.filter(|digest| digest.to_string().starts_with(prefix)))[..] {
            [digest] => Ok(digest),
            [] => anyhow::bail!("no module's digest begins with {prefix}: see `statehouse module list`"),
            [first, second, ..] => {
                anyhow::bail!("both {first} and {second} begin with {prefix}: give more digits")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_must_select_exactly_one_digest() {
        let digests = [0xaa, 0xbb].map(|last| Digest(std::array::from_fn(|at| [0xaa, last][at.min(6) / 6])));
        let select = |text: &str| text.parse::<DigestPrefix>().unwrap().select(digests.into_iter());
        assert_eq!(select("AAAAAAAAAAAAB").unwrap(), digests[1]);
        assert!(select("aaaaaaaaaaaa").unwrap_err().to_string().contains("give more digits"));
        assert!(select("aaaaaaaaaaaac").unwrap_err().to_string().contains("no module's digest"));
    }

    #[test]
    fn a_prefix_has_12_to_64_hexadecimal_digits() {
        let is_valid = |text: String| text.parse::<DigestPrefix>().is_ok();
        assert_eq!([11, 12, 64, 65].map(|digits| is_valid("a".repeat(digits))), [false, true, true, false]);
        assert!(!is_valid("g".repeat(12)));
    }
}

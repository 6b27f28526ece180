//! The options of destinations: their rules for requests, their declared secrets, and their client of OAuth.

use std::fmt;

use super::v1::{Masking, OauthClient};

/// The headers whose values are credentials by their definition (RFC 9110, RFC 6265).
pub const CREDENTIAL_HEADERS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];

impl Masking {
    /// Names the path of a destination's URL.
    pub const PATH: &str = "/";

    /// The parts that an operator has listed.
    pub fn stated(parts: impl IntoIterator<Item = String>) -> Masking {
        let normalized = |part: String| if part.starts_with('?') { part } else { part.to_ascii_lowercase() };
        Masking { parts: parts.into_iter().map(normalized).collect(), is_stated: true }
    }

    /// The headers that an operator has kept out of the configuration, as one does with secrets.
    pub fn implied<'a>(headers: impl IntoIterator<Item = &'a str>) -> Masking {
        let names = headers.into_iter().map(str::to_ascii_lowercase);
        let parts = names.filter(|name| !CREDENTIAL_HEADERS.contains(&name.as_str()));
        Masking { parts: parts.collect(), is_stated: false }
    }
}

impl fmt::Debug for OauthClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OauthClient").finish_non_exhaustive()
    }
}

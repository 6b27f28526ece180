//! Compares issuers: the OpenID Connect providers whose users may call machines.

use super::Issuer;

/// The name of the issuer that stands for the login for development. No catalog has it.
pub const DEVELOPMENT_ISSUER: &str = "dev";

/// Google's tokens may lack the scheme in `iss`.
const GOOGLE: (&str, &str) = ("accounts.google.com", "https://accounts.google.com");

fn canonical(url: &str) -> &str {
    if url == GOOGLE.0 { GOOGLE.1 } else { url.strip_suffix('/').unwrap_or(url) }
}

impl Issuer {
    /// Whether `url` names this issuer's provider.
    pub fn has_url(&self, url: &str) -> bool {
        canonical(&self.url) == canonical(url)
    }

    /// Whether the nodes fetch the keys of both in the same way.
    pub fn has_key_source_of(&self, other: &Issuer) -> bool {
        !self.has_fixed_keys
            && !other.has_fixed_keys
            && self.has_url(&other.url)
            && self.authorities == other.authorities
    }

    /// The part that an operator sets: with sorted lists, and without fetched keys.
    pub fn settings(&self) -> Issuer {
        let mut settings = self.clone();
        for list in [&mut settings.audiences, &mut settings.roles, &mut settings.claims] {
            list.sort();
            list.dedup();
        }
        settings.limits.get_or_insert_default();
        if !settings.has_fixed_keys {
            settings.keys.clear();
        }
        settings
    }

    /// Whether both have the same [settings](Issuer::settings).
    pub fn has_settings_of(&self, other: &Issuer) -> bool {
        self.settings() == other.settings()
    }
}

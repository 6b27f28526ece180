//! The destinations of webhooks, and the commands that change them. Part of the format of the log and the
//! state.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use reqwest::Url;

use super::command::CatalogCommand;
use super::keys;
use super::record::RefusalCode;
use super::store::{ChangeError, Store, refuse};
use crate::access::v1::{DestinationOptions, Masking, OauthClient};
use crate::machine::environment;
use crate::machine::outbox::{DestinationBounds, RequestRules};

/// The most destinations of a cluster.
pub const DESTINATIONS_MAX: usize = 1_000;

/// An address to which machines may post webhooks. The node that proposes it has checked its values.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Destination {
    /// It follows the rules for the names of machines.
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub url: String,
    /// The keys that sign each request: none, one, or two while the receiver changes to a new one.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub secrets: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "4")]
    pub headers: Vec<Header>,
    /// The machines that may use it: names, or beginnings of names followed by `*`.
    #[prost(string, repeated, tag = "5")]
    pub machines: Vec<String>,
    /// The time limit of one attempt.
    #[prost(uint64, tag = "6")]
    pub timeout_ms: u64,
    /// `None` if it allows no requests.
    #[prost(message, optional, tag = "7")]
    pub rules: Option<RequestRules>,
    /// Random bytes in place of a secret, so that the record's digest does not give its headers away.
    #[prost(bytes = "vec", tag = "8")]
    pub salt: Vec<u8>,
    /// `None` if it was set before cluster version 11, or by a client of that time.
    #[prost(message, optional, tag = "9")]
    pub masking: Option<Masking>,
    #[prost(message, optional, tag = "10")]
    pub oauth: Option<OauthClient>,
}

/// A header that each request to a destination has.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Header {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

impl Destination {
    pub(crate) fn options(&self) -> DestinationOptions {
        DestinationOptions {
            rules: self.rules.clone(),
            masking: self.masking.clone(),
            oauth: self.oauth.clone(),
        }
    }

    /// The names that its [`Masking`] can list.
    pub(crate) fn maskable_parts(&self) -> Vec<String> {
        let mut parts = Vec::from_iter(self.headers.iter().map(|header| header.name.to_ascii_lowercase()));
        if let Ok(url) = Url::parse(&self.url) {
            parts.extend(url.query_pairs().map(|(name, _)| format!("?{name}")));
        }
        parts.push(Masking::PATH.into());
        parts
    }

    pub(crate) fn bounds(&self) -> DestinationBounds<'_> {
        let headers = self.headers.iter().map(|it| (it.name.as_str(), it.value.as_str())).collect();
        DestinationBounds {
            rules: self.rules.as_ref(),
            is_signed: !self.secrets.is_empty(),
            url: &self.url,
            headers,
        }
    }

    /// Whether a machine may use it.
    pub fn admits(&self, machine: &str) -> bool {
        self.machines.iter().any(|pattern| environment::matches(pattern, machine))
    }
}

// Secrets must not get into logs, and URLs and the values of headers often contain some.

impl fmt::Debug for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Destination").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Header").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A change of the destinations. From `ClusterVersion::MESSAGES` on.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "destinations change rarely")]
pub(crate) enum DestinationChange {
    /// Adds a destination, or replaces the one with its name.
    #[prost(message, tag = "101")]
    Set(Destination),
    /// Removes the destination with this name, if there is one.
    #[prost(string, tag = "102")]
    Remove(String),
}

impl DestinationChange {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { destination: Some(self), ..CatalogCommand::default() }.to_bytes()
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        let key = |name: &str| keys::key(keys::DESTINATIONS, name.as_bytes());
        match self {
            DestinationChange::Set(destination) => {
                let is_new = store.call_state.get(&key(&destination.name))?.is_none();
                if is_new && store.all::<Destination>(keys::DESTINATIONS)?.len() >= DESTINATIONS_MAX {
                    let message =
                        format!("a cluster has at most {DESTINATIONS_MAX} destinations: remove one first");
                    return refuse(RefusalCode::TooMany, message);
                }
                store.call_state.set(key(&destination.name), destination.encode_to_vec())?;
            }
            DestinationChange::Remove(name) => store.call_state.delete(key(&name))?,
        }
        Ok(Bytes::new())
    }
}

//! Keeps the keys of issuers up to date. Every node fetches them, and the first to see a change proposes it.
//!
//! Promises: a token with a new key waits for a fetch that begins after its arrival; no tokens make a node
//! ask a provider more often than once in [`PAUSE_MS_MIN`], or add to the log while the keys stay the same.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Issuers;
use crate::access::{Issuer, PublicKey};
use crate::catalog::{IssuerChange, KeyChange};
use crate::error::Error;
use crate::id::Index;
use crate::node::background;
use crate::node::requester::Requester;
use crate::oidc::{Discovery, UnverifiedToken};

/// The shortest time between two fetches for an issuer.
const PAUSE_MS_MIN: u64 = 3_000;
/// The longest time between two fetches, and so the time for which a withdrawn key may still be accepted.
const PAUSE_MS_MAX: u64 = 15 * 60_000;
/// The time after which a failed fetch is repeated, and a key that the provider lacked is looked for again.
const RETRY_MS: u64 = 60_000;
/// The most ids of missing keys that a node remembers for each issuer.
const MISSING_KEYS_MAX: usize = 256;
/// The most requests that wait for one fetch. Further ones are decided by the known keys.
const WAITERS_MAX: usize = 1_000;
/// How long a request waits for keys.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The fetches for one issuer. Times count from the start of the node.
#[derive(Default)]
pub(super) struct Fetches {
    /// When the latest one begins or began.
    begins_ms: Option<u64>,
    /// Receives whether that one succeeded.
    result: watch::Sender<bool>,
    /// When a fetch last looked for a key, by the hash of its new id, or else of the token.
    sought: HashMap<blake3::Hash, u64>,
}

/// Asks an issuer's provider for its keys.
pub(super) async fn fetch(issuer: &Issuer) -> Result<Vec<PublicKey>, Error> {
    let failed = |why: String| {
        Error::FailedPrecondition(format!("cannot fetch the keys of the issuer {:?}: {why}", issuer.name))
    };
    let settings = issuer.settings();
    let discovery = background::blocking("creating an HTTP client", move || Discovery::new(settings)).await?;
    discovery.map_err(failed)?.keys().await.map_err(failed)
}

impl Issuers {
    fn elapsed_ms(&self) -> u64 {
        self.clock.now().monotonic_ms
    }

    /// Fetches the keys of all issuers at the node's start, and then whenever that is due.
    pub async fn keep_keys(self: Arc<Self>) {
        loop {
            self.schedule_due();
            tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }

    fn schedule_due(self: &Arc<Self>) {
        let (catalog, now_ms) = (self.catalog.load(), self.elapsed_ms());
        self.health.key_failures.lock().retain(|name, _| catalog.issuers.contains_key(name));
        let mut all = self.fetches.lock();
        all.retain(|name, _| catalog.issuers.contains_key(name));
        for issuer in catalog.issuers.values().filter(|issuer| !issuer.has_fixed_keys) {
            let fetches = all.entry(issuer.name.clone()).or_default();
            let is_old =
                fetches.begins_ms.is_none_or(|began_ms| began_ms + PAUSE_MS_MAX <= now_ms + RETRY_MS);
            if is_old || self.health.key_failures.lock().contains_key(&issuer.name) {
                self.schedule(&issuer.name, fetches);
            }
        }
    }

    /// Makes sure that a fetch begins after this call, and returns the receiver of its result.
    fn schedule(self: &Arc<Self>, name: &str, fetches: &mut Fetches) -> watch::Receiver<bool> {
        let now_ms = self.elapsed_ms();
        if fetches.begins_ms > Some(now_ms) {
            return fetches.result.subscribe();
        }
        let begins_ms = fetches.begins_ms.map_or(now_ms, |last_ms| now_ms.max(last_ms + PAUSE_MS_MIN));
        let (result, receiver) = watch::channel(false);
        (fetches.begins_ms, fetches.result) = (Some(begins_ms), result.clone());
        let (issuers, name) = (self.clone(), name.to_owned());
        self.lifecycle.spawn(async move {
            tokio::time::sleep(Duration::from_millis(begins_ms - now_ms)).await;
            result.send_replace(issuers.update_keys(&name).await.is_ok());
        });
        receiver
    }

    /// If a token needs a key that the catalog lacks, returns the wait for the provider's present keys.
    pub fn fetch_for(self: &Arc<Self>, text: &str) -> Option<impl Future<Output = ()> + Send + use<>> {
        if self.verify(text).is_ok() {
            return None;
        }
        let token = UnverifiedToken::parse(text).ok()?;
        let issuer = self.issuer_of(&token).ok()?;
        if issuer.has_fixed_keys || !token.lacks_key(&issuer, self.clock.token_ms()) {
            return None;
        }
        // One forged token must not stop the search for a new key with a known id.
        let has_new_id = !token.key_id().is_empty() && issuer.keys.iter().all(|key| key.id != token.key_id());
        let key = blake3::hash(if has_new_id { token.key_id() } else { text }.as_bytes());
        let (mut all, now_ms) = (self.fetches.lock(), self.elapsed_ms());
        let fetches = all.entry(issuer.name.clone()).or_default();
        fetches.sought.retain(|_, sought_ms| *sought_ms + RETRY_MS > now_ms);
        if fetches.sought.contains_key(&key) || fetches.result.receiver_count() >= WAITERS_MAX {
            return None;
        }
        let mut result = self.schedule(&issuer.name, fetches);
        let (issuers, mut changes) = (self.clone(), self.catalog.rules_changes());
        let key_id = token.key_id().to_owned();
        Some(async move {
            // An earlier fetch, or one of another node, may bring the key sooner.
            let has_key = |_: &u64| {
                let present = issuers.catalog.issuer(&issuer.name);
                let is_new = |key: &PublicKey| key.id == key_id && !issuer.keys.contains(key);
                !key_id.is_empty() && present.is_some_and(|it| it.keys.iter().any(is_new))
            };
            tokio::select! {
                () = async { drop(changes.wait_for(has_key).await) } => return,
                _ = tokio::time::timeout(WAIT_TIMEOUT, result.changed()) => {}
            }
            let is_fetched = *result.borrow();
            if is_fetched
                && let Some(fetches) = issuers.fetches.lock().get_mut(&issuer.name)
                && fetches.sought.len() < MISSING_KEYS_MAX
            {
                fetches.sought.insert(key, now_ms);
            }
        })
    }

    /// Fetches the keys of an issuer now, for an operator.
    pub async fn refresh(&self, name: &str) -> Result<Vec<String>, Error> {
        self.router.confirm_catalog().await?;
        let index = self.update_keys(name).await?;
        self.reports.wait_catalog_applied(index).await
    }

    /// Stores the provider's present keys. Returns an index of the catalog that has them.
    async fn update_keys(&self, name: &str) -> Result<Index, Error> {
        let former = self.catalog.issuer(name);
        let former = former.ok_or_else(|| Error::NotFound(format!("there is no issuer {name:?}")))?;
        if former.has_fixed_keys {
            return Err(Error::FailedPrecondition(format!(
                "the issuer {name:?} has fixed keys: replace them with `statehouse issuer set {name} --keys \
                 FILE`"
            )));
        }
        let keys = fetch(&former).await.inspect_err(|why| {
            let failure = (former.clone(), why.to_string());
            if self.health.key_failures.lock().insert(name.to_owned(), failure).is_none() {
                tracing::warn!(%why, "tokens are verified with the keys that were fetched before");
            }
        })?;
        self.health.key_failures.lock().remove(name);
        if keys == former.keys {
            return Ok(self.catalog.replica.read_state().applied.index);
        }
        tracing::info!(issuer = name, keys = keys.len(), "the provider has changed its keys");
        let change = IssuerChange::SetKeys(KeyChange { former: Issuer::clone(&former), keys });
        let (_, index) = self.router.command_catalog(Requester::NONE, change.command()).await?;
        self.router.wait_applied(&self.catalog.replica, index).await?;
        Ok(index)
    }
}

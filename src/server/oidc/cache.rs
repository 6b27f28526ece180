//! Remembers verified tokens, so that a signature is checked once and not for each request.

use std::collections::HashMap;
use std::sync::Arc;

use super::EndUser;
use crate::memory::Share;

/// The most tokens in each of the two generations.
pub(super) const GENERATION_TOKENS_MAX: usize = 10_000;

/// The recently used tokens, by their hashes. When the young generation is full, it replaces the old one.
#[derive(Default)]
pub(crate) struct TokenCache {
    young: HashMap<blake3::Hash, Arc<EndUser>>,
    young_bytes: usize,
    old: HashMap<blake3::Hash, Arc<EndUser>>,
}

impl TokenCache {
    pub fn get(&mut self, token: blake3::Hash) -> Option<Arc<EndUser>> {
        if let Some(user) = self.young.get(&token) {
            return Some(user.clone());
        }
        self.old.remove(&token).inspect(|user| self.insert(token, user.clone()))
    }

    pub fn insert(&mut self, token: blake3::Hash, user: Arc<EndUser>) {
        if self.young.len() >= GENERATION_TOKENS_MAX || self.young_bytes >= Share::Records.bytes() / 2 {
            self.young_bytes = 0;
            self.old = std::mem::take(&mut self.young);
        }
        self.young_bytes += user.size_bytes();
        self.young.insert(token, user);
    }
}

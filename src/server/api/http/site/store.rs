//! Reads the chunks and manifests of sites from their machines, and keeps them in memory.
//!
//! Promises: a chunk has the hash that names it; concurrent requests share one read and one copy. A
//! chunk that a response holds stays in the cache and counts there, so stalled responses cannot take more
//! than twice its share.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::OnceCell;

use crate::access::v1::{SiteContent, SiteManifest};
use crate::bindings::site::{CHUNK_PREFIX, hash_of};
use crate::error::Error;
use crate::id::Index;
use crate::kv::Call;
use crate::kv::messages::RangeRequest;
use crate::memory::{self, Evictable, Share};
use crate::messages::Consistency;
use crate::node::Node;

const MANIFESTS_BYTES_MAX: usize = 16 << 20;
/// The memory of an entry besides its value.
const ENTRY_BYTES: usize = 256;

/// The files of all sites.
pub struct SiteStore {
    pub node: Node,
    chunks: Mutex<HashedValues<Bytes>>,
    manifests: Mutex<HashedValues<Arc<SiteManifest>>>,
}

/// A cache of values that never change. It drops the oldest first, unless a response holds it.
#[derive(Default)]
struct HashedValues<T> {
    cells: HashMap<String, Arc<OnceCell<T>>>,
    order: VecDeque<(String, usize)>,
    bytes: usize,
}

/// A value that responses share with the cache.
trait SharedValue {
    fn is_held(&self) -> bool;
}

impl SharedValue for Bytes {
    fn is_held(&self) -> bool {
        !self.is_empty() && !self.is_unique()
    }
}

impl SharedValue for Arc<SiteManifest> {
    /// A response needs its manifest only for a moment.
    fn is_held(&self) -> bool {
        false
    }
}

impl<T: SharedValue> HashedValues<T> {
    fn cell(&mut self, hash: &str, bytes: usize, bytes_max: usize) -> Arc<OnceCell<T>> {
        if let Some(cell) = self.cells.get(hash) {
            return cell.clone();
        }
        self.bytes += bytes + ENTRY_BYTES;
        self.evict(bytes_max);
        self.order.push_back((hash.into(), bytes));
        self.cells.entry(hash.into()).or_default().clone()
    }

    fn evict(&mut self, bytes_max: usize) {
        for _ in 0..self.order.len() {
            let Some((oldest, bytes)) = self.order.pop_front_if(|_| self.bytes > bytes_max) else { return };
            let cell = &self.cells[&oldest];
            if Arc::strong_count(cell) > 1 || cell.get().is_some_and(T::is_held) {
                self.order.push_back((oldest, bytes));
            } else {
                self.cells.remove(&oldest);
                self.bytes -= bytes + ENTRY_BYTES;
            }
        }
    }
}

impl HashedValues<Bytes> {
    /// Like [`cell`](Self::cell), but fails for a new chunk while responses hold over `held_bytes_max`.
    fn chunk_cell(
        &mut self,
        hash: &str,
        bytes: usize,
        held_bytes_max: usize,
    ) -> Result<Arc<OnceCell<Bytes>>, Error> {
        let bytes_max = memory::reduced(held_bytes_max / 2);
        if !self.cells.contains_key(hash) {
            self.evict(bytes_max);
            if self.bytes > held_bytes_max {
                let why = "the node's memory for files is taken by responses that are not read: try again";
                return Err(Error::Overloaded(why.into()));
            }
        }
        Ok(self.cell(hash, bytes, bytes_max))
    }
}

impl SiteStore {
    /// The size of the cached files and manifests.
    pub fn bytes(&self) -> usize {
        let chunk_bytes = self.chunks.lock().bytes;
        chunk_bytes + self.manifests.lock().bytes
    }
}

impl Evictable for SiteStore {
    fn fit(&self) {
        self.chunks.lock().evict(Share::Sites.bytes());
    }
}

impl SiteStore {
    pub fn new(node: Node) -> SiteStore {
        SiteStore { node, chunks: Mutex::default(), manifests: Mutex::default() }
    }

    pub async fn manifest(&self, machine: &str, content: &SiteContent) -> Result<Arc<SiteManifest>, Error> {
        let cell =
            self.manifests.lock().cell(&content.chunks.concat(), content.bytes as usize, MANIFESTS_BYTES_MAX);
        let load = async {
            let mut bytes = Vec::new();
            for hash in &content.chunks {
                bytes.extend_from_slice(&self.read(machine, hash).await?);
            }
            SiteManifest::decode(&bytes[..]).map(Arc::new).map_err(|_| incomplete())
        };
        cell.get_or_try_init(|| load).await.cloned()
    }

    /// The chunk with this hash and size.
    pub async fn chunk(&self, machine: &str, hash: &str, bytes: usize) -> Result<Bytes, Error> {
        let cell = self.chunks.lock().chunk_cell(hash, bytes, 2 * Share::Sites.full_bytes())?;
        let chunk = cell.get_or_try_init(|| Box::pin(self.read(machine, hash))).await?;
        if chunk.len() == bytes { Ok(chunk.clone()) } else { Err(incomplete()) }
    }

    /// Asks the leader only if the nearest replica lacks the chunk.
    async fn read(&self, machine: &str, hash: &str) -> Result<Bytes, Error> {
        let request = RangeRequest { key: format!("{CHUNK_PREFIX}{hash}").into(), ..RangeRequest::default() };
        for consistency in [Consistency::Local { min_index: Index(0) }, Consistency::Linearizable] {
            let answer = self.node.query(machine, request.to_envelope().into(), consistency).await?.outcome;
            let found = answer.ok().and_then(|answer| RangeRequest::answer(&answer).ok()?.kvs.pop());
            if let Some(found) = found.filter(|it| hash_of(&it.value) == hash) {
                return Ok(found.value.into());
            }
        }
        Err(incomplete())
    }
}

fn incomplete() -> Error {
    Error::FailedPrecondition("the site's machine has lost a file: run `statehouse deploy --redeploy`".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_chunks_count_until_their_responses_end() {
        let mut chunks = HashedValues::<Bytes>::default();
        let mut load = |number: usize| {
            let cell = chunks.chunk_cell(&number.to_string(), 1_000 - ENTRY_BYTES, 10_000)?;
            drop(cell.set(vec![0; 9].into()));
            Ok::<_, Error>(cell.get().unwrap().slice(1..))
        };
        assert!((100..200).all(|number| load(number).is_ok()));
        let held = Vec::from_iter((0..100).map_while(|number| load(number).ok()));
        assert_eq!(held.len(), 11);
        assert!(load(0).is_ok(), "a cached chunk is still served");
        drop(held);
        assert!(load(50).is_ok());
        assert!(chunks.bytes <= 5_000);
    }
}

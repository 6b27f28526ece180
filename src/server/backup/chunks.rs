//! Cuts the data of a backup into chunks, and stores those that are new.
//!
//! A chunk that exists is read before a backup relies on it, and written again if it is damaged. Only a
//! schedule relies unread on the chunks of its last backup, because it verifies a share of them each time. An
//! old chunk is always read, and renewed.

use std::collections::{HashMap, HashSet};

use bytes::{Bytes, BytesMut};
use fastcdc::v2020::FastCDC;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;

use super::OnProgress;
use super::renewal::Renewal;
use super::repository::{REQUESTS_MAX, Repository, chunk_object};
use crate::error::Error;

/// The usual size of a chunk. Chunks end where the content says so, so an insertion changes only one or two.
const CHUNK_BYTES: usize = 512 << 10;
const CHUNK_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// This much data has enough chunks to be stored at the same time.
pub(super) const PENDING_BYTES_MAX: usize = REQUESTS_MAX * CHUNK_BYTES + CHUNK_BYTES_MAX;

/// Stores the chunks of one backup. After an error, the backup must be given up.
pub(super) struct ChunkWriter<'a> {
    repository: &'a Repository,
    progress: OnProgress<'a>,
    renewal: Renewal,
    known: Mutex<Known>,
}

struct Known {
    /// When the chunks in the repository were written, except those that were found damaged.
    listed: HashMap<Bytes, i64>,
    /// The hashes of the chunks on which the backup can rely, once all of its writes have ended.
    intact: HashSet<Bytes>,
    added_bytes: u64,
}

impl<'a> ChunkWriter<'a> {
    /// The `trusted` chunks are not read, unless they are due for the `renewal`.
    pub async fn new(
        repository: &'a Repository,
        progress: OnProgress<'a>,
        renewal: Renewal,
        trusted: HashSet<Bytes>,
    ) -> Result<ChunkWriter<'a>, Error> {
        let listed = repository.chunk_times().await?;
        let mut intact = trusted;
        intact.retain(|hash| listed.get(hash).is_some_and(|written_ms| !renewal.is_due(*written_ms)));

        let known = Mutex::new(Known { listed, intact, added_bytes: 0 });
        Ok(ChunkWriter { repository, progress, renewal, known })
    }

    /// The size of the chunks that were written.
    pub fn added_bytes(&self) -> u64 {
        self.known.lock().added_bytes
    }

    /// Whether the repository has all of the chunks, undamaged.
    pub async fn are_intact(&self, hashes: &[Bytes]) -> bool {
        self.verify(hashes).await;
        let known = self.known.lock();
        hashes.iter().all(|hash| known.intact.contains(hash))
    }

    /// Reads those of the chunks that exist and are not yet known to be intact.
    async fn verify(&self, hashes: &[Bytes]) {
        let unread: HashMap<Bytes, i64> = {
            let Known { listed, intact, .. } = &*self.known.lock();
            let unknown = hashes.iter().filter(|hash| !intact.contains(*hash));
            unknown.filter_map(|hash| Some((hash.clone(), *listed.get(hash)?))).collect()
        };

        let reads = stream::iter(unread).map(|(hash, written_ms)| async move {
            (hash.clone(), self.read_and_renew(hash, written_ms).await)
        });
        let mut reads = reads.buffered(REQUESTS_MAX).boxed();
        while let Some((hash, read)) = reads.next().await {
            match read {
                Ok(()) => {
                    self.known.lock().intact.insert(hash);
                }
                Err(why) => {
                    let chunk = format!("{}/{}", self.repository.location(), chunk_object(&hash));
                    tracing::warn!(%why, "the new backup does not rely on {chunk}");
                    self.known.lock().listed.remove(&hash);
                }
            }
        }
    }

    async fn read_and_renew(&self, hash: Bytes, written_ms: i64) -> Result<(), Error> {
        let name = chunk_object(&hash);
        let chunk = self.repository.chunk(hash).await?;
        (self.progress)("verifying", chunk.len() as u64);

        if self.renewal.is_due(written_ms) {
            self.repository.objects.renew(&name, chunk).await?;
        }
        Ok(())
    }

    /// Takes the chunks from `pending` whose end does not depend on later bytes. Stores those that are new or
    /// damaged, and returns the hashes of all.
    pub async fn store(&self, pending: &mut BytesMut, is_last: bool) -> Result<Vec<Bytes>, Error> {
        let chunks = cut(pending, is_last);
        let mut hashes = Vec::new();
        for chunk in &chunks {
            hashes.push(self.repository.hash_of(chunk).await?);
        }
        self.verify(&hashes).await;
        let (objects, mut writes) = (&self.repository.objects, Vec::new());
        for (chunk, hash) in chunks.into_iter().zip(&hashes) {
            if self.known.lock().intact.insert(hash.clone()) {
                let name = chunk_object(hash);
                writes.push(async move { objects.put(&name, chunk).await });
            }
        }
        let added_bytes = try_join_all(writes).await?.iter().sum::<u64>();
        self.known.lock().added_bytes += added_bytes;
        Ok(hashes)
    }
}

fn cut(pending: &mut BytesMut, is_last: bool) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    while pending.len() >= CHUNK_BYTES_MAX || (is_last && !pending.is_empty()) {
        let (_, end) =
            FastCDC::new(pending, CHUNK_BYTES / 4, CHUNK_BYTES, CHUNK_BYTES_MAX).cut(0, pending.len());
        chunks.push(pending.split_to(end).freeze());
    }
    chunks
}

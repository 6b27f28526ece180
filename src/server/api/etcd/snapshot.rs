//! Exports the machine as an etcd database, which `etcdctl snapshot save` stores and `etcdutl snapshot
//! restore` reads.
//!
//! Keys are read in pages of one revision and written to a temporary file, so a snapshot takes little memory
//! and blocks no other request. It has the live keys and the leases, but no older versions. Leases are read
//! at another moment than keys. A key whose lease is missing gets a lease that ends at once, since etcd would
//! keep the key forever without one.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use crate::kv::messages::KeyValue;
use futures_util::stream::{self, Stream};
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tonic::Status;

use super::context::EtcdContext;
use super::pages::Pages;
use super::status;
use crate::bbolt::etcd::Lease;
use crate::bbolt::snapshot::{About, Snapshot};
use crate::messages::LeaseInfo;
use crate::proto::etcd::etcdserverpb::SnapshotResponse;

/// Version of the database's format: the oldest that the file itself records. etcd 3.6 refuses files of 3.7,
/// and newer versions migrate those of 3.6 when they start.
const STORAGE_VERSION: &str = "3.6.0";

/// Size of one message, as in etcd.
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum number of pages that wait to be written, and of messages that wait to be sent.
const WAITING_MAX: usize = 4;

/// Input of the thread that writes the database.
enum WriterInput {
    Keys(Vec<KeyValue>),
    /// There are no more keys.
    End,
}

/// Everything in a snapshot except the keys.
struct SnapshotMetadata {
    revision: i64,
    index: u64,
    term: u64,
    /// By id.
    leases: BTreeMap<u64, Lease>,
}

/// Takes a snapshot that has all acknowledged writes, and returns its messages.
pub async fn take(
    etcd: Arc<EtcdContext>,
) -> Result<impl Stream<Item = Result<SnapshotResponse, Status>> + Send + use<>, Status> {
    let revision = etcd.confirmed_revision().await?;
    let replica = etcd.replica();
    let head = SnapshotMetadata {
        revision,
        index: replica.as_ref().map_or(1, |replica| replica.applied.0),
        term: replica.map_or(1, |replica| replica.term.0.max(1)),
        leases: etcd.stored_leases().await?,
    };
    let (inputs, receiver) = mpsc::channel(WAITING_MAX);
    let (send, chunks) = mpsc::channel(WAITING_MAX);
    let directory = etcd.node().status().data_dir;
    let failed = send.clone();
    tokio::spawn(async move {
        if let Err(why) = send_keys(&etcd, revision, &inputs).await {
            // Fails only if the client has gone.
            let _ = failed.send(Err(why)).await;
        }
    });
    tokio::task::spawn_blocking(move || {
        if let Err(why) = write(&directory, head, receiver, &send) {
            let text = format!("a snapshot in {} failed: {why}", directory.display());
            let _ = send.blocking_send(Err(Status::unavailable(status::ours(text))));
        }
    });
    Ok(stream::unfold(chunks, |mut chunks| async { Some((chunks.recv().await?, chunks)) }))
}

async fn send_keys(
    etcd: &EtcdContext,
    revision: i64,
    inputs: &mpsc::Sender<WriterInput>,
) -> Result<(), Status> {
    let mut pages = Pages::of_all(etcd, revision).await?;
    while let Some(page) = pages.next().await? {
        if inputs.send(WriterInput::Keys(page.kvs)).await.is_err() {
            return Ok(());
        }
    }
    // Fails only if the thread has failed, which then reports that itself.
    let _ = inputs.send(WriterInput::End).await;
    Ok(())
}

/// Writes the database to a temporary file, then sends it. Sends nothing if the keys are incomplete.
fn write(
    directory: &Path,
    mut head: SnapshotMetadata,
    mut receiver: mpsc::Receiver<WriterInput>,
    send: &mpsc::Sender<Result<SnapshotResponse, Status>>,
) -> Result<(), io::Error> {
    let mut snapshot = Snapshot::new(tempfile::tempfile_in(directory)?);
    loop {
        match receiver.blocking_recv() {
            Some(WriterInput::Keys(keys)) => {
                for key in keys {
                    // In etcd, only leases have a time to live, not keys.
                    let key = KeyValue { expires_at_ms: 0, ..key };
                    if key.lease != 0 {
                        head.leases.entry(key.lease as u64).or_insert(ended(key.lease));
                    }
                    snapshot.add(key.mod_revision, &key.encode_to_vec())?;
                }
            }
            Some(WriterInput::End) => break,
            None => return Ok(()),
        }
    }
    let SnapshotMetadata { revision, index, term, leases } = head;
    let leases: Vec<Lease> = leases.into_values().collect();
    let about = About { revision, index, term, version: STORAGE_VERSION, leases: &leases };
    let database = snapshot.write(tempfile::tempfile_in(directory)?, &about).map_err(io::Error::other)?;
    send_all(database, send)
}

/// A lease that etcd ends as soon as it can, and its keys with it.
fn ended(id: i64) -> Lease {
    Lease { id, ttl_s: 1, remaining_s: 1 }
}

/// Sends the database and its hash. Ends without an error if the client has gone.
fn send_all(
    mut database: File,
    send: &mpsc::Sender<Result<SnapshotResponse, Status>>,
) -> Result<(), io::Error> {
    let mut remaining_bytes = database.metadata()?.len();
    database.seek(SeekFrom::Start(0))?;
    let mut hash = Sha256::new();
    let message = |remaining_bytes: u64, blob: Vec<u8>| SnapshotResponse {
        header: None,
        remaining_bytes,
        blob: blob.into(),
        version: STORAGE_VERSION.to_owned(),
    };
    while remaining_bytes > 0 {
        let mut chunk = vec![0; CHUNK_BYTES.min(usize::try_from(remaining_bytes).unwrap_or(CHUNK_BYTES))];
        database.read_exact(&mut chunk)?;
        hash.update(&chunk);
        remaining_bytes -= chunk.len() as u64;
        if send.blocking_send(Ok(message(remaining_bytes, chunk))).is_err() {
            return Ok(());
        }
    }
    // Fails only if the client has gone.
    let _ = send.blocking_send(Ok(message(0, hash.finalize().to_vec())));
    Ok(())
}

impl EtcdContext {
    /// The leases as etcd stores them, by id.
    async fn stored_leases(&self) -> Result<BTreeMap<u64, Lease>, Status> {
        let lease = |lease: &LeaseInfo| {
            // etcd has no leases of less than a second.
            let ttl_s = (lease.ttl_ms / 1_000).max(1) as i64;
            let remaining_s = (lease.remaining_ms.div_ceil(1_000) as i64).min(ttl_s);
            (lease.id, Lease { id: lease.id as i64, ttl_s, remaining_s })
        };
        Ok(self.all_leases().await?.iter().map(lease).collect())
    }
}

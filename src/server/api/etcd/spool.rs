//! Keeps the keys of a long answer until its client has read them: in memory while the budget has room, and
//! otherwise in a temporary file.
//!
//! A message of gRPC begins with its length, so all keys are read before the first is sent. Reading them a
//! second time instead would fail after a compaction, and would differ once a key has expired.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use prost::encoding::message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use super::status;
use crate::kv::messages::KeyValue;
use crate::memory::Share;
use crate::node::Node;
use crate::responses::{self, Reservation};

/// Approximate size of a part of an answer, as in etcd's streamed ranges. With a value of the largest size it
/// is below the 4 MiB that gRPC's clients accept in one message.
pub const PART_BYTES: usize = 1_536 << 10;

/// Permits for long answers, since each may take a file descriptor.
static SPOOLS: Semaphore = Semaphore::const_new(16);
/// How often an answer that waits for a permit has the stalled ones dropped.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The encoded entries of a repeated field.
pub struct Spool {
    node: Node,
    field: u32,
    parts: VecDeque<SpooledPart>,
    bytes: usize,
    file: Option<Arc<File>>,
    file_bytes: u64,
    _permit: SemaphorePermit<'static>,
}

enum SpooledPart {
    InMemory { encoded: Vec<u8>, _reservation: Reservation },
    InFile { file: Arc<File>, offset: u64, bytes: usize },
}

impl Spool {
    /// Waits for a permit, and begins the field with this number.
    pub async fn new(node: &Node, field: u32) -> Spool {
        let mut acquire = std::pin::pin!(SPOOLS.acquire());
        let _permit = loop {
            match tokio::time::timeout(STALL_CHECK_INTERVAL, &mut acquire).await {
                Ok(permit) => break permit.expect("the semaphore is never closed"),
                Err(_) => responses::drop_stalled_long(),
            }
        };
        Spool {
            node: node.clone(),
            field,
            parts: VecDeque::new(),
            bytes: 0,
            file: None,
            file_bytes: 0,
            _permit,
        }
    }

    /// The size of all entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends keys.
    ///
    /// # Errors
    /// `ResourceExhausted` if neither the memory nor the disk has room for them.
    pub async fn extend(&mut self, pairs: Vec<KeyValue>) -> Result<(), Status> {
        let mut encoded = Vec::new();
        for pair in pairs {
            message::encode(self.field, &pair, &mut encoded);
            if encoded.len() >= PART_BYTES {
                self.push(std::mem::take(&mut encoded)).await?;
            }
        }
        if encoded.is_empty() { Ok(()) } else { self.push(encoded).await }
    }

    async fn push(&mut self, mut encoded: Vec<u8>) -> Result<(), Status> {
        let bytes = encoded.len();
        self.bytes += bytes;

        // The other half is for the responses that cannot go to a file.
        if let Some(_reservation) = Reservation::within(bytes, Share::Responses.bytes() / 2) {
            encoded.shrink_to_fit();
            self.parts.push_back(SpooledPart::InMemory { encoded, _reservation });
            return Ok(());
        }

        let (node, file, offset) = (self.node.clone(), self.file.take(), self.file_bytes);
        let file = blocking(move || write(&node, file, &encoded, offset)).await?;
        self.file = Some(file.clone());
        self.file_bytes += bytes as u64;
        self.parts.push_back(SpooledPart::InFile { file, offset, bytes });
        Ok(())
    }

    /// Returns the entries in parts. Each is a valid message of its own.
    pub fn into_parts(self) -> BoxStream<'static, Result<Bytes, Status>> {
        let parts = stream::unfold(self, |mut spool| async move {
            let part = match spool.parts.pop_front()? {
                SpooledPart::InMemory { encoded, .. } => Ok(encoded),
                SpooledPart::InFile { file, offset, bytes } => {
                    blocking(move || read(&file, offset, bytes)).await
                }
            };
            Some((part.map(Bytes::from), spool))
        });
        parts.boxed()
    }
}

/// Writes to the file, which is created first if there is none. It has no name, so no crash leaves it behind.
fn write(node: &Node, file: Option<Arc<File>>, encoded: &[u8], offset: u64) -> io::Result<Arc<File>> {
    if node.spare_disk_bytes() < encoded.len() as u64 {
        responses::drop_stalled_long();
        return Err(io::Error::other(format!("the disk would be nearly full with more than {offset} bytes")));
    }

    let file = match file {
        Some(file) => file,
        None => Arc::new(tempfile::tempfile_in(node.status().data_dir)?),
    };
    file.write_all_at(encoded, offset)?;
    Ok(file)
}

fn read(file: &File, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut encoded = vec![0; bytes];
    file.read_exact_at(&mut encoded, offset)?;
    Ok(encoded)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await.unwrap_or_else(|why| Err(io::Error::other(why)));
    done.map_err(|why| {
        Status::resource_exhausted(status::ours(format_args!(
            "the answer does not fit into the node's memory, and its temporary file has failed: {why}. Ask \
             for fewer keys at a time"
        )))
    })
}

//! The transfers of backups and restores that are in progress on a node. One that its client abandons ends
//! after a while.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Backups;
use crate::backup::ImportStep;
use crate::error::Error;
use crate::messages::backup::{Cursor, ImportRequest, StepResponse};
use crate::node::rpc::RpcMethod;
use crate::time;

/// A transfer without progress for between one and two of these times ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The most transfers of a node.
const TRANSFERS_MAX: usize = 16;
/// The most pieces that wait in a transfer.
pub const PIECES_MAX: usize = 4;
/// The random part of a transfer's id. The rest is a hash of the name of the machine that it restores.
const RANDOM_BITS: u64 = u32::MAX as u64;
/// The offset of a cursor that stands for any transfer of its machine.
pub const ANY_OFFSET: u64 = u64::MAX;
/// How often a restore tries to end an earlier one of the same machine, and the pause in between.
const CANCELS_MAX: u32 = 50;
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

/// Connects a transfer to the thread that does its work. The thread ends when this is dropped.
pub enum Pipe {
    /// With the archiver whose holds on the logs last as long as the transfer, if there is one.
    Export(mpsc::Receiver<Result<StepResponse, Error>>, Option<u64>),
    /// An empty piece marks the end of the data.
    Import(mpsc::Sender<Bytes>, oneshot::Receiver<Result<StepResponse, Error>>),
}

/// The transfers of a node, by id.
#[derive(Clone, Default)]
pub struct Transfers(Arc<Mutex<HashMap<u64, Waiting>>>);

/// A transfer between two steps. A step takes it out, so one that fails or is cancelled ends the transfer.
struct Waiting {
    offset: u64,
    pipe: Pipe,
    is_idle: bool,
}

impl Transfers {
    /// Takes a transfer out for its next step.
    pub fn take(&self, cursor: Cursor) -> Result<Pipe, Error> {
        let waiting =
            self.0.lock().remove(&cursor.transfer).filter(|waiting| waiting.offset == cursor.offset);
        waiting.map(|waiting| waiting.pipe).ok_or_else(interrupted)
    }

    /// Puts a transfer back after a step that moved `bytes`.
    pub fn put(&self, cursor: Cursor, bytes: usize, pipe: Pipe) {
        let offset = cursor.offset + bytes as u64;
        self.0.lock().insert(cursor.transfer, Waiting { offset, pipe, is_idle: false });
    }

    /// Ends the transfers of the cursor's machine that wait for their client.
    pub fn end_any(&self, cursor: Cursor) {
        self.0.lock().retain(|id, _| id & !RANDOM_BITS != cursor.transfer);
    }

    /// Ends idle transfers. Runs until it is dropped.
    pub async fn expire(self) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            self.0.lock().retain(|_, waiting| !std::mem::replace(&mut waiting.is_idle, true));
        }
    }

    /// Ends all transfers, because the node stops.
    pub fn end_all(&self) {
        self.0.lock().clear();
    }
}

/// The error for a transfer that has ended early.
pub fn interrupted() -> Error {
    Error::FailedPrecondition(
        "the transfer was interrupted, or idle for too long: run the command again".into(),
    )
}

fn id_prefix(machine: &str) -> u64 {
    let [a, b, c, d, ..] = *blake3::hash(machine.as_bytes()).as_bytes();
    u64::from_be_bytes([a, b, c, d, 0, 0, 0, 0])
}

impl Backups {
    /// Ends an earlier restore of a machine, whose client may have died, and waits until the name is free.
    /// A restore that has received all its data is never ended.
    pub(super) async fn end_earlier_restore(&self, machine: &str) -> Result<(), Error> {
        for _ in 0..CANCELS_MAX {
            let catalog = self.catalog.load_full();
            let record = catalog.machines.get(machine).filter(|record| record.restoring);
            let Some(node) = record.and_then(|record| Some(record.replicas.first()?.node())) else {
                return Ok(());
            };
            let cursor = Cursor { node: node.0, transfer: id_prefix(machine), offset: ANY_OFFSET };
            if node == self.id {
                self.transfers.end_any(cursor);
            } else {
                let cancel = RpcMethod::Import(ImportRequest { step: Some(ImportStep::Cancel(cursor)) });
                // The catalog shows the result.
                let _ = self.router.ask(node, cancel, CANCEL_INTERVAL).await;
            }
            tokio::time::sleep(CANCEL_INTERVAL).await;
        }
        Err(Error::AlreadyExists(format!(
            "the machine {machine:?} is being restored already: wait for it, or run `statehouse machine \
             delete {machine}`"
        )))
    }

    /// Registers a transfer, and returns the response with its cursor. `machine` is the one that it
    /// restores, or empty.
    pub(super) fn begin_transfer(&self, pipe: Pipe, machine: &str) -> Result<StepResponse, Error> {
        if self.transfers.0.lock().len() >= TRANSFERS_MAX {
            let text = format!(
                "this node runs {TRANSFERS_MAX} backups and restores, which is the limit: try again later"
            );
            return Err(Error::Overloaded(text));
        }
        let cursor = Cursor {
            node: self.id.0,
            transfer: id_prefix(machine) | (time::seed() & RANDOM_BITS),
            offset: 0,
        };
        self.transfers.put(cursor, 0, pipe);
        Ok(StepResponse { cursor: Some(cursor), ..StepResponse::default() })
    }
}

//! The transfers of backups and restores that are in progress on a node. One that its client abandons ends
//! after a while.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Backups;
use crate::backup::messages::{Cursor, StepResponse};
use crate::error::Error;
use crate::time;

/// A transfer without progress for between one and two of these times ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The most transfers of a node.
const TRANSFERS_MAX: usize = 16;
/// The most pieces that wait in a transfer.
pub const PIECES_MAX: usize = 4;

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

impl Backups {
    /// Registers a transfer, and returns the response with its cursor.
    pub(super) fn begin_transfer(&self, pipe: Pipe) -> Result<StepResponse, Error> {
        if self.transfers.0.lock().len() >= TRANSFERS_MAX {
            let text = format!(
                "this node runs {TRANSFERS_MAX} backups and restores, which is the limit: try again later"
            );
            return Err(Error::Overloaded(text));
        }
        let cursor = Cursor { node: self.id.0, transfer: time::seed(), offset: 0 };
        self.transfers.put(cursor, 0, pipe);
        Ok(StepResponse { cursor: Some(cursor), ..StepResponse::default() })
    }
}

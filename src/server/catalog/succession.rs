//! The history that the cluster continues, and its fence. Part of the format of the log and the state.

use bytes::Bytes;
use prost::Message;

use super::command::CatalogCommand;
use super::keys;
use super::store::{ChangeError, Store};
use crate::messages::backup::{ChangeFenceRequest, Fence};
use crate::messages::backup_steps::FenceChange;

/// The cluster's place among the clusters of its history. Backups do not contain it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Succession {
    /// The first cluster of the history, if this one was restored or recovered.
    #[prost(fixed64, optional, tag = "1")]
    pub history: Option<u64>,
    #[prost(message, optional, tag = "2")]
    pub fence: Option<Fence>,
    /// The last fence that an operator has lifted. Its object stays in the location, and counts no more.
    #[prost(message, optional, tag = "3")]
    pub lifted: Option<Fence>,
}

impl Succession {
    /// The bytes of the command that makes a change.
    pub fn command(change: FenceChange) -> Bytes {
        CatalogCommand {
            fence: Some(ChangeFenceRequest { change: Some(change) }),
            ..CatalogCommand::default()
        }
        .to_bytes()
    }
}

pub(super) fn change(store: &mut Store, change: FenceChange) -> Result<Bytes, ChangeError> {
    let mut succession: Succession = store.record(keys::SUCCESSION)?.unwrap_or_default();
    match change {
        FenceChange::Raise(fence) if succession.lifted != Some(fence) => succession.fence = Some(fence),
        FenceChange::Lift(fence) if succession.fence.is_none_or(|present| present == fence) => {
            succession.fence = None;
            succession.lifted = Some(fence);
        }
        FenceChange::Raise(_) | FenceChange::Lift(_) => {}
        FenceChange::History(history) => succession.history = Some(history),
    }

    store.put_unless_empty(keys::SUCCESSION.to_vec(), &succession)?;
    Ok(Bytes::new())
}

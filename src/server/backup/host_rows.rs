//! Picks the rows out of a saved state that refer to other machines and to modules.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;

use super::repository::Repository;
use super::rows::{self, END_OF_ROWS};
use crate::error::{Error, Fault};
use crate::machine::outbox::Accounts;
use crate::machine::prefixes;
use crate::machine::versions::{History, Safeguards};
use crate::machine::view::{MemoryView, Table};
use crate::messages::backup::SavedMachine;

/// The accounts, the history of upgrades and the safeguards in a state.
#[derive(Default)]
pub(super) struct HostRows {
    pending: BytesMut,
    view: MemoryView,
}

impl HostRows {
    /// Reads a whole state from the repository.
    pub async fn read(repository: &Repository, machine: &SavedMachine) -> Result<HostRows, Error> {
        let (mut found, state) = (HostRows::default(), machine.state.clone().unwrap_or_default());
        let mut chunks = repository.read(&state);
        while let Some(chunk) = chunks.try_next().await? {
            found.feed(&chunk);
        }
        Ok(found)
    }

    /// Takes the next bytes of the state.
    pub fn feed(&mut self, data: &[u8]) {
        if self.pending.first() == Some(&END_OF_ROWS) {
            return;
        }
        self.pending.extend_from_slice(data);
        while let Some((table, key, value)) = rows::take(&mut self.pending) {
            if table == Table::Leases as u8
                && (Accounts::needs_row(&key)
                    || matches!(&key[..], prefixes::MODULE_HISTORY | prefixes::SAFEGUARDS))
            {
                self.view.put(Table::Leases, key.to_vec(), Some(Bytes::copy_from_slice(&value)));
            }
        }
    }

    pub fn accounts(&self, name: &str) -> Result<Accounts, Fault> {
        Accounts::read(&self.view, name)
    }

    /// The digests of the modules to which rollbacks can return.
    pub fn rollback_modules(&self) -> Result<BTreeSet<Vec<u8>>, Fault> {
        let earlier = History::read(&self.view)?.changes.into_iter().map(|change| change.fallback);
        let kept = Safeguards::read(&self.view)?.kept_at(0).map(|kept| kept.module.clone());
        Ok(earlier.chain(kept).collect())
    }
}

//! Sets the timers again with which a guest library builds indexes and converts rows. An export of release
//! 0.6.0 or earlier has the library's rows of progress, which name these timers, but not the outbox.
//! From cluster version 10 on.

use bytes::Bytes;

use super::MIGRATION_STEP;
use super::entry::Entry;
use super::rows::Outbox;
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::indexing::{INDEX_STEP, PROGRESS_KEY};
use crate::machine::versions::PROGRESS_KEYS;
use crate::machine::view::Table;

impl Outbox<'_> {
    /// Resumes the outbox. A lost timer keeps its id, because the library ignores any other.
    pub(super) fn resume(&mut self) -> Result<(), Fault> {
        let last_id = self.update(|summary| {
            summary.is_paused = false;
            summary.last_id
        })?;
        if self.version < ClusterVersion::TESTED_WRITES {
            return Ok(());
        }
        let migrations = PROGRESS_KEYS.map(|key| (key, MIGRATION_STEP));
        for (key, command) in migrations.into_iter().chain([(PROGRESS_KEY, INDEX_STEP)]) {
            if let Some(id) = self.overlay.get(Table::Store, key)?.and_then(|row| recorded_timer(&row))
                && (1..=last_id).contains(&id)
                && self.find(id)?.is_none()
            {
                let (payload, created_ms) = (Bytes::from_static(command), self.now_ms);
                self.insert(Entry { id, payload, created_ms, ..Entry::default() })?;
            }
        }
        Ok(())
    }
}

/// The field `timer` of a row of progress. The row is canonical, and within its strings every quote is
/// escaped.
fn recorded_timer(row: &[u8]) -> Option<u64> {
    let (_, rest) = str::from_utf8(row).ok()?.split_once("\"timer\":")?;
    rest.trim_start_matches('"').split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

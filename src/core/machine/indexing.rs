//! Recognizes the inputs that a guest library refuses because an index is still being built. From cluster
//! version 9 on, such a refusal is not final: the input runs again later.

use super::apply::BatchRun;
use super::outcome::Outcome;
use super::view::Table;
use crate::error::Fault;
use crate::id::ClusterVersion;

/// The key under which guest libraries record the progress of their indexes and counts.
pub const PROGRESS_KEY: &[u8] = b"\0indexes";
/// The command of the timers that build them.
pub const INDEX_STEP: &[u8] = br#"{"$index":{}}"#;
/// The code of a refusal because an index or a count is not complete.
pub const INDEX_NOT_READY_CODE: u32 = 4;

const PAUSE_MS_MIN: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60_000;

impl BatchRun<'_> {
    /// Whether a refusal's code means that an index is not ready. Machines without indexes have their own
    /// uses for the code.
    pub(super) fn is_index_missing(&mut self, code: u32) -> Result<bool, Fault> {
        Ok(code == INDEX_NOT_READY_CODE
            && self.version >= ClusterVersion::TABLES
            && self.host_rows().0.get(Table::Store, PROGRESS_KEY)?.is_some())
    }

    /// Whether an outcome is such a refusal.
    pub(super) fn awaits_index(&mut self, outcome: &Outcome) -> Result<bool, Fault> {
        match outcome {
            Outcome::Refused(refusal) => self.is_index_missing(refusal.code),
            _ => Ok(false),
        }
    }

    /// The time of the next attempt of an input that has waited since `since_ms`. The pauses grow, so that
    /// many waiting inputs do not slow down the index.
    pub(super) fn next_attempt_ms(&self, since_ms: u64) -> u64 {
        self.time_ms + (self.time_ms.saturating_sub(since_ms) / 4).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)
    }
}

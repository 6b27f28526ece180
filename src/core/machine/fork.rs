//! The fork of a restored or recovered machine: skips the revisions and lease ids that its lost history may
//! have used.
//!
//! A backup knows nothing of the forks that came after it, so only the clock can order them. A fork therefore
//! continues at a number that the time alone decides, and that grows faster than a machine can count.

use super::apply::{Abort, BatchRun, done};
use super::batch::KvModules;
use super::guest::Input;
use super::outcome::Outcome;
use crate::id::{ClusterVersion, Digest, Revision};
use crate::kv::Call;
use crate::kv::messages::CompactionRequest;

/// Revisions for each millisecond since the Unix epoch. They stay below 2^53 until the year 2255, so JSON
/// readers that store numbers as doubles keep them exact.
const REVISIONS_PER_MS: u64 = 1_000;
/// Lease ids for each millisecond. They must stay below 10^14, where the ids begin that nodes draw at random.
const LEASE_IDS_PER_MS: u64 = 10;
/// A fork skips at least this many revisions and lease ids if the clock is behind.
const GAP_MIN: u64 = 1_000_000_000;

impl BatchRun<'_> {
    /// Applies [`Act::Fork`](super::batch::Act::Fork).
    pub(super) fn fork(&mut self) -> Result<Outcome, Abort> {
        self.end_sessions()?;
        self.fork_outbox()?;
        if self.version < ClusterVersion::OWNERS {
            return Ok(self.fork_by_gap());
        }
        let last = self.host_rows().1.last;
        self.host_rows().1.last = self.skip(last, LEASE_IDS_PER_MS);
        self.revision = Revision(self.skip(self.revision.0, REVISIONS_PER_MS));
        // A watch may begin at the new revision, which has no events.
        Ok(self.trim(self.revision))
    }

    /// The value at which a counter continues that stands at `last`.
    pub(super) fn skip(&self, last: u64, per_ms: u64) -> u64 {
        let by_clock = self.time_ms.saturating_mul(per_ms);
        if self.before.is_rolling_back && self.version >= ClusterVersion::ACCOUNTS {
            // A rollback keeps the counters, so no later value was used, whatever the clock shows.
            return by_clock.max(last + 1);
        }
        let is_clock_ahead = self.time_ms > self.before.time.0 && by_clock > last;
        // A gap on top of a right clock would let this fork overtake the next restore of an older backup.
        if is_clock_ahead { by_clock } else { by_clock.max(last + GAP_MIN) }
    }

    /// The fork of cluster version 6, which archived logs may contain.
    fn fork_by_gap(&mut self) -> Outcome {
        let gap = GAP_MIN + (self.time_ms - self.before.time.0) * REVISIONS_PER_MS;
        self.host_rows().1.last += gap;
        self.revision = Revision(self.revision.0 + gap);
        self.trim(self.revision.next())
    }

    /// Applies [`Act::Compact`](super::batch::Act::Compact) to a machine that runs `module`.
    pub(super) fn compact(&mut self, module: Digest, modules: &KvModules) -> Result<Outcome, Abort> {
        if !modules.digests.iter().any(|digest| *digest == module.0) {
            return Ok(done());
        }
        self.compact_kv()
    }

    /// Compacts a machine of `builtin:kv` at its present revision.
    pub(super) fn compact_kv(&mut self) -> Result<Outcome, Abort> {
        let revision = i64::try_from(self.revision.0).unwrap_or(i64::MAX);
        self.input(Input::Command(CompactionRequest { revision, physical: false }.to_envelope().into()))
    }
}

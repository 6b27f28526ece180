//! Removes old entries from the logs of quiet machines too, because entries have their callers' names and
//! arguments.
//!
//! Each pass notes how far every machine has applied its log, and discards the entries up to the former
//! pass's note. So no entry stays longer than two intervals, and a follower that lags a little needs no
//! snapshot.

use std::collections::HashMap;
use std::sync::Arc;

use super::checkpoint::checkpoint;
use super::resident_snapshots;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, QueryExecutor};
use crate::node::replica::registry::Registry;

const INTERVAL_MS: u64 = 12 * 60 * 60_000;
/// A restart loses the notes, so the first two passes are only this far apart.
const FIRST_INTERVAL_MS: u64 = 10 * 60_000;
/// The time for the raft loop and the log's thread to carry out the truncations of a pass.
const SETTLE_MS: u64 = 10_000;
/// The machines of one round. All at once would stall the raft loop.
const ROUND_MACHINES: usize = 200;

/// The progress of one machine's log.
#[derive(Clone, Copy, Default)]
struct LogAge {
    /// The applied index at the last pass.
    noted: Index,
    discarded: Index,
}

/// Makes the passes.
pub(super) struct LogExpiry {
    ages: HashMap<GroupId, LogAge>,
    next_pass_ms: u64,
    interval_ms: u64,
    /// The machines that the present pass has yet to visit.
    waiting: Vec<Arc<Machine>>,
    /// When the discarded entries are to be removed from the log's files.
    wipe_ms: Option<u64>,
}

impl LogExpiry {
    pub fn new() -> LogExpiry {
        LogExpiry {
            ages: HashMap::new(),
            next_pass_ms: FIRST_INTERVAL_MS,
            interval_ms: FIRST_INTERVAL_MS,
            waiting: Vec::new(),
            wipe_ms: None,
        }
    }

    /// Does the work that is due at the monotonic time `now_ms`. Blocks while it saves or compacts.
    pub fn round(&mut self, context: &NodeContext, registry: &Registry, now_ms: u64) -> Result<(), Fault> {
        if now_ms >= self.next_pass_ms {
            self.next_pass_ms = now_ms + std::mem::replace(&mut self.interval_ms, INTERVAL_MS);
            self.ages.retain(|group, _| registry.replica_of(*group).is_some());
            self.waiting = registry.all().iter().cloned().collect();
            checkpoint(context, registry)?;
        }

        for machine in self.waiting.split_off(self.waiting.len().saturating_sub(ROUND_MACHINES)) {
            match self.visit(&machine, context, registry) {
                Ok(true) => self.wipe_ms = Some(now_ms + SETTLE_MS),
                Ok(false) => {}
                // The machine's health reports the cause.
                Err(why) => tracing::debug!(machine = machine.record.name, %why, "old log entries stay"),
            }
        }

        if self.waiting.is_empty() && self.wipe_ms.take_if(|due_ms| *due_ms <= now_ms).is_some() {
            context.log.wipe_deleted()?;
        }
        Ok(())
    }

    /// Returns whether it has discarded entries of the machine.
    fn visit(
        &mut self,
        machine: &Machine,
        context: &NodeContext,
        registry: &Registry,
    ) -> Result<bool, Error> {
        let open = machine.serving()?;
        let group = open.replica.group;
        let age = self.ages.entry(group).or_default();
        let expired = std::mem::replace(&mut age.noted, open.replica.read_state().applied.index);
        if expired <= age.discarded {
            return Ok(false);
        }

        let mut last = expired.min(context.state.durable(group));
        if let QueryExecutor::Resident(resident) = &open.queries {
            if resident.saved() < last {
                resident_snapshots::save(context, registry, open, resident)?;
            }
            last = last.min(resident.saved());
        }
        age.discarded = context.discard_log(group, last);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::kv::Call;
    use crate::kv::messages::{DeleteRangeRequest, PutRequest};
    use crate::node::Node;
    use crate::node::config::NodeConfig;

    /// Not compressible, so that a search finds it in any file.
    const SECRET: &[u8] = b"q7Zp-2mXv-Lw94-hTc0";

    fn has_secret(folder: &Path) -> bool {
        let files = std::fs::read_dir(folder).unwrap().map(|entry| std::fs::read(entry.unwrap().path()));
        files.flatten().any(|bytes| String::from_utf8_lossy(&bytes).contains(str::from_utf8(SECRET).unwrap()))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_arguments_of_a_quiet_machine_leave_the_files_of_the_log_at_the_second_pass() {
        let directory = tempfile::tempdir().unwrap();
        let config = NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "test") };
        let node = Node::open(config).await.unwrap();
        node.create_machine("kv", node.builtin("kv").await.unwrap(), Bytes::new()).await.unwrap();
        let delete = DeleteRangeRequest { key: SECRET.into(), ..Default::default() };
        node.apply("kv", delete.to_envelope().into()).await.unwrap();
        node.apply("kv", PutRequest::new(b"k".to_vec(), b"v".to_vec()).to_envelope().into()).await.unwrap();

        let base = &node.parts.base;
        let mut expiry = LogExpiry::new();
        let log = base.directory.log();
        let group = base.registry.get("kv").unwrap().record.group();
        let mut round = |now_ms| expiry.round(&base.context, &base.registry, now_ms).unwrap();
        round(FIRST_INTERVAL_MS);
        assert!(has_secret(&log));

        round(2 * FIRST_INTERVAL_MS);
        let last = base.context.state.durable(group);
        let wiped = async {
            while !base.context.log_reader.entries(group, last, last.next(), 0).unwrap().is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            round(2 * FIRST_INTERVAL_MS + SETTLE_MS);
            while has_secret(&log) {
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), wiped).await.expect("no file has the argument");
        node.shutdown().await;
    }
}

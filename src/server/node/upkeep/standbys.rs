//! Lets the standby instances of resident machines follow their logs, on a thread of its own.
//!
//! Promises: a machine has such an instance only while it is in use, and a replay would take long enough to
//! be noticed. No failure here has any effect but the lack of the instance.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::periodic::{LOOK_INTERVAL, PeriodicThread};
use crate::error::Fault;
use crate::id::GroupId;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, QueryExecutor};
use crate::node::replica::registry::Registry;
use crate::node::replica::replay_source::ReplaySource;
use crate::node::replica::standby::ReplayCost;

/// A replay of this much fuel takes about 20 ms.
const REPLAY_FUEL: u64 = 50_000_000;
/// The fuel that takes as long as the host's own work for an entry.
const FUEL_PER_ENTRY: u64 = 20_000;
/// The pause between two rounds while a machine is busy, and the time for which it counts as busy.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
const BUSY_MS: u64 = 1_000;
/// An instance is dropped once its machine has been idle for this long.
const IDLE_MS: u64 = 600_000;
/// The pause after a replay has failed.
const RETRY_MS: u64 = 60_000;

/// Starts the thread.
pub fn start(context: Arc<NodeContext>, registry: Arc<Registry>) -> Result<PeriodicThread, Fault> {
    let mut standbys = Standbys {
        context: context.clone(),
        registry,
        busy: Vec::new(),
        listed_ms: 0,
        failed: HashMap::new(),
    };
    PeriodicThread::start_paced("standby", context, move |is_stopping| {
        Ok(if is_stopping { Duration::ZERO } else { standbys.round() })
    })
}

struct Standbys {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    busy: Vec<GroupId>,
    /// When all resident machines were last visited, on the node's monotonic clock.
    listed_ms: u64,
    /// When the replays of these machines have failed.
    failed: HashMap<GroupId, u64>,
}

impl Standbys {
    /// Returns the pause before the next round.
    fn round(&mut self) -> Duration {
        let now_ms = self.context.clock.now().monotonic_ms;
        self.failed.retain(|_, failed_ms| now_ms < *failed_ms + RETRY_MS);
        let mut machines =
            Vec::from_iter(self.busy.iter().filter_map(|group| self.registry.by_group(*group)));
        if machines.is_empty() || now_ms >= self.listed_ms + LOOK_INTERVAL.as_millis() as u64 {
            machines = self.registry.resident();
            self.listed_ms = now_ms;
        }
        machines.retain(|machine| self.follow(machine, now_ms));
        self.busy = machines.iter().map(|machine| machine.record.group()).collect();
        if self.busy.is_empty() { LOOK_INTERVAL } else { BUSY_PAUSE }
    }

    /// Brings a machine's standby instance up to date, if it needs one. Returns whether the machine is busy.
    fn follow(&mut self, machine: &Machine, now_ms: u64) -> bool {
        let Ok(open) = &machine.open else { return false };
        let QueryExecutor::Resident(resident) = &open.queries else { return false };
        let replica = &*open.replica;
        let (index, idle_ms) = {
            let state = replica.read_state();
            (state.applied.index, now_ms.saturating_sub(state.at_ms))
        };
        if idle_ms >= IDLE_MS || replica.halted().is_some() || self.failed.contains_key(&replica.group) {
            replica.standby.discard();
            return false;
        }
        let entries = index.0.saturating_sub(resident.saved().0);
        let fuel = ReplayCost::of(replica).since(*resident.cost_at_save.lock()).fuel();
        // After a start, the cost of the earlier entries is unknown until a batch has needed their replay.
        let is_needed = fuel > 0 && fuel + FUEL_PER_ENTRY * entries >= REPLAY_FUEL;
        let mut instance = replica.standby.lock();
        let is_current = instance.as_ref().is_some_and(|instance| instance.index() >= index);
        let saved = resident.saved();
        if !is_current && (is_needed || instance.is_some()) {
            // A snapshot is the shorter way for an instance that has fallen behind it.
            instance.take_if(|instance| instance.index() < saved);
            let history = ReplaySource::of(&self.context, replica.group);
            match resident.executor().follow(instance.take().map(|boxed| *boxed), &history, index) {
                Ok(followed) => *instance = Some(Box::new(followed)),
                // A new snapshot has taken the log away.
                Err(_) if resident.saved() != saved => {}
                Err(why) => {
                    tracing::debug!(machine = machine.record.name, ?why, "cannot keep a standby instance");
                    self.failed.insert(replica.group, now_ms);
                }
            }
        }
        ReplayCost::of(replica).fuel() > 0 && idle_ms < BUSY_MS
    }
}

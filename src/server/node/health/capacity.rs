//! Finds a node that is short of memory, and the machines that are about to fill their one core.

use indicatif::HumanBytes;

use super::{Health, Problem, listed};
use crate::memory::{self, HALVINGS_MAX};

/// A machine that is busy for more of the time causes a warning. Its commands begin to queue then.
const BUSY_SHARE_MAX: f64 = 0.75;

impl Health {
    pub(super) fn busy_machines(&self) -> Option<Problem> {
        let (now_ns, machines) = (self.context.clock.elapsed_ns(), self.registry.all());
        let shares = machines.iter().filter_map(|it| Some((it, it.replica()?.busy.lock().share(now_ns))));
        let mut busy = Vec::from_iter(shares.filter(|(_, share)| *share > BUSY_SHARE_MAX));
        busy.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        let described = busy.iter().map(|(it, share)| format!("{} ({:.0} %)", it.record.name, 100.0 * share));
        Some(Problem::Warning(format!(
            "in the last minute, {} used most of the one core that applies a machine's commands, and more \
             cores or nodes do not help. `statehouse machine show` lists the time of each function: make \
             the dearest cheaper, or split the machine by key (docs/splitting.md)",
            listed(described.collect())?
        )))
    }
}

/// One halving is normal for a node whose caches are full.
pub(super) fn short_memory() -> Option<Problem> {
    let halvings = Some(memory::halvings()).filter(|halvings| *halvings > 1)?;
    let [used, usable] = <[usize; 2]>::from(memory::used_and_usable_bytes()?).map(|it| HumanBytes(it as u64));
    let end = if halvings == HALVINGS_MAX { ", and can shrink no further" } else { "" };
    Some(Problem::Warning(format!(
        "memory is short: the node uses {used} of the {usable} that it can get, so its caches \
         have 1/{} of their size{end}. Give it more memory, raise `--memory` if that is set, or move \
         machines to other nodes",
        1 << halvings
    )))
}

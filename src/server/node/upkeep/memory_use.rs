//! Keeps the process within its budget of memory, by halving and restoring the shares of caches and queues.

use std::sync::Arc;
use std::time::Duration;

use super::periodic::PeriodicThread;
use crate::error::Fault;
use crate::memory::{self, Evictable, HALVINGS_MAX, SHORT_PERCENT, Share};
use crate::node::replica::context::NodeContext;
use crate::responses;
use crate::storage::state::CacheSizes;

/// All caches together, in percent of the budget. Taking a halving back lets them grow by its part of this.
const CACHES_PERCENT: usize = 48;
/// A halving is taken back once there has been room for that growth for this long.
const CALM_MS: u64 = 5_000;
/// The next look comes before a process that grows this fast could be short of memory.
const GROWTH_BYTES_A_MS: usize = 1 << 20;
const PAUSE_MS_MIN: u64 = 25;
const PAUSE_MS_MAX: u64 = 1_000;
/// The shares are halved at most this often, so that the last halving can take effect.
const HALVING_INTERVAL_MS: u64 = 100;
/// How often the limit of the container is read.
const LIMIT_INTERVAL_MS: u64 = 1_000;

/// The caches of one node.
struct NodeCaches(Arc<NodeContext>);

impl Evictable for NodeCaches {
    fn fit(&self) {
        self.0.state.resize_caches(CacheSizes {
            block_bytes: Share::Blocks.bytes(),
            host_block_bytes: Share::HostBlocks.bytes(),
            row_bytes: Share::Rows.bytes(),
        });
        self.0.query_cache.fit();
    }
}

/// Has the metrics show the parts of the memory that the node's threads share.
fn register_parts(context: &Arc<NodeContext>) {
    context.state.register_memory();
    context.log_reader.register_memory();
    memory::register_part("answers", context, |it| it.metrics.query_cache.bytes.get() as usize);
    memory::register_part("kept_states", &context.undo_memory, |it| it.used_bytes());
    memory::register_part("watch_queues", &context.watch_budget, |it| it.bytes());
    responses::register_memory();
}

/// Sizes the node's caches, and starts the thread that measures the process.
pub fn start_monitor(context: Arc<NodeContext>) -> Result<PeriodicThread, Fault> {
    let (caches, mut pressure) = (Arc::new(NodeCaches(context.clone())), Pressure::default());
    caches.fit();
    memory::register(&caches);
    register_parts(&context);

    let mut limit_read_ms = 0;
    PeriodicThread::start_paced("memory", context, move |_| {
        let now_ms = caches.0.clock.elapsed_ns() / 1_000_000;
        if now_ms >= limit_read_ms + LIMIT_INTERVAL_MS {
            limit_read_ms = now_ms;
            if let Some(former_bytes) = memory::follow_limit() {
                let budget_bytes = memory::budget_bytes();
                tracing::info!(former_bytes, budget_bytes, "the limit on memory has changed");
            }
        }

        let Some((used_bytes, budget_bytes)) = memory::used_and_usable_bytes() else {
            return Ok(Duration::from_hours(1));
        };
        let before = memory::halvings();
        if let Some(halvings) = pressure.next(before, used_bytes / (budget_bytes / 100).max(1), now_ms) {
            memory::set_halvings(halvings);
            match (before, halvings) {
                (0, 1..) => tracing::warn!(used_bytes, budget_bytes, "memory is short: the caches shrink"),
                (1.., 0) => tracing::info!("the caches have their full size again"),
                _ => {}
            }
        }
        let room_bytes = (budget_bytes / 100 * SHORT_PERCENT).saturating_sub(used_bytes);
        Ok(Duration::from_millis(((room_bytes / GROWTH_BYTES_A_MS) as u64).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX)))
    })
}

/// Decides when the shares change.
#[derive(Default)]
struct Pressure {
    /// Whether the last look has found memory short.
    was_short: bool,
    /// When the caches were last fitted, and when they last had no room to grow.
    fitted_ms: u64,
    busy_ms: u64,
}

impl Pressure {
    /// The halvings to which the caches must be fitted now, if any.
    fn next(&mut self, halvings: u32, used_percent: usize, now_ms: u64) -> Option<u32> {
        if used_percent + (CACHES_PERCENT >> halvings) >= SHORT_PERCENT {
            self.busy_ms = now_ms;
        }
        let was_short = std::mem::replace(&mut self.was_short, used_percent >= SHORT_PERCENT);
        let next = match (was_short, self.was_short) {
            // The allocator's spare pages go first, which may suffice.
            (false, true) => halvings,
            (true, true) if now_ms >= self.fitted_ms + HALVING_INTERVAL_MS => HALVINGS_MAX.min(halvings + 1),
            _ if halvings > 0 && now_ms >= self.busy_ms.max(self.fitted_ms) + CALM_MS => halvings - 1,
            _ => return None,
        };
        self.fitted_ms = now_ms;
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_halved_while_memory_stays_short_and_come_back_slowly() {
        let (mut pressure, mut halvings) = (Pressure::default(), 0);
        for (now_ms, used_percent, expected) in [
            (1_000, 79, None),
            (1_025, 80, Some(0)),
            (1_050, 70, None),
            (2_000, 85, Some(0)),
            (2_025, 85, None),
            (2_100, 85, Some(1)),
            (2_200, 90, Some(2)),
            (2_300, 95, Some(3)),
            (2_400, 95, Some(3)),
            (9_000, 74, None),
            (13_999, 62, None),
            (14_000, 62, Some(2)),
            (15_000, 62, None),
            (19_000, 62, Some(1)),
            (30_000, 62, None),
            (35_000, 30, Some(0)),
            (60_000, 30, None),
        ] {
            let next = pressure.next(halvings, used_percent, now_ms);
            assert_eq!(next, expected, "at {now_ms} ms");
            halvings = next.unwrap_or(halvings);
        }
    }
}

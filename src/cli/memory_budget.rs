//! The flag `--memory` of `statehouse serve`, and the allocator's part in keeping to that budget.

use std::ptr::null_mut;
use std::sync::Arc;

use crate::config::ConfigFile;
use indicatif::HumanBytes;

use super::settings;
use crate::machine::settings::Unit;
use crate::memory::{self, BUDGET_BYTES_MIN, Evictable, Share};

/// The allocator, which keeps freed pages for ten seconds, and longer on an idle thread.
pub struct Allocator;

impl Evictable for Allocator {
    fn fit(&self) {
        // 4096 stands for all arenas.
        let name = c"arena.4096.purge";
        // SAFETY: the name ends with a zero, and this control neither reads nor writes a value.
        let error =
            unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
        if error != 0 {
            tracing::debug!(error, "the allocator cannot return its spare pages");
        }
    }
}

pub fn parse(text: &str) -> Result<u64, String> {
    match settings::read(Unit::Bytes, text) {
        None => Err(format!("{text:?} is not a size: write it as 512MiB or 4GiB")),
        Some(bytes) if bytes < BUDGET_BYTES_MIN => {
            Err(format!("{text:?} is {}, and a node needs at least 256MiB", HumanBytes(bytes)))
        }
        Some(bytes) => Ok(bytes),
    }
}

/// Sets the budget, and the limits that follow it. The allocator takes part until the result is dropped.
pub fn apply(settings: &mut ConfigFile) -> Arc<Allocator> {
    if let Some(wanted_bytes) = settings.memory_bytes {
        let budget_bytes = memory::set_memory_budget(wanted_bytes);
        if budget_bytes < wanted_bytes {
            tracing::warn!(wanted_bytes, budget_bytes, "the computer or container has less than `--memory`");
        }
    }
    if !settings.has_watch_queue_limit {
        settings.limits.watch_queue_bytes_max = Share::WatchQueues.planned_bytes() as u64;
    }
    let allocator = Arc::new(Allocator);
    memory::register(&allocator);
    allocator
}

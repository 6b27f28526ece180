//! Supplies a machine with pristine instances: rewinds a used one if it can, and counts the reasons if not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::instance::Live;
use super::module::LoadedComponent;
use super::rewind::Template;
use crate::error::Fault;

/// Why an instance was not rewound, so that a later call needs a fresh one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FreshReason {
    /// A call has crashed. wasmtime never enters such an instance again.
    Trap,
    /// A call has used up its budget, which is a trap too.
    Budget,
    /// A program has ended its call without returning.
    Exit,
    /// A memory has grown.
    Growth,
    /// Handles of WASI were not dropped in the reverse order of their creation.
    Handles,
    /// The component has state that a rewind cannot reach.
    Component,
    /// The node has no room for another idle instance.
    Room,
    /// The node does not rewind, by its setting or because of its computer.
    Node,
}

/// The names of the reasons, in their order.
const REASON_NAMES: [&str; 8] = ["trap", "budget", "exit", "growth", "handles", "component", "room", "node"];

/// What has become of a machine's used instances on this node.
#[derive(Debug, Default)]
pub struct InstanceCounts {
    rewinds: AtomicU64,
    fresh: [AtomicU64; REASON_NAMES.len()],
}

impl InstanceCounts {
    /// How often an instance was rewound.
    pub fn rewinds(&self) -> u64 {
        self.rewinds.load(Ordering::Relaxed)
    }

    /// How often a fresh instance was needed instead, by the names of the reasons that have occurred.
    pub fn fresh(&self) -> BTreeMap<String, u64> {
        let counts = REASON_NAMES.iter().zip(self.fresh.iter().map(|count| count.load(Ordering::Relaxed)));
        counts.filter(|(_, count)| *count > 0).map(|(name, count)| (name.to_string(), count)).collect()
    }
}

/// Makes and rewinds the instances of one machine's component.
pub(super) struct InstanceFactory {
    pub module: LoadedComponent,
    pub seed: [u8; 32],
    pub memory_bytes_max: usize,
    counts: Arc<InstanceCounts>,
    /// Keeps the template alive between an instance that is lost and the first rewind of the next.
    template: Mutex<Option<Arc<Template>>>,
}

impl InstanceFactory {
    pub fn new(
        module: LoadedComponent,
        seed: [u8; 32],
        memory_bytes_max: usize,
        counts: Arc<InstanceCounts>,
    ) -> InstanceFactory {
        InstanceFactory { module, seed, memory_bytes_max, counts, template: Mutex::default() }
    }

    /// Creates a fresh instance.
    pub fn make(&self) -> Result<Live, Fault> {
        Live::make(&self.module, self.seed, self.memory_bytes_max)
    }

    /// Makes an instance pristine, if it is not. Returns `None` if that is impossible.
    pub fn rewound(&self, mut live: Live) -> Option<Live> {
        if !live.is_used() {
            return Some(live);
        }
        if let Err(reason) = live.rewind(|| self.template()) {
            if reason == FreshReason::Component {
                self.release_template();
            }
            self.count_fresh(reason);
            return None;
        }
        self.counts.rewinds.fetch_add(1, Ordering::Relaxed);
        Some(live)
    }

    pub fn count_fresh(&self, reason: FreshReason) {
        self.counts.fresh[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Lets the template go with the last instance that uses it.
    pub fn release_template(&self) {
        let _dropped_after_the_lock = self.template.lock().take();
    }

    fn template(&self) -> Result<Arc<Template>, FreshReason> {
        let template = self.module.template(self.memory_bytes_max)?;
        *self.template.lock() = Some(template.clone());
        Ok(template)
    }
}

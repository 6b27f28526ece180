//! Measures each use of memory, so that an operator can tell a cache that fills from a leak.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::room;

static PARTS: Mutex<Vec<Arc<dyn Measurable>>> = Mutex::new(Vec::new());

trait Measurable: Send + Sync {
    fn is_alive(&self) -> bool;

    /// The name and the size of the part; `None` once its holder is gone.
    fn measure(&self) -> Option<(&'static str, usize)>;
}

struct MemoryPart<T> {
    name: &'static str,
    holder: Weak<T>,
    bytes: fn(&T) -> usize,
}

impl<T: Send + Sync> Measurable for MemoryPart<T> {
    fn is_alive(&self) -> bool {
        self.holder.strong_count() > 0
    }

    fn measure(&self) -> Option<(&'static str, usize)> {
        Some((self.name, (self.bytes)(&*self.holder.upgrade()?)))
    }
}

/// Counts the `bytes` of `holder` under `name`, for as long as it lives. Parts of one name are added up.
pub fn register_part<T: Send + Sync + 'static>(name: &'static str, holder: &Arc<T>, bytes: fn(&T) -> usize) {
    let mut parts = PARTS.lock();
    parts.retain(|part| part.is_alive());
    parts.push(Arc::new(MemoryPart { name, holder: Arc::downgrade(holder), bytes }));
}

/// The size of each part. `other` is the memory in use that belongs to none, if the system reports the use.
pub fn measure_parts() -> BTreeMap<&'static str, usize> {
    let parts = PARTS.lock().clone();
    let mut sizes = BTreeMap::from([("compiler", room::children_bytes())]);
    for (name, bytes) in parts.iter().filter_map(|part| part.measure()) {
        *sizes.entry(name).or_default() += bytes;
    }

    if let Some(used_bytes) = room::used_bytes() {
        let known_bytes = sizes.values().sum();
        sizes.insert("other", used_bytes.saturating_sub(known_bytes));
    }
    sizes
}

//! Limits on guests, and the fuel costs of host calls. Those that an answer can depend on are part of the
//! [`rules`](super::rules) that machines run under, and must not change for existing ones.
//!
//! Promises: a guest is denied memory or table elements at the same point on every replica. It never learns
//! that this computer lacks address space or memory: the call then ends with a fault.

use std::time::Duration;

use wasmtime::ResourceLimiter;
use wasmtime::component::Component;

use crate::error::Fault;
use crate::limit::{Limit, Permit};
use crate::machine::call::limits as contract;

/// Fuel for instantiation when a module is uploaded. About half a second.
pub const INSTANTIATION_FUEL: u64 = 500_000_000;
/// Fuel for later instantiations: more, so that every engine can instantiate what another one accepted.
pub const INSTANTIATION_FUEL_MAX: u64 = 4 * INSTANTIATION_FUEL;
/// Fuel for one input, unless the machine's settings differ. Enough for about a second of an empty loop.
pub const INPUT_FUEL: u64 = crate::machine::settings::INPUT_FUEL_DEFAULT;
/// Default of `guests.query_fuel`, the fuel for one query.
pub const QUERY_FUEL: u64 = 5_000_000_000;
/// Default of `guests.query_time_ms`, the time limit of one query.
pub const QUERY_TIME: Duration = Duration::from_secs(5);
/// Fuel for each host call: about as many wasm instructions as take the time of the shortest one.
pub const CALL_FUEL: u64 = 500;
/// Fuel for each byte that a host call receives or returns.
pub const BYTE_FUEL: u64 = 1;
/// Fuel for each pair, key or value in a host call that handles many.
pub const ITEM_FUEL: u64 = 300;
/// Further fuel for sealing or opening a cursor.
pub(super) const CIPHER_FUEL: u64 = 2_000;
/// Maximum size of one host call's arguments in the host's memory, in bytes. Only `get-many` with very long
/// keys can come near: the largest other arguments are a value of 4 MiB and its key.
pub const HOSTCALL_BYTES_MAX: usize = 8 << 20;

/// Core modules instantiated by one component. Python's runtime has about twenty.
pub const CORE_INSTANCES_MAX: u32 = 64;
/// Memories of one component.
pub const MEMORIES_MAX: u32 = 4;
/// Tables of one component.
pub const TABLES_MAX: u32 = 16;
/// Tables of one core module.
pub const TABLES_PER_MODULE_MAX: u32 = 4;
/// Elements of one table. A JavaScript engine has about 20,000.
pub const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Bytes of wasmtime's own data about a core instance: globals, imports, functions whose address is taken.
pub const CORE_INSTANCE_BYTES_MAX: usize = 4 << 20;
/// The same for a component, its core instances included.
pub const COMPONENT_INSTANCE_BYTES_MAX: usize = 8 << 20;
/// Handles to WASI resources that an instance may hold.
pub const HANDLES_MAX: usize = 1_024;

/// The memory that an idle instance counts at least, for the pages that it does not share with its module.
pub(super) const IDLE_INSTANCE_BYTES: usize = 1 << 20;

/// Describes everything above that an answer can depend on.
pub fn description() -> String {
    format!(
        "instantiation {INSTANTIATION_FUEL}; call {CALL_FUEL}; byte {BYTE_FUEL}; item {ITEM_FUEL}; arguments \
         {HOSTCALL_BYTES_MAX}; memories {MEMORIES_MAX}; tables {TABLES_MAX} {TABLES_PER_MODULE_MAX} \
         {TABLE_ELEMENTS_MAX}; handles {HANDLES_MAX}; contract {:?}",
        [
            contract::KEY_BYTES_MAX,
            contract::VALUE_BYTES_MAX,
            contract::ANSWER_BYTES_MAX,
            contract::REFUSAL_BYTES_MAX,
            contract::EVENTS_MAX as usize,
            contract::LEASE_CHANGES_MAX as usize,
            contract::LOG_LINES_MAX,
            contract::LOG_LINE_BYTES_MAX,
            contract::WRITE_BYTES_MAX,
            contract::GET_MANY_KEYS_MAX,
            contract::GET_MANY_BYTES_MAX,
            contract::SCAN_BYTES,
            contract::CHUNK_BYTES_MAX,
        ]
    )
}

/// The linear memories of one instance. A composed component has one for each of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memories {
    /// Their number, with the heap; at least 1. Each takes a slot of the engine's pool.
    pub count: usize,
    /// The initial size of the largest.
    pub(crate) initial_bytes_max: usize,
}

impl Memories {
    /// The memories of a component's instances. One that imports core modules counts as one large memory.
    pub(super) fn of(component: &Component, has_heap: bool) -> Memories {
        let heaps = usize::from(has_heap);
        let Some(required) = component.resources_required() else {
            return Memories { count: 1 + heaps, initial_bytes_max: usize::MAX };
        };
        let pages = required.max_initial_memory_size.unwrap_or(0) as usize;
        Memories { count: required.num_memories.max(1) as usize + heaps, initial_bytes_max: pages << 16 }
    }
}

/// Limits how many instances are alive at the same time. Never blocks.
#[derive(Clone)]
pub struct InstanceLimit(Limit);

/// A permit for one instance, returned to its [`InstanceLimit`] when dropped.
pub struct InstancePermit(#[expect(dead_code, reason = "held for its drop")] Permit);

impl InstanceLimit {
    /// Creates a limit of `count` instances.
    pub fn new(count: u32) -> InstanceLimit {
        InstanceLimit(Limit::new(count as usize))
    }

    /// Takes a permit, if one is free.
    pub fn take(&self) -> Option<InstancePermit> {
        self.0.take(1).ok().map(InstancePermit)
    }

    /// Takes a permit that counts once for each memory, if so many are free.
    pub(super) fn take_for(&self, memories: Memories) -> Option<InstancePermit> {
        self.0.take(memories.count).ok().map(InstancePermit)
    }
}

/// Grants or denies an instance more memory and table elements.
#[derive(Debug)]
pub struct Limiter {
    /// The limit that the machine was created with.
    least_bytes_max: usize,
    /// The limit in the current call.
    memory_bytes_max: usize,
    /// The size of all memories of the instance together.
    memory_bytes: usize,
    /// Whether memory was denied since [`begin`](Limiter::begin), which explains why a query failed.
    denied: bool,
    /// Whether a memory or a table could not grow since then, because of any limit of the contract.
    was_full: bool,
    /// The fault if this computer ran out of memory. It becomes the call's ending.
    fault: Option<Fault>,
    /// For an instance with a heap: the factor of its limit. A denial then traps, so that the guest cannot
    /// learn of it.
    heap_factor: Option<usize>,
}

impl Limiter {
    /// Grants at most `memory_bytes_max` bytes.
    pub fn new(memory_bytes_max: usize) -> Limiter {
        Limiter {
            least_bytes_max: memory_bytes_max,
            memory_bytes_max,
            memory_bytes: 0,
            denied: false,
            was_full: false,
            fault: None,
            heap_factor: None,
        }
    }

    /// The same for an instance with a heap, whose use of memory differs between engines.
    pub(super) fn trapping(memory_bytes_max: usize, factor: usize) -> Limiter {
        let mut limiter = Limiter { heap_factor: Some(factor), ..Limiter::new(memory_bytes_max) };
        limiter.begin(None);
        limiter
    }

    /// The limit in the current call.
    pub(super) fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max
    }

    /// The limit, if its denial has trapped since [`begin`](Limiter::begin).
    pub(super) fn trapped_at(&self) -> Option<usize> {
        (self.heap_factor.is_some() && self.denied).then_some(self.memory_bytes_max)
    }

    /// Resets the flags for a new call, in which the machine's setting may have `raised` the limit.
    pub fn begin(&mut self, raised: Option<u64>) {
        let bytes = self.least_bytes_max.max(raised.unwrap_or(0) as usize);
        let for_heap = |factor| bytes.min(super::heap::MEMORY_BYTES_MAX) * factor;
        self.memory_bytes_max = self.heap_factor.map_or(bytes, for_heap);
        self.denied = false;
        self.was_full = false;
    }

    /// Whether memory was denied since [`begin`](Limiter::begin).
    pub fn denied(&self) -> bool {
        self.denied
    }

    /// Whether a memory or a table could not grow since [`begin`](Limiter::begin).
    pub fn was_full(&self) -> bool {
        self.was_full
    }

    /// The size of all memories of the instance together, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Takes the fault, if this computer ran out of memory.
    pub fn take_fault(&mut self) -> Option<Fault> {
        self.fault.take()
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let total = (self.memory_bytes - current.min(self.memory_bytes)).saturating_add(desired);
        let is_over_type = maximum.is_some_and(|maximum| desired > maximum);
        if total > self.memory_bytes_max && !(self.heap_factor.is_some() && is_over_type) {
            self.denied = true;
            self.was_full = true;
            wasmtime::ensure!(self.heap_factor.is_none(), "the memory is full");
            return Ok(false);
        }
        if is_over_type {
            self.was_full = true;
            return Ok(false);
        }
        self.memory_bytes = total;
        Ok(true)
    }

    /// Called for two reasons. If the memory's type does not allow the size, the guest may learn of it,
    /// because that is the same on every replica. If the operating system has no memory, the guest must not
    /// learn of it.
    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        if error.to_string() == "memory growth exceeds memory type's limits" {
            return Ok(());
        }
        self.fault = Some(Fault::new(format!(
            "cannot allocate memory for a guest that has {} of at most {} bytes: {error:#}. Give the node \
             more memory or raise vm.max_map_count",
            self.memory_bytes, self.memory_bytes_max
        )));
        Err(error)
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let fits = desired <= TABLE_ELEMENTS_MAX && maximum.is_none_or(|maximum| desired <= maximum);
        self.was_full |= !fits;
        Ok(fits)
    }

    /// Called only for sizes over the limit of the table's type: the pool has reserved the elements in
    /// advance.
    fn table_grow_failed(&mut self, _error: wasmtime::Error) -> wasmtime::Result<()> {
        Ok(())
    }

    fn instances(&self) -> usize {
        CORE_INSTANCES_MAX as usize
    }

    fn tables(&self) -> usize {
        TABLES_MAX as usize
    }

    fn memories(&self) -> usize {
        MEMORIES_MAX as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_run_out_and_come_back() {
        let places = InstanceLimit::new(2);
        let first = places.take().unwrap();
        let _second = places.take().unwrap();
        assert!(places.take().is_none());
        drop(first);
        assert!(places.take().is_some());
    }

    #[test]
    fn all_memories_of_an_instance_count_together() {
        let mut limiter = Limiter::new(300);
        assert!(limiter.memory_growing(0, 100, None).unwrap());
        assert!(limiter.memory_growing(0, 100, None).unwrap());
        assert!(limiter.memory_growing(100, 200, None).unwrap());
        assert!(!limiter.memory_growing(100, 101, None).unwrap());
        assert!(limiter.denied());
    }
}

//! The engine that runs guests, with the only `wasmtime::Config`: it names every setting that an answer could
//! depend on.
//!
//! Promises: all engines of a release, and of other releases that follow the same [`rules`](super::rules),
//! give the same answers to the same inputs. They differ only in the fuel and the stack that an input takes.
//! Must never leave a WebAssembly feature at wasmtime's default: each is named here, on or off.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use wasmparser::WasmFeatures;
use wasmtime::{
    Collector, Config, Enabled, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig,
    RegallocAlgorithm, Strategy,
};

use super::epoch::{Ticker, UnderWay};
use super::limits::{self, InstancePermit, Memories};
use super::{heap, rewind};
use crate::error::Fault;
use crate::limit::{Limit, Permit};
use crate::machine::settings::MEMORY_BYTES_DEFAULT;
use crate::memory::{self, Share};

/// The version of wasmtime that `Cargo.toml` pins. A test compares the two.
pub const WASMTIME_VERSION: &str = "48.0.12";

/// Names the exports that the compiler adds to components. Change it with them, so that nodes and caches
/// compile their components again.
pub(super) const ADDITIONS: &str = "rewinding, images";

/// Stack of one call into a guest, in bytes. The calling thread needs about as much again for the host: 2 MiB
/// in total, which is Rust's default.
pub const STACK_BYTES_MAX: usize = 1 << 20;

/// The same for [`Codegen::Plain`], whose calls run on threads of their own. Its frames for a large function,
/// such as an interpreter's loop, are dozens of times as large as those of optimised code.
pub const PLAIN_STACK_BYTES_MAX: usize = 64 << 20;

/// Calls with a larger budget have at most this many times the usual stack.
const STACK_FACTOR_MAX: u32 = 8;

/// Calls of draft code have this many times the usual stack: its frames are as large as those of plain code.
const DRAFT_STACK_FACTOR: u32 = (PLAIN_STACK_BYTES_MAX / STACK_BYTES_MAX) as u32;

/// Stack for the host's part of a call, on threads that are made for one call.
const HOST_STACK_BYTES: usize = 1 << 20;

/// The length of an epoch: the resolution of a query's time limit.
pub const EPOCH_MS: u64 = 10;

/// The WebAssembly features that guests may use. All others are off.
///
/// Plain SIMD is on: its results are specified to the bit (except for NaN patterns, which are canonicalised),
/// and compilers use it freely. Relaxed SIMD is off, because its results depend on the processor.
const FEATURES: WasmFeatures = WasmFeatures::FLOATS
    .union(WasmFeatures::MUTABLE_GLOBAL)
    .union(WasmFeatures::SATURATING_FLOAT_TO_INT)
    .union(WasmFeatures::SIGN_EXTENSION)
    .union(WasmFeatures::REFERENCE_TYPES)
    .union(WasmFeatures::MULTI_VALUE)
    .union(WasmFeatures::BULK_MEMORY)
    .union(WasmFeatures::EXTENDED_CONST)
    .union(WasmFeatures::TAIL_CALL)
    .union(WasmFeatures::SIMD)
    .union(WasmFeatures::COMPONENT_MODEL)
    .union(heap::FEATURES);

/// The features that the contract excludes. Each is named, so that it is off even if wasmtime, or its next
/// release, has it on by default. The engine makes an exception for [`ADAPTER_FEATURES`].
const FEATURES_OFF: WasmFeatures = WasmFeatures::RELAXED_SIMD
    .union(WasmFeatures::THREADS)
    .union(WasmFeatures::SHARED_EVERYTHING_THREADS)
    .union(WasmFeatures::MEMORY64)
    .union(WasmFeatures::MULTI_MEMORY)
    .union(WasmFeatures::LEGACY_EXCEPTIONS)
    .union(WasmFeatures::STACK_SWITCHING)
    .union(WasmFeatures::WIDE_ARITHMETIC)
    .union(WasmFeatures::CUSTOM_PAGE_SIZES)
    .union(WasmFeatures::CUSTOM_DESCRIPTORS)
    .union(WasmFeatures::MEMORY_CONTROL)
    .union(WasmFeatures::COMPACT_IMPORTS)
    .union(WasmFeatures::CM_ASYNC)
    .union(WasmFeatures::CM_ASYNC_STACKFUL)
    .union(WasmFeatures::CM_MORE_ASYNC_BUILTINS)
    .union(WasmFeatures::CM_THREADING)
    .union(WasmFeatures::CM_ERROR_CONTEXT)
    .union(WasmFeatures::CM_VALUES)
    .union(WasmFeatures::CM_NESTED_NAMES)
    .union(WasmFeatures::CM_FIXED_LENGTH_LISTS)
    .union(WasmFeatures::CM_GC)
    .union(WasmFeatures::CM_MAP)
    .union(WasmFeatures::CM64)
    .union(WasmFeatures::CM_IMPLEMENTS)
    .union(WasmFeatures::CM_CANON_NAMES);

/// The features of the adapters that wasmtime generates between the parts of a composed component: they copy
/// values from one part's memory to the other's. Uploaded core modules may not use them.
const ADAPTER_FEATURES: WasmFeatures = WasmFeatures::MULTI_MEMORY;

/// The most bytes of written pages that a rewound memory keeps, or a slot of the pool after use, so that the
/// next call has no page faults. A batch of a Python machine writes about 2 MiB.
pub(super) const KEPT_BYTES_MAX: usize = 8 << 20;

/// The same for a slot, if the kernel cannot list the written pages (Linux before 6.7). This many bytes are
/// then reset after every use, written or not.
const KEPT_BYTES_MAX_WITHOUT_SCAN: usize = 512 << 10;

/// The same for a table. That of a Python machine has 45 KiB.
const KEPT_TABLE_BYTES_MAX: usize = 64 << 10;

/// While this many slots that were used before are free, the pool takes no new one. With little memory they
/// are fewer, since each keeps its written pages.
const FREE_SLOTS_MAX: usize = 32;

/// The WebAssembly features of the contract: what [`validate`](super::validate) checks and the engine
/// compiles.
pub fn features() -> WasmFeatures {
    FEATURES
}

/// The features that the contract excludes.
pub fn features_off() -> WasmFeatures {
    FEATURES_OFF
}

/// How guests are compiled to machine code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codegen {
    /// Optimised code, which nodes run.
    Optimised,
    /// Code that must give the same results by other means: no optimisation, another register allocator,
    /// bounds checks by instructions instead of the page table, and memory that is initialised anew for each
    /// instance. Slow; for comparisons, never for a node.
    Plain,
    /// Code for wasmtime's interpreter, which is the same on every processor. For comparisons, too.
    #[cfg(feature = "pulley")]
    Interpreted,
}

/// Settings for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineSettings {
    /// Maximum memory of one instance, in bytes, unless the machine has its own.
    pub memory_bytes_max: usize,
    /// Maximum number of instances alive on this node at the same time. Each reserves 4 GiB of address space,
    /// not memory. An instance with several memories counts once for each.
    pub instances_max: u32,
    /// How many of them may be kept warm for queries, for all machines together.
    pub query_instances_max: u32,
    /// Whether used instances are rewound. Fresh ones give the same results.
    pub rewinds: bool,
}

impl Default for EngineSettings {
    fn default() -> EngineSettings {
        EngineSettings {
            memory_bytes_max: MEMORY_BYTES_DEFAULT as usize,
            instances_max: 4_096,
            query_instances_max: 1_024,
            rewinds: true,
        }
    }
}

impl EngineSettings {
    fn check(&self) -> Result<(), Fault> {
        let memory = self.memory_bytes_max;
        if !memory.is_multiple_of(64 << 10) || !(1 << 20..=4 << 30).contains(&memory) {
            return Err(Fault::new(format!(
                "guests.memory_bytes_max = {memory}: it must be a multiple of 65536 between 1 MiB and 4 GiB"
            )));
        }
        if !(16..=10_000).contains(&self.instances_max) {
            return Err(Fault::new(format!(
                "guests.instances_max = {}: it must be between 16 and 10000",
                self.instances_max
            )));
        }
        if self.query_instances_max > self.instances_max / 2 {
            return Err(Fault::new(format!(
                "query_instances_max = {}: it must be at most half of instances_max = {}",
                self.query_instances_max, self.instances_max
            )));
        }
        Ok(())
    }
}

/// Runs guests. Clones share one engine, which lives as long as the last of them.
#[derive(Clone)]
pub struct Engine {
    shared: Arc<EngineState>,
}

struct EngineState {
    engine: wasmtime::Engine,
    settings: EngineSettings,
    fingerprint: String,
    codegen: Codegen,
    stack_factor: u32,
    /// Engines without a pool, by the factor of their stacks. Created when first needed.
    larger: Mutex<BTreeMap<u32, Engine>>,
    /// Limits on idle instances, which only save time: those created ahead of the next batch, and warm ones
    /// for queries.
    prepared: limits::InstanceLimit,
    warm: limits::InstanceLimit,
    warm_bytes: Limit,
    prepared_bytes: Limit,
    is_pooled: bool,
    /// Whether the kernel lists the pages that its instances write, and the settings let it use those lists.
    lists_writes: bool,
    /// Whether all calls must end as soon as possible. Shared with the engines with larger stacks.
    interrupted: Arc<AtomicBool>,
    ticker: Ticker,
}

impl Engine {
    /// Creates an engine that can run guests: reserves address space for its instances and starts the epoch
    /// thread.
    pub fn new(settings: EngineSettings) -> Result<Engine, Fault> {
        Engine::of(settings, Codegen::Optimised)
    }

    /// Like [`new`](Engine::new), for either kind of code. Engines of different kinds have different
    /// fingerprints.
    pub fn of(settings: EngineSettings, codegen: Codegen) -> Result<Engine, Fault> {
        Engine::create(settings, codegen, (1, codegen == Codegen::Optimised), Arc::default())
    }

    /// An engine for the same code whose calls have `factor` times the usual stack, up to a limit. For inputs
    /// that need it, which are few.
    pub(super) fn with_stack(&self, factor: u32) -> Result<Engine, Fault> {
        self.with_stack_factor(factor.min(STACK_FACTOR_MAX).max(self.shared.stack_factor))
    }

    /// An engine whose stack has room for [draft code](draft_compiler).
    pub(super) fn for_draft(&self) -> Result<Engine, Fault> {
        self.with_stack_factor(DRAFT_STACK_FACTOR)
    }

    /// An engine for the same code whose memories may be mapped anew, which a pool would not notice.
    pub(super) fn without_pool(&self) -> Result<Engine, Fault> {
        self.with_stack_factor(self.shared.stack_factor)
    }

    fn with_stack_factor(&self, factor: u32) -> Result<Engine, Fault> {
        if factor == self.shared.stack_factor && !self.shared.is_pooled {
            return Ok(self.clone());
        }
        let mut larger = self.shared.larger.lock();
        if let Some(engine) = larger.get(&factor) {
            return Ok(engine.clone());
        }
        let EngineState { settings, codegen, interrupted, .. } = &*self.shared;
        let engine = Engine::create(*settings, *codegen, (factor, false), interrupted.clone())?;
        larger.insert(factor, engine.clone());
        Ok(engine)
    }

    fn create(
        settings: EngineSettings,
        codegen: Codegen,
        (stack_factor, is_pooled): (u32, bool),
        interrupted: Arc<AtomicBool>,
    ) -> Result<Engine, Fault> {
        settings.check()?;
        let mut config = config(codegen)?;
        let stack_bytes = stack_bytes(codegen, stack_factor);
        // wasmtime compares the two, although no stack of the second kind is ever allocated.
        config.async_stack_size(stack_bytes + HOST_STACK_BYTES).max_wasm_stack(stack_bytes);
        let kept_bytes_max = match PoolingAllocationConfig::is_pagemap_scan_available() {
            true => KEPT_BYTES_MAX,
            false => KEPT_BYTES_MAX_WITHOUT_SCAN,
        };
        config.allocation_strategy(if is_pooled {
            InstanceAllocationStrategy::Pooling(pool(&settings, kept_bytes_max))
        } else {
            InstanceAllocationStrategy::OnDemand
        });
        let engine = wasmtime::Engine::new(&config).map_err(|e| {
            Fault::new(format!(
                "cannot start the WebAssembly engine with {} instances (address space {} GiB): {e:#}; lower \
                 `guests.instances_max` or raise the limit on virtual memory (ulimit -v)",
                settings.instances_max,
                u64::from(settings.instances_max) * 4
            ))
        })?;
        let ticker = Ticker::start(engine.weak())?;
        Ok(Engine {
            shared: Arc::new(EngineState {
                engine,
                settings,
                fingerprint: match codegen {
                    Codegen::Optimised => fingerprint(&settings),
                    Codegen::Plain => format!("{}_plain", fingerprint(&settings)),
                    #[cfg(feature = "pulley")]
                    Codegen::Interpreted => format!("{}_interpreted", fingerprint(&settings)),
                },
                codegen,
                stack_factor,
                larger: Mutex::default(),
                prepared: limits::InstanceLimit::new(settings.instances_max / 4),
                warm: limits::InstanceLimit::new(settings.query_instances_max),
                warm_bytes: Limit::new(Share::IdleInstances.planned_bytes()),
                prepared_bytes: Limit::new(Share::PreparedInstances.planned_bytes()),
                is_pooled,
                lists_writes: codegen == Codegen::Optimised && settings.rewinds && rewind::reveals_writes(),
                interrupted,
                ticker,
            }),
        })
    }

    /// Identifies the machine code that the engine compiles: wasmtime's version and settings, and the
    /// processor family. Begins with the version.
    pub fn fingerprint(&self) -> &str {
        &self.shared.fingerprint
    }

    /// Interrupts all current and later calls, each within a few epochs. They end with a fault, so that they
    /// do not count as failures of the guest. For a node that stops and has waited long enough. Cannot be
    /// undone.
    pub fn interrupt(&self) {
        self.shared.interrupted.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.shared.interrupted.load(Ordering::Relaxed)
    }

    /// The settings that the engine was created with.
    pub fn settings(&self) -> &EngineSettings {
        &self.shared.settings
    }

    /// Runs a call into a guest on a thread that has room for its stack: on this one, if it has the usual
    /// stack. Fails if the system has no room for another thread.
    pub(super) fn on_its_stack<T: Send>(&self, call: impl FnOnce() -> T + Send) -> Result<T, Fault> {
        let EngineState { codegen, stack_factor, .. } = &*self.shared;
        if *stack_factor == 1 && *codegen == Codegen::Optimised {
            return Ok(call());
        }
        let stack_bytes = stack_bytes(*codegen, *stack_factor) + HOST_STACK_BYTES;
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("deep-call".into()).stack_size(stack_bytes);
            let thread = thread.spawn_scoped(scope, call);
            let thread = thread.map_err(|e| Fault::new(format!("cannot start a thread for a guest: {e}")))?;
            Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Registers a call into a guest. Epochs advance until the returned guard is dropped.
    pub(super) fn call_begins(&self) -> UnderWay<'_> {
        self.shared.ticker.call_begins()
    }

    /// The heap of its calls, as a multiple of the usual one. It grows with their stack.
    pub(super) fn heap_factor(&self) -> u32 {
        if self.shared.stack_factor == DRAFT_STACK_FACTOR { 1 } else { self.shared.stack_factor }
    }

    /// The kind of code that the engine runs.
    pub fn codegen(&self) -> Codegen {
        self.shared.codegen
    }

    pub(super) fn rewinds(&self) -> bool {
        self.shared.lists_writes && self.shared.is_pooled
    }

    /// Whether checkpoints share their pages with the memories of its instances.
    pub(super) fn maps_memories(&self) -> bool {
        self.shared.lists_writes && !self.shared.is_pooled
    }

    pub(super) fn wasmtime(&self) -> &wasmtime::Engine {
        &self.shared.engine
    }

    /// Takes the permits for an instance that is created ahead of its batch, if they are free.
    pub(super) fn permit_prepared(&self, memories: Memories) -> Option<(InstancePermit, Permit)> {
        let kept_bytes = memories.count * memories.initial_bytes_max.min(KEPT_BYTES_MAX);
        let bytes = take_bytes(&self.shared.prepared_bytes, Share::PreparedInstances, kept_bytes)?;
        Some((self.shared.prepared.take_for(memories)?, bytes))
    }

    /// Takes the permit to keep an instance warm for queries, if it is free.
    pub(super) fn permit_warm(&self, memories: Memories) -> Option<InstancePermit> {
        self.shared.warm.take_for(memories)
    }

    /// Takes the permit for the memory of an idle instance, if so much is free.
    pub(super) fn permit_warm_bytes(&self, bytes: usize) -> Option<Permit> {
        take_bytes(&self.shared.warm_bytes, Share::IdleInstances, bytes)
    }

    /// Has the metrics show the memory of the instances that wait for a query or a batch.
    pub fn register_memory(&self) {
        memory::register_part("idle_instances", &self.shared, |shared| {
            shared.warm_bytes.used() + shared.prepared_bytes.used()
        });
    }
}

fn take_bytes(limit: &Limit, share: Share, bytes: usize) -> Option<Permit> {
    limit.take_up_to(bytes, share.bytes() as u64).ok()
}

/// Creates an engine that can only compile. It reserves no address space for instances, so this is fast.
pub(super) fn compiler(codegen: Codegen) -> Result<wasmtime::Engine, Fault> {
    wasmtime::Engine::new(&config(codegen)?)
        .map_err(|e| Fault::new(format!("cannot start the compiler: {e:#}")))
}

/// The export by which compiled code shows that it is draft code.
pub(super) const DRAFT_MARK: &str = "statehouse:internal/is-draft";

/// Creates a compiler for draft code, which engines of [`Codegen::Optimised`] can load. It compiles in two
/// thirds of the time, and the code is slower and has larger stack frames. Never for a node of a cluster.
pub(super) fn draft_compiler() -> Result<wasmtime::Engine, Fault> {
    let mut config = config(Codegen::Optimised)?;
    config.cranelift_opt_level(OptLevel::None).cranelift_regalloc_algorithm(RegallocAlgorithm::SinglePass);
    wasmtime::Engine::new(&config).map_err(|e| Fault::new(format!("cannot start the compiler: {e:#}")))
}

/// The stack of one call, in bytes.
fn stack_bytes(codegen: Codegen, factor: u32) -> usize {
    let usual = match codegen {
        Codegen::Optimised => STACK_BYTES_MAX,
        _ => PLAIN_STACK_BYTES_MAX,
    };
    usual * factor as usize
}

/// Returns the fingerprint of an engine. It does not depend on `settings`, which do not change the code.
pub fn fingerprint(_settings: &EngineSettings) -> String {
    let text = format!("{}; features {:x}; {ADDITIONS}", std::env::consts::ARCH, FEATURES.bits());
    format!("{WASMTIME_VERSION}_{}", &blake3::hash(text.as_bytes()).to_hex()[..16])
}

/// Creates the configuration for compiling and running guests.
fn config(codegen: Codegen) -> Result<Config, Fault> {
    let mut config = Config::new();
    match codegen {
        #[cfg(feature = "pulley")]
        Codegen::Interpreted => {
            config.target("pulley64").map_err(|e| Fault::new(format!("cannot interpret guests: {e:#}")))?;
        }
        _ => fix_target(&mut config)?,
    }
    for (_, feature) in FEATURES_OFF.iter_names() {
        config.wasm_features(feature, false);
    }
    for (_, feature) in FEATURES.union(ADAPTER_FEATURES).iter_names() {
        config.wasm_features(feature, true);
    }
    // wasmtime has switches of its own for these, besides the WebAssembly features.
    config.shared_memory(false).concurrency_support(false).collector(Collector::Null);
    // Fuel for budgets on which all replicas agree; epochs for time limits on what is not replicated.
    config.consume_fuel(true).epoch_interruption(true);
    config.operator_cost(heap::operator_cost());
    // Without this, the bit pattern of a NaN depends on the processor.
    config.cranelift_nan_canonicalization(true).relaxed_simd_deterministic(true);
    config.strategy(Strategy::Cranelift).cranelift_opt_level(OptLevel::Speed);
    config.cranelift_regalloc_algorithm(RegallocAlgorithm::Backtracking);
    // Memory never moves, the page table checks bounds, and new memory maps the module's image.
    config.memory_reservation(4 << 30).memory_may_move(false).memory_guard_size(32 << 20);
    config.memory_init_cow(true).table_lazy_init(true);
    // A few stack frames for the node's log; they are never part of an outcome.
    config.wasm_backtrace_max_frames(NonZeroUsize::new(16)).generate_address_map(false);
    config.parallel_compilation(true);
    if codegen != Codegen::Optimised {
        make_plain(&mut config);
    }
    Ok(config)
}

/// Changes code generation and memory layout, but nothing that a guest can observe except the depth of a
/// recursion: this code has larger stack frames, and therefore a larger stack.
fn make_plain(config: &mut Config) {
    config.cranelift_opt_level(OptLevel::None);
    config.cranelift_regalloc_algorithm(RegallocAlgorithm::SinglePass);
    config.memory_reservation(0).memory_reservation_for_growth(0).memory_guard_size(0).memory_may_move(true);
    config.memory_init_cow(false).table_lazy_init(false);
}

/// Compiles for a processor family instead of this computer's processor, so that all nodes of a family run
/// the same code, and a recursion overflows the stack at the same depth.
fn fix_target(config: &mut Config) -> Result<(), Fault> {
    let target = match (std::env::consts::ARCH, std::env::consts::OS) {
        ("x86_64", "linux") => "x86_64-unknown-linux-gnu",
        ("aarch64", "linux") => "aarch64-unknown-linux-gnu",
        ("aarch64", "macos") => "aarch64-apple-darwin",
        (arch, os) => {
            return Err(Fault::new(format!(
                "guests cannot run on {arch} {os}; x86_64 or aarch64 Linux, or macOS on Apple silicon, is \
                 needed"
            )));
        }
    };
    config.target(target).map_err(|e| Fault::new(format!("cannot compile for {target}: {e:#}")))?;
    if std::env::consts::ARCH == "x86_64" {
        // x86-64-v2: every server processor since 2011.
        for flag in ["has_sse3", "has_ssse3", "has_sse41", "has_sse42", "has_popcnt"] {
            // SAFETY: code with an instruction that the processor lacks would be undefined behaviour.
            // wasmtime compares the enabled flags with this computer's processor before it loads code, and
            // refuses to load it if one is missing.
            unsafe { config.cranelift_flag_enable(flag) };
        }
    }
    Ok(())
}

/// Configures the pool of instances: its address space is reserved once, so that a new instance costs
/// microseconds.
fn pool(settings: &EngineSettings, kept_bytes_max: usize) -> PoolingAllocationConfig {
    let mut pool = PoolingAllocationConfig::new();
    let instances = settings.instances_max;
    pool.total_component_instances(instances);
    // A component has several core instances: its module, adapters and shims.
    pool.total_core_instances(instances.saturating_mul(limits::CORE_INSTANCES_MAX));
    // No more memories than instances: each takes 4 GiB, and a process has only 128 TiB of address space.
    pool.total_memories(instances).total_tables(instances.saturating_mul(4));
    // A heap also takes one of the memories.
    pool.total_gc_heaps(instances);
    pool.max_core_instances_per_component(limits::CORE_INSTANCES_MAX);
    pool.max_memories_per_component(limits::MEMORIES_MAX);
    pool.max_tables_per_component(limits::TABLES_MAX);
    pool.max_memories_per_module(1).max_tables_per_module(limits::TABLES_PER_MODULE_MAX);
    // Only address space, which is reserved for 4 GiB anyway: each machine has its own limit.
    pool.max_memory_size(4 << 30).table_elements(limits::TABLE_ELEMENTS_MAX);
    pool.max_core_instance_size(limits::CORE_INSTANCE_BYTES_MAX);
    pool.max_component_instance_size(limits::COMPONENT_INSTANCE_BYTES_MAX);
    pool.linear_memory_keep_resident(kept_bytes_max).table_keep_resident(KEPT_TABLE_BYTES_MAX);
    let free_slots = Share::IdleInstances.planned_bytes() / kept_bytes_max;
    pool.max_unused_warm_slots(free_slots.clamp(4, FREE_SLOTS_MAX) as u32);
    // Resets only the pages that were written, if the kernel can list them (Linux from 6.7).
    pool.pagemap_scan(Enabled::Auto);
    pool
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_named_version_is_the_pinned_one() {
        let manifest = include_str!("../../../Cargo.toml");
        assert!(manifest.contains(&format!("wasmtime = {{ version = \"={WASMTIME_VERSION}\"")));
        let lock = include_str!("../../../Cargo.lock");
        assert!(lock.contains(&format!("name = \"wasmtime\"\nversion = \"{WASMTIME_VERSION}\"")));
    }

    #[test]
    fn every_feature_is_named_on_or_off() {
        assert_eq!(FEATURES.union(FEATURES_OFF), WasmFeatures::all());
        assert!(FEATURES.intersection(FEATURES_OFF).is_empty());
    }

    #[test]
    fn wasmtime_takes_the_settings_as_given() {
        let settings = EngineSettings { instances_max: 16, query_instances_max: 8, ..Default::default() };
        let running = Engine::new(settings).unwrap();
        for engine in [running.wasmtime().clone(), compiler(Codegen::Optimised).unwrap()] {
            assert_eq!(engine.get_wasm_features(), FEATURES.union(ADAPTER_FEATURES));
            assert!(engine.get_consume_fuel() && engine.get_epoch_interruption());
            assert_eq!(engine.get_cranelift_nan_canonicalization(), Some(true));
            assert!(!engine.get_shared_memory() && !engine.get_concurrency_support());
            assert!(!engine.get_memory_may_move());
        }
        assert_eq!(running.wasmtime().get_max_wasm_stack(), STACK_BYTES_MAX);
        let larger =
            [2, 16].map(|factor| running.with_stack(factor).unwrap().wasmtime().get_max_wasm_stack());
        assert_eq!(larger, [2 * STACK_BYTES_MAX, 8 * STACK_BYTES_MAX]);
    }

    #[test]
    fn idle_instances_are_limited_by_their_memories_and_bytes() {
        let engine = |instances_max| {
            Engine::new(EngineSettings { instances_max, query_instances_max: 8, ..Default::default() })
                .unwrap()
        };
        let (small, pair) = (engine(16), Memories { count: 2, initial_bytes_max: 1 << 16 });
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| small.permit_prepared(pair))).len(), 2);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| small.permit_warm(pair))).len(), 4);

        let (large, script) = (engine(1_024), Memories { count: 1, initial_bytes_max: 20 << 20 });
        let prepared = Vec::from_iter(std::iter::from_fn(|| large.permit_prepared(script))).len();
        assert_eq!(prepared, (Share::PreparedInstances.bytes() / KEPT_BYTES_MAX).min(256));
    }

    #[test]
    fn wrong_settings_are_named() {
        for (settings, word) in [
            (EngineSettings { memory_bytes_max: 100, ..Default::default() }, "memory_bytes_max"),
            (EngineSettings { instances_max: 1, ..Default::default() }, "instances_max"),
            (EngineSettings { query_instances_max: 4_000, ..Default::default() }, "query_instances_max"),
        ] {
            let error = Engine::new(settings).err().map(|e| e.to_string()).unwrap_or_default();
            assert!(error.contains(word), "{error}");
        }
    }
}

//! A loaded module: the machine code of a component, linked with the contract and ready to be instantiated.
//!
//! Promises: loads only code with the right checksum, digest and engine, and links it with the contract
//! and the allowed part of WASI, and nothing else.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use wasmtime::component::{InstancePre, Linker};

use super::bindings::{resident, stored};
use super::engine::{DRAFT_MARK, Engine};
use super::factory::{FreshReason, InstanceCounts, InstanceFactory};
use super::guest::WasmGuest;
use super::instance::{GuestSettings, Live};
use super::limits::{IDLE_INSTANCE_BYTES, INSTANTIATION_FUEL, InstancePermit, Memories};
use super::query::QueryPool;
use super::rewind::{RewindExports, Template};
use super::shared::{self, Parts};
use super::store_data::Data;
use super::{heap, host, wasi};
use crate::error::Fault;
use crate::machine::guest::{Guest, World};

/// Why a module was not loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The compiled code is damaged or for another engine: compile the module again.
    #[error("{0}")]
    Stale(String),
    /// The module itself cannot be linked or instantiated: refuse it.
    #[error("{0}")]
    Rejected(String),
    /// This computer failed.
    #[error(transparent)]
    Fault(#[from] Fault),
}

fn unlinked(error: &wasmtime::Error) -> String {
    format!(
        "the module does not fit the contract: {error:#}; build it with the machine.wit of this version and \
         interfaces of WASI 0.2 as they are published"
    )
}

/// A compiled component that is ready to be instantiated. Clones share it.
#[derive(Clone)]
pub struct LoadedComponent {
    shared: Arc<ModuleState>,
}

struct ModuleState {
    engine: Engine,
    parts: Parts,
    exports: Exports,
    has_heap: bool,
    memories: Memories,
    /// `None` if its instances cannot be rewound.
    rewind_exports: Option<Arc<RewindExports>>,
    /// The templates that are in use, by their limit on memory: a start function can see a denied growth.
    templates: Mutex<BTreeMap<usize, Weak<Template>>>,
}

impl ModuleState {
    fn new(engine: Engine, parts: Parts, exports: Exports) -> Arc<ModuleState> {
        let has_heap = parts.component.get_export_index(None, heap::MARK).is_some();
        Arc::new(ModuleState {
            memories: Memories::of(&parts.component, has_heap),
            rewind_exports: RewindExports::of(&parts.component),
            templates: Mutex::default(),
            engine,
            parts,
            exports,
            has_heap,
        })
    }
}

/// The component with its imports resolved and its exports found.
pub(super) enum Exports {
    Stored(InstancePre<Data>, stored::StoredIndices),
    Resident(InstancePre<Data>, resident::ResidentIndices),
}

impl LoadedComponent {
    /// Loads the output of [`Compiler`](super::compile::Compiler) for a component of `world`. The caller must
    /// have compared the file with the checksum that was recorded when it was stored.
    ///
    /// # Errors
    /// `Stale` if the component must be compiled again; `Rejected` if it does not fit the contract after all.
    pub fn load(engine: &Engine, artefact: &Path, world: World) -> Result<LoadedComponent, LoadError> {
        let engine = &if world == World::Resident { engine.without_pool()? } else { engine.clone() };
        // SAFETY: undefined behaviour is possible only with bytes that this version of wasmtime did not
        // produce, or that change while they are mapped. Only this program writes the file, with the output
        // of its own compiler, and replaces it only by renaming; its checksum was verified just now; and
        // wasmtime compares its own version and settings. Anyone who can write to the data directory can
        // replace the program as well.
        let parts = unsafe { Parts::load_file(engine.wasmtime(), artefact) };
        let parts = parts.map_err(|e| {
            LoadError::Stale(format!("the compiled module {} cannot be loaded: {e:#}", artefact.display()))
        })?;
        let exports = link(engine, &parts, world).map_err(|e| LoadError::Rejected(unlinked(&e)))?;
        let is_draft = parts.component.get_export_index(None, DRAFT_MARK).is_some();
        let loaded = LoadedComponent { shared: ModuleState::new(engine.clone(), parts, exports) };
        Ok(if is_draft { loaded.copy_to(engine.for_draft()?)? } else { loaded })
    }

    /// Creates one instance and drops it, within the fixed budget of instantiation: at upload, to refuse a
    /// module that could never run.
    pub fn try_instance(&self) -> Result<(), LoadError> {
        let memory_bytes_max = self.engine().settings().memory_bytes_max;
        let live = Live::make_within(self, [0; 32], memory_bytes_max, INSTANTIATION_FUEL)?;
        match live.broken() {
            Some(why) => Err(LoadError::Rejected(format!(
                "the module cannot be used: {why}; its initialisation must neither trap nor use more than \
                 {INSTANTIATION_FUEL} of fuel: leave it to the input `created`"
            ))),
            None => Ok(()),
        }
    }

    /// The same module in an engine with `factor` times the usual stack.
    pub(super) fn with_stack(&self, factor: u32) -> Result<LoadedComponent, Fault> {
        self.copy_to(self.engine().with_stack(factor)?)
    }

    fn copy_to(&self, engine: Engine) -> Result<LoadedComponent, Fault> {
        let failed =
            |e: wasmtime::Error| Fault::new(format!("cannot load a module with a larger stack: {e:#}"));
        let parts = self.shared.parts.copy_to(engine.wasmtime()).map_err(failed)?;
        let exports = link(&engine, &parts, self.world()).map_err(failed)?;
        Ok(LoadedComponent { shared: ModuleState::new(engine, parts, exports) })
    }

    /// Returns the component for one machine. `seed` is the machine's own, the same on every replica; the
    /// random bytes of guests are derived from it.
    pub fn guest(&self, seed: [u8; 32], settings: GuestSettings) -> Box<dyn Guest> {
        Box::new(self.wasm_guest(seed, settings))
    }

    /// Like [`Self::guest`], with its concrete type, whose instances report the fuel and memory that
    /// they used.
    pub fn wasm_guest(&self, seed: [u8; 32], settings: GuestSettings) -> WasmGuest {
        self.counted_guest(seed, settings, Arc::default())
    }

    /// Like [`Self::wasm_guest`], and adds to the machine's `counts`.
    pub fn counted_guest(
        &self,
        seed: [u8; 32],
        settings: GuestSettings,
        counts: Arc<InstanceCounts>,
    ) -> WasmGuest {
        WasmGuest::new(self.clone(), seed, settings, counts)
    }

    /// Like [`Self::guest`], for one instance whose work is optional. It counts as an idle one, so
    /// that it never takes the place of a batch's, and its memories grow by at most `growth_bytes_max`.
    pub fn spare_guest(
        &self,
        seed: [u8; 32],
        settings: GuestSettings,
        growth_bytes_max: usize,
    ) -> Option<(Box<dyn Guest>, InstancePermit)> {
        let memories = self.memories();
        let permit = self.engine().permit_warm(memories)?;
        let needed_bytes = memories.count * memories.initial_bytes_max + growth_bytes_max;
        let memory_bytes_max = settings.memory_bytes_max.min(needed_bytes);
        Some((self.guest(seed, GuestSettings { memory_bytes_max, ..settings }), permit))
    }

    /// Creates the pool of warm instances for the queries of one machine.
    pub fn queries(&self, seed: [u8; 32]) -> QueryPool {
        self.queries_within(seed, self.engine().settings().memory_bytes_max, Arc::default())
    }

    /// Creates such a pool whose instances have at most `memory_bytes_max` bytes of memory, and add to the
    /// machine's `counts`.
    pub fn queries_within(
        &self,
        seed: [u8; 32],
        memory_bytes_max: usize,
        counts: Arc<InstanceCounts>,
    ) -> QueryPool {
        QueryPool::new(InstanceFactory::new(self.clone(), seed, memory_bytes_max, counts))
    }

    /// The world that the module implements.
    pub fn world(&self) -> World {
        match self.shared.exports {
            Exports::Stored(..) => World::Stored,
            Exports::Resident(..) => World::Resident,
        }
    }

    /// The linear memories of each of its instances.
    pub fn memories(&self) -> Memories {
        self.shared.memories
    }

    /// Whether it has a heap for WasmGC or exceptions.
    pub(super) fn has_heap(&self) -> bool {
        self.shared.has_heap
    }

    /// The engine that runs it.
    pub fn engine(&self) -> &Engine {
        &self.shared.engine
    }

    pub(super) fn exports(&self) -> &Exports {
        &self.shared.exports
    }

    /// The exports that rewind its instances, or the reason why this node cannot do that.
    pub(super) fn rewind_exports(&self) -> Result<&Arc<RewindExports>, FreshReason> {
        if !self.engine().rewinds() {
            return Err(FreshReason::Node);
        }
        self.shared
            .rewind_exports
            .as_ref()
            .filter(|exports| !exports.is_futile())
            .ok_or(FreshReason::Component)
    }

    /// The template for instances with this limit on memory. It counts as an idle instance.
    pub(super) fn template(&self, memory_bytes_max: usize) -> Result<Arc<Template>, FreshReason> {
        let mut templates = self.shared.templates.lock();
        if let Some(template) = templates.get(&memory_bytes_max).and_then(Weak::upgrade) {
            return Ok(template);
        }

        let engine = self.engine();
        let permits = engine.permit_warm(self.memories()).zip(engine.permit_warm_bytes(IDLE_INSTANCE_BYTES));
        let permits = permits.ok_or(FreshReason::Room)?;
        // No instantiation sees the machine's seed.
        let live = Live::make(self, [0; 32], memory_bytes_max).map_err(|_| FreshReason::Room)?;
        let template = Arc::new(live.into_template(permits)?);
        templates.insert(memory_bytes_max, Arc::downgrade(&template));
        Ok(template)
    }
}

/// Resolves the imports, which validation has compared with the contract.
fn link(engine: &Engine, parts: &Parts, world: World) -> wasmtime::Result<Exports> {
    let component = &parts.component;
    let mut linker = Linker::new(engine.wasmtime());
    parts.link(&mut linker)?;
    host::link_host(&mut linker)?;
    match world {
        World::Stored => host::link_store(&mut linker)?,
        World::Resident => host::link_snapshot_stream(&mut linker)?,
    }
    for (name, _) in component.component_type().imports(engine.wasmtime()) {
        if !name.starts_with("statehouse:machine/") && !shared::is_import(name) {
            wasi::link(&mut linker, name)?;
        }
    }
    // All other functions of the allowed WASI interfaces trap when they are called.
    linker.define_unknown_imports_as_traps(component)?;
    let pre = linker.instantiate_pre(component)?;
    Ok(match world {
        World::Stored => Exports::Stored(pre.clone(), stored::StoredIndices::new(&pre)?),
        World::Resident => Exports::Resident(pre.clone(), resident::ResidentIndices::new(&pre)?),
    })
}

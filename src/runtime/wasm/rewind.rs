//! Makes a used instance pristine again, which is far cheaper than a fresh one.
//!
//! A call can change an instance's globals, memories and handles. Added exports reset the globals and drop
//! the handles. The written pages are copied back from a *template*: an instance that is never called.
//!
//! No guest can hide a write. The list of pages has all that can be written without a page fault, and it is
//! read anew whenever the calling thread has had a fault. That covers the host's writes into the memory too.
//! A barrier in the guest's code would miss those, and wasmtime's adapters.
//!
//! Promises: no call can tell a rewound instance from a fresh one, by its answers, its fuel or its memory. So
//! rewinding is no replicated rule, and each replica may use it or not.
//!
//! # Layout
//! - `rewindable`: adds the exports to a component, and `globals` those for globals
//! - `handles`: follows the handles of WASI
//! - `memory`: copies the pages back; `pages`: asks the kernel, and tests its answers

mod globals;
mod handles;
mod memory;
mod pages;
pub(super) mod rewindable;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use wasmtime::Store;
use wasmtime::component::{Component, ComponentExportIndex, Instance, TypedFunc, WasmList};

pub(super) use self::handles::{Handle, HandleKind, HandleTable};
use self::memory::RewoundMemory;
pub(super) use self::pages::{Mapping, reveals_writes};
pub(super) use self::rewindable::rewindable;
use super::engine::KEPT_BYTES_MAX;
use super::factory::FreshReason;
use super::limits::{HOSTCALL_BYTES_MAX, InstancePermit};
use super::store_data::Data;
use crate::limit::Permit;

/// The added functions of a compiled component.
pub(super) struct RewindExports {
    saves: Vec<ComponentExportIndex>,
    resets: Vec<ComponentExportIndex>,
    memories: Vec<ComponentExportIndex>,
    /// By [`HandleKind`].
    drops: [Option<ComponentExportIndex>; 3],
    /// Whether an attempt has shown that no instance of the component can be rewound.
    is_futile: AtomicBool,
}

impl RewindExports {
    /// `None` if the component cannot be rewound.
    pub fn of(component: &Component) -> Option<Arc<RewindExports>> {
        let find = |word, number| component.get_export_index(None, rewindable::export_name(word, number));
        find(rewindable::MEMORY, 0)?;

        let all = |word| Vec::from_iter((0..).map_while(|number| find(word, number)));
        Some(Arc::new(RewindExports {
            saves: all(rewindable::SAVE),
            resets: all(rewindable::RESET),
            memories: all(rewindable::MEMORY),
            drops: HandleKind::ALL.map(|kind| find(rewindable::DROP, kind as usize)),
            is_futile: AtomicBool::new(false),
        }))
    }

    pub fn is_futile(&self) -> bool {
        self.is_futile.load(Ordering::Relaxed)
    }

    fn give_up(&self) -> FreshReason {
        self.is_futile.store(true, Ordering::Relaxed);
        FreshReason::Component
    }
}

/// An instance that is never called. All threads read its memories.
pub(super) struct Template {
    memories: Vec<Mapping>,
    /// Owns the memories.
    _store: Mutex<Store<Data>>,
    _permits: (InstancePermit, Permit),
}

impl Template {
    /// Takes over a new instance.
    pub fn new(
        rewinder: &Rewinder,
        mut store: Store<Data>,
        permits: (InstancePermit, Permit),
    ) -> Result<Template, FreshReason> {
        let memories = rewinder.mappings(&mut store)?;
        Ok(Template { memories, _store: Mutex::new(store), _permits: permits })
    }
}

/// Rewinds one instance. Its functions expect that instance's store, with fuel for the added exports.
pub(super) struct Rewinder {
    instance: Instance,
    exports: Arc<RewindExports>,
    resets: Vec<TypedFunc<(), ()>>,
    /// The size of the memories when the instance was new.
    initial_bytes: usize,
    initial_handles: HandleTable,
    /// From the first rewind on: the memories, and the owner of their originals.
    memories: Option<(Vec<RewoundMemory>, Arc<Template>)>,
    /// Whether a page may have become private since the last rewind.
    may_have_faulted: bool,
    is_used: bool,
}

impl Rewinder {
    /// Takes the present state of a new instance as the pristine one.
    pub fn new(
        instance: Instance,
        exports: Arc<RewindExports>,
        store: &mut Store<Data>,
    ) -> wasmtime::Result<Rewinder> {
        for save in &exports.saves {
            instance.get_typed_func::<(), ()>(&mut *store, save)?.call(&mut *store, ())?;
        }
        store.data_mut().wasi.keep_present();

        let resets = exports.resets.iter().map(|reset| instance.get_typed_func(&mut *store, reset));
        Ok(Rewinder {
            resets: resets.collect::<wasmtime::Result<_>>()?,
            instance,
            exports,
            initial_bytes: store.data().limiter.memory_bytes(),
            initial_handles: store.data().wasi.handles.clone(),
            memories: None,
            may_have_faulted: true,
            is_used: false,
        })
    }

    /// Makes a call into the instance, which must run on this thread.
    pub fn watch<T>(&mut self, call: impl FnOnce() -> T) -> T {
        // For an instance that serves several calls, one list costs less than the counts around each.
        self.may_have_faulted |= std::mem::replace(&mut self.is_used, true);
        if self.may_have_faulted {
            return call();
        }

        let faults = pages::thread_faults();
        let result = call();
        self.may_have_faulted = pages::thread_faults() != faults;
        result
    }

    /// Undoes all calls so far, each of which must have returned. After an error, the instance is useless.
    pub fn rewind(
        &mut self,
        store: &mut Store<Data>,
        template: impl FnOnce() -> Result<Arc<Template>, FreshReason>,
    ) -> Result<(), FreshReason> {
        if !reveals_writes() {
            return Err(FreshReason::Node);
        }
        // wasmtime cannot shrink a memory.
        if store.data().limiter.memory_bytes() != self.initial_bytes {
            return Err(FreshReason::Growth);
        }

        self.drop_leftover_handles(store).ok_or(FreshReason::Handles)?;
        store.data_mut().wasi.rewind();
        for reset in &self.resets {
            // Only a node that stops interrupts this.
            reset.call(&mut *store, ()).map_err(|_| FreshReason::Node)?;
        }

        let (memories, _) = match &mut self.memories {
            Some(memories) => memories,
            None => {
                let paired = self.pair_memories(store, template()?)?;
                self.memories.insert(paired)
            }
        };
        for memory in memories {
            memory.rewind(self.may_have_faulted).map_err(|_| FreshReason::Node)?;
            // Its instantiation writes so much that each rewind would take longer than a fresh instance.
            if memory.private_bytes() > KEPT_BYTES_MAX {
                return Err(self.exports.give_up());
            }
            #[cfg(test)]
            memory.assert_pristine();
        }
        self.may_have_faulted = false;
        self.is_used = false;
        Ok(())
    }

    /// The bytes of the pages that the instance keeps between calls.
    pub fn private_bytes(&self) -> usize {
        self.memories.iter().flat_map(|(memories, _)| memories).map(RewoundMemory::private_bytes).sum()
    }

    fn drop_leftover_handles(&self, store: &mut Store<Data>) -> Option<()> {
        for (number, kind) in store.data().wasi.handles.added_since(&self.initial_handles)? {
            let export = self.exports.drops[kind as usize].as_ref()?;
            let drop = self.instance.get_typed_func::<(u32,), ()>(&mut *store, export).ok()?;
            drop.call(&mut *store, (number,)).ok()?;
        }
        // Each drop has shown which handle had the number.
        (store.data().wasi.handles == self.initial_handles).then_some(())
    }

    fn pair_memories(
        &self,
        store: &mut Store<Data>,
        template: Arc<Template>,
    ) -> Result<(Vec<RewoundMemory>, Arc<Template>), FreshReason> {
        let mut memories = Vec::new();
        for (own, original) in self.mappings(store)?.into_iter().zip(&template.memories) {
            assert_eq!(own.bytes, original.bytes, "two new instances of a component differ");
            // SAFETY: memories never move. The template stays with the result, and is never called. A rewind
            // has the store exclusively, so the own memory is alive then, and nothing refers to its bytes.
            memories.push(unsafe { RewoundMemory::new(own, *original) }.map_err(|_| FreshReason::Node)?);
        }
        Ok((memories, template))
    }

    /// Finds all memories. Fails for an empty one, and for one of 4 GiB, whose size a list cannot have.
    fn mappings(&self, store: &mut Store<Data>) -> Result<Vec<Mapping>, FreshReason> {
        store.set_hostcall_fuel(usize::MAX);
        let find = |export| {
            let show = self.instance.get_typed_func::<(), (WasmList<u8>,)>(&mut *store, export).ok()?;
            let (list,) = show.call(&mut *store, ()).ok()?;
            let bytes = list.as_le_slice(&*store);
            Some(Mapping { address: bytes.as_ptr().expose_provenance(), bytes: bytes.len() })
        };
        let found: Option<Vec<Mapping>> = self.exports.memories.iter().map(find).collect();
        store.set_hostcall_fuel(HOSTCALL_BYTES_MAX);

        let is_whole = |found: &Vec<Mapping>| {
            found.iter().map(|memory| memory.bytes).sum::<usize>() == self.initial_bytes
        };
        found.filter(is_whole).ok_or_else(|| self.exports.give_up())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests;

//! Reads and writes the state of an instance, through the exports that the compiler has added to it.

use prost::Message;
use wasmtime::component::{ComponentNamedList, Instance, Lift, Lower, Resource, TypedFunc, WasmList};
use wasmtime::{Result, Store, ensure, format_err};

use super::memory_copy::PAGE_BYTES;
use crate::wasm::engine::{Codegen, Engine};
use crate::wasm::limits::HOSTCALL_BYTES_MAX;
use crate::wasm::rewind::{Handle, HandleKind, HandleTable, Mapping, rewindable as added};
use crate::wasm::store_data::Data;
use crate::wasm::wasi::{InputStream, OutputStream, Pollable};

/// The most pages of a memory.
const PAGES_MAX: u32 = 1 << 16;

/// All that an instance has besides the content of its memories. Part of the format of images.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Registers {
    /// The size of each memory.
    #[prost(uint32, repeated, tag = "1")]
    pub pages: Vec<u32>,
    /// The mutable globals that differ from those of a fresh instance.
    #[prost(message, repeated, tag = "2")]
    globals: Vec<Global>,
    #[prost(message, required, tag = "3")]
    handles: HandleTable,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Global {
    /// Counts the core instances that define mutable globals.
    #[prost(uint32, tag = "1")]
    instance: u32,
    /// Counts the mutable globals that the instance defines.
    #[prost(uint32, tag = "2")]
    number: u32,
    #[prost(uint64, tag = "3")]
    bits: u64,
}

/// The functions for the globals of one core instance.
struct GlobalFunctions {
    reset: TypedFunc<(), ()>,
    changed: TypedFunc<(u32,), (u32,)>,
    get: TypedFunc<(u32,), (u64,)>,
    set: TypedFunc<(u32, u64), ()>,
}

struct MemoryFunctions {
    show: TypedFunc<(), (WasmList<u8>,)>,
    grow: TypedFunc<(u32,), (u32,)>,
    /// Known from the start if the memory never moves.
    address: Option<usize>,
}

/// The added functions of one instance.
pub struct StateFunctions {
    instance: Instance,
    globals: Vec<GlobalFunctions>,
    memories: Vec<MemoryFunctions>,
    is_mapped: bool,
}

/// Finds the added export with this word and number.
fn function<P, R>(
    instance: Instance,
    store: &mut Store<Data>,
    (word, number): (&str, usize),
) -> Result<TypedFunc<P, R>>
where
    P: ComponentNamedList + Lower,
    R: ComponentNamedList + Lift,
{
    instance.get_typed_func(store, added::export_name(word, number).as_str())
}

fn has_export(instance: Instance, store: &mut Store<Data>, word: &str, number: usize) -> bool {
    instance.get_export_index(store, None, added::export_name(word, number).as_str()).is_some()
}

impl StateFunctions {
    /// Finds the functions of a new instance. `None` if its component has no images.
    pub fn of(
        instance: Instance,
        store: &mut Store<Data>,
        engine: &Engine,
    ) -> Result<Option<StateFunctions>> {
        let (mut globals, mut memories) = (Vec::new(), Vec::new());
        while has_export(instance, store, added::CHANGED, globals.len()) {
            let number = globals.len();
            function::<(), ()>(instance, store, (added::SAVE, number))?.call(&mut *store, ())?;
            globals.push(GlobalFunctions {
                reset: function(instance, store, (added::RESET, number))?,
                changed: function(instance, store, (added::CHANGED, number))?,
                get: function(instance, store, (added::GET, number))?,
                set: function(instance, store, (added::SET, number))?,
            });
        }
        while has_export(instance, store, added::GROW, memories.len()) {
            let show = function(instance, store, (added::MEMORY, memories.len()))?;
            let grow = function(instance, store, (added::GROW, memories.len()))?;
            let mut memory = MemoryFunctions { show, grow, address: None };
            // Only a list shows the address, and no list has either size.
            if [0, PAGES_MAX].contains(&memory.pages(store)?) {
                return Ok(None);
            }
            if engine.codegen() == Codegen::Optimised {
                memory.address = Some(memory.mapping(store)?.address);
            }
            memories.push(memory);
        }

        let is_mapped = engine.maps_memories();
        Ok((!memories.is_empty()).then_some(StateFunctions { instance, globals, memories, is_mapped }))
    }
}

impl MemoryFunctions {
    fn pages(&self, store: &mut Store<Data>) -> Result<u32> {
        Ok(self.grow.call(store, (0,))?.0)
    }

    fn mapping(&self, store: &mut Store<Data>) -> Result<Mapping> {
        let bytes = self.pages(store)? as usize * PAGE_BYTES;
        if let Some(address) = self.address {
            return Ok(Mapping { address, bytes });
        }

        store.set_hostcall_fuel(usize::MAX);
        let shown = self.show.call(&mut *store, ());
        store.set_hostcall_fuel(HOSTCALL_BYTES_MAX);
        let (list,) = shown?;
        ensure!(list.len() == bytes, "a memory of {bytes} bytes is too large for this kind of code");
        Ok(Mapping { address: list.as_le_slice(&*store).as_ptr().expose_provenance(), bytes })
    }
}

/// An instance between two calls, with fuel for the added exports.
pub struct InstanceState<'a> {
    pub functions: &'a StateFunctions,
    pub store: &'a mut Store<Data>,
}

impl InstanceState<'_> {
    pub(super) fn memory_count(&self) -> usize {
        self.functions.memories.len()
    }

    /// Whether its memories may be mapped from files.
    pub(super) fn is_mapped(&self) -> bool {
        self.functions.is_mapped
    }

    pub(super) fn memories(&mut self) -> Result<Vec<Mapping>> {
        self.functions.memories.iter().map(|memory| memory.mapping(self.store)).collect()
    }

    pub(super) fn registers(&mut self) -> Result<Registers> {
        let pages = self.functions.memories.iter().map(|memory| memory.pages(self.store));
        let pages = pages.collect::<Result<_>>()?;

        let mut globals = Vec::new();
        for (instance, functions) in (0..).zip(&self.functions.globals) {
            let mut from = 0;
            while let (number,) = functions.changed.call(&mut *self.store, (from,))?
                && number != u32::MAX
            {
                let (bits,) = functions.get.call(&mut *self.store, (number,))?;
                globals.push(Global { instance, number, bits });
                from = number + 1;
            }
        }
        Ok(Registers { pages, globals, handles: self.store.data().wasi.handles.clone() })
    }

    /// Fails if a memory is larger already.
    pub(super) fn set_registers(&mut self, registers: &Registers) -> Result<()> {
        ensure!(registers.pages.len() == self.memory_count(), "its image has other memories");
        // The limit may have been higher when the memory grew.
        self.store.data_mut().limiter.begin(Some(u64::MAX));
        for (memory, &pages) in self.functions.memories.iter().zip(&registers.pages) {
            let more = pages.saturating_sub(memory.pages(self.store)?);
            memory.grow.call(&mut *self.store, (more,))?;
            ensure!(memory.pages(self.store)? == pages, "a memory cannot have {pages} pages");
        }

        for functions in &self.functions.globals {
            functions.reset.call(&mut *self.store, ())?;
        }
        for &Global { instance, number, bits } in &registers.globals {
            let functions = self.functions.globals.get(instance as usize);
            let functions = functions.ok_or_else(|| format_err!("its image has an unknown global"))?;
            functions.set.call(&mut *self.store, (number, bits))?;
        }

        self.store.data_mut().wasi.forget_lines();
        self.set_handles(&registers.handles)
    }

    /// Empties the table of handles so that it counts from 1 again, and fills it in the order of `wanted`.
    fn set_handles(&mut self, wanted: &HandleTable) -> Result<()> {
        if self.store.data().wasi.handles == *wanted {
            return Ok(());
        }
        ensure!(wanted.is_valid(), "its image has invalid handles");
        let instance = self.functions.instance;
        let is_known = |kind: &HandleKind| has_export(instance, self.store, added::KEEP, *kind as usize);
        let filler = HandleKind::ALL.into_iter().find(is_known).map(|kind| (kind, 0));
        let filler =
            filler.ok_or_else(|| format_err!("its image has handles, but its component has none"))?;

        for _ in 0..self.store.data().wasi.handles.free_numbers().len() {
            self.add_handle(filler)?;
        }
        for (number, handle) in self.store.data().wasi.handles.clone().slots().rev() {
            self.drop_handle(number, handle.unwrap_or(filler))?;
        }
        wanted.slots().try_for_each(|(_, handle)| self.add_handle(handle.unwrap_or(filler)))?;
        wanted.free_numbers().iter().try_for_each(|&number| self.drop_handle(number, filler))?;

        // Each drop has shown which handle had the number.
        ensure!(self.store.data().wasi.handles == *wanted, "the engine numbers handles in another order");
        Ok(())
    }

    fn add_handle(&mut self, handle: Handle) -> Result<()> {
        match handle.0 {
            HandleKind::OutputStream => self.add_handle_of::<OutputStream>(handle),
            HandleKind::InputStream => self.add_handle_of::<InputStream>(handle),
            HandleKind::Pollable => self.add_handle_of::<Pollable>(handle),
        }
    }

    fn add_handle_of<T: Send + Sync + 'static>(&mut self, handle: Handle) -> Result<()> {
        let name = (added::KEEP, handle.0 as usize);
        let keep = function::<(Resource<T>,), ()>(self.functions.instance, self.store, name)?;
        let resource = Resource::new_own(self.store.data_mut().wasi.handles.push(handle));
        keep.call(&mut *self.store, (resource,))
    }

    fn drop_handle(&mut self, number: u32, (kind, _): Handle) -> Result<()> {
        let drop = function::<(u32,), ()>(self.functions.instance, self.store, (added::DROP, kind as usize))?;
        drop.call(&mut *self.store, (number,))
    }
}

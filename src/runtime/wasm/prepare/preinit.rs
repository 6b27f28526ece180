//! Runs a component's initialization at build time, and returns the component with the memory that results.
//!
//! componentize-py does the same, but first spends half a minute on compiling CPython. Here the compiled code
//! comes from a cache. The initialization is one query, which may read and write the files of some folders.
//!
//! Only the memory is saved. The component must have one memory, and its globals and tables must be the same
//! after a call as before it, as those of a C program are. Must never run in a node: it reads this computer's
//! files.
//!
//! `wasmtime-wizer` could replace only `image`; this is from reading the source of 48.0.12, not from a run.
//! It saves the mutable globals too, and writes them into each module that defines one. Such a module can
//! then differ from the one whose compiled code is cached. Its own runner also needs features of wasmtime
//! that a node does not have, such as `async`, `threads` and `cache`. Without that runner, we would have to
//! implement its asynchronous `ComponentInstanceState`.
//!
//! # Layout
//! - `image`: rewrites the component; `files`: WASI's file system and streams

mod files;
mod image;

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use wasmtime::Store;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{InstancePre, Linker, WasmList};

use self::files::FileTable;
use crate::error::Fault;
use crate::wasm::bindings::stored;
use crate::wasm::compile::CompileError;
use crate::wasm::engine::{Engine, EngineSettings};
use crate::wasm::limits::Limiter;
use crate::wasm::shared::Parts;
use crate::wasm::store_data::Data;
use crate::wasm::wasi::{self, RandomScope, Wasi};

/// Limit on the memory during the initialization. The build applies the lower limit of a node to the result.
const MEMORY_BYTES_MAX: usize = 1 << 30;

/// The core function with which every instance of a WASI reactor starts. A component that has it among its
/// resets must save its globals in that call, and restore them when it starts with the saved memory.
pub const START: &str = "_initialize";

/// What the initialization receives.
pub struct Initialization<'a> {
    /// The request of the query. An answer means success.
    pub request: &'a [u8],
    /// The folders that the component may use: its path for each, and this computer's.
    pub mounts: Vec<(String, PathBuf)>,
    /// The time that its clocks show.
    pub time_ms: u64,
    /// Core functions without parameters that make the component forget its WASI handles, which no later
    /// instance has. They are called after the query.
    pub resets: &'a [&'a str],
}

/// Why a component was not initialized.
#[derive(Debug, thiserror::Error)]
pub enum PreinitError {
    /// The component refused the query or trapped. The text begins with its output.
    #[error("{0}")]
    Failed(String),
    /// The component needs something that its language's own tool may provide.
    #[error("{0}")]
    Unsupported(String),
    /// The component was not compiled.
    #[error(transparent)]
    Compile(#[from] CompileError),
}

/// The trap for a function of WASI that is not implemented here.
#[derive(Debug, thiserror::Error)]
#[error("the initialization calls {0}")]
struct Unimplemented(String);

/// Initializes `base`. `compile` must return optimised or draft code from this program's compiler, whole or
/// in parts.
pub fn preinitialize(
    base: &[u8],
    initialization: &Initialization,
    compile: impl FnOnce(&[u8]) -> Result<Vec<u8>, CompileError>,
) -> Result<Vec<u8>, PreinitError> {
    let unsupported = |e: wasmtime::Error| PreinitError::Unsupported(format!("{e:#}"));
    let artefact = compile(&image::with_reader(base, initialization.resets).map_err(unsupported)?)?;
    let settings = EngineSettings { instances_max: 16, query_instances_max: 0, ..EngineSettings::default() };
    let failed = |fault: Fault| PreinitError::Unsupported(fault.to_string());
    let engine = Engine::new(settings).and_then(|engine| engine.for_draft()).map_err(failed)?;
    // SAFETY: the bytes are the output of this program's compiler.
    let parts = unsafe { Parts::load(engine.wasmtime(), &artefact) }.map_err(unsupported)?;
    let files = Arc::new(Mutex::new(FileTable::new(initialization.mounts.clone())));
    let pre = link(&engine, &parts, &files).map_err(unsupported)?;
    let may_restart = initialization.resets.contains(&START);
    let ending = match engine.on_its_stack(|| run(&engine, &pre, initialization)).map_err(failed)? {
        Ok(Ok(memory)) => return image::with_memory(base, &memory, may_restart).map_err(unsupported),
        Ok(Err(refusal)) => refusal,
        Err(trap) => match trap.downcast_ref::<Unimplemented>() {
            Some(call) => return Err(PreinitError::Unsupported(call.to_string())),
            None => trap.root_cause().to_string(),
        },
    };
    let output = files.lock().output();
    Err(PreinitError::Failed(format!("{output}{ending}").trim_end().to_owned()))
}

/// Links the WASI of machines, with files added. The functions of the contract trap.
fn link(
    engine: &Engine,
    parts: &Parts,
    files: &Arc<Mutex<FileTable>>,
) -> wasmtime::Result<InstancePre<Data>> {
    let engine = engine.wasmtime();
    let mut linker = Linker::new(engine);
    linker.allow_shadowing(true);
    parts.link(&mut linker)?;
    for (name, import) in parts.component.component_type().imports(engine) {
        let ComponentItem::ComponentInstance(interface) = import.ty else { continue };
        let is_wasi = !name.starts_with("statehouse:machine/");
        for (function, export) in interface.exports(engine) {
            if let ComponentItem::ComponentFunc(_) = export.ty {
                let called = format!("{name}#{function}");
                linker.instance(name)?.func_new(function, move |_, _, _, _| match is_wasi {
                    true => Err(Unimplemented(called.clone()).into()),
                    false => wasmtime::bail!("{called} is not available before the machine's first input"),
                })?;
            }
        }
        if is_wasi {
            wasi::link(&mut linker, name)?;
            files::link(&mut linker, name, files)?;
        }
    }
    linker.define_unknown_imports_as_traps(&parts.component)?;
    linker.instantiate_pre(&parts.component)
}

/// Runs the query in a new instance. Returns the memory, or the message of a refusal.
fn run(
    engine: &Engine,
    pre: &InstancePre<Data>,
    initialization: &Initialization,
) -> wasmtime::Result<Result<Vec<u8>, String>> {
    let (limiter, mut wasi) = (Limiter::new(MEMORY_BYTES_MAX), Wasi::new([0; 32]));
    wasi.begin(initialization.time_ms, RandomScope::Instantiation);
    let data = Data::new(limiter, wasi);
    let mut store = Store::new(engine.wasmtime(), data);
    store.limiter(|data| &mut data.limiter);
    store.set_hostcall_fuel(MEMORY_BYTES_MAX);
    // Like a compiler, this runs until it ends or the user stops it.
    store.set_fuel(u64::MAX)?;
    store.set_epoch_deadline(u64::MAX / 2);
    let instance = pre.instantiate(&mut store)?;
    let view = stored::statehouse::machine::types::View { index: 0, time: 0, revision: 0 };
    let exports = stored::Stored::new(&mut store, &instance)?;
    let behavior = exports.statehouse_machine_behavior();
    if let Err(refusal) = behavior.call_query(&mut store, view, initialization.request)? {
        return Ok(Err(refusal.message));
    }
    let read = instance.get_typed_func::<(), (WasmList<u8>,)>(&mut store, image::READER)?;
    let (memory,) = read.call(&mut store, ())?;
    Ok(Ok(memory.as_le_slice(&store).to_vec()))
}

#[cfg(test)]
mod tests;

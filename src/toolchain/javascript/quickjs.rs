//! Stores a bundle in the engine of `guests/quickjs`: runs its top level, and saves the memory that results.
//!
//! Promises: the engine's code is the same core module in every component, so its compiled code comes from
//! the cache.

use anyhow::{anyhow, bail};
use wasmparser::Import;

use crate::compiler;
use crate::component;
use crate::machine::guest::World;
use crate::terminal::output;
use crate::terminal::progress::Progress;
use crate::wasm::compile::LocalCompiler;
use crate::wasm::prepare::preinit::{Initialization, PreinitError, preinitialize};
use crate::wasm::prepare::{link, traps};
use crate::wasm::{Codegen, OPTIONAL_IMPORTS};

const ENGINE: &[u8] = include_bytes!("../embedded/quickjs.wasm");

/// Returns the component of a bundle. Its top level sees `time_ms`, which also stays in the engine's memory.
pub(crate) fn build(bundle: &str, world: World, time_ms: u64) -> anyhow::Result<Vec<u8>> {
    initialize(&base(bundle, world)?, bundle, time_ms, &compiler::cached()?)
}

/// Returns the engine as a component that imports only the optional interfaces of the bundle.
fn base(bundle: &str, world: World) -> anyhow::Result<Vec<u8>> {
    let of_other_world = if world == World::Stored { "snapshot-stream" } else { "store" };
    let optional = OPTIONAL_IMPORTS.iter().map(|import| import.name);
    let unused = optional.filter(|name| !bundle.contains(&format!("from \"statehouse:machine/{name}@")));
    let unused =
        Vec::from_iter(unused.chain([of_other_world]).map(|name| format!("statehouse:machine/{name}@")));
    let invalid = |error| anyhow!("the engine of this build is invalid: {error:#}");
    // The C library imports the functions for files, but only the debugging aids of QuickJS print.
    let is_unused = |import: Import| {
        import.name.starts_with("fd_") || unused.iter().any(|start| import.module.starts_with(start))
    };
    let (core, adapter) = traps::redirect(ENGINE, is_unused).map_err(invalid)?;
    link::link(&component::of_engine(core, world, (traps::MODULE, &adapter))?).map_err(invalid)
}

fn initialize(base: &[u8], bundle: &str, time_ms: u64, compiler: &LocalCompiler) -> anyhow::Result<Vec<u8>> {
    let initialization =
        Initialization { request: bundle.as_bytes(), mounts: Vec::new(), time_ms, resets: &[] };
    let compile = |component: &[u8]| {
        let _progress = Progress::start("compiling the engine");
        compiler.compile_quickly(component, Codegen::Optimised)
    };
    match preinitialize(base, &initialization, compile) {
        Ok(component) => Ok(component),
        Err(PreinitError::Failed(reason)) => bail!("{}", output::printable_lines(&reason)),
        Err(why) => bail!("the engine cannot run: {why}"),
    }
}

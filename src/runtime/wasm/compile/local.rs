//! The compiler of commands that run a component on the developer's computer. It caches its results on disk.

use std::hash::{DefaultHasher, Hash, Hasher};

use super::{CodeCache, CompileError, Compiler};
use crate::tables::section;
use crate::wasm::engine::{self, Codegen};
use crate::wasm::shared;

/// A compiler with an optional cache.
#[derive(Clone, Debug)]
pub struct LocalCompiler {
    compiler: Compiler,
    cache: Option<CodeCache>,
    is_draft: bool,
}

impl LocalCompiler {
    /// Creates a compiler that keeps its results in `cache`.
    pub fn new(compiler: Compiler, cache: Option<CodeCache>) -> LocalCompiler {
        LocalCompiler { compiler, cache, is_draft: false }
    }

    /// Sets whether [`compile_quickly`](Self::compile_quickly) makes draft code instead of optimised code.
    pub fn with_draft(self, is_draft: bool) -> LocalCompiler {
        LocalCompiler { is_draft, ..self }
    }

    /// The compiler without the cache.
    pub fn compiler(&self) -> &Compiler {
        &self.compiler
    }

    /// Compiles a validated component as a node does, unless its code is cached. Blocks.
    pub fn compile(&self, component: &[u8], codegen: Codegen) -> Result<Vec<u8>, CompileError> {
        // A build adds these sections after it has run the component, and the code does not depend on them.
        let component = section::remove_with_interface(component);
        self.cached(&format!("{codegen:?}"), &component, || self.compiler.compile_as(&component, codegen))
    }

    /// Compiles a validated component in the least time. The result can be loaded and gives the same answers
    /// as that of [`compile`](Self::compile). Blocks.
    pub fn compile_quickly(&self, component: &[u8], codegen: Codegen) -> Result<Vec<u8>, CompileError> {
        if self.is_draft && codegen == Codegen::Optimised {
            let component = section::remove_with_interface(component);
            return self.cached("Draft", &component, || self.compiler.compile_draft(&component));
        }
        shared::compile(component, |part| self.compile(part, codegen))
    }

    /// Returns the cached result of one `kind` of work on `input`, or calls `compute`.
    pub fn cached(
        &self,
        kind: &str,
        input: &[u8],
        compute: impl FnOnce() -> Result<Vec<u8>, CompileError>,
    ) -> Result<Vec<u8>, CompileError> {
        let Some(cache) = &self.cache else { return compute() };
        let mut key = blake3::Hasher::new();
        key.update(format!("{} {:x} {kind}\0", env!("CARGO_PKG_VERSION"), engine_hash()?).as_bytes());
        cache.get_or_insert(key.update(input).finalize(), compute)
    }
}

/// Hashes wasmtime's version, the target and every setting that changes the compiled code.
fn engine_hash() -> Result<u64, CompileError> {
    let mut hasher = DefaultHasher::new();
    engine::ADDITIONS.hash(&mut hasher);
    for codegen in [Codegen::Optimised, Codegen::Plain] {
        let engine = engine::compiler(codegen).map_err(|why| CompileError::Refused(why.to_string()))?;
        engine.precompile_compatibility_hash().hash(&mut hasher);
    }
    Ok(hasher.finish())
}

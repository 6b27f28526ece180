//! Inspects a component as a node does at an upload, then compiles and loads it.
//!
//! Promises: a component that a node would refuse is refused here with the same message. The temporary file
//! with the compiled code is deleted after loading.

use std::io::Write;

use crate::error::{Error, Fault};
use crate::id::Digest;
use crate::interface::Interface;
use crate::machine::guest::World;
use crate::wasm::{
    self, Codegen, Compiler, Engine, EngineSettings, Limits, LoadError, LoadedComponent, Look, Rejected,
};

/// Concurrent instances. A host has two at most, besides those pooled for queries.
const INSTANCES_MAX: u32 = 64;

/// Creates an engine for a few machines.
pub fn engine(codegen: Codegen) -> Result<Engine, Fault> {
    let query_instances_max = INSTANCES_MAX / 2;
    let settings =
        EngineSettings { instances_max: INSTANCES_MAX, query_instances_max, ..EngineSettings::default() };
    Engine::of(settings, codegen)
}

/// An inspected component. Unless it was rejected, a node would accept it if it can be instantiated.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The component's digest, also when the file was a core module.
    pub digest: Digest,
    /// The component's bytes.
    pub component: Vec<u8>,
    /// The component's world.
    pub world: World,
    /// The names of its imports.
    pub imports: Vec<String>,
    /// The names of its exports.
    pub exports: Vec<String>,
}

impl Inspected {
    /// Inspects a file's bytes with a node's default limits.
    ///
    /// # Errors
    /// `Invalid`, with every reason for a rejection and its remedy; `Fault` if the inspection failed.
    pub fn of(bytes: &[u8], compiler: &Compiler) -> Result<Inspected, Error> {
        let (inspected, rejected) = Inspected::look(bytes, compiler)?;
        Rejected::all(rejected).map_or(Ok(inspected), |why| Err(Error::Invalid(why.to_string())))
    }

    /// Inspects a file's bytes and lists every reason for which a node would reject them. A rejected
    /// component must not be compiled.
    ///
    /// # Errors
    /// `Invalid` if the bytes are not a component or exceed a limit, `Fault` if the inspection failed.
    pub fn look(bytes: &[u8], compiler: &Compiler) -> Result<(Inspected, Vec<Rejected>), Error> {
        let look = wasm::look(bytes, &Limits::default(), compiler).map_err(|why| match why {
            Rejected::NotInspected(_) => Error::Fault(Fault::new(why.to_string())),
            why => Error::Invalid(why.to_string()),
        })?;
        let Look { inspected, mut rejected } = look;
        rejected.extend(wasm::validate::interface(bytes).err());
        rejected.extend(wasm::validate::description(bytes).err());
        Ok((Inspected::new(inspected), rejected))
    }

    pub fn new(inspected: wasm::Inspected) -> Inspected {
        let wasm::Inspected { component, world, imports, exports, .. } = inspected;
        let component = component.into_owned();
        Inspected { digest: Digest::of(&component), component, world, imports, exports }
    }

    /// Returns the component's interface, if it has one.
    pub fn interface(&self) -> Result<Option<Interface>, Rejected> {
        wasm::validate::interface(&self.component)
    }

    /// Compiles the component for `engine`, loads it and creates one instance.
    pub fn load(&self, engine: &Engine, compiler: &Compiler) -> Result<LoadedComponent, Error> {
        self.load_compiled(engine, &self.compile(engine.codegen(), compiler)?)
    }

    /// Compiles the component for engines with this `codegen`.
    pub fn compile(&self, codegen: Codegen, compiler: &Compiler) -> Result<Vec<u8>, Error> {
        let compiled = compiler.compile_as(&self.component, codegen);
        compiled.map_err(|why| Error::Invalid(format!("the module cannot be compiled: {why}")))
    }

    /// Loads the output of [`compile`](Inspected::compile) and creates one instance.
    pub fn load_compiled(&self, engine: &Engine, compiled: &[u8]) -> Result<LoadedComponent, Error> {
        let failed = |e: std::io::Error| Fault::new(format!("cannot store the compiled module: {e}"));
        let mut file = tempfile::NamedTempFile::new().map_err(failed)?;
        file.write_all(compiled).map_err(failed)?;
        let module = LoadedComponent::load(engine, file.path(), self.world).map_err(unfit)?;
        module.try_instance().map_err(unfit)?;
        Ok(module)
    }
}

fn unfit(error: LoadError) -> Error {
    match error {
        LoadError::Rejected(why) => Error::Invalid(why),
        // It was compiled a moment ago, so this is not the caller's mistake.
        LoadError::Stale(why) => Error::Fault(Fault::new(why)),
        LoadError::Fault(fault) => Error::Fault(fault),
    }
}

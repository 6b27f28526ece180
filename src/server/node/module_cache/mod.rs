//! The module cache: checks, stores and compiles modules, and keeps them loaded.
//!
//! # Layout
//! - `builtin`: recognizes `builtin:kv`; `components`: the modules of one machine
//! - `function_names`: the functions of the loaded modules

pub(in crate::node) mod builtin;
pub(in crate::node) mod components;
pub(in crate::node) mod function_names;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::OnceCell;

use self::function_names::FunctionNames;
use crate::error::Error;
use crate::id::{Digest, GroupId};
use crate::interface::Interface;
use crate::messages::World;
use crate::storage::modules::{Artefact, Modules};
use crate::tables::Description;
use crate::thread_safe::thread_safe;
use crate::wasm::compile::{CompileError, LocalCompiler, Urgency};
use crate::wasm::validate::ComponentTraits;
use crate::wasm::{self, Codegen, Compiler, Engine, LoadError, LoadedComponent};

/// The interface of one module, once it is read. Concurrent requests wait for the same reading.
type InterfaceCell = OnceCell<Option<Arc<Interface>>>;

/// The modules of a node, ready to run.
pub struct ModuleCache {
    files: Modules,
    engine: Engine,
    compiler: Compiler,
    /// Replaces `compiler` on the node of `module dev`.
    pub(in crate::node) local_compiler: OnceLock<LocalCompiler>,
    bytes_max: u64,
    /// Modules in memory. Those that no machine runs are unloaded after a while.
    loaded: Mutex<HashMap<Digest, Arc<LoadedComponent>>>,
    /// One compilation at a time: each may use as much memory as the limit allows.
    compiling: Mutex<()>,
    /// Modules that failed to compile since the start, and why. Pushing a module again clears its error.
    failed: Mutex<HashMap<Digest, Error>>,
    /// Modules whose files are damaged, with the problem. They count as missing until they are stored again.
    damaged: Mutex<HashMap<Digest, String>>,
    /// The interfaces that were asked for: at most one entry for each module of the catalog.
    pub(in crate::node) interfaces: RwLock<HashMap<Digest, Arc<InterfaceCell>>>,
    /// Likewise.
    traits: Mutex<HashMap<Digest, ComponentTraits>>,
    /// Likewise.
    descriptions: RwLock<HashMap<Digest, Option<Arc<Description>>>>,
    pub(in crate::node) function_names: Arc<FunctionNames>,
    /// Locked while a module is removed.
    uses: Mutex<Vec<Weak<ModuleUse>>>,
}

thread_safe!(
    ModuleCache: files, engine, compiler, bytes_max, loaded, compiling, failed, interfaces, traits,
    descriptions, function_names, uses, damaged, local_compiler
);

/// A request in flight that needs a module, for as long as it is held.
pub struct ModuleUse {
    pub module: Digest,
    /// The machine that switches to the module; `None` for a push.
    pub group: Option<GroupId>,
}

/// A module that was stored.
pub struct StoredModule {
    /// Its digest: that of the component, if a core module was sent.
    pub digest: Digest,
    pub bytes: u64,
    pub world: World,
    /// Its optional import that needs the highest cluster version.
    pub newest_import: Option<&'static wasm::OptionalImport>,
    /// Keeps its files from being removed before the catalog has the module.
    _used: Arc<ModuleUse>,
}

impl ModuleCache {
    /// Creates the cache for the module files of a data directory.
    pub fn new(files: Modules, engine: Engine, compiler: Compiler, bytes_max: u64) -> ModuleCache {
        engine.register_memory();
        ModuleCache {
            files,
            engine,
            compiler,
            local_compiler: OnceLock::new(),
            bytes_max,
            loaded: Mutex::default(),
            compiling: Mutex::default(),
            failed: Mutex::default(),
            damaged: Mutex::default(),
            interfaces: RwLock::default(),
            traits: Mutex::default(),
            descriptions: RwLock::default(),
            function_names: Arc::default(),
            uses: Mutex::default(),
        }
    }

    /// The engine's fingerprint.
    pub fn fingerprint(&self) -> &str {
        self.engine.fingerprint()
    }

    /// Interrupts all guest calls, and those that follow, for a node that stops.
    pub fn interrupt(&self) {
        self.engine.interrupt();
    }

    /// Whether the module is in memory.
    pub fn is_loaded(&self, digest: Digest) -> bool {
        self.loaded.lock().contains_key(&digest)
    }

    /// Whether this node has the module compiled. Unless it is loaded, this reads all of its compiled code.
    pub fn is_compiled(&self, digest: Digest) -> bool {
        self.is_loaded(digest)
            || matches!(self.files.artefact(digest, self.fingerprint()), Ok(Artefact::Ready(_)))
    }

    /// Reads the compiled code of a loaded module. If that is damaged, removes its file and says why.
    pub(in crate::node) fn damage_of_code(&self, digest: Digest) -> Result<Option<String>, Error> {
        let artefact = self.is_loaded(digest).then(|| self.files.artefact(digest, self.fingerprint()));
        Ok(match artefact.transpose()? {
            // A deletion may have unloaded it meanwhile, and removed its checksum.
            Some(Artefact::Removed(why)) if self.is_loaded(digest) => Some(why),
            _ => None,
        })
    }

    /// Whether the module is compiled and intact, or cannot be compiled.
    pub fn is_settled(&self, digest: Digest) -> bool {
        self.failed.lock().contains_key(&digest)
            || self.is_loaded(digest)
            || self.is_compiled(digest) && self.bytes(digest).is_ok()
    }

    /// Forgets that a module could not be compiled, because it was pushed again.
    pub fn try_again(&self, digest: Digest) {
        self.failed.lock().remove(&digest);
    }

    /// Forgets the failures for which this computer was to blame. Returns whether there were any.
    pub(in crate::node) fn forget_shortages(&self) -> bool {
        let mut failed = self.failed.lock();
        failed.extract_if(|_, why| matches!(why, Error::LimitReached(_))).count() > 0
    }

    /// Whether the module's bytes are here, and are not known to be damaged.
    pub fn has(&self, digest: Digest) -> bool {
        self.files.contains(digest) && !self.damaged.lock().contains_key(&digest)
    }

    /// The modules that are known to be damaged, each with the problem.
    pub fn damaged(&self) -> HashMap<Digest, String> {
        self.damaged.lock().clone()
    }

    /// The modules in memory.
    pub fn loaded(&self) -> BTreeSet<Digest> {
        self.loaded.lock().keys().copied().collect()
    }

    /// Removes a module from memory, once its instances have ended.
    pub fn unload(&self, digest: Digest) {
        let _unmapped_after_the_lock = self.loaded.lock().remove(&digest);
    }

    /// The module's bytes, as they were stored.
    pub fn bytes(&self, digest: Digest) -> Result<Bytes, Error> {
        let loaded = self.files.load(digest);
        match &loaded {
            Err(Error::Damaged(problem)) => {
                if self.damaged.lock().insert(digest, problem.clone()).is_none() {
                    tracing::error!(%digest, problem, "a module is damaged");
                }
            }
            Err(Error::Fault(_)) => {}
            _ => drop(self.damaged.lock().remove(&digest)),
        }
        loaded.map(Bytes::from)
    }

    /// The description of a module's tables, if it has one. Blocks the first time.
    pub(in crate::node) fn description(&self, digest: Digest) -> Result<Option<Arc<Description>>, Error> {
        match self.known_description(digest) {
            Some(description) => Ok(description),
            None => Ok(self.read_description(digest, &self.bytes(digest)?)),
        }
    }

    /// The result of [`description`](Self::description), if the module was read before.
    pub(in crate::node) fn known_description(&self, digest: Digest) -> Option<Option<Arc<Description>>> {
        self.descriptions.read().get(&digest).cloned()
    }

    /// Parses the description in a module's bytes, and keeps it.
    pub(in crate::node) fn read_description(&self, digest: Digest, bytes: &[u8]) -> Option<Arc<Description>> {
        // Earlier releases did not check the section, and the modules that they accepted must keep running.
        let description = wasm::validate::description(bytes).unwrap_or_else(|why| {
            tracing::warn!(module = %digest, %why, "ignoring the invalid description of a module's tables");
            None
        });
        self.descriptions.write().entry(digest).or_insert(description.map(Arc::new)).clone()
    }

    /// The traits of a module. Blocks the first time.
    pub(in crate::node) fn traits(&self, digest: Digest) -> Result<ComponentTraits, Error> {
        if let Some(traits) = self.traits.lock().get(&digest) {
            return Ok(*traits);
        }
        let traits = ComponentTraits::of(&self.bytes(digest)?);
        self.traits.lock().insert(digest, traits);
        Ok(traits)
    }

    /// Stores a module that this node or another has checked. It is compiled when it is needed.
    pub fn put(&self, digest: Digest, bytes: &[u8]) -> Result<(), Error> {
        let mut upload = self.files.upload()?;
        upload.write(bytes)?;
        upload.finish(Some(digest))?;
        self.damaged.lock().remove(&digest);
        Ok(())
    }

    /// Stores code that this program has compiled from a module. A loaded module keeps its file.
    pub fn put_compiled(&self, digest: Digest, code: &[u8]) -> Result<(), Error> {
        if !self.is_loaded(digest) {
            self.files.store_artefact(digest, self.fingerprint(), code)?;
        }
        Ok(())
    }

    /// The modules whose bytes are here.
    pub fn stored(&self) -> Result<BTreeSet<Digest>, Error> {
        Ok(self.files.list()?.into_iter().map(|(digest, _)| digest).collect())
    }

    /// The size of a module's files, with its compiled code.
    pub fn file_bytes(&self, digest: Digest) -> Result<u64, Error> {
        Ok(self.files.file_bytes(digest)?)
    }

    /// Records a use of a module until the result is dropped.
    pub fn begin_use(&self, module: Digest, group: Option<GroupId>) -> Arc<ModuleUse> {
        let (used, mut uses) = (Arc::new(ModuleUse { module, group }), self.uses.lock());
        uses.retain(|used| used.strong_count() > 0);
        uses.push(Arc::downgrade(&used));
        used
    }

    /// The uses in flight.
    pub fn uses(&self) -> Vec<Arc<ModuleUse>> {
        self.uses.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Removes a module from memory and from the disk, unless it is being pushed. Returns whether it did.
    pub fn remove_unless_pushed(&self, digest: Digest) -> Result<bool, Error> {
        let uses = self.uses.lock();
        if uses.iter().filter_map(Weak::upgrade).any(|used| used.module == digest && used.group.is_none()) {
            return Ok(false);
        }
        self.loaded.lock().remove(&digest);
        self.files.remove(digest)?;
        self.failed.lock().remove(&digest);
        self.damaged.lock().remove(&digest);
        self.interfaces.write().remove(&digest);
        self.traits.lock().remove(&digest);
        self.descriptions.write().remove(&digest);
        self.function_names.remove(digest);
        Ok(true)
    }

    /// Stores an uploaded module: checks its digest, its structure and its world, makes it durable and
    /// compiles it. Blocks.
    pub fn store(&self, expected: Digest, bytes: Bytes, urgency: Urgency) -> Result<StoredModule, Error> {
        let actual = Digest::of(&bytes);
        if actual != expected {
            return Err(Error::Invalid(format!(
                "the module's bytes have the digest {actual}, but {expected} was announced: they were \
                 corrupted in transit; push it again"
            )));
        }
        let memory_bytes_max = self.engine.settings().memory_bytes_max;
        let limits = wasm::Limits { bytes_max: self.bytes_max, memory_bytes_max, ..wasm::Limits::default() };
        let inspected =
            wasm::inspect(&bytes, &limits, &self.compiler).map_err(|why| Error::Invalid(why.to_string()))?;
        let (digest, world) = (Digest::of(&inspected.component), inspected.world);
        let newest_import = inspected.newest_import();
        let _used = self.begin_use(digest, None);
        let is_new = !self.files.contains(digest);
        self.put(digest, &inspected.component)?;
        self.try_again(digest);
        let component_bytes = inspected.component.len() as u64;
        // The compiler needs their memory.
        drop(inspected);
        drop(bytes);

        // A module that cannot even be instantiated could never run an input.
        let tried = self
            .compile_ahead(digest, urgency)
            .and_then(|()| self.load(digest, world)?.try_instance().map(drop).map_err(unfit));
        if let Err(why) = tried {
            self.loaded.lock().remove(&digest);
            if is_new {
                self.function_names.remove(digest);
                self.files.remove(digest)?;
            }
            return Err(why);
        }
        Ok(StoredModule { digest, bytes: component_bytes, world, newest_import, _used })
    }

    /// Loads a module, and compiles it first if needed. Blocks, but a compiled module does not wait for the
    /// compilation of another.
    pub fn load(&self, digest: Digest, world: World) -> Result<Arc<LoadedComponent>, Error> {
        if let Some(module) = self.load_compiled(digest, world)? {
            return Ok(module);
        }
        let _one_at_a_time = self.compiling.lock();
        if let Some(module) = self.load_compiled(digest, world)? {
            return Ok(module);
        }
        let artefact = self.compile(digest, Urgency::Needed)?;
        let module = LoadedComponent::load(&self.engine, &artefact, world).map_err(unfit)?;
        Ok(self.keep(digest, module, &self.bytes(digest)?))
    }

    /// Loads a module that is in memory or compiled; `None` if it must be compiled.
    fn load_compiled(&self, digest: Digest, world: World) -> Result<Option<Arc<LoadedComponent>>, Error> {
        if let Some(module) = self.loaded.lock().get(&digest) {
            return Ok(Some(module.clone()));
        }
        let artefact = match self.files.artefact(digest, self.fingerprint())? {
            Artefact::Ready(path) => path,
            Artefact::Absent => return Ok(None),
            Artefact::Removed(why) => {
                tracing::warn!(%digest, why, "a compiled module is corrupt; compiling it again");
                return Ok(None);
            }
        };
        // The digest of the module's bytes is verified at every load, also if it is compiled.
        let bytes = self.bytes(digest)?;
        match LoadedComponent::load(&self.engine, &artefact, world) {
            Ok(module) => Ok(Some(self.keep(digest, module, &bytes))),
            Err(LoadError::Stale(why)) => {
                tracing::warn!(%digest, why, "a compiled module cannot be used; compiling it again");
                Ok(None)
            }
            Err(why) => Err(unfit(why)),
        }
    }

    fn keep(&self, digest: Digest, module: LoadedComponent, bytes: &[u8]) -> Arc<LoadedComponent> {
        self.function_names.read(digest, bytes);
        self.loaded.lock().entry(digest).or_insert_with(|| Arc::new(module)).clone()
    }

    /// Compiles a stored module, unless it is compiled already. Blocks, but a compiled module does not wait
    /// for the compilation of another.
    pub fn compile_ahead(&self, digest: Digest, urgency: Urgency) -> Result<(), Error> {
        if self.is_compiled(digest) {
            return Ok(());
        }
        let _one_at_a_time = self.compiling.lock();
        if self.is_compiled(digest) {
            return Ok(());
        }
        self.compile(digest, urgency).map(drop)
    }

    fn compile(&self, digest: Digest, urgency: Urgency) -> Result<std::path::PathBuf, Error> {
        if let Some(why) = self.failed.lock().get(&digest) {
            return Err(why.clone());
        }
        self.try_compile(digest, urgency).inspect_err(|why| {
            // A module that is not stored here yet, or is to be fetched again, has not failed.
            if !matches!(why, Error::NotFound(_) | Error::Damaged(_)) {
                self.failed.lock().insert(digest, why.clone());
            }
        })
    }

    fn try_compile(&self, digest: Digest, urgency: Urgency) -> Result<std::path::PathBuf, Error> {
        let compiled = match self.local_compiler.get() {
            Some(local) => local.compile_quickly(&self.bytes(digest)?, Codegen::Optimised),
            None => self.compiler.compile_with(&self.bytes(digest)?, urgency),
        };
        let compiled = compiled.map_err(|why| {
            let text = format!("the module {digest} cannot be compiled: {why}");
            match why {
                CompileError::Process { .. } => Error::LimitReached(text),
                _ => Error::Invalid(text),
            }
        })?;
        let artefact = self.files.store_artefact(digest, self.fingerprint(), &compiled)?;
        let _no_removal_meanwhile = self.uses.lock();
        if !self.files.contains(digest) {
            self.files.remove(digest)?;
            return Err(Error::NotFound(format!("the module {digest} was deleted while it was compiled")));
        }
        Ok(artefact)
    }
}

/// Converts a load error: `Invalid` if the module is at fault, else an error of this computer.
fn unfit(error: LoadError) -> Error {
    match error {
        LoadError::Rejected(why) => Error::Invalid(why),
        LoadError::Stale(why) => Error::Damaged(why),
        LoadError::Fault(fault) => Error::Fault(fault),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wasm::EngineSettings;

    fn module_cache(directory: &std::path::Path) -> ModuleCache {
        let files = Modules::open(directory, 1 << 20).unwrap();
        let settings = EngineSettings { instances_max: 16, query_instances_max: 8, ..Default::default() };
        ModuleCache::new(files, Engine::new(settings).unwrap(), Compiler::InProcess, 1 << 20)
    }

    #[test]
    fn a_module_that_is_not_here_yet_has_not_failed_and_why_one_has_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let module_cache = module_cache(directory.path());
        let sound = include_bytes!("../../../../guests/counter/counter.component.wasm");
        let digest = Digest::of(sound);
        assert!(matches!(module_cache.compile_ahead(digest, Urgency::Normal), Err(Error::NotFound(_))));
        assert!(!module_cache.is_settled(digest));
        module_cache.put(digest, sound).unwrap();
        module_cache.compile_ahead(digest, Urgency::Normal).unwrap();
        assert!(module_cache.is_settled(digest));

        let broken = Digest::of(b"no component");
        module_cache.put(broken, b"no component").unwrap();
        let first = module_cache.compile_ahead(broken, Urgency::Normal).unwrap_err().to_string();
        assert!(module_cache.is_settled(broken) && !module_cache.is_compiled(broken));
        assert_eq!(module_cache.load(broken, World::Stored).err().unwrap().to_string(), first);
        module_cache.try_again(broken);
        assert!(!module_cache.is_settled(broken));
    }
}

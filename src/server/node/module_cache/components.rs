//! Loads the components of a machine from the module cache: the current one, the former ones that a replay
//! needs, and the target of an upgrade.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::ModuleCache;
use super::builtin::is_builtin_kv;
use crate::error::Error;
use crate::id::{Digest, GroupId};
use crate::machine::guest::{Components, Guest, Unready};
use crate::messages::World;
use crate::native_kv::commands::{self, NativeGuest};
use crate::trial::shadow::replay::GuestProfile;
use crate::wasm::limits::InstancePermit;
use crate::wasm::{GuestSettings, InstanceCounts, QueryPool};

/// Loads the components of one machine.
#[derive(Clone)]
pub struct MachineComponents {
    module_cache: Arc<ModuleCache>,
    world: World,
    /// The random seed for as long as the machine has no secret one; the same on every replica.
    seed: [u8; 32],
    settings: GuestSettings,
    /// What has become of their used instances.
    pub counts: Arc<InstanceCounts>,
}

impl MachineComponents {
    /// The components of a machine whose random numbers derive from `group`.
    pub fn new(
        module_cache: Arc<ModuleCache>,
        group: GroupId,
        world: World,
        settings: GuestSettings,
    ) -> MachineComponents {
        let seed = *blake3::hash(&group.0.to_be_bytes()).as_bytes();
        MachineComponents { module_cache, world, seed, settings, counts: Arc::default() }
    }

    /// The same components for a repetition of calls, whose instances were counted the first time.
    pub(in crate::node) fn uncounted(&self) -> MachineComponents {
        MachineComponents { counts: Arc::default(), ..self.clone() }
    }

    /// The constants that a replay needs to run the machine elsewhere.
    pub(in crate::node) fn profile(&self) -> GuestProfile {
        let GuestSettings { input_fuel, memory_bytes_max, .. } = self.settings;
        GuestProfile { seed: self.seed, input_fuel, memory_bytes_max }
    }

    /// A component for one instance whose work is optional. `None` if it is not loaded, or if the node has
    /// no instance to spare.
    pub(in crate::node) fn spare(
        &self,
        module: Digest,
        growth_bytes_max: usize,
    ) -> Option<(Box<dyn Guest>, InstancePermit)> {
        let loaded = self.module_cache.is_loaded(module).then(|| self.module_cache.load(module, self.world));
        let (guest, permit) = loaded?.ok()?.spare_guest(self.seed, self.settings, growth_bytes_max)?;
        Some((self.natively(module, guest), permit))
    }

    /// Lets native code stand in for `builtin:kv`.
    fn natively(&self, module: Digest, guest: Box<dyn Guest>) -> Box<dyn Guest> {
        let GuestSettings { input_fuel, memory_bytes_max, .. } = self.settings;
        let is_native = is_builtin_kv(module) && commands::fit(input_fuel, memory_bytes_max);
        if is_native { Box::new(NativeGuest::new(guest)) } else { guest }
    }
}

impl Components for MachineComponents {
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready> {
        if !self.module_cache.is_loaded(module) && !self.module_cache.has(module) {
            return Err(Unready::Absent(module));
        }
        match self.module_cache.load(module, self.world) {
            Ok(loaded) => {
                let guest = loaded.counted_guest(self.seed, self.settings, self.counts.clone());
                Ok(self.natively(module, Box::new(guest)))
            }
            Err(Error::Fault(fault)) => Err(Unready::Fault(fault)),
            Err(Error::Damaged(_)) if !self.module_cache.has(module) => Err(Unready::Absent(module)),
            Err(why) => Err(Unready::Unfit(why.to_string())),
        }
    }
}

/// Warm instances for the queries of a stored machine. They run the component that wrote the state that they
/// read.
pub struct Pools {
    components: MachineComponents,
    present: ArcSwapOption<(Digest, QueryPool)>,
}

impl Pools {
    /// Pools that are created on first use.
    pub fn new(components: MachineComponents) -> Pools {
        Pools { components, present: ArcSwapOption::empty() }
    }

    /// The pool of a component, if it is the one that was last used.
    pub fn present(&self, module: Digest) -> Option<Arc<(Digest, QueryPool)>> {
        self.present.load_full().filter(|present| present.0 == module)
    }

    /// Whether the queries of the component that was last used can be observed.
    pub fn is_observable(&self) -> bool {
        self.present.load().as_deref().is_some_and(|(_, pool)| pool.is_observable())
    }

    /// Drops the instances that have been idle for too long at the machine's time, and the pool of any module
    /// but the `running` one.
    pub fn expire(&self, running: Option<Digest>, time_ms: impl FnOnce() -> u64) {
        match self.present.load().as_deref() {
            Some((module, pool)) if Some(*module) == running => pool.expire(time_ms()),
            Some(_) => self.present.store(None),
            None => {}
        }
    }

    /// The pool of a component, which is loaded if necessary. Blocks.
    pub fn ready(&self, module: Digest) -> Result<Arc<(Digest, QueryPool)>, Error> {
        if let Some(present) = self.present(module) {
            return Ok(present);
        }
        let MachineComponents { module_cache, world, seed, settings, counts } = &self.components;
        let loaded = module_cache.load(module, *world)?;
        let pool = loaded.queries_within(*seed, settings.memory_bytes_max, counts.clone());
        let traits = module_cache.traits(module)?;
        // A guest that checks its caches needs warm instances, whose runs cannot be recorded.
        let pool = if traits.is_typed && !traits.checks_caches { pool.probed()? } else { pool };
        let made = Arc::new((module, pool.with_checked_caches(traits.checks_caches)));
        self.present.store(Some(made.clone()));
        Ok(made)
    }
}

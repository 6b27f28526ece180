//! The component of one machine, which lends its instances to batches, and takes them back to rewind them.

use std::sync::Arc;

use parking_lot::Mutex;

use super::factory::{FreshReason, InstanceCounts, InstanceFactory};
use super::instance::{GuestSettings, Live, WasmInstance};
use super::limits::InstancePermit;
use super::module::LoadedComponent;
use crate::error::Fault;
use crate::limit::Permit;
use crate::machine::guest::{Guest, Instance, World};

/// Keeps the last instance of a stored machine for its next input.
pub(super) struct InstanceShelf {
    pub factory: InstanceFactory,
    spare: Mutex<Option<Live>>,
}

impl InstanceShelf {
    fn new(factory: InstanceFactory) -> Arc<InstanceShelf> {
        Arc::new(InstanceShelf { factory, spare: Mutex::default() })
    }

    /// Returns a pristine instance: the spare one, or else a fresh one.
    pub fn take(&self) -> Result<Live, Fault> {
        self.take_spare().map_or_else(|| self.factory.make(), Ok)
    }

    /// Takes an instance back as it is. Rewinding or dropping it can wait until its caller has an answer.
    pub fn put(&self, live: Live) {
        // A panic may have left a call unfinished.
        if self.factory.module.world() == World::Stored && !std::thread::panicking() {
            let _dropped_after_the_lock = self.spare.lock().replace(live);
        }
    }

    fn take_spare(&self) -> Option<Live> {
        let spare = self.spare.lock().take();
        self.factory.rewound(spare?)
    }
}

/// The component of one machine, which creates its instances.
pub struct WasmGuest {
    shelf: Arc<InstanceShelf>,
    settings: GuestSettings,
    /// The permits for the spare instance between two batches.
    permits: Option<(InstancePermit, Permit)>,
    /// For a batch with a larger budget: its factor, and the module's copy with a larger stack.
    larger: Option<(u32, Arc<InstanceShelf>)>,
}

impl WasmGuest {
    pub(super) fn new(
        module: LoadedComponent,
        seed: [u8; 32],
        settings: GuestSettings,
        counts: Arc<InstanceCounts>,
    ) -> WasmGuest {
        let factory = InstanceFactory::new(module, seed, settings.memory_bytes_max, counts);
        WasmGuest { shelf: InstanceShelf::new(factory), settings, permits: None, larger: None }
    }

    /// Returns a pristine instance, with its concrete type.
    pub fn fresh(&mut self) -> Result<WasmInstance, Fault> {
        self.permits = None;
        WasmInstance::new(self.shelf.clone(), self.settings, 1)
    }

    /// Whether the node has room for the spare instance.
    fn has_room(&mut self) -> bool {
        let module = &self.shelf.factory.module;
        if self.permits.is_none() {
            self.permits = module.engine().permit_prepared(module.memories());
        }
        self.permits.is_some()
    }
}

impl Guest for WasmGuest {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        Ok(Box::new(self.fresh()?))
    }

    fn instance_with(&mut self, budget_factor: u32) -> Result<Box<dyn Instance>, Fault> {
        if budget_factor == 1 {
            return self.instance();
        }

        let shelf = match self.larger.take() {
            Some((factor, shelf)) if factor == budget_factor => shelf,
            _ => {
                let InstanceFactory { module, seed, memory_bytes_max, .. } = &self.shelf.factory;
                let module = module.with_stack(budget_factor)?;
                InstanceShelf::new(InstanceFactory::new(module, *seed, *memory_bytes_max, Arc::default()))
            }
        };
        self.larger = Some((budget_factor, shelf.clone()));
        Ok(Box::new(WasmInstance::new(shelf, self.settings, budget_factor)?))
    }

    fn release(&mut self) {
        self.larger = None;
        let Some(live) = self.shelf.take_spare() else { return };
        if self.has_room() {
            self.shelf.put(live);
        } else {
            self.shelf.factory.count_fresh(FreshReason::Room);
        }
    }

    /// Does nothing if the node has reached its limit on prepared instances, or if instantiation fails: the
    /// next batch then creates its own instance and reports the error.
    fn prepare(&mut self) {
        self.release();
        if self.has_room()
            && let Ok(live) = self.shelf.take()
        {
            self.shelf.put(live);
        }
    }
}

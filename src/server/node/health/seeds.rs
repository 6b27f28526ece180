//! Reports the machines whose random numbers can be predicted.
//!
//! A node examines only the machines that it leads, so each is reported once.

use super::{Health, listed};
use crate::machine::random::SecretSeed;
use crate::messages::HealthCheck;
use crate::node::replica::machine::Machine;

impl Health {
    /// A warning for the machines that can draw random numbers and have no secret seed. Blocks.
    pub fn seed_problems(&self) -> Vec<HealthCheck> {
        let names = listed(self.machines_where(|machine| self.lacks_seed(machine) == Some(true)));
        Vec::from_iter(names.map(|names| HealthCheck {
            name: "random_seed".into(),
            problem: format!(
                "the random numbers of {names} can be predicted, also those in UUIDs and tokens, and cursors \
                 can be read: run `statehouse machine seed-random NAME` for each"
            ),
            fails: false,
        }))
    }

    /// `None` if the machine is not led here. A module or a view that cannot be read shows elsewhere.
    fn lacks_seed(&self, machine: &Machine) -> Option<bool> {
        let state = machine.replica().filter(|replica| replica.is_leader())?.read_state();
        let traits = self.module_cache.traits(state.applied.module?).ok()?;
        Some(traits.uses_randomness && SecretSeed::read(&*state.view).ok()?.is_none())
    }
}

//! Compares the tables and tasks of modules that the cluster has.

use std::sync::Arc;

use crate::error::Error;
use crate::id::Digest;
use crate::machine::versions::History;
use crate::messages::World;
use crate::node::modules::Modules;
use crate::node::replica::machine::Machine;
use crate::tables::build::can_build_ahead;
use crate::tables::compare::{Schema, SchemaChange, Switch};

/// Compares two modules. Without `present`, nothing is assumed about the data.
pub(super) async fn compare(
    modules: &Arc<Modules>,
    present: Option<Digest>,
    next: Digest,
    switch: Switch,
) -> Result<SchemaChange, Error> {
    let present = match present {
        Some(present) => schema(modules, present).await?,
        None => Schema::default(),
    };
    Ok(SchemaChange::new(&present, &schema(modules, next).await?, switch))
}

/// Whether a change to this module has its indexes built before.
pub(super) fn builds_ahead(machine: &Machine, next: &Schema) -> bool {
    machine.world == World::Stored && next.description.as_deref().is_some_and(can_build_ahead)
}

/// Lets an upgrade after a rollback of the code use the values that the undone module has written, and one
/// to the previous module the fields that were removed since. The machine must have a replica here.
pub(super) async fn allow_undone_values(
    modules: &Arc<Modules>,
    machine: &Machine,
    next: Digest,
    change: &mut SchemaChange,
) -> Result<(), Error> {
    let history = History::read(&*machine.serving()?.replica.read_state().view)?;
    if history.previous() == Some(next) {
        change.allow_removed_fields();
    }
    // A restored cluster may lack the module.
    if let Some(undone) = history.undone().filter(|undone| modules.module(*undone).is_ok()) {
        change.allow_values_of(&schema(modules, undone).await?);
    }
    Ok(())
}

async fn schema(modules: &Arc<Modules>, module: Digest) -> Result<Schema, Error> {
    let interface = modules.module_interface(module).await?;
    Ok(Schema { description: modules.description(module).await?, interface })
}

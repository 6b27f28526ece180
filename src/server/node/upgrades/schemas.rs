//! Compares the tables and tasks of modules that the cluster has.

use std::sync::Arc;

use crate::error::Error;
use crate::id::Digest;
use crate::machine::versions::History;
use crate::node::modules::Modules;
use crate::node::replica::machine::Machine;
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

/// Lets an upgrade after a rollback of the code use the values that the undone module has written. The
/// machine must have a replica here.
pub(super) async fn allow_undone_values(
    modules: &Arc<Modules>,
    machine: &Machine,
    change: &mut SchemaChange,
) -> Result<(), Error> {
    let undone = History::read(&*machine.serving()?.replica.read_state().view)?.undone();
    // A restored cluster may lack the module.
    if let Some(undone) = undone.filter(|undone| modules.module(*undone).is_ok()) {
        change.allow_values_of(&schema(modules, undone).await?);
    }
    Ok(())
}

async fn schema(modules: &Arc<Modules>, module: Digest) -> Result<Schema, Error> {
    let interface = modules.module_interface(module).await?;
    Ok(Schema { description: modules.description(module).await?, interface })
}

//! Refuses grants that would have no effect.
//!
//! A grant may precede its machine, and an upgrade may remove its function. `doctor` reports those.

use crate::access::{ALL_FUNCTIONS, GrantChange, Right, RoleGrant};
use crate::catalog;
use crate::error::Error;
use crate::machine::environment;
use crate::node::Node;

/// Checks the grants that a change adds to a role.
pub(super) async fn check(node: &Node, change: &GrantChange) -> Result<(), Error> {
    for grant in &change.add {
        grant.check().map_err(Error::Invalid)?;
        if grant.machine.is_empty() {
            continue;
        }
        catalog::check_pattern(&grant.machine).map_err(Error::Invalid)?;
        if !environment::is_wildcard(&grant.machine) {
            match obstacle(node, grant).await {
                Ok(None) | Err(Error::NotFound(_)) => {}
                Ok(Some(why)) => {
                    return Err(Error::Invalid(format!("`{grant}` would have no effect: {why}")));
                }
                Err(why) => return Err(why),
            }
        }
    }
    Ok(())
}

/// The reason why a grant has no effect on its machine, if there is one.
async fn obstacle(node: &Node, grant: &RoleGrant) -> Result<Option<String>, Error> {
    let machine = &grant.machine;
    if let Some(function) = grant.function() {
        return Ok(match node.confirmed_interface(machine).await? {
            None => {
                Some(format!("the machine {machine:?} has no typed functions. Grant `command` or `query`"))
            }
            Some(interface) => interface.function(function).err().filter(|_| function != ALL_FUNCTIONS),
        });
    }
    if !Right::try_from(grant.right).is_ok_and(Right::is_of_keys) || node.is_kv(machine) {
        return Ok(None);
    }
    // This node may not have known of the machine yet.
    node.find_machine(machine).await?;
    Ok((!node.is_kv(machine)).then(|| {
        format!(
            "rights on keys are for machines of builtin:kv, and {machine:?} is none. To show a part of its \
             data, write a query and grant `call` on it"
        )
    }))
}

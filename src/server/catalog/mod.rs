//! The catalog: the modules, machines, nodes, users and roles of the cluster, and the nodes that hold each
//! machine's replicas. It is itself a machine, written in Rust: group 0 orders its commands, and `machine`
//! applies them as it does for uploaded components.
//!
//! The catalog holds the desired state. The leader of each group changes the group's membership to match it,
//! and reports removed replicas to the catalog.
//!
//! # Layout
//! - [`record`](self): the records, and the commands that change them; `keys`: the keys of the records
//! - `command`: the message that has all kinds of changes
//! - `guest`: executes the commands; `nodes`, `machines`, `modules`, `access`, `issuers`, `destinations`,
//!   `applications`, `bindings`, `balance`, `bans`: the changes to each
//! - `placement`: chooses nodes for replicas; `mirror`: gives a standby the rules of a backup
//! - `new_grants`: the grants that a rollback revokes
//! - `succession`: the history that the cluster continues, and its fence
//! - `cache`: the in-memory copy of the catalog on each node; `copies`: makes the next one
//! - `wanted`: the membership that each group is to have

mod access;
mod applications;
mod balance;
mod bans;
mod bindings;
mod cache;
mod command;
mod copies;
mod destinations;
mod guest;
mod issuers;
mod keys;
mod machines;
mod mirror;
mod modules;
mod new_grants;
mod nodes;
mod placement;
mod record;
mod store;
mod succession;
#[cfg(test)]
mod tests;
mod wanted;

pub use self::applications::{RECORD_BYTES_MAX, RECORDS_BYTES_MAX};
pub(crate) use self::balance::{
    BalanceChange, BalanceSettings, DeletedReplicas, Departure, LeaderPin, MoveReason, NodeUpdate,
    ReplicaCount, ReplicaMove, ReplicaMoves, ZonePreference,
};
pub(crate) use self::bans::BanChange;
pub use self::bindings::{check_binding_count, check_reserved_count};
pub use self::cache::Catalog;
pub(crate) use self::copies::SpareCopies;
pub(crate) use self::destinations::DestinationChange;
pub use self::destinations::{DESTINATIONS_MAX, Destination, Header};
pub use self::guest::CatalogGuest;
pub use self::issuers::{ENVIRONMENT_ROLES_MAX, ISSUERS_MAX};
pub(crate) use self::issuers::{IssuerChange, KeyChange};
pub(crate) use self::machines::{STEP_MACHINES_MAX, created_machines};
pub(crate) use self::mirror::Mirror;
pub(crate) use self::modules::{RemovalStep, RemoveModule};
pub(crate) use self::new_grants::{GrantJournal, JournalChange, RevokeNewGrants};
pub use self::nodes::{VOTERS_MAX, removed};
pub use self::record::{
    Change, MachineRecord, MachineUpgraded, ModuleRecord, NodeRecord, RefusalCode, ReplicaGone,
    ReplicaRecord, Survivor,
};
pub(crate) use self::succession::Succession;
use crate::id::{Digest, ReplicaId};
use crate::machine::environment;

/// The module digest of the catalog, which has no component: its code is native.
pub const CATALOG_MODULE: Digest = Digest([0; 32]);

/// The first replica of the catalog's group, on the node that bootstrapped the cluster.
pub const FOUNDER: ReplicaId = ReplicaId(1);

/// Maximum length of a machine's name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;

/// Default number of replicas of a machine.
pub const REPLICAS_DEFAULT: u32 = 3;

/// Maximum number of replicas of a machine.
pub const REPLICAS_MAX: u32 = 7;

/// The most machines of a cluster.
const MACHINES_MAX: usize = 200_000;

/// Checks that a cluster with this many machines can take another one.
pub(crate) fn check_room(machines: usize) -> Result<(), String> {
    if machines < MACHINES_MAX {
        return Ok(());
    }
    Err(format!(
        "the cluster has {machines} machines, and the limit is {MACHINES_MAX}: delete some, or use a second \
         cluster"
    ))
}

/// Checks a machine's name. The error contains the name and the rules.
pub fn check_name(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.');
    let begins_well = name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit());
    if name.len() <= NAME_BYTES_MAX && begins_well && name.chars().all(allowed) {
        return Ok(());
    }
    let shown: String = name.chars().take(NAME_BYTES_MAX + 1).collect();
    Err(format!(
        "{shown:?} cannot name a machine: 1 to {NAME_BYTES_MAX} of a-z, 0-9, '-', '_' and '.', the first a \
         letter or digit"
    ))
}

/// Checks a machine's name, which may have an environment.
pub fn check_full_name(name: &str) -> Result<(), String> {
    let (local, Some(suffix)) = environment::split(name) else { return check_name(name) };
    check_name(local)?;
    environment::check_name(suffix)?;
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(format!("{name:?} has {} bytes, the limit is {NAME_BYTES_MAX}: shorten one of its parts", name.len()))
}

/// Checks a machine's name or the beginning of one followed by `*`, either of which may have an environment.
pub(crate) fn check_pattern(pattern: &str) -> Result<(), String> {
    let (local, suffix) = environment::split(pattern);
    suffix.map_or(Ok(()), environment::check_name)?;
    if local == "*" { Ok(()) } else { check_name(local.strip_suffix('*').unwrap_or(local)) }
}

/// Checks a machine's number of replicas. The error contains the number and the limit.
pub fn check_replicas(replicas: u32) -> Result<(), String> {
    if (1..=REPLICAS_MAX).contains(&replicas) {
        return Ok(());
    }
    Err(format!("a machine cannot have {replicas} replicas: 1 to {REPLICAS_MAX} are possible"))
}

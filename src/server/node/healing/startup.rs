//! Opens the state database, after salvaging it if it is damaged.

use std::collections::BTreeMap;
use std::path::Path;

use indicatif::HumanBytes;

use crate::entry::GroupLog;
use crate::error::{Error, Fault, REPAIR};
use crate::id::{GroupId, Index};
use crate::node::replica::damage::Damage;
use crate::node::replica::halt_record::HaltRecord;
use crate::node::replica::open::StartupState;
use crate::storage::damage::DamageRecord;
use crate::storage::state::salvage::{self, Salvage};
use crate::storage::state::{Opened, StateDb, StateSizes};

/// Opens the state of the groups that have `logs`. Blocks, for long if it copies the state.
pub fn open_state(
    path: &Path,
    sizes: StateSizes,
    logs: &BTreeMap<GroupId, GroupLog>,
) -> Result<(StateDb, Opened), Error> {
    salvage::settle(path)?;
    let record = DamageRecord::of(path);
    if record.read()?.is_none() || salvage::missing_bytes(path) > 0 {
        let why = match StateDb::open(path, sizes) {
            Err(why) if record.read()?.is_some() => why,
            opened => return opened,
        };
        if let missing_bytes @ 1.. = salvage::missing_bytes(path) {
            let missing = HumanBytes(missing_bytes);
            return Err(Error::Damaged(format!(
                "{why}. Or free {missing} on its disk, so that the node can salvage it"
            )));
        }
    }
    tracing::warn!(problem = record.read()?, "the state database is damaged: copying the intact machines");
    let salvaged = replace(path, sizes, logs);
    salvaged.and(salvage::settle(path).map_err(Error::from))?;
    StateDb::open(path, sizes)
}

fn replace(path: &Path, sizes: StateSizes, logs: &BTreeMap<GroupId, GroupLog>) -> Result<(), Error> {
    if !logs.contains_key(&GroupId::CATALOG) {
        return Err(Error::Damaged(format!("{} is damaged, and the log is empty. {REPAIR}", path.display())));
    }
    let salvage = Salvage::copy(path, sizes, logs.keys().copied())?;
    for (group, problem) in &salvage.lost {
        let GroupLog { start: (start, _), membership: (_, members), .. } = &logs[group];
        // A log that still has its first entry rebuilds the state by itself.
        let needs_copy = *start > Index(0);
        if needs_copy && *group == GroupId::CATALOG && members.voters.len() < 2 {
            return Err(Error::Damaged(format!(
                "the catalog in the state database is damaged, and no other node votes: {problem}. Move the \
                 data directory away, and run `statehouse restore LOCATION --data-dir DIR`"
            )));
        }
        tracing::error!(%group, problem, needs_copy, "the state of a replica is damaged");
        salvage.put_empty(*group, *start, needs_copy.then(|| HaltRecord::damaged(problem).encode()))?;
    }
    Ok(salvage.commit()?)
}

/// The damage that earlier runs have recorded.
pub fn known_damage(path: &Path, found: &StartupState) -> Result<Damage, Fault> {
    let damaged = found.halted.iter().filter(|(_, record)| record.is_damaged);
    let replicas = damaged.map(|(group, record)| (*group, record.why.clone())).collect();
    Ok(Damage { state: DamageRecord::of(path).read()?, replicas, ..Damage::default() })
}

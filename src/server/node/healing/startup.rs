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
use crate::storage::damage::{DamageRecord, is_read_error, reads_nothing};
use crate::storage::state::salvage::{self, Remedy, Salvage};
use crate::storage::state::salvage_space;
use crate::storage::state::{Opened, StateDb, StateSizes};

/// Read errors count as damage at this start in a row. `serve` pauses between its starts.
const READ_ATTEMPTS: u64 = 5;

/// Opens the state of the groups that have `logs`. Blocks, for long if it copies the state.
pub fn open_state(
    path: &Path,
    sizes: StateSizes,
    logs: &BTreeMap<GroupId, GroupLog>,
) -> Result<(StateDb, Opened), Error> {
    salvage::settle(path)?;
    if !salvage::is_interrupted(path)? {
        let record = DamageRecord::of(path);
        if record.read()?.is_none() {
            match StateDb::open(path, sizes) {
                Err(_) if record.read()?.is_some() => {}
                opened => return opened,
            }
        }
        let problem = record.read()?.unwrap_or_default();
        if is_read_error(&problem) {
            if reads_nothing(path) {
                return Err(Fault::new(format!("{problem}. No file was changed: see to the disk")).into());
            }
            if record.count_attempt()? < READ_ATTEMPTS {
                tracing::info!(problem, "opening the state database again after a read error");
                record.remove()?;
                return StateDb::open(path, sizes);
            }
        }
        if let missing_bytes @ 1.. = salvage_space::missing_bytes(path) {
            return open_damaged(path, sizes, missing_bytes);
        }
        tracing::warn!(problem, "the state database is damaged: copying the readable rows");
    }
    let salvaged = replace(path, sizes, logs);
    salvaged.and(salvage::settle(path).map_err(Error::from))?;
    StateDb::open(path, sizes)
}

/// Opens a database that cannot be salvaged yet. Only the replicas that read a bad block halt.
fn open_damaged(path: &Path, sizes: StateSizes, missing_bytes: u64) -> Result<(StateDb, Opened), Error> {
    let missing = HumanBytes(missing_bytes);
    let opened = StateDb::open_damaged(path, sizes).map_err(|why| {
        let why = why.to_string();
        let why = why.trim_end_matches(REPAIR).trim_end_matches(['.', ' ']);
        Error::Damaged(format!("{why}. Free {missing} on its disk, so that the node can salvage it"))
    })?;
    tracing::warn!(%missing, "the state database is damaged, and the disk has too little room to salvage it");
    Ok(opened)
}

fn replace(path: &Path, sizes: StateSizes, logs: &BTreeMap<GroupId, GroupLog>) -> Result<(), Error> {
    let Some(catalog) = logs.get(&GroupId::CATALOG) else {
        return Err(Error::Damaged(format!("{} is damaged, and the log is empty. {REPAIR}", path.display())));
    };
    let salvage = Salvage::begin(path, sizes, logs.keys().copied())?;
    if catalog.start.0 > Index(0)
        && catalog.membership.1.voters.len() < 2
        && let Some(problem) = salvage.problem_of(GroupId::CATALOG)?
    {
        return Err(Error::Damaged(format!(
            "the catalog in the state database is damaged, and no other node votes: {problem}. Move the data \
             directory away, and run `statehouse restore LOCATION --data-dir DIR`"
        )));
    }
    Ok(salvage.finish(|group, problem| {
        tracing::error!(%group, problem, "the state of a replica is damaged");
        match logs[&group].start.0 {
            Index(0) => Remedy::Replay,
            start => Remedy::Halt(HaltRecord::damaged(problem).encode(), start),
        }
    })?)
}

/// The damage that earlier runs have recorded.
pub fn known_damage(path: &Path, found: &StartupState) -> Result<Damage, Fault> {
    let damaged = found.halted.iter().filter(|(_, record)| record.is_damaged);
    let replicas = damaged.map(|(group, record)| (*group, record.why.clone())).collect();
    Ok(Damage { state: DamageRecord::of(path).read()?, replicas, ..Damage::default() })
}

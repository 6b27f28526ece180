//! Opens the state database, after salvaging it if it is damaged.

use std::collections::BTreeMap;
use std::path::Path;

use indicatif::HumanBytes;

use crate::catalog::Catalog;
use crate::entry::GroupLog;
use crate::error::{Error, Fault, REPAIR};
use crate::id::{ClusterVersion, GroupId, Index};
use crate::node::replica::damage::Damage;
use crate::node::replica::halt_record::HaltRecord;
use crate::node::replica::open::StartupState;
use crate::storage::damage::{DamageRecord, NEXT_START, is_read_error, reads_nothing};
use crate::storage::directory::Directory;
use crate::storage::state::salvage::{self, Remedy, Salvage};
use crate::storage::state::salvage_space::{self, OldFiles};
use crate::storage::state::{Opened, StateDb, StateSizes};

/// Read errors in one place count as damage at this start in a row. `serve` pauses between its starts.
const READ_ATTEMPTS: u64 = 5;

/// A node that spares the only replica of a machine salvages after all, once it has failed this often more.
const SPARING_ATTEMPTS: u64 = 3;

/// Ends the record of a node that has examined its damage, and has restarted in order to salvage.
pub(super) const EXAMINED: &str = " (read several times)";
/// Ends the record while the node runs with its damage. A fault replaces the record.
const TOLERATED: &str = " (tolerated)";

/// Opens the state of the groups that have `logs`. Blocks, for long if it copies the state.
pub fn open_state(
    directory: &Directory,
    sizes: StateSizes,
    logs: &BTreeMap<GroupId, GroupLog>,
) -> Result<(StateDb, Opened), Error> {
    let path = &directory.state();
    let old_files = old_files(directory.had_format_of(ClusterVersion::CHECKED_COPIES));
    salvage::settle(path)?;
    if !salvage::is_interrupted(path)?
        && let Some(opened) = open_unsalvaged(path, sizes, logs, old_files)?
    {
        return Ok(opened);
    }
    let salvaged = replace(path, sizes, logs, old_files);
    salvaged.and(salvage::settle(path).map_err(Error::from))?;
    StateDb::open(path, sizes)
}

/// Keeps the old files while the node may still go back to a release that cannot complete a salvage without
/// them.
pub(super) fn old_files(has_version: bool) -> OldFiles {
    if has_version { OldFiles::Removable } else { OldFiles::Kept }
}

/// Opens the state as it is. Returns `None` if it should be salvaged instead.
fn open_unsalvaged(
    path: &Path,
    sizes: StateSizes,
    logs: &BTreeMap<GroupId, GroupLog>,
    old_files: OldFiles,
) -> Result<Option<(StateDb, Opened)>, Error> {
    let record = DamageRecord::of(path);
    if record.read()?.is_none() {
        match StateDb::open(path, sizes) {
            Err(_) if record.read()?.is_some() => {}
            opened => return opened.map(Some),
        }
    }
    let recorded = record.read()?.unwrap_or_default();
    let problem = problem_in(&recorded);
    let read_attempts = if is_read_error(problem) { READ_ATTEMPTS } else { 0 };
    if read_attempts > 0 && reads_nothing(path) {
        return Err(Fault::new(format!("{problem}. No file was changed: see to the disk")).into());
    }
    let has_failed = problem == recorded;
    let attempts = if has_failed { record.count_attempt(problem)? } else { 0 };
    if has_failed && attempts < read_attempts {
        tracing::info!(problem, "opening the state database again after a read error");
        record.remove()?;
        return StateDb::open(path, sizes).map(Some);
    }
    let tolerate = |opened| -> Result<_, Error> {
        record.write(&format!("{problem}{TOLERATED}"))?;
        Ok(Some(opened))
    };
    if let missing_bytes @ 1.. = salvage_space::missing_bytes(path, old_files) {
        let missing = HumanBytes(missing_bytes);
        tracing::warn!(%missing, "the state database is damaged, and the disk has too little room to salvage \
            it");
        return open_damaged(path, sizes).and_then(|(opened, _)| tolerate(opened)).map_err(|why| {
            let why = why.to_string();
            let why = why.trim_end_matches(REPAIR).trim_end_matches(['.', ' ']);
            Error::Damaged(format!("{why}. Free {missing} on its disk, so that the node can salvage it"))
        });
    }
    // A salvage halts a machine with holes, and nothing could fill those of an only replica.
    let only_replicas = logs.iter().filter(|(_, log)| is_only_copy(log)).map(|(group, _)| *group);
    let damaged = salvage::damaged_among(path, only_replicas)?;
    if let Some(problem) = damaged.get(&GroupId::CATALOG) {
        return Err(Error::Damaged(format!(
            "the catalog in the state database is damaged, and no other node votes: {problem}. Move the data \
             directory away, and run `statehouse restore LOCATION --data-dir DIR`"
        )));
    }
    if !damaged.is_empty()
        && !recorded.ends_with(EXAMINED)
        && attempts <= read_attempts + SPARING_ATTEMPTS
        && let Ok((opened, catalog)) = open_damaged(path, sizes)
        && damaged.keys().any(|group| !has_other_founders(*group, &logs[group], &catalog))
    {
        tracing::warn!(problem, "the only replica of a machine is damaged: running without compactions");
        return tolerate(opened);
    }
    tracing::warn!(problem, "the state database is damaged: copying the readable rows");
    Ok(None)
}

/// Opens a damaged state, and reads its catalog, without which the node cannot run.
fn open_damaged(path: &Path, sizes: StateSizes) -> Result<((StateDb, Opened), Catalog), Error> {
    let (state, opened) = StateDb::open_damaged(path, sizes)?;
    let catalog = Catalog::load(&*state.view(GroupId::CATALOG))?;
    Ok(((state, opened), catalog))
}

/// Records a bad block that has ended a start, so that the next start counts the attempt. A state that runs
/// with its damage does not record it by itself.
pub fn note_failed_start(state: &StateDb, why: Error) -> Error {
    match why {
        Error::Fault(fault) => state.stop_if_bad_read(fault).into(),
        why => why,
    }
}

fn problem_in(record: &str) -> &str {
    record.trim_end_matches(EXAMINED).trim_end_matches(TOLERATED)
}

/// Whether a group still has the replicas that it began with, and those are several. Its log then has no
/// membership, and only the catalog names them.
fn has_other_founders(group: GroupId, log: &GroupLog, catalog: &Catalog) -> bool {
    log.membership.1.voters.is_empty() && catalog.machine_of(group).is_some_and(|it| it.founders.len() > 1)
}

/// Whether the log neither names another replica nor can supply a group's rows.
fn is_only_copy(log: &GroupLog) -> bool {
    log.start.0 > Index(0) && log.membership.1.voters.len() < 2
}

fn replace(
    path: &Path,
    sizes: StateSizes,
    logs: &BTreeMap<GroupId, GroupLog>,
    old_files: OldFiles,
) -> Result<(), Error> {
    if !logs.contains_key(&GroupId::CATALOG) {
        return Err(Error::Damaged(format!("{} is damaged, and the log is empty. {REPAIR}", path.display())));
    }
    let finished = Salvage::begin(path, sizes, logs.keys().copied(), old_files)?.finish(|group, problem| {
        tracing::error!(%group, problem, "the state of a replica is damaged");
        match logs[&group].start.0 {
            Index(0) => Remedy::Replay,
            start => Remedy::Halt(HaltRecord::damaged(problem).encode(), start),
        }
    });
    // For example, another program has taken the room.
    finished.map_err(|fault| Fault::new(format!("the salvage was interrupted: {fault}; {NEXT_START}")).into())
}

/// The damage that earlier runs have recorded.
pub fn known_damage(path: &Path, found: &StartupState) -> Result<Damage, Fault> {
    let damaged = found.halted.iter().filter(|(_, record)| record.is_damaged);
    let replicas = damaged.map(|(group, record)| (*group, record.why.clone())).collect();
    let state = DamageRecord::of(path).read()?.map(|record| problem_in(&record).to_owned());
    Ok(Damage { state, replicas, ..Damage::default() })
}

//! Finishes snapshot installs that a crash interrupted, or deletes their files.
//!
//! A received snapshot counts once the group's log begins after it, or once its file was put in force. The
//! machine's rows may then be untouched or half replaced. Either way, the snapshot is installed again from
//! its file, unless this release does not support the rules that its machine runs under.

use std::collections::BTreeMap;

use crate::error::{Error, REPAIR};
use crate::id::{GroupId, Index};
use crate::node::replica::open::StartupState;
use crate::storage::snapshot::{self, Header, Kind, Snapshots};
use crate::storage::state::StateDb;
use crate::wasm::rules;

/// Installs pending snapshots. A machine whose snapshot cannot be installed is marked as broken; for the
/// catalog, that is an error.
pub fn finish(
    state: &StateDb,
    snapshots: &Snapshots,
    interrupted: &BTreeMap<GroupId, Index>,
    found: &mut StartupState,
) -> Result<(), Error> {
    let mut due = interrupted.clone();
    for (group, log) in &found.logs {
        let at = found.heads.get(group).map_or(Index(0), |applied_state| applied_state.index);
        if log.start.0 > at {
            due.entry(*group).or_insert(log.start.0);
        }
    }
    // Only a snapshot that was to replace a state whose log is good, at a reseed, is ahead of the state.
    for (group, index) in snapshots.list_all()? {
        let Some(head) = found.heads.get(&group) else { continue };
        // A salvage has lost rows of a resident machine, and its own snapshot has them.
        let lacks_rows = found.salvaged.contains(&group);
        let has_log = found.logs.get(&group).is_some_and(|log| log.start.0 <= index);
        let is_intact = || snapshots.read(group, index).and_then(|reader| reader.verify()).is_ok();
        let is_due = if lacks_rows { has_log && is_intact() } else { head.index < index };
        if is_due {
            due.insert(group, index);
        }
    }
    for (group, index) in snapshots.staged()? {
        if due.get(&group) == Some(&index) {
            snapshots.activate_staged(group, index)?;
        } else {
            snapshots.drop_staged(group, index)?;
        }
    }
    for (group, index) in due {
        let installed = install(state, snapshots, (group, index));
        match installed {
            Ok(header) => {
                tracing::warn!(%group, %index, "installed a snapshot again, because the node had stopped \
                    during the install");
                found.heads.insert(group, header.head);
                found.halted.remove(&group);
                found.salvaged.remove(&group);
                if header.kind == Kind::Stored {
                    snapshots.remove_all(group)?;
                }
            }
            Err(Error::Fault(fault)) => return Err(fault.into()),
            Err(why) => not_whole(group, index, &why, found)?,
        }
    }
    Ok(())
}

fn install(
    state: &StateDb,
    snapshots: &Snapshots,
    (group, index): (GroupId, Index),
) -> Result<Header, Error> {
    let snapshot = snapshots.read(group, index)?;
    rules::check(&snapshot.header().engine)?;
    snapshot::install(state, snapshot)
}

fn not_whole(group: GroupId, index: Index, why: &Error, found: &mut StartupState) -> Result<(), Error> {
    let message = format!(
        "the node stopped while it installed the snapshot at index {index}, and the install cannot be \
         repeated: {why}"
    );
    if group == GroupId::CATALOG {
        return Err(Error::Damaged(format!("the catalog is incomplete: {message}. {REPAIR}")));
    }
    found.broken.insert(group, message);
    Ok(())
}

//! The grants that a machine has gained since each change of its module. Part of the format of the log and
//! the state.
//!
//! A grant is safe only with the checks of the code for which it was made. So a rollback first revokes the
//! grants that are younger than the upgrade which it undoes. Each machine that was upgraded has a journal for
//! that.

use bytes::Bytes;
use prost::{Message, Oneof};

use super::access::row;
use super::record::MachineRecord;
use super::store::{ChangeError, Store};
use super::{issuers, keys};
use crate::access::{RoleGrant, RoleRecord, Settings};
use crate::id::ClusterVersion;
use crate::machine::view::Direction;

/// One row of a machine's journal.
#[derive(Clone, PartialEq, Message)]
struct JournalRow {
    /// Orders the rows.
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(oneof = "JournalEvent", tags = "2, 3")]
    event: Option<JournalEvent>,
}

#[derive(Clone, PartialEq, Oneof)]
enum JournalEvent {
    /// The machine has stopped running this module.
    #[prost(bytes, tag = "2")]
    Left(Vec<u8>),
    /// A role has gained these grants.
    #[prost(message, tag = "3")]
    Granted(RoleRecord),
}

/// Revokes the grants that a machine has gained since it last ran `module`. From
/// [`ClusterVersion::SAFE_DEFAULTS`] on.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RevokeNewGrants {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub module: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RevokeCommand {
    #[prost(message, optional, tag = "210")]
    revoke: Option<RevokeNewGrants>,
}

impl RevokeNewGrants {
    /// The bytes of the command. Its answer is empty if nothing was revoked, and otherwise names the roles.
    pub fn command(self) -> Bytes {
        RevokeCommand { revoke: Some(self) }.encode_to_vec().into()
    }

    /// Decodes a command. `None` if the bytes are something else.
    pub(super) fn of_command(bytes: &[u8]) -> Option<RevokeNewGrants> {
        RevokeCommand::decode(bytes).ok()?.revoke
    }

    /// Decodes a command, unless the cluster's version is too low.
    pub(super) fn read(store: &Store, bytes: &[u8]) -> Result<Option<RevokeNewGrants>, ChangeError> {
        let is_known = store.version()? >= ClusterVersion::SAFE_DEFAULTS;
        Ok(RevokeNewGrants::of_command(bytes).filter(|_| is_known))
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        if store.machine_of(self.group)?.is_none_or(|machine| machine.module == self.module) {
            return Ok(Bytes::new());
        }

        let (start, end) = journal_span(self.group);
        let journal: Vec<JournalRow> = store.all_in(start, &end)?;
        let upgrade = Some(JournalEvent::Left(self.module));
        let Some(position) = journal.iter().rposition(|row| row.event == upgrade) else {
            return Ok(Bytes::new());
        };

        let mut roles = Vec::new();
        for row in &journal[position..] {
            let Some(JournalEvent::Granted(gained)) = &row.event else { continue };
            store.call_state.delete(journal_key(self.group, row.number))?;
            if revoke(store, gained)? && !roles.contains(&gained.name) {
                roles.push(gained.name.clone());
            }
        }

        if !roles.is_empty() {
            // Open streams and waiting commands check their rights at each new revision.
            let mut settings: Settings = store.record(keys::ACCESS)?.unwrap_or_default();
            settings.revision += 1;
            store.call_state.set(keys::ACCESS.to_vec(), settings.encode_to_vec())?;
        }
        Ok(roles.join(", ").into())
    }
}

/// Takes grants from a role, and returns whether it had any. The cluster's own users keep their rights on
/// whole machines, because an operator trusts them with every function.
fn revoke(store: &mut Store, gained: &RoleRecord) -> Result<bool, ChangeError> {
    let key = row(keys::ROLES, &gained.name);
    let Some(mut role) = store.record::<RoleRecord>(&key)? else { return Ok(false) };
    let is_public = issuers::is_held_by_strangers(store, &role.name)?;
    let count = role.grants.len();
    role.grants.retain(|grant| !gained.grants.contains(grant) || (grant.function().is_none() && !is_public));
    store.put_unless_empty(key, &role)?;
    Ok(role.grants.len() < count)
}

/// Records that a machine no longer runs the module of its record.
pub(super) fn note_switch(store: &mut Store, machine: &MachineRecord) -> Result<(), ChangeError> {
    if store.version()? < ClusterVersion::SAFE_DEFAULTS {
        return Ok(());
    }
    append(store, machine.group, JournalEvent::Left(machine.module.clone()))
}

/// Records that a role has gained a grant.
pub(super) fn note_grant(store: &mut Store, role: &str, grant: &RoleGrant) -> Result<(), ChangeError> {
    if store.version()? < ClusterVersion::SAFE_DEFAULTS || !grant.suits_end_users() {
        return Ok(());
    }
    let Some(machine) = store.machine(&grant.machine)? else { return Ok(()) };
    let (start, end) = journal_span(machine.group);
    if store.call_state.scan(&start, Some(&end), 1, Direction::Forward)?.is_empty() {
        // The machine was never upgraded, so no rollback can follow.
        return Ok(());
    }
    let gained = RoleRecord { name: role.into(), grants: vec![grant.clone()] };
    append(store, machine.group, JournalEvent::Granted(gained))
}

/// Makes a change of issuers or of anonymous access. A role that strangers could not have before counts as
/// having gained all its grants.
pub(super) fn noting_opened_roles(
    store: &mut Store,
    change: impl FnOnce(&mut Store) -> Result<Bytes, ChangeError>,
) -> Result<Bytes, ChangeError> {
    let mut closed = Vec::new();
    if store.version()? >= ClusterVersion::SAFE_DEFAULTS {
        for role in store.all::<RoleRecord>(keys::ROLES)? {
            if !issuers::is_held_by_strangers(store, &role.name)? {
                closed.push(role);
            }
        }
    }
    let answer = change(store)?;
    for role in closed {
        if issuers::is_held_by_strangers(store, &role.name)? {
            role.grants.iter().try_for_each(|grant| note_grant(store, &role.name, grant))?;
        }
    }
    Ok(answer)
}

/// Deletes the journal of a deleted machine.
pub(super) fn forget_machine(store: &mut Store, group: u64) -> Result<(), ChangeError> {
    let (start, end) = journal_span(group);
    store.call_state.delete_span(&start, Some(&end))?;
    Ok(())
}

fn append(store: &mut Store, group: u64, event: JournalEvent) -> Result<(), ChangeError> {
    let number = store.next_id(keys::LAST_JOURNAL_ROW)?;
    let row = JournalRow { number, event: Some(event) };
    Ok(store.call_state.set(journal_key(group, number), row.encode_to_vec())?)
}

fn journal_key(group: u64, number: u64) -> Vec<u8> {
    keys::key(keys::GRANT_JOURNALS, &[group.to_be_bytes(), number.to_be_bytes()].concat())
}

fn journal_span(group: u64) -> (Vec<u8>, Vec<u8>) {
    (journal_key(group, 0), journal_key(group, u64::MAX))
}

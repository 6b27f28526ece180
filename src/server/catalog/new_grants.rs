//! The grants that a machine has gained since each change of its module. Part of the format of the log and
//! the state.
//!
//! A grant is safe only with the checks of the code for which it was made. So a return to an earlier module,
//! by a rollback, an upgrade, a restore or a creation, first revokes the grants that are younger than the
//! upgrade which it undoes. Each machine that was upgraded has a journal for that, which backups keep beside
//! the roles. Like the grants, the journal outlives its machine.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::{Message, Oneof};

use super::access::row;
use super::command::CatalogCommand;
use super::store::{ChangeError, Store};
use super::{MachineRecord, issuers, keys};
use crate::access::{RoleGrant, RoleRecord, Settings};
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::view::{Direction, Span, Table, View};

/// A journal names the last modules of its machine, up to this number.
const SWITCHES_MAX: usize = 16;

/// The events of one machine, oldest first. Each row of the catalog has one event.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct GrantJournal {
    #[prost(string, tag = "1")]
    pub machine: String,
    #[prost(message, repeated, tag = "2")]
    events: Vec<JournalEvent>,
}

#[derive(Clone, PartialEq, Message)]
struct JournalEvent {
    /// Orders the events of a machine.
    #[prost(uint64, tag = "1")]
    number: u64,
    /// The module that the machine has begun to run, or empty. A standby may record one switch twice.
    #[prost(bytes = "vec", tag = "2")]
    module: Vec<u8>,
    /// The grants that a role has gained.
    #[prost(message, optional, tag = "3")]
    gained: Option<RoleRecord>,
}

/// Revokes the grants that a machine has gained since it last ran `module`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RevokeNewGrants {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub module: Vec<u8>,
}

/// A command for the journals. From [`ClusterVersion::SAFE_DEFAULTS`] on.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum JournalChange {
    /// Its answer is empty if nothing was revoked, and otherwise names the roles.
    #[prost(message, tag = "210")]
    Revoke(RevokeNewGrants),
    /// Replaces a machine's journal by that of a backup.
    #[prost(message, tag = "211")]
    Restore(GrantJournal),
}

impl JournalChange {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { journal: Some(self), ..CatalogCommand::default() }.to_bytes()
    }

    /// Decodes a command. `None` if the bytes are something else.
    pub fn of_command(bytes: &[u8]) -> Option<JournalChange> {
        CatalogCommand::decode(bytes).ok()?.journal
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        match self {
            JournalChange::Revoke(revocation) => revocation.apply(store),
            JournalChange::Restore(journal) => {
                forget_machine(store, &journal.machine)?;
                for (key, value) in journal.rows() {
                    store.call_state.set(key, value)?;
                }
                Ok(Bytes::new())
            }
        }
    }
}

impl GrantJournal {
    /// Reads the journals of all machines.
    pub fn all(view: &dyn View) -> Result<Vec<GrantJournal>, Fault> {
        GrantJournal::scan(view, &[keys::GRANT_JOURNALS], &[keys::GRANT_JOURNALS + 1])
    }

    /// Reads the journal of one machine, if it has one.
    pub fn of(view: &dyn View, machine: &str) -> Result<Option<GrantJournal>, Fault> {
        let (start, end) = journal_span(machine);
        Ok(GrantJournal::scan(view, &start, &end)?.pop())
    }

    fn scan(view: &dyn View, start: &[u8], end: &[u8]) -> Result<Vec<GrantJournal>, Fault> {
        let mut journals: Vec<GrantJournal> = Vec::new();
        view.try_scan(Table::Store, Span { start, end: Some(end) }, |key, value| {
            let row = GrantJournal::decode(value).map_err(|_| super::cache::damaged(key))?;
            match journals.last_mut() {
                Some(journal) if journal.machine == row.machine => journal.events.extend(row.events),
                _ => journals.push(row),
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(journals)
    }

    /// Whether the machine has switched to this module.
    pub fn has_module(&self, module: &[u8]) -> bool {
        self.events.iter().any(|event| event.module == module)
    }

    /// Gives the journal to a copy of its machine. The grants stay those of the original.
    pub fn rename(&mut self, machine: &str) {
        if self.machine != machine {
            self.machine = machine.into();
            self.events.retain(|event| event.gained.is_none());
        }
    }

    /// The keys and values of the rows that store this journal.
    pub(super) fn rows(self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        self.events.into_iter().map(move |event| {
            let key = journal_key(&self.machine, event.number);
            (key, GrantJournal { machine: self.machine.clone(), events: vec![event] }.encode_to_vec())
        })
    }
}

impl RevokeNewGrants {
    fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        match store.machine_of(self.group)? {
            Some(machine) if machine.restoring => note_creation(store, &machine.name, &self.module),
            Some(machine) if machine.module != self.module => {
                revoke_since(store, &machine.name, &self.module)
            }
            _ => Ok(Bytes::new()),
        }
    }
}

/// Continues the journal of a deleted machine of this name, if there is one. Returns the roles that have lost
/// grants.
pub(super) fn note_creation(store: &mut Store, machine: &str, module: &[u8]) -> Result<Bytes, ChangeError> {
    let events = events(store, machine)?;
    if events.is_empty() {
        return Ok(Bytes::new());
    }

    // A full journal may have dropped the module.
    let is_full = events.iter().filter(|event| event.gained.is_none()).count() >= SWITCHES_MAX;
    let may_have_run = is_full || events.iter().any(|event| event.module == module);
    let roles = if may_have_run { revoke_since(store, machine, module)? } else { Bytes::new() };
    add_switch(store, machine, module)?;
    Ok(roles)
}

/// Revokes the grants that a machine has gained since another module replaced `module`. Returns their roles.
fn revoke_since(store: &mut Store, machine: &str, module: &[u8]) -> Result<Bytes, ChangeError> {
    let events = events(store, machine)?;
    let later = match events.iter().rposition(|event| event.module == module) {
        Some(at) => Vec::from_iter(events[at + 1..].iter().skip_while(|event| event.gained.is_some())),
        // The module ran before all of the events.
        None => Vec::from_iter(&events),
    };

    let mut roles = Vec::new();
    for event in later {
        let Some(gained) = &event.gained else { continue };
        store.call_state.delete(journal_key(machine, event.number))?;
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

/// Records that a machine has begun to run another module than that of its record.
pub(super) fn note_switch(
    store: &mut Store,
    record: &MachineRecord,
    module: &[u8],
) -> Result<(), ChangeError> {
    if store.version()? < ClusterVersion::SAFE_DEFAULTS {
        return Ok(());
    }
    if events(store, &record.name)?.is_empty() {
        add_switch(store, &record.name, &record.module)?;
    }
    add_switch(store, &record.name, module)
}

/// Also drops the oldest switches, and the events of grants that are gone.
fn add_switch(store: &mut Store, machine: &str, module: &[u8]) -> Result<(), ChangeError> {
    let events = events(store, machine)?;
    let mut switches = 1;
    for event in events.iter().rev() {
        switches += usize::from(event.gained.is_none());
        let is_kept = match &event.gained {
            Some(gained) => is_held(store, gained)?,
            None => switches <= SWITCHES_MAX,
        };
        if !is_kept {
            store.call_state.delete(journal_key(machine, event.number))?;
        }
    }

    let number = events.last().map_or(0, |event| event.number + 1);
    put(store, machine, JournalEvent { number, module: module.to_vec(), gained: None })
}

/// Whether a role still has a grant that it has gained.
fn is_held(store: &Store, gained: &RoleRecord) -> Result<bool, ChangeError> {
    let role = store.record::<RoleRecord>(&row(keys::ROLES, &gained.name))?;
    Ok(role.is_some_and(|role| gained.grants.iter().any(|grant| role.grants.contains(grant))))
}

/// Records that a role has gained a grant.
pub(super) fn note_grant(store: &mut Store, role: &str, grant: &RoleGrant) -> Result<(), ChangeError> {
    if store.version()? < ClusterVersion::SAFE_DEFAULTS || !grant.suits_end_users() {
        return Ok(());
    }

    let (start, end) = journal_span(&grant.machine);
    let last = store.call_state.scan(&start, Some(&end), 1, Direction::Backward)?;
    // Without a journal, the machine was never upgraded, so no rollback can follow.
    let Some((key, _)) = last.first() else { return Ok(()) };
    let last_number = u64::from_be_bytes(*key.last_chunk().expect("a journal's key ends with a number"));

    let gained = Some(RoleRecord { name: role.into(), grants: vec![grant.clone()] });
    put(store, &grant.machine, JournalEvent { number: last_number + 1, module: Vec::new(), gained })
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

/// Deletes the journal of a deleted machine, unless a restore could have grants to revoke.
pub(super) fn note_deletion(store: &mut Store, machine: &str) -> Result<(), ChangeError> {
    for gained in events(store, machine)?.into_iter().filter_map(|event| event.gained) {
        if is_held(store, &gained)? {
            return Ok(());
        }
    }
    forget_machine(store, machine)
}

/// Deletes the journal of a machine.
fn forget_machine(store: &mut Store, machine: &str) -> Result<(), ChangeError> {
    let (start, end) = journal_span(machine);
    store.call_state.delete_span(&start, Some(&end))?;
    Ok(())
}

fn events(store: &Store, machine: &str) -> Result<Vec<JournalEvent>, ChangeError> {
    let (start, end) = journal_span(machine);
    let rows: Vec<GrantJournal> = store.all_in(start, &end)?;
    Ok(rows.into_iter().flat_map(|row| row.events).collect())
}

fn put(store: &mut Store, machine: &str, event: JournalEvent) -> Result<(), ChangeError> {
    for (key, value) in (GrantJournal { machine: machine.into(), events: vec![event] }).rows() {
        store.call_state.set(key, value)?;
    }
    Ok(())
}

fn journal_key(machine: &str, number: u64) -> Vec<u8> {
    keys::key(keys::GRANT_JOURNALS, &[machine.as_bytes(), &[0], &number.to_be_bytes()].concat())
}

fn journal_span(machine: &str) -> (Vec<u8>, Vec<u8>) {
    (journal_key(machine, 0), journal_key(machine, u64::MAX))
}

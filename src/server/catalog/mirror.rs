//! Replaces the users, roles, issuers, applications, bindings and destinations of a standby by those of a
//! backup. Part of the format of the log.
//!
//! It is one command, so that no request meets half of the rules. The other cluster has checked the records.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::access::row;
use super::command::CatalogCommand;
use super::record::RefusalCode;
use super::store::{ChangeError, Store, refuse};
use super::{BanChange, Destination, IssuerChange, JournalChange, keys};
use crate::access::{
    ApplicationChange, ApplicationRecord, BindingAction, ROOT, RoleRecord, Settings, UserRecord,
};
use crate::machine::view::Direction;

/// The first bytes of the keys of all rows that are replaced.
const PREFIXES: [u8; 14] = [
    keys::USERS,
    keys::ROLES,
    keys::BANS,
    keys::BAN_COUNT[0],
    keys::ISSUERS,
    keys::REMOVED_ISSUERS,
    keys::ANONYMOUS[0],
    keys::ENVIRONMENT_ROLES,
    keys::APPLICATIONS,
    keys::BINDINGS,
    keys::ENVIRONMENT_HOSTS,
    keys::RESERVED_FUNCTIONS,
    keys::DESTINATIONS,
    keys::GRANT_JOURNALS,
];

/// The records of a backup. From `ClusterVersion::STANDBYS` on.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Mirror {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub users: Vec<Bytes>,
    /// The roles, and the commands that follow them in a backup.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub roles: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub destinations: Vec<Bytes>,
    /// Signs tokens, unless the standby has a secret already. Backups contain none.
    #[prost(bytes = "vec", tag = "5")]
    pub secret: Vec<u8>,
    /// Whether all users need new tokens. The revisions at which the other cluster has revoked some mean
    /// nothing here.
    #[prost(bool, tag = "6")]
    pub revokes_tokens: bool,
    /// The cluster that has taken the backup.
    #[prost(fixed64, tag = "7")]
    pub cluster: u64,
}

impl Mirror {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { mirror: Some(self), ..CatalogCommand::default() }.to_bytes()
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        let former: Settings = store.record(keys::ACCESS)?.unwrap_or_default();
        let secret = if former.secret.is_empty() { self.secret } else { former.secret };
        let mut settings =
            Settings { enabled: self.enabled, revision: former.revision + 1, secret, ..Settings::default() };
        let mut rows = BTreeMap::new();
        for record in self.users {
            let user: UserRecord = decode(record)?;
            let key = row(keys::USERS, &user.name);
            let kept = store.record::<UserRecord>(&key)?.filter(|_| !self.revokes_tokens);
            settings.users += 1;
            settings.administrators += u64::from(user.roles.iter().any(|role| role == ROOT));
            let tokens_since = kept.map_or(settings.revision, |kept| kept.tokens_since);
            rows.insert(key, UserRecord { tokens_since, ..user }.encode_to_vec());
        }
        for record in self.roles {
            match JournalChange::of_command(&record) {
                Some(JournalChange::Restore(journal)) => rows.extend(journal.rows()),
                _ => rows.extend([row_of(record)?]),
            }
        }
        for record in self.destinations {
            let destination: Destination = decode(record)?;
            rows.insert(row(keys::DESTINATIONS, &destination.name), destination.encode_to_vec());
        }
        let count = |prefix: u8| rows.keys().filter(|key| key[0] == prefix).count() as u64;
        settings.roles = count(keys::ROLES);
        if let bans @ 1.. = count(keys::BANS) {
            rows.insert(keys::BAN_COUNT.to_vec(), bans.encode_to_vec());
        }
        rows.insert(keys::ACCESS.to_vec(), settings.encode_to_vec());
        rows.insert(keys::FOLLOWED.to_vec(), self.cluster.to_be_bytes().to_vec());
        for prefix in PREFIXES {
            delete_others(store, prefix, &rows)?;
        }
        for (key, value) in rows {
            if store.call_state.get(&key)?.is_none_or(|present| present[..] != value) {
                store.call_state.set(key, value)?;
            }
        }
        Ok(Bytes::new())
    }
}

/// The row of a role, or of a command that follows the roles.
fn row_of(record: Bytes) -> Result<(Vec<u8>, Vec<u8>), ChangeError> {
    let named = |prefix, name: &str, value: Vec<u8>| Ok((row(prefix, name), value));
    if let Some(change) = IssuerChange::of_command(&record) {
        return match change {
            IssuerChange::Set(it) => named(keys::ISSUERS, &it.name, it.encode_to_vec()),
            IssuerChange::SetRemoved(it) => named(keys::REMOVED_ISSUERS, &it.name, it.encode_to_vec()),
            IssuerChange::SetAnonymous(it) => Ok((keys::ANONYMOUS.to_vec(), it.encode_to_vec())),
            IssuerChange::SetAnonymousIn(it) => {
                named(keys::ENVIRONMENT_ROLES, &it.environment, it.encode_to_vec())
            }
            IssuerChange::Add(_) | IssuerChange::Remove(_) | IssuerChange::SetKeys(_) => unknown(),
        };
    }
    if let Some(ApplicationChange { name, project, add, .. }) = ApplicationChange::of_command(&record) {
        let application = ApplicationRecord { name, project, parts: add };
        return named(keys::APPLICATIONS, &application.name, application.encode_to_vec());
    }
    match (BanChange::of_command(&record), BindingAction::of_command(&record)) {
        (Some(BanChange::Ban(it)), _) => named(keys::BANS, &it.user, it.encode_to_vec()),
        (_, Some(BindingAction::Set(it))) => {
            named(keys::BINDINGS, &it.part().to_string(), it.encode_to_vec())
        }
        (_, Some(BindingAction::Reserve(it))) => {
            named(keys::RESERVED_FUNCTIONS, &it.machine, it.encode_to_vec())
        }
        (_, Some(BindingAction::Assign(it))) => named(keys::ENVIRONMENT_HOSTS, &it.host, it.encode_to_vec()),
        (None, None) => {
            let role: RoleRecord = decode(record)?;
            if role.name.is_empty() {
                unknown()
            } else {
                named(keys::ROLES, &role.name, role.encode_to_vec())
            }
        }
        _ => unknown(),
    }
}

/// Deletes the rows with a prefix that are not `kept`.
fn delete_others(
    store: &mut Store,
    prefix: u8,
    kept: &BTreeMap<Vec<u8>, Vec<u8>>,
) -> Result<(), ChangeError> {
    let mut start = vec![prefix];
    loop {
        let pairs = store.call_state.scan(&start, Some(&[prefix + 1]), 0, Direction::Forward)?;
        let Some((last, _)) = pairs.last() else { return Ok(()) };
        start = [last.as_slice(), &[0]].concat();
        for (key, _) in pairs.into_iter().filter(|(key, _)| !kept.contains_key(key)) {
            store.call_state.delete(key)?;
        }
    }
}

fn decode<R: Message + Default>(record: Bytes) -> Result<R, ChangeError> {
    R::decode(record).or_else(|_| unknown())
}

fn unknown<T>() -> Result<T, ChangeError> {
    refuse(RefusalCode::Malformed, "the backup has a record of an unknown kind: upgrade the standby")
}

//! Changes to issuers and to the role of anonymous callers. Part of the format of the log and the state.
//!
//! Promises: no user of the cluster has the name of an end user; the roles of issuers grant only rights that
//! suit end users, and that of anonymous callers only `call`.

use bytes::Bytes;
use prost::Message;

use super::access::row;
use super::command::CatalogCommand;
use super::keys;
use super::record::RefusalCode;
use super::store::{ChangeError, Store, refuse};
use crate::access::{
    AnonymousAccess, CALL, EnvironmentRole, Issuer, PublicKey, ROOT, RoleRecord, Settings, UserRecord,
};
use crate::id::ClusterVersion;

/// The most issuers of a cluster.
pub const ISSUERS_MAX: usize = 100;
/// The most environments with a role for anonymous callers.
pub const ENVIRONMENT_ROLES_MAX: usize = 100;

/// A change of the issuers, whose values the proposing node has checked. From [`ClusterVersion::END_USERS`]
/// on. It is encoded as further fields of the catalog's command.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum IssuerChange {
    /// Adds an issuer whose name is free.
    #[prost(message, tag = "140")]
    Add(Issuer),
    /// Adds or replaces an issuer. Without keys, it keeps those that were fetched.
    #[prost(message, tag = "141")]
    Set(Issuer),
    #[prost(string, tag = "142")]
    Remove(String),
    #[prost(message, tag = "143")]
    SetKeys(KeyChange),
    #[prost(message, tag = "144")]
    SetAnonymous(AnonymousAccess),
    /// From [`ClusterVersion::ENVIRONMENTS`] on.
    #[prost(message, tag = "145")]
    SetAnonymousIn(EnvironmentRole),
    /// Restores the record of a removed issuer. From [`ClusterVersion::TOKEN_RULES`] on.
    #[prost(message, tag = "149")]
    SetRemoved(Issuer),
}

/// Keys that a node has fetched.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyChange {
    /// The issuer before the fetch. If its keys or their source have changed since, the change is ignored: a
    /// slow node must not bring a withdrawn key back.
    #[prost(message, required, tag = "1")]
    pub former: Issuer,
    #[prost(message, repeated, tag = "2")]
    pub keys: Vec<PublicKey>,
}

impl IssuerChange {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { issuer: Some(self), ..CatalogCommand::default() }.to_bytes()
    }

    /// Decodes a command. `None` if the bytes are something else.
    pub fn of_command(bytes: &[u8]) -> Option<IssuerChange> {
        CatalogCommand::decode(bytes).ok()?.issuer
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        match self {
            IssuerChange::SetKeys(_) | IssuerChange::Remove(_) | IssuerChange::SetRemoved(_) => {
                self.write(store)
            }
            _ => super::new_grants::noting_opened_roles(store, |store| self.write(store)),
        }
    }

    fn write(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        match self {
            IssuerChange::Add(Issuer { name, .. }) if find(store, &name)?.is_some() => {
                let message =
                    format!("there is an issuer {name:?} already: `statehouse issuer set` changes it");
                return refuse(RefusalCode::NameTaken, message);
            }
            IssuerChange::Add(issuer) | IssuerChange::Set(issuer) => set(store, issuer)?,
            IssuerChange::Remove(name) => {
                let Some(issuer) = find(store, &name)? else {
                    return refuse(RefusalCode::UnknownUser, format!("there is no issuer {name:?}"));
                };
                store.call_state.delete(row(keys::ISSUERS, &name))?;
                if store.version()? >= ClusterVersion::TOKEN_RULES {
                    put_removed(store, &issuer)?;
                }
            }
            IssuerChange::SetRemoved(issuer) => put_removed(store, &issuer)?,
            IssuerChange::SetKeys(KeyChange { former, keys }) => match find(store, &former.name)? {
                Some(present) if present.has_key_source_of(&former) && present.keys == former.keys => {
                    put(store, &Issuer { keys, ..present })?;
                }
                _ => return Ok(Bytes::new()),
            },
            IssuerChange::SetAnonymous(anonymous) => {
                if !anonymous.role.is_empty() {
                    check_anonymous_role(&role(store, &anonymous.role)?)?;
                }
                store.call_state.set(keys::ANONYMOUS.to_vec(), anonymous.encode_to_vec())?;
            }
            IssuerChange::SetAnonymousIn(anonymous) => set_anonymous_in(store, &anonymous)?,
        }
        // Open streams check their rights at each new revision.
        let mut settings: Settings = store.record(keys::ACCESS)?.unwrap_or_default();
        settings.revision += 1;
        store.call_state.set(keys::ACCESS.to_vec(), settings.encode_to_vec())?;
        Ok(Bytes::new())
    }
}

fn find(store: &Store, name: &str) -> Result<Option<Issuer>, ChangeError> {
    store.record(&row(keys::ISSUERS, name))
}

fn put(store: &mut Store, issuer: &Issuer) -> Result<(), ChangeError> {
    Ok(store.call_state.set(row(keys::ISSUERS, &issuer.name), issuer.encode_to_vec())?)
}

fn put_removed(store: &mut Store, issuer: &Issuer) -> Result<(), ChangeError> {
    Ok(store.call_state.set(row(keys::REMOVED_ISSUERS, &issuer.name), issuer.identity().encode_to_vec())?)
}

fn set(store: &mut Store, mut issuer: Issuer) -> Result<(), ChangeError> {
    let name = &issuer.name;
    let mut others: Vec<Issuer> = store.all(keys::ISSUERS)?;
    others.retain(|other| other.name != *name);
    if others.len() >= ISSUERS_MAX {
        return refuse(
            RefusalCode::TooMany,
            format!("a cluster has at most {ISSUERS_MAX} issuers: remove one first"),
        );
    }
    for other in others.iter().filter(|other| other.has_url(&issuer.url)) {
        if let Some(audience) = other.audiences.iter().find(|audience| issuer.audiences.contains(audience)) {
            let message = format!(
                "the issuer {:?} has this URL and the audience {audience:?} already: change that issuer",
                other.name
            );
            return refuse(RefusalCode::NameTaken, message);
        }
    }
    if store.version()? >= ClusterVersion::TOKEN_RULES {
        if let Some(other) = others.iter().find(|other| other.shares_tokens_with(&issuer)) {
            let message = format!(
                "the issuer {:?} admits such tokens already: change that issuer, or use another audience",
                other.name
            );
            return refuse(RefusalCode::NameTaken, message);
        }
        store.call_state.delete(row(keys::REMOVED_ISSUERS, name))?;
    }
    let (users, prefix) = (store.all::<UserRecord>(keys::USERS)?, format!("{name}:"));
    if let Some(user) = users.iter().find(|user| user.name.starts_with(&prefix)) {
        let message = format!(
            "an end user of {name:?} could pass for the user {:?}: give the issuer another name",
            user.name
        );
        return refuse(RefusalCode::NameTaken, message);
    }
    for held in issuer.all_roles() {
        check_issuer_role(&role(store, held)?, name)?;
    }
    if issuer.keys.is_empty() {
        let Some(present) = find(store, name)?.filter(|present| present.has_key_source_of(&issuer)) else {
            return refuse(
                RefusalCode::Malformed,
                format!("the issuer {name:?} was changed meanwhile: try again"),
            );
        };
        issuer.keys = present.keys;
    }
    put(store, &issuer)
}

fn set_anonymous_in(store: &mut Store, anonymous: &EnvironmentRole) -> Result<(), ChangeError> {
    let key = row(keys::ENVIRONMENT_ROLES, &anonymous.environment);
    if anonymous.role.is_empty() {
        return Ok(store.call_state.delete(key)?);
    }
    check_anonymous_role(&role(store, &anonymous.role)?)?;
    let is_new = store.call_state.get(&key)?.is_none();
    if is_new && store.all::<EnvironmentRole>(keys::ENVIRONMENT_ROLES)?.len() >= ENVIRONMENT_ROLES_MAX {
        let message = format!(
            "at most {ENVIRONMENT_ROLES_MAX} environments can have an anonymous role: remove one first"
        );
        return refuse(RefusalCode::TooMany, message);
    }
    Ok(store.call_state.set(key, anonymous.encode_to_vec())?)
}

/// The environments whose anonymous callers have this role.
fn environments_with(store: &Store, role: &str) -> Result<Vec<String>, ChangeError> {
    let all = store.all::<EnvironmentRole>(keys::ENVIRONMENT_ROLES)?;
    Ok(all.into_iter().filter(|it| it.role == role).map(|it| it.environment).collect())
}

/// A role that is to be given to strangers.
fn role(store: &Store, name: &str) -> Result<RoleRecord, ChangeError> {
    if name == ROOT {
        return refuse(RefusalCode::Malformed, "the role `root` is only for users of the cluster");
    }
    let missing = || format!("there is no role {name:?}: add it with `statehouse role add`");
    store.record(&row(keys::ROLES, name))?.map_or_else(|| refuse(RefusalCode::UnknownRole, missing()), Ok)
}

fn check_issuer_role(role: &RoleRecord, issuer: &str) -> Result<(), ChangeError> {
    let Some(grant) = role.grants.iter().find(|grant| !grant.suits_end_users()) else { return Ok(()) };
    let message = format!(
        "the role {:?} cannot both grant `{grant}` and belong to the issuer {issuer:?}: end users can have \
         only `call`, `command`, `query` and `watch`. Use separate roles",
        role.name
    );
    refuse(RefusalCode::Malformed, message)
}

fn check_anonymous_role(role: &RoleRecord) -> Result<(), ChangeError> {
    let Some(grant) = role.grants.iter().find(|grant| grant.right != CALL) else { return Ok(()) };
    let message = format!(
        "the role {:?} cannot both grant `{grant}` and belong to callers without a token: they can have only \
         `call`. Use separate roles",
        role.name
    );
    refuse(RefusalCode::Malformed, message)
}

/// The record of anonymous callers, if they have this role.
fn anonymous_with(store: &Store, role: &str) -> Result<Option<AnonymousAccess>, ChangeError> {
    Ok(store.record::<AnonymousAccess>(keys::ANONYMOUS)?.filter(|anonymous| anonymous.role == role))
}

/// Checks that the new grants of a role suit the strangers who have it.
pub(super) fn check_holders(store: &Store, role: &RoleRecord) -> Result<(), ChangeError> {
    if anonymous_with(store, &role.name)?.is_some() || !environments_with(store, &role.name)?.is_empty() {
        check_anonymous_role(role)?;
    }
    let issuers: Vec<Issuer> = store.all(keys::ISSUERS)?;
    let holder = issuers.iter().find(|issuer| issuer.gives(&role.name));
    holder.map_or(Ok(()), |issuer| check_issuer_role(role, &issuer.name))
}

/// Whether end users or anonymous callers can have a role.
pub(super) fn is_held_by_strangers(store: &Store, role: &str) -> Result<bool, ChangeError> {
    Ok(anonymous_with(store, role)?.is_some()
        || !environments_with(store, role)?.is_empty()
        || store.all::<Issuer>(keys::ISSUERS)?.iter().any(|issuer| issuer.gives(role)))
}

/// Takes a role from all strangers, so that they do not get a later role of the same name.
pub(super) fn withdraw_role(store: &mut Store, name: &str) -> Result<(), ChangeError> {
    for mut issuer in store.all::<Issuer>(keys::ISSUERS)? {
        if issuer.gives(name) {
            issuer.retain_roles(|role| role != name);
            put(store, &issuer)?;
        }
    }
    for environment in environments_with(store, name)? {
        store.call_state.delete(row(keys::ENVIRONMENT_ROLES, &environment))?;
    }
    if let Some(mut anonymous) = anonymous_with(store, name)? {
        anonymous.role.clear();
        store.call_state.set(keys::ANONYMOUS.to_vec(), anonymous.encode_to_vec())?;
    }
    Ok(())
}

/// Checks that no end user can have the name of a new user.
pub(super) fn check_user_name(store: &Store, name: &str) -> Result<(), ChangeError> {
    match name.split_once(':') {
        Some((issuer, _)) if find(store, issuer)?.is_some() => refuse(
            RefusalCode::BadName,
            format!(
                "names that begin with `{issuer}:` belong to the end users of that issuer: choose another"
            ),
        ),
        _ => Ok(()),
    }
}

//! Changes to users and roles. While requests are checked, one user always keeps the role `root`.

use prost::Message;

use super::record::RefusalCode;
use super::store::{ChangeError, Store, refuse};
use super::{issuers, keys, new_grants};
use crate::access::{
    Change, Enable, GrantChange, Membership, RECORDS_MAX, ROOT, RoleRecord, RulesChange, SECRET_BYTES,
    Settings, USER_ROLES_MAX, UserLimits, UserRecord, check_name,
};
use crate::id::ClusterVersion;
use crate::machine::outcome::Context;

pub(super) fn change(store: &mut Store, context: Context, change: Change) -> Result<(), ChangeError> {
    let settings: Settings = store.record(keys::ACCESS)?.unwrap_or_default();
    let has_end_users = store.version()? >= ClusterVersion::END_USERS;
    let mut rules = Rules { store, settings, has_end_users, time_ms: context.time };
    rules.settings.revision += 1;
    match change.action {
        Some(RulesChange::Enable(enable)) => rules.enable(enable)?,
        Some(RulesChange::Disable(())) => rules.settings.enabled = false,
        Some(RulesChange::AddUser(user)) => rules.add_user(user)?,
        Some(RulesChange::RemoveUser(name)) => rules.remove_user(&name)?,
        Some(RulesChange::SetPassword(UserRecord { name, password, .. })) => {
            rules.set_password(&name, password)?;
        }
        Some(RulesChange::RevokeTokens(name)) => {
            let user = rules.user(&name)?;
            rules.put_user(&UserRecord { tokens_since: rules.settings.revision, ..user })?;
        }
        Some(RulesChange::GrantRole(Membership { user, role })) => rules.grant_role(&user, role)?,
        Some(RulesChange::RevokeRole(Membership { user, role })) => rules.revoke_role(&user, &role)?,
        Some(RulesChange::AddRole(name)) => rules.add_role(name)?,
        Some(RulesChange::RemoveRole(name)) => rules.remove_role(&name)?,
        Some(RulesChange::ChangeGrants(change)) => rules.change_grants(change)?,
        Some(RulesChange::LimitUser(limits)) => rules.limit_user(&limits)?,
        None => return refuse(RefusalCode::Malformed, "not a change of users and roles"),
    }
    Ok(rules.store.call_state.set(keys::ACCESS.to_vec(), rules.settings.encode_to_vec())?)
}

/// The rules during a change. The settings are written at its end.
struct Rules<'s, 'f> {
    store: &'s mut Store<'f>,
    settings: Settings,
    /// Whether the cluster's version has issuers and the right `call`.
    has_end_users: bool,
    time_ms: u64,
}

fn is_administrator(user: &UserRecord) -> bool {
    user.roles.iter().any(|role| role == ROOT)
}

pub(super) fn row(prefix: u8, name: &str) -> Vec<u8> {
    keys::key(prefix, name.as_bytes())
}

impl Rules<'_, '_> {
    fn enable(&mut self, enable: Enable) -> Result<(), ChangeError> {
        let Enable { secret, first } = enable;
        if let Some(first) = first {
            match self.find_user(&first.name)? {
                None => self.add_user(UserRecord { roles: vec![ROOT.into()], ..first })?,
                Some(known) => {
                    self.grant_role(&known.name, ROOT.into())?;
                    if !first.password.is_empty() {
                        self.set_password(&known.name, first.password)?;
                    }
                }
            }
        }
        if self.settings.administrators == 0 {
            return refuse(
                RefusalCode::LastAdministrator,
                "no user has the role `root`: nobody could change anything any more",
            );
        }
        if self.store.record::<RoleRecord>(&row(keys::ROLES, ROOT))?.is_none() {
            self.add_role(ROOT.into())?;
        }
        if self.settings.secret.is_empty() {
            if secret.len() != SECRET_BYTES {
                return refuse(RefusalCode::Malformed, "the secret for tokens has the wrong length");
            }
            self.settings.secret = secret;
        }
        self.settings.enabled = true;
        Ok(())
    }

    fn find_user(&self, name: &str) -> Result<Option<UserRecord>, ChangeError> {
        self.store.record(&row(keys::USERS, name))
    }

    fn user(&self, name: &str) -> Result<UserRecord, ChangeError> {
        match self.find_user(name)? {
            Some(user) => Ok(user),
            None => refuse(RefusalCode::UnknownUser, format!("there is no user {name:?}")),
        }
    }

    /// Writes a known user.
    fn put_user(&mut self, user: &UserRecord) -> Result<(), ChangeError> {
        let before = self.find_user(&user.name)?;
        self.count_administrators(before.as_ref(), Some(user))?;
        Ok(self.store.call_state.set(row(keys::USERS, &user.name), user.encode_to_vec())?)
    }

    fn count_administrators(
        &mut self,
        before: Option<&UserRecord>,
        after: Option<&UserRecord>,
    ) -> Result<(), ChangeError> {
        let count = |user: Option<&UserRecord>| u64::from(user.is_some_and(is_administrator));
        let administrators = self.settings.administrators + count(after) - count(before);
        if self.settings.enabled && administrators == 0 {
            return refuse(
                RefusalCode::LastAdministrator,
                "this is the last user with the role `root`: give it to another one first",
            );
        }
        self.settings.administrators = administrators;
        Ok(())
    }

    fn add_user(&mut self, mut user: UserRecord) -> Result<(), ChangeError> {
        check_name("user", &user.name).or_else(|why| refuse(RefusalCode::BadName, why))?;
        if self.find_user(&user.name)?.is_some() {
            return refuse(RefusalCode::NameTaken, format!("there is a user {:?} already", user.name));
        }
        if self.has_end_users {
            issuers::check_user_name(self.store, &user.name)?;
        }
        if self.settings.users >= RECORDS_MAX {
            return refuse(RefusalCode::TooMany, format!("there can be {RECORDS_MAX} users"));
        }
        user.roles.sort();
        user.roles.dedup();
        user.roles.iter().try_for_each(|role| self.role(role).map(drop))?;
        check_roles(&user)?;
        self.settings.users += 1;
        self.put_user(&UserRecord { tokens_since: self.settings.revision, created_ms: self.time_ms, ..user })
    }

    /// Replaces a password, and revokes the user's tokens.
    fn set_password(&mut self, name: &str, password: String) -> Result<(), ChangeError> {
        let user = self.user(name)?;
        self.put_user(&UserRecord { password, tokens_since: self.settings.revision, ..user })
    }

    fn remove_user(&mut self, name: &str) -> Result<(), ChangeError> {
        let user = self.user(name)?;
        self.count_administrators(Some(&user), None)?;
        self.settings.users -= 1;
        Ok(self.store.call_state.delete(row(keys::USERS, name))?)
    }

    fn limit_user(&mut self, limits: &UserLimits) -> Result<(), ChangeError> {
        let mut user = self.user(&limits.user)?;
        let settle = |limit: &mut Option<u64>, change: Option<u64>| {
            if let Some(change) = change {
                *limit = Some(change).filter(|change| *change > 0);
            }
        };
        settle(&mut user.command_rate, limits.command_rate);
        settle(&mut user.watches_max, limits.watches_max);
        settle(&mut user.leases_max, limits.leases_max);
        settle(&mut user.state_bytes_max, limits.state_bytes_max);
        self.put_user(&user)
    }

    fn grant_role(&mut self, name: &str, role: String) -> Result<(), ChangeError> {
        let mut user = self.user(name)?;
        self.role(&role)?;
        if let Err(place) = user.roles.binary_search(&role) {
            user.roles.insert(place, role);
            check_roles(&user)?;
            self.put_user(&user)?;
        }
        Ok(())
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), ChangeError> {
        let mut user = self.user(name)?;
        let Some(place) = user.roles.iter().position(|own| own == role) else {
            let message = format!("the user {name:?} does not have the role {role:?}");
            return refuse(RefusalCode::UnknownRole, message);
        };
        user.roles.remove(place);
        self.put_user(&user)
    }

    /// A role. `root` exists without a record, too.
    fn role(&self, name: &str) -> Result<RoleRecord, ChangeError> {
        match self.store.record(&row(keys::ROLES, name))? {
            Some(role) => Ok(role),
            None if name == ROOT => Ok(RoleRecord { name: name.into(), grants: Vec::new() }),
            None => unknown_role(name),
        }
    }

    fn add_role(&mut self, name: String) -> Result<(), ChangeError> {
        check_name("role", &name).or_else(|why| refuse(RefusalCode::BadName, why))?;
        if self.store.record::<RoleRecord>(&row(keys::ROLES, &name))?.is_some() {
            return refuse(RefusalCode::NameTaken, format!("there is a role {name:?} already"));
        }
        if self.settings.roles >= RECORDS_MAX {
            return refuse(RefusalCode::TooMany, format!("there can be {RECORDS_MAX} roles"));
        }
        self.settings.roles += 1;
        self.put_role(&RoleRecord { name, grants: Vec::new() })
    }

    fn put_role(&mut self, role: &RoleRecord) -> Result<(), ChangeError> {
        Ok(self.store.call_state.set(row(keys::ROLES, &role.name), role.encode_to_vec())?)
    }

    fn remove_role(&mut self, name: &str) -> Result<(), ChangeError> {
        if self.settings.enabled {
            check_not_root(name)?;
        }
        self.store.record::<RoleRecord>(&row(keys::ROLES, name))?.map_or_else(|| unknown_role(name), Ok)?;
        for mut user in self.store.all::<UserRecord>(keys::USERS)? {
            if let Some(place) = user.roles.iter().position(|role| role == name) {
                user.roles.remove(place);
                self.put_user(&user)?;
            }
        }
        if self.has_end_users {
            issuers::withdraw_role(self.store, name)?;
        }
        self.settings.roles -= 1;
        Ok(self.store.call_state.delete(row(keys::ROLES, name))?)
    }

    fn change_grants(&mut self, change: GrantChange) -> Result<(), ChangeError> {
        let GrantChange { role, remove, add } = change;
        check_not_root(&role)?;
        let mut role = self.role(&role)?;
        role.grants.retain(|grant| !remove.contains(grant));
        for grant in add {
            let checked = if self.has_end_users { grant.check() } else { grant.check_without_calls() };
            checked.or_else(|why| refuse(RefusalCode::Malformed, why))?;
            if !role.grants.contains(&grant) {
                new_grants::note_grant(self.store, &role.name, &grant)?;
                role.grants.push(grant);
            }
        }
        role.check().or_else(|why| refuse(RefusalCode::TooMany, why))?;
        if self.has_end_users {
            issuers::check_holders(self.store, &role)?;
        }
        self.put_role(&role)
    }
}

fn unknown_role<T>(name: &str) -> Result<T, ChangeError> {
    refuse(RefusalCode::UnknownRole, format!("there is no role {name:?}"))
}

fn check_roles(user: &UserRecord) -> Result<(), ChangeError> {
    if user.roles.len() <= USER_ROLES_MAX {
        return Ok(());
    }
    refuse(RefusalCode::TooMany, format!("a user can have {USER_ROLES_MAX} roles"))
}

fn check_not_root(role: &str) -> Result<(), ChangeError> {
    if role != ROOT {
        return Ok(());
    }
    refuse(RefusalCode::LastAdministrator, "the role `root` grants everything and cannot be changed")
}

//! Adds the present roles and quota of a user to a request, so that all replicas see the same.

use std::borrow::Cow;

use super::Router;
use crate::access::{DEVELOPMENT_ISSUER, LastingClaims};
use crate::error::Error;
use crate::id::GroupId;
use crate::machine::batch::Operation;
use crate::machine::environment;
use crate::machine::idempotency::claims::ClaimsMark;
use crate::machine::principal::{self, CallerKind, Principal};
use crate::machine::table_editor;
use crate::node::local_catalog::LocalCatalog;
use crate::node::requester::Requester;

impl Requester {
    /// The text of the user as a machine gets it. The roles of its own environment have their local names,
    /// which no role from outside can then have.
    pub fn principal(&self, catalog: &LocalCatalog, machine: &str) -> Cow<'_, str> {
        let user = self.with_roles(catalog);
        let Some(own) = environment::of(machine).filter(|_| user.starts_with(principal::MARK)) else {
            return user;
        };
        let caller = Principal::of(&user);
        let roles = match caller.kind {
            CallerKind::Anonymous => {
                Vec::from_iter(catalog.load().environment_roles.get(own).map(|it| it.role.clone()))
            }
            _ => caller.roles(),
        };
        let has_namesake =
            |role: &str| catalog.load().rules.roles.contains_key(&*environment::join(role, Some(own)));
        let roles = Vec::from_iter(roles.iter().filter_map(|role| match environment::split(role) {
            (local, Some(suffix)) if suffix == own => Some(local),
            (_, None) if caller.kind != CallerKind::Anonymous && has_namesake(role) => None,
            _ => Some(role.as_str()),
        }));
        principal::pack(caller.kind, caller.name, &roles, caller.claims()).into()
    }

    /// Identifies the claims that machines see of an end user, apart from those that a renewal changes.
    pub fn claims_mark(&self, catalog: &LocalCatalog) -> Option<ClaimsMark> {
        let caller = Some(Principal::of(self.text())).filter(|it| it.kind == CallerKind::EndUser)?;
        let issuer = catalog.issuer(caller.issuer())?;
        // The login for development passes claims on without a list.
        let has_claims = !issuer.claims.is_empty() || issuer.name == DEVELOPMENT_ISSUER;
        has_claims.then(|| {
            ClaimsMark::new(&issuer.claims, &LastingClaims::from_json(caller.claims().as_bytes()).to_json())
        })
    }

    /// The text of the user, with the roles and claims.
    fn with_roles(&self, catalog: &LocalCatalog) -> Cow<'_, str> {
        let user = self.text();
        if user.is_empty() || user.starts_with(principal::MARK) {
            return user.into();
        }
        let catalog = catalog.load();
        match catalog.rules.users.get(user).filter(|_| catalog.rules.settings.enabled) {
            Some(record) => principal::pack(CallerKind::Trusted, user, &record.roles, "").into(),
            None => user.into(),
        }
    }
}

impl Router {
    /// Refuses the operation of a banned user. It may have waited since before the ban, or come from a node
    /// that does not have the ban yet.
    pub(super) fn check_ban_of(&self, operation: &Operation) -> Result<(), Error> {
        match Principal::of(&operation.user) {
            Principal { kind: CallerKind::EndUser, name, .. } => {
                self.catalog.check_ban(name).map_err(Error::Denied)
            }
            _ => Ok(()),
        }
    }

    /// Adds the requester to an operation. The catalog needs neither roles nor quotas.
    pub fn with_user(&self, requester: &Requester, group: GroupId, mut operation: Operation) -> Operation {
        self.set_user(requester, group, &mut operation);
        operation
    }

    /// The same in place: an operation is large.
    pub fn set_user(&self, requester: &Requester, group: GroupId, operation: &mut Operation) {
        let name = requester.name();
        if requester.text().is_empty() || group == GroupId::CATALOG {
            (operation.user, operation.quota) = (name.to_owned(), None);
            return;
        }
        let of_user = || self.catalog.quota_of(table_editor::editor_of(name).unwrap_or(name));
        let quota = if operation.is_charged() { requester.stranger_quota().or_else(of_user) } else { None };
        let catalog = self.catalog.load();
        let machine = catalog.machine_of(group).map_or("", |record| &record.name);
        (operation.user, operation.quota) =
            (requester.principal(&self.catalog, machine).into_owned(), quota.map(Box::new));
    }
}

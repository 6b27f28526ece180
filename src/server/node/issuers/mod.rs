//! Changes the issuers of end users, and identifies those users by their tokens.
//!
//! The catalog has each issuer's keys, so a node needs the provider only to learn of new ones.
//!
//! # Layout
//! - `rotation`: fetches keys at intervals, and when a token names an unknown one

mod rotation;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use self::rotation::Fetches;
use super::base::Base;
use super::health::Health;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::report::Reports;
use super::requester::Requester;
use super::router::Router;
use crate::access::{self, AnonymousAccess, DEVELOPMENT_ISSUER, EnvironmentRole, Issuer};
use crate::catalog::IssuerChange;
use crate::error::Error;
use crate::machine::environment;
use crate::node::cluster_clock::ClusterClock;
use crate::oidc::{self, EndUser, TokenCache, UnverifiedToken};

/// The most names of present and removed issuers.
const NAMES_MAX: usize = 10_000;

/// Changes issuers, and verifies their tokens. Each change returns the nodes that have not applied it yet.
pub(in crate::node) struct Issuers {
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    health: Arc<Health>,
    reports: Arc<Reports>,
    clock: Arc<ClusterClock>,
    verified: Mutex<TokenCache>,
    /// By the name of the issuer.
    fetches: Mutex<HashMap<String, Fetches>>,
}

impl Issuers {
    pub fn new(base: &Base, router: &Arc<Router>, health: &Arc<Health>, reports: &Arc<Reports>) -> Issuers {
        Issuers {
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            health: health.clone(),
            reports: reports.clone(),
            clock: base.context.cluster_clock.clone(),
            verified: Mutex::default(),
            fetches: Mutex::default(),
        }
    }

    /// Adds or replaces an issuer, and fetches its keys if the catalog does not have them.
    pub async fn set(
        &self,
        requester: &Requester,
        issuer: &Issuer,
        only_new: bool,
        same_users: bool,
    ) -> Result<Vec<String>, Error> {
        self.router.confirm_catalog().await?;
        let present = self.catalog.issuer(&issuer.name);
        let mut issuer = issuer.settings();
        oidc::check_issuer(&issuer).map_err(Error::Invalid)?;
        let keeps_keys = present.is_some_and(|present| only_new || present.has_key_source_of(&issuer));
        if !issuer.has_fixed_keys && !keeps_keys {
            issuer.keys = rotation::fetch(&issuer).await?;
        }
        // After the fetch, during which the name may have been taken.
        self.check_name(&issuer, only_new, same_users)?;
        self.change(requester, if only_new { IssuerChange::Add(issuer) } else { IssuerChange::Set(issuer) })
            .await
    }

    /// Checks that an issuer does not inherit the users of another provider with its name.
    fn check_name(&self, issuer: &Issuer, only_new: bool, same_users: bool) -> Result<(), Error> {
        let catalog = self.catalog.load();
        let present = catalog.issuers.get(&issuer.name).map(Arc::as_ref);
        match present.or(catalog.removed_issuers.get(&issuer.name)) {
            // The catalog refuses to add a present name.
            Some(_) if same_users || only_new && present.is_some() => Ok(()),
            Some(former) => issuer
                .check_users_of(former)
                .and(oidc::check_tenant_of(issuer, former))
                .map_err(Error::FailedPrecondition),
            None if catalog.issuers.len() + catalog.removed_issuers.len() < NAMES_MAX => Ok(()),
            None => Err(Error::FailedPrecondition(format!(
                "the cluster has had {NAMES_MAX} issuers, which is the limit: use the name of a removed one"
            ))),
        }
    }

    pub async fn remove(&self, requester: &Requester, name: String) -> Result<Vec<String>, Error> {
        oidc::check_name(&name).map_err(Error::Invalid)?;
        self.change(requester, IssuerChange::Remove(name)).await
    }

    pub async fn set_anonymous(
        &self,
        requester: &Requester,
        anonymous: AnonymousAccess,
    ) -> Result<Vec<String>, Error> {
        if !anonymous.role.is_empty() {
            access::check_name("role", &anonymous.role).map_err(Error::Invalid)?;
        }
        oidc::check_limits(anonymous.limits.as_ref(), true).map_err(Error::Invalid)?;
        self.change(requester, IssuerChange::SetAnonymous(anonymous)).await
    }

    pub async fn set_anonymous_in(
        &self,
        requester: &Requester,
        anonymous: EnvironmentRole,
    ) -> Result<Vec<String>, Error> {
        environment::check_name(&anonymous.environment).map_err(Error::Invalid)?;
        if !anonymous.role.is_empty() {
            access::check_name("role", &anonymous.role).map_err(Error::Invalid)?;
        }
        self.router.confirm_catalog().await?;
        let EnvironmentRole { environment: own, role } = &anonymous;
        let record = self.catalog.rules().roles.get(role).cloned();
        let mut machines = record.iter().flat_map(|it| &it.grants).map(|grant| &grant.machine);
        if let Some(machine) = machines.find(|it| !it.is_empty() && environment::of(it) != Some(own.as_str()))
        {
            return Err(Error::FailedPrecondition(format!(
                "the role {role:?} has a grant on {machine:?}, which is outside the environment {own}: name \
                 a role whose grants are all on machines such as {:?}",
                environment::join(environment::local(machine), Some(own.as_str()))
            )));
        }
        self.change(requester, IssuerChange::SetAnonymousIn(anonymous)).await
    }

    async fn change(&self, requester: &Requester, change: IssuerChange) -> Result<Vec<String>, Error> {
        let (_, index) = self.router.command_catalog(requester, change.command()).await?;
        self.reports.wait_catalog_applied(index).await
    }

    /// The user of a token. The error is the reason why the token is not valid.
    pub fn verify(&self, token: &str) -> Result<Arc<EndUser>, String> {
        let hash = blake3::hash(token.as_bytes());
        if let Some(user) = self.cached(hash) {
            return Ok(user);
        }
        let token = UnverifiedToken::parse(token)?;
        let version = self.catalog.load().version();
        let user = Arc::new(token.verify(self.issuer_of(&token)?, self.clock.token_ms(), version)?);
        self.verified.lock().insert(hash, user.clone());
        Ok(user)
    }

    /// The present issuer of a user, or the reason why the user's token is no longer valid.
    pub fn check(&self, user: &EndUser) -> Result<Arc<Issuer>, String> {
        let name = &user.issuer.name;
        let present = self.catalog.issuer(name).ok_or_else(|| format!("the issuer {name:?} was removed"))?;
        user.check(&present, self.clock.token_ms())?;
        let catalog = self.catalog.load();
        user.check_choice(catalog.issuers.values())?;
        user.check_tenant(&present)?;
        Ok(present)
    }

    /// The user of a token that is still valid, unless its issuer has changed since the verification.
    fn cached(&self, token: blake3::Hash) -> Option<Arc<EndUser>> {
        let user =
            self.verified.lock().get(token).filter(|it| it.version == self.catalog.load().version())?;
        Arc::ptr_eq(&self.check(&user).ok()?, &user.issuer).then_some(user)
    }

    /// The login for development is known by its key, because its address depends on the browser's.
    fn issuer_of(&self, token: &UnverifiedToken<'_>) -> Result<Arc<Issuer>, String> {
        match self.catalog.issuer(DEVELOPMENT_ISSUER) {
            Some(issuer) if issuer.keys.iter().any(|key| key.id == token.key_id()) => Ok(issuer),
            _ => token.issuer(self.catalog.load().issuers.values()),
        }
    }
}

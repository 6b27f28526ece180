//! The methods of [`Node`] for issuers, their end users and anonymous callers.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::Node;
use crate::access::{AnonymousAccess, DEVELOPMENT_ISSUER, Issuer, PublicAccess};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::oidc::{self, EndUser};

/// End users.
impl Node {
    /// The issuers and the access of anonymous callers, as of the last change that this node has applied.
    pub(crate) fn public_access(&self) -> PublicAccess {
        let catalog = self.parts.base.catalog.load();
        let issuers = catalog.issuers.values().map(|issuer| Issuer::clone(issuer)).collect();
        let removed = catalog.removed_issuers.values().cloned().collect();
        PublicAccess { issuers, removed, anonymous: Some(AnonymousAccess::clone(&catalog.anonymous)) }
    }

    pub(crate) fn anonymous_access(&self) -> Arc<AnonymousAccess> {
        self.parts.base.catalog.load().anonymous.clone()
    }

    pub(crate) fn has_issuers(&self) -> bool {
        self.parts.base.catalog.has_issuers()
    }

    /// Whether this node has the login for development, for an application that has roles for strangers.
    pub(crate) fn has_development_roles(&self) -> bool {
        let development = self.parts.base.catalog.issuer(DEVELOPMENT_ISSUER);
        development.is_some_and(|issuer| issuer.has_roles() || !self.anonymous_access().role.is_empty())
    }

    pub(crate) async fn set_issuer(
        &self,
        issuer: &Issuer,
        only_new: bool,
        same_users: bool,
    ) -> Result<Vec<String>, Error> {
        self.parts.issuers.set(&self.requester, issuer, only_new, same_users).await
    }

    pub(crate) async fn refresh_issuer(&self, name: &str) -> Result<Vec<String>, Error> {
        self.parts.issuers.refresh(name).await
    }

    pub(crate) async fn remove_issuer(&self, name: String) -> Result<Vec<String>, Error> {
        self.parts.issuers.remove(&self.requester, name).await
    }

    pub(crate) async fn set_anonymous(&self, anonymous: AnonymousAccess) -> Result<Vec<String>, Error> {
        self.parts.issuers.set_anonymous(&self.requester, anonymous).await
    }

    /// The cluster's version: the only part of the status that strangers get.
    pub(crate) fn catalog_version(&self) -> ClusterVersion {
        self.parts.base.catalog.load().version()
    }

    /// The end user of a token, or the reason why it is not valid.
    pub(crate) fn verify_token(&self, token: &str) -> Result<Arc<EndUser>, String> {
        self.parts.issuers.verify(token)
    }

    /// The present issuer of a user, or the reason why the user's token is no longer valid.
    pub(crate) fn check_end_user(&self, user: &EndUser) -> Result<Arc<Issuer>, String> {
        self.parts.issuers.check(user)
    }

    /// If a token needs a key that the catalog lacks, returns the wait for the provider's present keys.
    pub(crate) fn fetch_keys_for(&self, token: &str) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(self.parts.issuers.fetch_for(token)?))
    }

    /// Accepts tokens with these keys as those of the users `dev:SUBJECT`, until the node stops.
    #[doc(hidden)]
    pub fn accept_development_keys(&self, key_set: &str) -> Result<(), Error> {
        let keys = oidc::parse_key_set(key_set).map_err(Error::Invalid)?;
        self.parts.base.catalog.change_development_issuer(|issuer| issuer.keys.clone_from(&keys));
        Ok(())
    }

    /// Gives the users `dev:SUBJECT` the roles of these issuers, and shows their claims to machines.
    #[doc(hidden)]
    pub fn set_development_users(&self, issuers: &[Issuer]) -> Result<(), Error> {
        let users = Issuer::default().standing_in_for(issuers);
        oidc::check_list("role", &users.roles)
            .and(oidc::check_list("claim", &users.claims))
            .map_err(Error::Invalid)?;
        self.parts.base.catalog.change_development_issuer(|issuer| {
            issuer.roles.clone_from(&users.roles);
            issuer.rules.clone_from(&users.rules);
            issuer.claims.clone_from(&users.claims);
        });
        Ok(())
    }
}

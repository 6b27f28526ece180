//! The methods of [`Node`] for applications and their environments.

use super::Node;
use crate::access::{ApplicationChange, ApplicationList, EnvironmentRole};
use crate::bindings;
use crate::error::Error;

/// Applications.
impl Node {
    /// All records, with every change that was acknowledged before the call.
    pub(crate) async fn applications(&self) -> Result<ApplicationList, Error> {
        self.parts.router.confirm_catalog().await?;
        let catalog = self.parts.base.catalog.load();
        Ok(ApplicationList {
            cluster: self.cluster(),
            applications: catalog.applications.values().cloned().collect(),
            anonymous: catalog.environment_roles.values().cloned().collect(),
            bindings: catalog.bindings.values().map(|binding| bindings::redacted(binding)).collect(),
            reserved: catalog.reserved_functions.values().cloned().collect(),
        })
    }

    pub(crate) async fn change_application(&self, change: ApplicationChange) -> Result<(), Error> {
        self.parts.router.command_catalog(&self.requester, change.command()).await.map(drop)
    }

    pub(crate) async fn set_anonymous_in(&self, anonymous: EnvironmentRole) -> Result<Vec<String>, Error> {
        self.parts.issuers.set_anonymous_in(&self.requester, anonymous).await
    }

    /// The roles of callers without a token: that of the cluster, and each environment's with its name.
    pub(crate) fn anonymous_roles(&self) -> Vec<(String, Option<String>)> {
        let catalog = self.parts.base.catalog.load();
        let own = Some(&catalog.anonymous.role).filter(|role| !role.is_empty());
        let others =
            catalog.environment_roles.values().map(|it| (it.role.clone(), Some(it.environment.clone())));
        own.map(|role| (role.clone(), None)).into_iter().chain(others).collect()
    }
}

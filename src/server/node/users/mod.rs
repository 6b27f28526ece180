//! Changes users and roles in the catalog.
//!
//! Promises: when a change returns, every node that can be reached decides by it.
//!
//! # Layout
//! - `usage`: counts the commands and watches of users with limits
//! - `end_users`: bans and erases end users

mod end_users;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::allowance::{Stranger, UsageTable};
use super::base::Base;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::replica::context::NodeContext;
use super::report::Reports;
use super::requester::Requester;
use super::router::Router;
use crate::access::{self, RulesChange};
use crate::catalog::{Change, GrantJournal, JournalChange, MachineRecord, RevokeNewGrants};
use crate::error::Error;
use crate::id::{ClusterVersion, Digest};

/// How long a login waits for the leader to confirm the rules. Operators also log in to repair a cluster that
/// has no leader.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Changes users and roles, and enforces the limits of users on this node.
pub(in crate::node) struct Users {
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    reports: Arc<Reports>,
    /// Apart from the strangers' table, in which an issuer could have a user's name.
    user_usage: Mutex<UsageTable>,
    stranger_usage: Arc<Mutex<UsageTable>>,
}

impl Users {
    pub fn new(base: &Base, router: &Arc<Router>, reports: &Arc<Reports>) -> Users {
        Users {
            context: base.context.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            reports: reports.clone(),
            user_usage: Mutex::default(),
            stranger_usage: Arc::default(),
        }
    }

    /// The requester that counts a stranger's requests at this node.
    pub fn requester_of(&self, stranger: &Stranger<'_>) -> Requester {
        Requester::stranger(stranger, self.stranger_usage.clone(), self.context.clock)
    }

    /// Waits until this node has every change of users and roles that any node had applied before the call.
    pub async fn confirm_rules(&self) -> bool {
        let Ok(_inside) = self.lifecycle.enter() else { return false };
        matches!(tokio::time::timeout(CONFIRM_TIMEOUT, self.router.confirm_catalog()).await, Ok(Ok(())))
    }

    /// The journal of grants under a machine's name, if there is one.
    pub fn journal(&self, machine: &str) -> Result<Option<GrantJournal>, Error> {
        Ok(GrantJournal::of(&*self.catalog.replica.read_state().view, machine)?)
    }

    /// Revokes the grants that a machine has gained since it last ran `module`, and waits until the other
    /// nodes apply that.
    pub async fn revoke_new_grants(&self, machine: &MachineRecord, module: Digest) -> Result<(), Error> {
        if self.catalog.load().version() < ClusterVersion::SAFE_DEFAULTS {
            return Ok(());
        }

        let revocation = RevokeNewGrants { group: machine.group, module: module.0.to_vec() };
        let command = JournalChange::Revoke(revocation).command();
        let (roles, index) = self.router.command_catalog(Requester::NONE, command).await?;
        if !roles.is_empty() {
            let roles = String::from_utf8_lossy(&roles);
            tracing::warn!(machine = machine.name, %roles, "revoked the grants of a later module");
            self.reports.wait_catalog_applied(index).await?;
        }
        Ok(())
    }

    /// Changes users or roles, and waits until the other nodes apply the change.
    pub async fn change_rules(
        &self,
        requester: &Requester,
        action: RulesChange,
    ) -> Result<Vec<String>, Error> {
        self.refuse_end_user(&action)?;
        let change = Change::Access(access::Change { action: Some(action) });
        let (_, index) = self.router.command_catalog(requester, change.command()).await?;
        self.reports.wait_catalog_applied(index).await
    }
}

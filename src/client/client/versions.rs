//! Calls about the upgrades of machines: safeguards, histories, rollbacks and confirmations. Also their
//! seeds and the sharing of their instances.

use std::time::Duration;

use super::session::retry::Retry;
use super::{Client, RetryPolicy};
use crate::error::Error;
use crate::messages::{ExternalEffects, RollbackPreview, VersionStatus};
use crate::proto::v1;
use crate::proto::v1::machines_client::MachinesClient;

/// The pause between two looks at a rollback that is under way.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// Upgrades a machine.
    #[doc(hidden)]
    pub async fn send_upgrade(
        &self,
        message: v1::UpgradeMachineRequest,
        accepts_data_loss: bool,
    ) -> Result<v1::UpgradeMachineResponse, Error> {
        let call = |channel, message| async move {
            match accepts_data_loss {
                true => MachinesClient::new(channel).upgrade_with_data_loss(message).await,
                false => MachinesClient::new(channel).upgrade(message).await,
            }
        };
        self.waiting_for_compilers().call(RetryPolicy::IfNotDone, message, call).await
    }

    /// Upgrades a machine before its new indexes are built.
    #[doc(hidden)]
    pub async fn upgrade_at_once(
        &self,
        message: v1::UpgradeAtOnceRequest,
    ) -> Result<v1::UpgradeMachineResponse, Error> {
        let call =
            |channel, message| async move { MachinesClient::new(channel).upgrade_at_once(message).await };
        self.waiting_for_compilers().call(RetryPolicy::IfNotDone, message, call).await
    }

    /// The indexes that an upgrade builds.
    #[doc(hidden)]
    pub async fn describe_index_build(
        &self,
        name: &str,
        module: &str,
        check_rows: bool,
    ) -> Result<v1::DescribeIndexBuildResponse, Error> {
        let message = v1::DescribeIndexBuildRequest { name: name.into(), module: module.into(), check_rows };
        let call = |channel, message| async move {
            MachinesClient::new(channel).describe_index_build(message).await
        };
        self.waiting_for_compilers().call(RetryPolicy::Always, message, call).await
    }

    /// Upgrades a machine only if it runs the expected module.
    #[doc(hidden)]
    pub async fn upgrade_from(
        &self,
        message: v1::UpgradeFromRequest,
    ) -> Result<v1::UpgradeMachineResponse, Error> {
        let call = |channel, message| async move { MachinesClient::new(channel).upgrade_from(message).await };
        self.waiting_for_compilers().call(RetryPolicy::IfNotDone, message, call).await
    }

    /// Compares a machine's tables and tasks with a module's. `None` for a user who may not change the
    /// machine.
    #[doc(hidden)]
    pub async fn compare_tables(
        &self,
        message: v1::CompareTablesRequest,
    ) -> Result<Option<v1::CompareTablesResponse>, Error> {
        let call =
            |channel, message| async move { MachinesClient::new(channel).compare_tables(message).await };
        match self.waiting_for_compilers().call(RetryPolicy::Always, message, call).await {
            Err(Error::Denied(_)) => Ok(None),
            compared => compared.map(Some),
        }
    }

    /// A machine's creation, the changes of its module, and the ways back from the last upgrade.
    #[doc(hidden)]
    pub async fn machine_history(&self, name: &str) -> Result<v1::MachineHistoryResponse, Error> {
        let attempt = |client: Client| async move {
            let message = v1::MachineHistoryRequest { name: name.into() };
            let call = |channel, message| async move { MachinesClient::new(channel).history(message).await };
            client.call(RetryPolicy::Always, message, call).await
        };
        self.with_retries(&format!("reading the history of {name:?}"), attempt).await
    }

    /// Describes a rollback without doing it.
    #[doc(hidden)]
    pub async fn preview_rollback(
        &self,
        message: &v1::PreviewRollbackRequest,
    ) -> Result<RollbackPreview, Error> {
        let attempt = |client: Client| async move {
            let call = |channel, message| async move {
                MachinesClient::new(channel).preview_rollback(message).await
            };
            client.call(RetryPolicy::Always, message.clone(), call).await
        };
        self.with_retries("the preview of the rollback", attempt).await
    }

    /// Rolls a machine back. The request names the change to undo, so it is repeated after any temporary
    /// error. An attempt has no short time limit, because it may wait for compilations.
    #[doc(hidden)]
    pub async fn roll_back_machine(
        &self,
        message: &v1::RollbackMachineRequest,
        accepts_data_loss: bool,
    ) -> Result<v1::RollbackMachineResponse, Error> {
        let (client, mut tries) = (self.waiting_for_compilers(), Retry::within(self.timeout));
        loop {
            let call = |channel, message| async move {
                match accepts_data_loss {
                    true => MachinesClient::new(channel).rollback_with_data_loss(message).await,
                    false => MachinesClient::new(channel).rollback(message).await,
                }
            };
            match client.call(RetryPolicy::IfNotDone, message.clone(), call).await {
                Ok(response) => return Ok(response),
                Err(why) => tries.again("the rollback", why).await?,
            }
        }
    }

    /// Waits until no rollback of a machine's state is under way.
    #[doc(hidden)]
    pub async fn wait_rolled_back(&self, name: &str) -> Result<VersionStatus, Error> {
        loop {
            let status = self.machine_history(name).await?.versions.unwrap_or_default();
            if !status.rolling_back {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The effects that the rollback of a machine's state has had.
    #[doc(hidden)]
    pub async fn describe_rollback(&self, name: &str) -> Result<ExternalEffects, Error> {
        let attempt = |client: Client| async move {
            let message = v1::DescribeRollbackRequest { name: name.into() };
            let call = |channel, message| async move {
                MachinesClient::new(channel).describe_rollback(message).await
            };
            client.call(RetryPolicy::Always, message, call).await
        };
        self.with_retries("reading the effects of the rollback", attempt).await
    }

    /// The effects that the deletion of a machine would have.
    #[doc(hidden)]
    pub async fn preview_deletion(&self, name: &str) -> Result<ExternalEffects, Error> {
        let message = v1::PreviewDeleteRequest { name: name.into() };
        let call =
            |channel, message| async move { MachinesClient::new(channel).preview_delete(message).await };
        self.call(RetryPolicy::Always, message, call).await
    }

    /// Ends a machine's guard, clears its alarm, and discards its kept state. A repetition could confirm a
    /// later upgrade.
    #[doc(hidden)]
    pub async fn confirm_upgrade(&self, name: &str) -> Result<(), Error> {
        let message = v1::ConfirmUpgradeRequest { name: name.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).confirm(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await.map(drop)
    }

    /// Gives a machine a new secret seed for its random numbers. Returns the index of that change.
    #[doc(hidden)]
    pub async fn seed_random(&self, name: &str) -> Result<u64, Error> {
        let message = v1::SeedRandomRequest { name: name.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).seed_random(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, message, call).await?.index)
    }

    /// Lets a machine of `builtin:kv` continue at a revision that the clock decides, and compacts it there.
    #[doc(hidden)]
    pub async fn skip_revisions(&self, name: &str) -> Result<(), Error> {
        let message = v1::SkipRevisionsRequest { name: name.into() };
        let call =
            |channel, message| async move { MachinesClient::new(channel).skip_revisions(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await.map(drop)
    }

    /// Sets whether the inputs of a batch share an instance. Returns the index of that change.
    #[doc(hidden)]
    pub async fn share_instances(&self, name: &str, shared: bool) -> Result<u64, Error> {
        let message = v1::ShareInstancesRequest { name: name.into(), shared };
        let call =
            |channel, message| async move { MachinesClient::new(channel).share_instances(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, message, call).await?.index)
    }
}

//! Calls for backups and restores.

use std::time::Duration;

use prost::Message;

use super::{Client, RetryPolicy};
use crate::error::Error;
use crate::machine::outbox::Accounts;
use crate::messages::backup::{ExportRequest, ImportRequest, StepResponse};
use crate::messages::backup_steps::{BackupEndpoint, ExportStep, ImportStep, STEP_BYTES_MAX};
use crate::proto::v1::ReadAccountsRequest;
use crate::proto::v1::backups_client::BackupsClient;

/// The least timeout for a step in which a resident machine may have to save its state.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);
/// The least timeout for a step in which a node installs a state and replays a log.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// The least timeout for a search of all machines.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    /// The accounts of other machines with these, and the reasons why some may be missing.
    #[doc(hidden)]
    pub async fn accounts_with(&self, machines: Vec<String>) -> Result<(Vec<Accounts>, Vec<String>), Error> {
        let call = |channel, message| async move {
            BackupsClient::new(channel).max_decoding_message_size(STEP_BYTES_MAX).read_accounts(message).await
        };
        let client = self.clone().with_timeout(self.timeout.max(SEARCH_TIMEOUT));
        let response = client.call(RetryPolicy::Always, ReadAccountsRequest { machines }, call).await?;
        let accounts: Result<Vec<_>, _> = response.accounts.into_iter().map(Accounts::decode).collect();
        let damaged = |why| Error::Damaged(format!("cannot decode the accounts of a machine: {why}"));
        Ok((accounts.map_err(damaged)?, response.unchecked))
    }
}

impl BackupEndpoint for Client {
    async fn export(&self, step: ExportStep) -> Result<StepResponse, Error> {
        let timeout = if matches!(step, ExportStep::Machine(_)) { SAVE_TIMEOUT } else { Duration::ZERO };
        let call = |channel, message| async move {
            BackupsClient::new(channel).max_decoding_message_size(STEP_BYTES_MAX).export(message).await
        };
        let client = self.clone().with_timeout(self.timeout.max(timeout));
        client.call(RetryPolicy::Always, ExportRequest { step: Some(step) }, call).await
    }

    async fn import(&self, step: ImportStep) -> Result<StepResponse, Error> {
        let is_long = matches!(step, ImportStep::Finish(_) | ImportStep::Rules(_));
        let call = |channel, message| async move { BackupsClient::new(channel).import(message).await };
        let client = self.clone().with_timeout(if is_long { INSTALL_TIMEOUT } else { self.timeout });
        client.call(RetryPolicy::IfNotDone, ImportRequest { step: Some(step) }, call).await
    }

    async fn read_accounts(&self, machines: Vec<String>) -> Result<(Vec<Accounts>, Vec<String>), Error> {
        self.accounts_with(machines).await
    }
}

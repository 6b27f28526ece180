//! Calls for backups and restores.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prost::Message;

use super::{Client, Peer, RetryPolicy};
use crate::error::Error;
use crate::machine::outbox::Accounts;
use crate::messages::backup::{
    ChangeFenceRequest, DescribeFenceRequest, ExportRequest, FenceStatus, ImportRequest, StepResponse,
};
use crate::messages::backup_steps::{BackupEndpoint, ExportStep, FenceChange, ImportStep, STEP_BYTES_MAX};
use crate::proto::v1::backups_client::BackupsClient;
use crate::proto::v1::machines_client::MachinesClient;
use crate::proto::v1::{ListMachinesRequest, ReadAccountsRequest};

/// The least timeout for a step in which a resident machine may have to save its state.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);
/// The least timeout for a step in which a node installs a state and replays a log.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// The least timeout for a search of all machines.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a node is probed during a slow step, and its time to answer. An archiver that stops has five
/// seconds in all.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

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

    /// Takes a step that can be repeated, and goes on to the next node if one falls silent. Returns `None` if
    /// no other node has taken the step then: the silent node may only be slow.
    async fn export_at_responsive_node(&self, step: &ExportStep) -> Option<Result<StepResponse, Error>> {
        let has_left = &AtomicBool::new(false);
        let attempt = |peer| async move {
            let mut client =
                BackupsClient::new(self.connection(peer)).max_decoding_message_size(STEP_BYTES_MAX);
            tokio::select! {
                biased;
                answer = client.export(self.request(ExportRequest { step: Some(step.clone()) })) => {
                    answer.map(tonic::Response::into_inner).map_err(|status| peer.error(&status))
                }
                () = self.wait_for_silence(peer) => {
                    has_left.store(true, Ordering::Relaxed);
                    Err(Error::Unavailable(format!("{} does not answer", peer.address)))
                }
            }
        };
        match self.call_first(None, RetryPolicy::Always, attempt).await {
            Err(Error::Unavailable(_)) if has_left.load(Ordering::Relaxed) => None,
            result => Some(result),
        }
    }

    /// Returns once a node has left a request unanswered that needs neither work nor other nodes.
    async fn wait_for_silence(&self, peer: &Peer) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let empty_page = self.request(ListMachinesRequest { limit: 1, after: char::MAX.into() });
            let mut client = MachinesClient::new(self.connection(peer));
            if tokio::time::timeout(PROBE_TIMEOUT, client.list(empty_page)).await.is_err() {
                return;
            }
        }
    }
}

impl BackupEndpoint for Client {
    async fn export(&self, step: ExportStep) -> Result<StepResponse, Error> {
        if self.nodes.nodes.len() > 1
            && matches!(step, ExportStep::Describe(_) | ExportStep::Log(_) | ExportStep::HoldLogs(_))
            && let Some(result) = Box::pin(self.export_at_responsive_node(&step)).await
        {
            return result;
        }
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

    async fn describe_fence(&self, confirm: bool) -> Result<FenceStatus, Error> {
        let call =
            |channel, message| async move { BackupsClient::new(channel).describe_fence(message).await };
        self.call(RetryPolicy::Always, DescribeFenceRequest { confirm }, call).await
    }

    async fn change_fence(&self, change: FenceChange) -> Result<FenceStatus, Error> {
        let call = |channel, message| async move { BackupsClient::new(channel).change_fence(message).await };
        self.call(RetryPolicy::Idempotent, ChangeFenceRequest { change: Some(change) }, call).await
    }
}

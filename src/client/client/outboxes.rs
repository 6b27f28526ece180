//! Calls about outboxes, and about the destinations of webhooks.

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy, all_pages};
use crate::access::v1::DestinationOptions;
use crate::error::Error;
use crate::messages::{OutboxChange, OutboxPage};
use crate::proto::destinations::v1::destination_setup_client::DestinationSetupClient;
use crate::proto::destinations::v1::{DestinationPage, DestinationWithOptions};
use crate::proto::v1::destinations_client::DestinationsClient;
use crate::proto::v1::machines_client::MachinesClient;
use crate::proto::v1::outboxes_client::OutboxesClient;
use crate::proto::v1::{self, ChangeDestinationResponse};

type ListedDestination = (DestinationOptions, v1::Destination);

impl Client {
    /// One machine, with its outbox and its crashes.
    #[doc(hidden)]
    pub async fn machine_message(&self, name: &str) -> Result<v1::Machine, Error> {
        let message = v1::GetMachineRequest { name: name.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).get(message).await };
        self.call(RetryPolicy::Always, message, call).await
    }

    /// A page of the failed or of the waiting entries of an outbox.
    #[doc(hidden)]
    pub async fn outbox_page(&self, message: v1::ListOutboxRequest) -> Result<OutboxPage, Error> {
        let call = |channel, message| async move {
            OutboxesClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX).list(message).await
        };
        self.call(RetryPolicy::Always, message, call).await
    }

    /// Makes entries due at once whose last attempt failed.
    #[doc(hidden)]
    pub async fn retry_entries(&self, message: v1::ChangeOutboxRequest) -> Result<OutboxChange, Error> {
        let call = |channel, message| async move { OutboxesClient::new(channel).retry(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await
    }

    /// Deletes entries. A repetition would also delete the replies that they leave.
    #[doc(hidden)]
    pub async fn drop_entries(&self, message: v1::ChangeOutboxRequest) -> Result<OutboxChange, Error> {
        let call = |channel, message| async move { OutboxesClient::new(channel).drop(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await
    }

    #[doc(hidden)]
    pub async fn pause_outbox(&self, machine: &str) -> Result<(), Error> {
        let message = v1::PauseOutboxRequest { machine: machine.into() };
        let call = |channel, message| async move { OutboxesClient::new(channel).pause(message).await };
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    #[doc(hidden)]
    pub async fn resume_outbox(&self, machine: &str) -> Result<(), Error> {
        let message = v1::ResumeOutboxRequest { machine: machine.into() };
        let call = |channel, message| async move { OutboxesClient::new(channel).resume(message).await };
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    #[doc(hidden)]
    pub async fn set_destination(
        &self,
        message: v1::SetDestinationRequest,
        options: DestinationOptions,
    ) -> Result<ChangeDestinationResponse, Error> {
        let whole = DestinationWithOptions { destination: Some(message), options: Some(options) };
        let call = |channel, message| async move { DestinationSetupClient::new(channel).set(message).await };
        self.call(RetryPolicy::IfNotDone, whole, call).await
    }

    /// Checks a request for [`set_destination`](Client::set_destination), and says what it would change.
    #[doc(hidden)]
    pub async fn compare_destination(
        &self,
        message: v1::SetDestinationRequest,
        options: DestinationOptions,
    ) -> Result<v1::CompareDestinationResponse, Error> {
        let whole = DestinationWithOptions { destination: Some(message), options: Some(options) };
        let call =
            |channel, message| async move { DestinationSetupClient::new(channel).compare(message).await };
        self.call(RetryPolicy::Always, whole, call).await
    }

    #[doc(hidden)]
    pub async fn rotate_destination(
        &self,
        message: v1::RotateDestinationRequest,
    ) -> Result<ChangeDestinationResponse, Error> {
        let call = |channel, message| async move { DestinationsClient::new(channel).rotate(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await
    }

    #[doc(hidden)]
    pub async fn remove_destination(&self, name: &str) -> Result<ChangeDestinationResponse, Error> {
        let message = v1::RemoveDestinationRequest { name: name.into() };
        let call = |channel, message| async move { DestinationsClient::new(channel).remove(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await
    }

    /// All destinations, by name, each with its rules for requests.
    #[doc(hidden)]
    pub async fn destinations(&self) -> Result<Vec<ListedDestination>, Error> {
        let read_page = |after| async move {
            let call =
                |channel, message| async move { DestinationSetupClient::new(channel).list(message).await };
            let message = v1::ListDestinationsRequest { limit: 0, after };
            let DestinationPage { page, options } = self.call(RetryPolicy::Always, message, call).await?;
            let v1::ListDestinationsResponse { destinations, more } = page.unwrap_or_default();
            Ok((Vec::from_iter(options.into_iter().zip(destinations)), more))
        };
        all_pages(read_page, |(_, destination): &ListedDestination| destination.name.clone()).await
    }
}

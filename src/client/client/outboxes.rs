//! Calls about outboxes, and about the destinations of webhooks.

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy, all_pages};
use crate::access::v1::DestinationOptions;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::machine::outbox::RequestRules;
use crate::messages::{OutboxChange, OutboxPage};
use crate::proto::destinations::v1::destination_setup_client::DestinationSetupClient;
use crate::proto::destinations::v1::{DestinationPage, DestinationWithOptions};
use crate::proto::v1::destinations_client::DestinationsClient;
use crate::proto::v1::machines_client::MachinesClient;
use crate::proto::v1::outboxes_client::OutboxesClient;
use crate::proto::v1::{self, ChangeDestinationResponse};

type ListedDestination = (DestinationOptions, v1::Destination);

/// The end of the error of a node that lacks a method.
pub(super) const UNKNOWN_CALL: &str = "does not know this call";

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
        let whole =
            DestinationWithOptions { destination: Some(message.clone()), options: Some(options.clone()) };
        let call = |channel, message| async move { DestinationSetupClient::new(channel).set(message).await };
        if let Some(changed) = if_known(self.call(RetryPolicy::IfNotDone, whole, call).await, &options) {
            return changed;
        }
        if let Some(message) = with_rules(&message, options.rules) {
            let call = |channel, message| async move {
                DestinationsClient::new(channel).set_with_rules(message).await
            };
            return self.call(RetryPolicy::IfNotDone, message, call).await.map_err(explain_absence);
        }
        let call = |channel, message| async move { DestinationsClient::new(channel).set(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await
    }

    /// Checks a request for [`set_destination`](Client::set_destination), and says what it would change.
    #[doc(hidden)]
    pub async fn compare_destination(
        &self,
        message: v1::SetDestinationRequest,
        options: DestinationOptions,
    ) -> Result<v1::CompareDestinationResponse, Error> {
        let whole =
            DestinationWithOptions { destination: Some(message.clone()), options: Some(options.clone()) };
        let call =
            |channel, message| async move { DestinationSetupClient::new(channel).compare(message).await };
        if let Some(compared) = if_known(self.call(RetryPolicy::Always, whole, call).await, &options) {
            return compared;
        }
        if let Some(message) = with_rules(&message, options.rules) {
            let call = |channel, message| async move {
                DestinationsClient::new(channel).compare_with_rules(message).await
            };
            return self.call(RetryPolicy::Always, message, call).await.map_err(explain_absence);
        }
        let call = |channel, message| async move { DestinationsClient::new(channel).compare(message).await };
        self.call(RetryPolicy::Always, message, call).await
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
    pub async fn destinations_with_options(&self) -> Result<Vec<ListedDestination>, Error> {
        let read_page = |after| async move {
            let call =
                |channel, message| async move { DestinationSetupClient::new(channel).list(message).await };
            let message = v1::ListDestinationsRequest { limit: 0, after };
            let DestinationPage { page, options } = self.call(RetryPolicy::Always, message, call).await?;
            let v1::ListDestinationsResponse { destinations, more } = page.unwrap_or_default();
            Ok((Vec::from_iter(options.into_iter().zip(destinations)), more))
        };
        let listed =
            all_pages(read_page, |(_, destination): &ListedDestination| destination.name.clone()).await;
        match if_known(listed, &DestinationOptions::default()) {
            Some(listed) => listed,
            None => self.destinations_with_rules().await,
        }
    }

    /// The same from a node of an earlier release.
    async fn destinations_with_rules(&self) -> Result<Vec<ListedDestination>, Error> {
        let read_page = |after| async move {
            let call = |channel, message| async move {
                DestinationsClient::new(channel).list_with_rules(message).await
            };
            let message = v1::ListDestinationsRequest { limit: 0, after };
            let v1::ListWithRulesResponse { page, mut rules } =
                self.call(RetryPolicy::Always, message, call).await?;
            let v1::ListDestinationsResponse { destinations, more } = page.unwrap_or_default();
            let ruled = destinations.into_iter().map(|it| {
                let rules = rules.remove(&it.name).map(RequestRules::from);
                (DestinationOptions { rules, ..DestinationOptions::default() }, it)
            });
            Ok((Vec::from_iter(ruled), more))
        };
        match all_pages(read_page, |(_, destination): &ListedDestination| destination.name.clone()).await {
            // A node of an earlier release has neither the method nor any rules.
            Err(Error::Invalid(_)) => Ok(self
                .destinations()
                .await?
                .into_iter()
                .map(|it| (DestinationOptions::default(), it))
                .collect()),
            listed => listed,
        }
    }

    /// All destinations, by name.
    #[doc(hidden)]
    pub async fn destinations(&self) -> Result<Vec<v1::Destination>, Error> {
        let read_page = |after| async move {
            let call = |channel, message| async move { DestinationsClient::new(channel).list(message).await };
            let message = v1::ListDestinationsRequest { limit: 0, after };
            let page = self.call(RetryPolicy::Always, message, call).await?;
            Ok((page.destinations, page.more))
        };
        all_pages(read_page, |destination: &v1::Destination| destination.name.clone()).await
    }
}

/// The result of a call with options. `None` if the node lacks the method, and an earlier one will do.
fn if_known<T>(result: Result<T, Error>, options: &DestinationOptions) -> Option<Result<T, Error>> {
    match result {
        Err(Error::Invalid(why)) if why.ends_with(UNKNOWN_CALL) => options.needs_version_11().then(|| {
            Err(Error::FailedPrecondition(format!(
                "`idempotency_keys`, `encoded_slashes`, `mask`, `oauth` and the header `range` need cluster \
                 version 11: {}",
                ClusterVersion::REMEDY
            )))
        }),
        result => Some(result),
    }
}

/// The message for a destination that clusters before version 10 cannot have.
fn with_rules(
    destination: &v1::SetDestinationRequest,
    rules: Option<RequestRules>,
) -> Option<v1::DestinationWithRules> {
    (rules.is_some() || destination.secret.is_empty()).then(|| v1::DestinationWithRules {
        destination: Some(destination.clone()),
        rules: rules.map(Into::into),
    })
}

fn explain_absence(error: Error) -> Error {
    match error {
        Error::Invalid(why) if why.ends_with(UNKNOWN_CALL) => Error::FailedPrecondition(format!(
            "destinations that allow requests or have no secret need cluster version 10: {}",
            ClusterVersion::REMEDY
        )),
        error => error,
    }
}

impl From<RequestRules> for v1::RequestRules {
    fn from(RequestRules { allow, allow_headers, response_bytes, retry, .. }: RequestRules) -> Self {
        Self { allow, allow_headers, response_bytes, retry }
    }
}

impl From<v1::RequestRules> for RequestRules {
    fn from(v1::RequestRules { allow, allow_headers, response_bytes, retry }: v1::RequestRules) -> Self {
        Self { allow, allow_headers, response_bytes, retry, ..Self::default() }
    }
}

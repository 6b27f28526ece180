//! Calls about applications and their environments.

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy};
use crate::access::v1::applications_client::ApplicationsClient;
use crate::access::v1::{BindingChange, ListApplicationsRequest};
use crate::access::{ApplicationChange, ApplicationList, BindingAction, EnvironmentRole};
use crate::error::Error;

impl Client {
    /// The records that the user may see.
    #[doc(hidden)]
    pub async fn applications(&self) -> Result<ApplicationList, Error> {
        let call = |channel, message| async move {
            ApplicationsClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX).list(message).await
        };
        self.call(RetryPolicy::Always, ListApplicationsRequest {}, call).await
    }

    /// Changes the record of an application.
    #[doc(hidden)]
    pub async fn change_application(&self, change: ApplicationChange) -> Result<(), Error> {
        let call = |channel, message| async move { ApplicationsClient::new(channel).change(message).await };
        self.call(RetryPolicy::Always, change, call).await.map(drop)
    }

    /// Changes a binding or reserved functions. Returns the nodes that cannot be reached.
    #[doc(hidden)]
    pub async fn bind(&self, action: BindingAction) -> Result<Vec<String>, Error> {
        let call = |channel, message| async move { ApplicationsClient::new(channel).bind(message).await };
        Ok(self.call(RetryPolicy::Always, BindingChange { action: Some(action) }, call).await?.late_nodes)
    }

    /// Sets the role of callers without a token in an environment. Returns the nodes that cannot be reached.
    #[doc(hidden)]
    pub async fn set_anonymous_in(&self, role: EnvironmentRole) -> Result<Vec<String>, Error> {
        let call =
            |channel, message| async move { ApplicationsClient::new(channel).set_anonymous(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, role, call).await?.late_nodes)
    }
}

//! Asks for the interfaces of typed machines.

use super::{Client, RetryPolicy};
use crate::error::Error;
use crate::proto::v1;
use crate::proto::v1::machines_client::MachinesClient;

impl Client {
    /// The interface of a machine, as WIT with its comments; `None` if the machine has no types. Reflects
    /// every upgrade that was acknowledged before the call. Any right on the machine suffices.
    ///
    /// # Errors
    /// `NotFound`; `Denied`; network errors.
    pub async fn interface(&self, machine: &str) -> Result<Option<String>, Error> {
        self.describe(v1::DescribeMachineRequest { name: machine.into(), ..Default::default() }).await
    }

    /// Like [`interface`](Client::interface), with all options of the request.
    #[doc(hidden)]
    pub async fn describe(&self, message: v1::DescribeMachineRequest) -> Result<Option<String>, Error> {
        let call = |channel, message| async move { MachinesClient::new(channel).describe(message).await };
        let described = self.call(RetryPolicy::Always, message, call).await?;
        Ok(Some(described.wit).filter(|wit| !wit.is_empty()))
    }
}

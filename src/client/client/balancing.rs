//! Calls about the moves of leaders and replicas.

use super::{Client, RetryPolicy};
use crate::error::Error;
use crate::proto::v1::balancing_client::BalancingClient;
use crate::proto::v1::{self, BalanceOptions, BalanceStatus};

impl Client {
    /// The balancer's settings, and the replicas that are moving.
    #[doc(hidden)]
    pub async fn balance(&self) -> Result<BalanceStatus, Error> {
        let call = |channel, message| async move { BalancingClient::new(channel).get(message).await };
        self.call(RetryPolicy::Always, v1::GetBalanceRequest {}, call).await
    }

    /// Changes the settings that `change` has.
    #[doc(hidden)]
    pub async fn configure_balance(&self, change: BalanceOptions) -> Result<BalanceStatus, Error> {
        let call = |channel, message| async move { BalancingClient::new(channel).configure(message).await };
        self.call(RetryPolicy::Idempotent, change, call).await
    }

    /// Lets the balancer move a machine's leader again.
    #[doc(hidden)]
    pub async fn unpin_leader(&self, machine: &str) -> Result<(), Error> {
        let call = |channel, message| async move { BalancingClient::new(channel).unpin(message).await };
        self.call(RetryPolicy::Idempotent, v1::UnpinLeaderRequest { machine: machine.into() }, call)
            .await
            .map(drop)
    }

    /// Sets the zones in which the leader of a machine should be, or without one those of all machines.
    #[doc(hidden)]
    pub async fn prefer_zones(&self, machine: Option<&str>, zones: Vec<String>) -> Result<(), Error> {
        let call =
            |channel, message| async move { BalancingClient::new(channel).prefer_zones(message).await };
        let message = v1::ZonePreference { machine: machine.unwrap_or_default().into(), zones };
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    /// The preferred zones.
    #[doc(hidden)]
    pub async fn zone_preferences(&self) -> Result<v1::ZonePreferences, Error> {
        let call =
            |channel, message| async move { BalancingClient::new(channel).list_preferences(message).await };
        self.call(RetryPolicy::Always, v1::ListPreferencesRequest {}, call).await
    }

    /// Sets the number of a machine's replicas. Returns the names of the nodes that are to have one.
    #[doc(hidden)]
    pub async fn set_replicas(&self, machine: &str, replicas: u32) -> Result<Vec<String>, Error> {
        let call =
            |channel, message| async move { BalancingClient::new(channel).set_replicas(message).await };
        let message = v1::SetReplicasRequest { machine: machine.into(), replicas };
        Ok(self.call(RetryPolicy::Idempotent, message, call).await?.nodes)
    }
}

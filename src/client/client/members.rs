//! Calls about the nodes of a cluster: list, join, promote and remove them.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::{Client, RetryPolicy};
use crate::diagnosis::Diagnosis;
use crate::error::Error;
use crate::messages::{
    ClusterUpgrade, JoinRequest, JoinResponse, JoinTarget, MemberInfo, NodeOverview, ReplicaReport,
};
use crate::proto::v1;
use crate::proto::v1::machines_client::MachinesClient;
use crate::proto::v1::members_client::MembersClient;
use crate::proto::v1::nodes_client::NodesClient;

/// How long a search for nodes that have moved waits for each address.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// The cluster's id, and its nodes by name.
    ///
    /// # Errors
    /// Network errors.
    pub async fn members(&self) -> Result<(u64, Vec<MemberInfo>), Error> {
        let call = |channel, message| async move { MembersClient::new(channel).list(message).await };
        let listed = self.call(RetryPolicy::Always, v1::ListMembersRequest {}, call).await?;
        Ok((listed.cluster, listed.members.into_iter().map(Into::into).collect()))
    }

    /// All nodes of the cluster, by name, each with its own report.
    pub async fn survey(&self) -> Result<Vec<NodeOverview>, Error> {
        let call = |channel, message| async move { NodesClient::new(channel).survey(message).await };
        let surveyed = self.call(RetryPolicy::Always, v1::SurveyRequest {}, call).await?;
        Ok(surveyed.nodes.into_iter().map(Into::into).collect())
    }

    /// Examines all nodes of the cluster, as `statehouse doctor` does.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// for finding in client.diagnose().await?.findings {
    ///     println!("{} on {}: {}", finding.check.verdict(), finding.node, finding.check.problem);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Network errors. If other nodes than the answering one are down, that is a finding, not an error.
    pub async fn diagnose(&self) -> Result<Diagnosis, Error> {
        let nodes = self.survey().await?;
        Ok(Diagnosis::of(nodes, &self.status().await?.outdated_machines))
    }

    /// The position of each replica of a machine in the log.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn replicas(&self, machine: &str) -> Result<Vec<ReplicaReport>, Error> {
        let call = |channel, message| async move { MachinesClient::new(channel).replicas(message).await };
        let message = v1::ReplicasRequest { name: machine.into() };
        let response = self.call(RetryPolicy::Always, message, call).await?;
        Ok(response.replicas.into_iter().map(Into::into).collect())
    }

    /// Removes the node with this name or id from the cluster.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` for the last node.
    pub async fn remove_member(&self, name: &str) -> Result<(), Error> {
        let call = |channel, message| async move { MembersClient::new(channel).remove(message).await };
        let message = v1::RemoveMemberRequest { name: name.into() };
        // Safe to repeat: a node that leaves already just continues.
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    /// Records a new peer address of the node with this name or id.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the node is running at another address.
    pub async fn update_member(&self, name: &str, peer_address: &str) -> Result<(), Error> {
        let call = |channel, message| async move { MembersClient::new(channel).update(message).await };
        let message = v1::UpdateMemberRequest { name: name.into(), peer_address: peer_address.into() };
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    /// Makes the node with this name or id a voter of the catalog.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the catalog has as many voters as it may.
    pub async fn promote_member(&self, name: &str) -> Result<(), Error> {
        let call = |channel, message| async move { MembersClient::new(channel).promote(message).await };
        let message = v1::PromoteMemberRequest { name: name.into() };
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    /// Transfers the leadership of a machine's group, or of the catalog's, to a node.
    ///
    /// # Errors
    /// `NotFound` for the machine or the node; `Invalid` if the node has no vote; `FailedPrecondition` if its
    /// replica is halted or leaving; `Unavailable` if that does not answer or catch up in time.
    pub async fn transfer_leader(&self, machine: Option<&str>, to: &str) -> Result<(), Error> {
        let call =
            |channel, message| async move { MembersClient::new(channel).transfer_leader(message).await };
        let machine = machine.unwrap_or_default().to_owned();
        let message = v1::TransferLeaderRequest { machine, to: to.into() };
        self.call(RetryPolicy::Idempotent, message, call).await.map(drop)
    }

    /// The state of the upgrade of Statehouse.
    #[doc(hidden)]
    pub async fn cluster_upgrade(&self) -> Result<ClusterUpgrade, Error> {
        let call =
            |channel, message| async move { MembersClient::new(channel).describe_upgrade(message).await };
        self.call(RetryPolicy::Always, v1::DescribeUpgradeRequest {}, call).await
    }

    /// The certificate and the key of the cluster's authority, for a node that is about to join.
    #[doc(hidden)]
    pub async fn authority(&self) -> Result<v1::Authority, Error> {
        if self.nodes.nodes.iter().any(|node| node.tls.is_none()) {
            return Err(Error::Invalid(
                "the key of a cluster's authority travels only with TLS: use the token in the file \
                 `admin-token` of a node's data directory, and no address with `http://`"
                    .into(),
            ));
        }

        let call = |channel, message| async move { MembersClient::new(channel).get_authority(message).await };
        self.call(RetryPolicy::Always, v1::GetAuthorityRequest {}, call).await
    }

    /// How far a standby is behind. `None` for any other node.
    #[doc(hidden)]
    pub async fn standby(&self) -> Result<Option<v1::StandbyStatus>, Error> {
        let call =
            |channel, message| async move { MembersClient::new(channel).describe_standby(message).await };
        let status = self.call(RetryPolicy::Always, v1::DescribeStandbyRequest {}, call).await?;
        Ok(status.is_standby.then_some(status))
    }

    /// Makes a standby a cluster of its own.
    #[doc(hidden)]
    pub async fn promote_standby(
        &self,
        request: v1::PromoteStandbyRequest,
    ) -> Result<v1::PromoteStandbyResponse, Error> {
        let call =
            |channel, message| async move { MembersClient::new(channel).promote_standby(message).await };
        self.call(RetryPolicy::Idempotent, request, call).await
    }

    /// Ends the hold on the cluster's version. Returns the state of the upgrade before.
    #[doc(hidden)]
    pub async fn finalize_upgrade(&self) -> Result<ClusterUpgrade, Error> {
        let call =
            |channel, message| async move { MembersClient::new(channel).finalize_upgrade(message).await };
        self.call(RetryPolicy::Idempotent, v1::FinalizeUpgradeRequest {}, call).await
    }
}

/// A client of a node of a cluster can introduce another node to it.
impl JoinTarget for Client {
    fn cluster(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async { Ok(self.members().await?.0) })
    }

    /// Asks every address, because the first that answers may be that of the searching node itself.
    fn reachable_members(&self, cluster: u64) -> BoxFuture<'_, Vec<MemberInfo>> {
        let asked = self.nodes.nodes.iter().map(move |peer| {
            tokio::time::timeout(DISCOVERY_TIMEOUT, async move {
                self.log_in().await?;
                let mut members = MembersClient::new(self.connection(peer));
                members.list(self.request(v1::ListMembersRequest {})).await.map_err(|why| peer.error(&why))
            })
        });
        Box::pin(async move {
            let mut found = Vec::new();
            for listed in join_all(asked).await.into_iter().flatten() {
                match listed.map(tonic::Response::into_inner) {
                    Ok(listed) if listed.cluster == cluster => found.extend(listed.members),
                    Ok(_) | Err(Error::Unavailable(_)) => {}
                    Err(why) => {
                        tracing::warn!(%why, "cannot ask a node of --join for the addresses of the others")
                    }
                }
            }
            found.into_iter().filter(|member| member.reachable).map(Into::into).collect()
        })
    }

    fn introduce(&self, node: JoinRequest) -> BoxFuture<'_, Result<JoinResponse, Error>> {
        let call = |channel, message| async move { MembersClient::new(channel).join(message).await };
        Box::pin(async move {
            let message = v1::JoinRequest::from(node);
            Ok(self.call(RetryPolicy::Always, message, call).await?.into())
        })
    }
}

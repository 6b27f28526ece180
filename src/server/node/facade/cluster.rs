//! The methods of [`Node`] for the members of its cluster.

use futures_util::future::BoxFuture;

use super::Node;
use crate::error::Error;
use crate::messages::{ClusterUpgrade, JoinRequest, JoinResponse, JoinTarget, MemberInfo};
use crate::node::background;
use crate::storage::directory::Directory;
use crate::tls::ClusterAuthority;

/// The cluster and its members.
impl Node {
    /// The cluster's id.
    pub fn cluster(&self) -> u64 {
        self.parts.base.peers.cluster()
    }

    /// The address at which other nodes reach this one, if they do.
    pub fn peer_address(&self) -> Option<String> {
        self.parts.base.peers.peer_address()
    }

    /// The nodes of the cluster, by name.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.parts.base.peers.members()
    }

    /// Starts the removal of a node from the cluster: its replicas move to other nodes first.
    ///
    /// # Errors
    /// `NotFound` names the nodes that there are; `FailedPrecondition` for the last node.
    pub async fn remove_member(&self, name: &str) -> Result<(), Error> {
        self.parts.membership.remove_member(&self.requester, name).await
    }

    /// Records a new peer address of a node that this one cannot reach. This node tries the address at once,
    /// so the call can bring back a majority.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the node answers at another address.
    pub async fn update_member(&self, name: &str, peer_address: String) -> Result<(), Error> {
        self.parts.membership.update_member(&self.requester, name, peer_address).await
    }

    /// Makes a node a voter in the catalog's group.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the group has as many voters as it may.
    pub async fn promote_member(&self, name: &str) -> Result<(), Error> {
        self.parts.membership.promote_member(&self.requester, name).await
    }

    /// Transfers the leadership of a machine's group, or of the catalog's, to a node. The balancer leaves a
    /// machine's leader there.
    ///
    /// # Errors
    /// `NotFound` names the machine or the node; `Invalid` if the node's replica cannot lead; `Unavailable`
    /// if it did not take over in time.
    pub async fn transfer_leader(&self, machine: Option<&str>, to: &str) -> Result<(), Error> {
        self.parts.membership.transfer_leader(&self.requester, machine, to).await
    }

    /// Ends the hold on the cluster's version after an upgrade of Statehouse, as `statehouse cluster
    /// finalize` does. The new features are available afterwards, and no node can go back to its former
    /// release. Does nothing if the cluster has the newest version.
    ///
    /// # Errors
    /// `FailedPrecondition` names the nodes that run an earlier release, or are not connected.
    pub async fn finalize_upgrade(&self) -> Result<(), Error> {
        self.finalize_described().await.map(drop)
    }

    /// The same, but returns the state of the upgrade before.
    pub(crate) async fn finalize_described(&self) -> Result<ClusterUpgrade, Error> {
        self.parts.membership.finalize_upgrade(&self.requester).await
    }

    /// The state of the upgrade of Statehouse.
    pub(crate) fn cluster_upgrade(&self) -> ClusterUpgrade {
        self.parts.base.peers.upgrade()
    }

    /// The nodes of the cluster, by name, with every change that was acknowledged before this call.
    ///
    /// # Errors
    /// `Unavailable` if no leader of the cluster confirmed it in time.
    #[doc(hidden)]
    pub async fn members_confirmed(&self) -> Result<Vec<MemberInfo>, Error> {
        self.parts.membership.members_confirmed().await
    }

    /// Admits a node to the cluster, or updates the addresses of a known one.
    ///
    /// # Errors
    /// `AlreadyExists` names the value that another node has already; `FailedPrecondition` if the node was
    /// removed, or is not the one at its address; `Unavailable` if it cannot be reached there;
    /// `Overloaded` until the first machine of a new cluster exists.
    #[doc(hidden)]
    pub async fn introduce(&self, node: JoinRequest) -> Result<JoinResponse, Error> {
        self.parts.membership.introduce(&self.requester, node).await
    }

    /// Removes the mark by which this node's directory has begun a cluster.
    pub(crate) async fn end_founding(&self) -> Result<(), Error> {
        let directory = self.parts.base.directory.clone();
        if Directory::is_founding(directory.root()) {
            background::blocking("ending the founding", move || directory.end_founding()).await??;
        }
        Ok(())
    }

    /// This node's copy of the cluster's authority.
    pub(crate) fn authority(&self) -> ClusterAuthority {
        ClusterAuthority::of(self.parts.base.directory.root())
    }
}

/// Lets another node of the same process join through this one.
impl JoinTarget for Node {
    fn cluster(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async { Ok(Node::cluster(self)) })
    }

    fn introduce(&self, node: JoinRequest) -> BoxFuture<'_, Result<JoinResponse, Error>> {
        Box::pin(Node::introduce(self, node))
    }

    fn reachable_members(&self, cluster: u64) -> BoxFuture<'_, Vec<MemberInfo>> {
        let mut members = self.members();
        members.retain(|member| member.reachable && Node::cluster(self) == cluster);
        Box::pin(async { members })
    }
}

//! Lists, adds, promotes and removes the nodes of the cluster, and transfers leaderships.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::catalog::{Change, NodeRecord};
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, LogTime, NodeId};
use crate::node::Node;
use crate::node::cluster::version::check_supported;
use crate::node::rpc::{RpcMethod, Transfer};
use crate::node::types::{Contact, JoinRequest, JoinResponse, JoinTarget, MemberInfo};
use crate::raft::Role;

/// Timeout for a transfer of leadership.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(30);

impl Node {
    /// The cluster's id.
    pub fn cluster(&self) -> u64 {
        self.inner.directory.identity().map(|identity| identity.cluster).unwrap_or_default()
    }

    /// The address at which other nodes reach this one, if they do.
    pub fn peer_address(&self) -> Option<String> {
        self.inner.context.net.as_ref().map(|net| net.advertised().to_owned())
    }

    /// Admits a node to the cluster, or updates the addresses of a known one.
    ///
    /// # Errors
    /// `AlreadyExists` names the value that another node has already; `FailedPrecondition` if the node was
    /// removed, or is not the one at its address; `Unavailable` if it cannot be reached there;
    /// `Overloaded` until the first machine of a new cluster exists.
    pub async fn introduce(&self, node: JoinRequest) -> Result<JoinResponse, Error> {
        let Some(net) = &self.inner.context.net else {
            return Err(Error::FailedPrecondition(
                "this node does not listen for other nodes, so none can join it: set `listen.peer`".into(),
            ));
        };
        if *self.inner.creating_first_machine.borrow() {
            // The new node would report that it is ready, in a cluster that lacks its machine.
            return Err(Error::Overloaded("the cluster is creating its first machine: try again".into()));
        }
        let newest = ClusterVersion::reported(node.newest_version);
        let name = format!("node {:?} with release {}", node.name, node.version);
        check_supported(self.inner.catalog.load().version(), newest, &name)
            .map_err(Error::FailedPrecondition)?;
        // A voter that no node can reach would cost a small cluster its majority.
        net.check_reachable(node.node, &node.peer_address).await?;
        let record = record(node);
        let node = record.node();
        self.change_catalog(Change::AddNode(record)).await?;
        self.catch_up().await?;
        let catalog = self.inner.catalog.load();
        let record = catalog
            .nodes
            .get(&node)
            .ok_or_else(|| Error::FailedPrecondition(format!("node {node} was removed while it joined")))?;
        let contacts = catalog.nodes.values().filter(|other| other.node() != node).map(|other| Contact {
            node: other.node(),
            replica: other.replica(),
            peer_address: other.peer_address.clone(),
        });
        Ok(JoinResponse { replica: record.replica(), contacts: contacts.collect() })
    }

    /// The nodes of the cluster, by name.
    pub fn members(&self) -> Vec<MemberInfo> {
        let leader = self.inner.catalog_replica.role().and_then(|role| match role.role {
            Role::Leader => Some(self.id()),
            _ => role.leader,
        });
        let heard = self.inner.context.net.as_ref().map(|net| net.counters().peers).unwrap_or_default();
        let catalog = self.inner.catalog.load();
        // The catalog learns of a new address only once the cluster has a majority.
        let present_address = |node: NodeId| match node == self.id() {
            true => self.peer_address(),
            false => {
                heard.iter().find(|peer| peer.node == node && peer.connected).map(|peer| peer.address.clone())
            }
        };
        let mut members: Vec<MemberInfo> = catalog
            .nodes
            .values()
            .map(|record| MemberInfo {
                node: record.node(),
                name: record.name.clone(),
                peer_address: present_address(record.node()).unwrap_or_else(|| record.peer_address.clone()),
                client_address: record.client_address.clone(),
                etcd_address: record.etcd_address.clone(),
                version: record.version.clone(),
                joined: LogTime(record.joined_ms),
                voter: record.voter,
                leaving: record.leaving,
                leader: leader == Some(record.node()),
                reachable: record.node() == self.id()
                    || heard.iter().any(|peer| peer.node == record.node() && peer.connected && !peer.silent),
            })
            .collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members
    }

    /// The nodes of the cluster, by name, with every change that was acknowledged before this call.
    ///
    /// # Errors
    /// `Unavailable` if no leader of the cluster confirmed it in time.
    pub async fn members_confirmed(&self) -> Result<Vec<MemberInfo>, Error> {
        let _inside = self.enter()?;
        self.confirm_catalog().await?;
        Ok(self.members())
    }

    /// Starts the removal of a node from the cluster: its replicas move to other nodes first.
    ///
    /// # Errors
    /// `NotFound` names the nodes that there are; `FailedPrecondition` for the last node.
    pub async fn remove_member(&self, name: &str) -> Result<(), Error> {
        let node = self.member(name)?.node;
        self.change_catalog(Change::RemoveNode(node)).await.map(drop)
    }

    /// Records a new peer address of a node that this one cannot reach. This node tries the address at once,
    /// so the call can bring back a majority.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the node answers at another address.
    pub async fn update_member(&self, name: &str, peer_address: String) -> Result<(), Error> {
        let record = self.member(name)?;
        let running =
            self.members().into_iter().find(|member| member.node == record.node() && member.reachable);
        if let Some(running) = running.filter(|running| running.peer_address != peer_address) {
            return Err(Error::FailedPrecondition(format!(
                "the node {name:?} is running at {}: restart it with its new --peer or --advertise, and it \
                 announces the address itself",
                running.peer_address
            )));
        }
        if let Some(net) = &self.inner.context.net {
            net.relocate(record.node(), peer_address.clone());
        }
        let moved = NodeRecord { node: record.node, peer_address, ..NodeRecord::default() };
        self.check_version(ClusterVersion::BACKUPS, "updates of addresses").await?;
        self.change_catalog(Change::MoveNode(moved)).await?;
        self.confirm_catalog().await
    }

    /// Makes a node a voter in the catalog's group.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if the group has as many voters as it may.
    pub async fn promote_member(&self, name: &str) -> Result<(), Error> {
        let node = self.member(name)?.node;
        self.change_catalog(Change::PromoteNode(node)).await.map(drop)
    }

    /// Transfers the leadership of a machine's group, or of the catalog's, to a node.
    ///
    /// # Errors
    /// `NotFound` names the machine or the node; `Invalid` if the node's replica cannot lead; `Unavailable`
    /// if it did not take over in time.
    pub async fn transfer_leader(&self, machine: Option<&str>, to: &str) -> Result<(), Error> {
        let target = self.member(to)?;
        let (group, replica) = match machine {
            None => (GroupId::CATALOG, Some(target.replica())),
            Some(name) => {
                let record = self.find(name).await?.record.clone();
                (record.group(), record.replica_on(target.node()))
            }
        };
        let replica = replica.ok_or_else(|| {
            Error::Invalid(format!("the node {to:?} has no replica of {:?}", machine.unwrap_or_default()))
        })?;
        match self.leader_node(group).await? {
            leader if leader == target.node() => Ok(()),
            leader if leader == self.id() => self.transfer_here(group, replica).await,
            leader => {
                let question = RpcMethod::Transfer(Transfer { group: group.0, to: replica.0 });
                self.ask(leader, question, TRANSFER_PATIENCE).await.map(drop)
            }
        }
    }

    /// Finds a node by its name or id.
    pub(in crate::node) fn member(&self, name: &str) -> Result<NodeRecord, Error> {
        let catalog = self.inner.catalog.load();
        let by_id = || catalog.nodes.get(&NodeId(name.parse().ok()?));
        catalog.node_named(name).or_else(by_id).cloned().ok_or_else(|| {
            let mut names: Vec<&str> = catalog.nodes.values().map(|node| node.name.as_str()).collect();
            names.sort_unstable();
            Error::NotFound(format!("no node is called {name:?}; there are {}", names.join(", ")))
        })
    }
}

/// The catalog's record of a node. The catalog fills in the other fields.
pub fn record(introduction: JoinRequest) -> NodeRecord {
    let JoinRequest { node, name, peer_address, client_address, etcd_address, version, .. } = introduction;
    let node = node.0;
    NodeRecord { node, name, peer_address, client_address, etcd_address, version, ..NodeRecord::default() }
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

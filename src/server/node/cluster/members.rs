//! Adds, promotes and removes the nodes of the cluster, and transfers leaderships.

use std::time::Duration;

use super::ClusterMembership;
use super::join::introduction;
use super::version::check_supported;
use crate::catalog::{BalanceChange, Change, LeaderPin, NodeRecord};
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, NodeId, ReplicaId};
use crate::messages::{Contact, JoinRequest, JoinResponse, MemberInfo};
use crate::net::Net;
use crate::node::background;
use crate::node::requester::Requester;
use crate::node::rpc::{RpcMethod, Transfer};

/// Timeout for a transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before a starting node tries again to register in the catalog.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl ClusterMembership {
    /// Admits a node to the cluster, or updates the addresses of a known one.
    pub async fn introduce(&self, requester: &Requester, node: JoinRequest) -> Result<JoinResponse, Error> {
        let Some(net) = &self.context.net else {
            return Err(Error::FailedPrecondition(
                "this node does not listen for other nodes, so none can join it: set `listen.peer`".into(),
            ));
        };
        if *self.lifecycle.creating_first_machine.borrow() {
            // The new node would report that it is ready, in a cluster that lacks its machine.
            return Err(Error::Overloaded("the cluster is creating its first machine: try again".into()));
        }
        let newest = ClusterVersion::reported(node.newest_version);
        let name = format!("node {:?} with release {}", node.name, node.version);
        check_supported(self.catalog.load().version(), newest, &name).map_err(Error::FailedPrecondition)?;
        // A voter that no node can reach would cost a small cluster its majority.
        net.check_reachable(node.node, &node.peer_address).await?;
        let record = record(node);
        let node = record.node();
        self.router.change_catalog(requester, Change::AddNode(record)).await?;
        self.router.catch_up().await?;
        let catalog = self.catalog.load();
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

    /// The nodes of the cluster, by name, with every change that was acknowledged before this call.
    pub async fn members_confirmed(&self) -> Result<Vec<MemberInfo>, Error> {
        let _inside = self.lifecycle.enter()?;
        self.router.confirm_catalog().await?;
        Ok(self.peers.members())
    }

    /// The id of the node that has this name now. An outdated catalog may know a former node of that name.
    async fn confirmed_id(&self, name: &str) -> Result<u64, Error> {
        self.router.confirm_catalog().await?;
        Ok(self.catalog.member(name)?.node)
    }

    /// Starts the removal of a node from the cluster: its replicas move to other nodes first.
    pub async fn remove_member(&self, requester: &Requester, name: &str) -> Result<(), Error> {
        let node = self.confirmed_id(name).await?;
        self.router.change_catalog(requester, Change::RemoveNode(node)).await.map(drop)
    }

    /// Records a new peer address of a node that this one cannot reach.
    pub async fn update_member(
        &self,
        requester: &Requester,
        name: &str,
        peer_address: String,
    ) -> Result<(), Error> {
        let record = self.catalog.member(name)?;
        let running =
            self.peers.members().into_iter().find(|member| member.node == record.node() && member.reachable);
        if let Some(running) = running.filter(|running| running.peer_address != peer_address) {
            return Err(Error::FailedPrecondition(format!(
                "the node {name:?} is running at {}: restart it with its new --peer or --advertise, and it \
                 announces the address itself",
                running.peer_address
            )));
        }
        if let Some(net) = &self.context.net {
            net.relocate(record.node(), peer_address.clone());
        }
        let moved = NodeRecord { node: record.node, peer_address, ..NodeRecord::default() };
        self.router.change_catalog(requester, Change::MoveNode(moved)).await?;
        self.router.confirm_catalog().await
    }

    /// Makes a node a voter in the catalog's group.
    pub async fn promote_member(&self, requester: &Requester, name: &str) -> Result<(), Error> {
        let node = self.confirmed_id(name).await?;
        self.router.change_catalog(requester, Change::PromoteNode(node)).await.map(drop)
    }

    /// Transfers the leadership of a machine's group, or of the catalog's, to a node. The balancer leaves a
    /// machine's leader there.
    pub async fn transfer_leader(
        &self,
        requester: &Requester,
        machine: Option<&str>,
        to: &str,
    ) -> Result<(), Error> {
        let target = self.catalog.member(to)?;
        let (group, replica) = match machine {
            None => (GroupId::CATALOG, Some(target.replica())),
            Some(name) => {
                let record = self.router.find(name).await?.record.clone();
                (record.group(), record.replica_on(target.node()))
            }
        };
        let replica = replica.ok_or_else(|| {
            Error::Invalid(format!("the node {to:?} has no replica of {:?}", machine.unwrap_or_default()))
        })?;
        self.transfer(group, target.node(), replica).await?;
        let catalog = self.catalog.load_full();
        if group != GroupId::CATALOG && catalog.pinned(group) != Some(target.node()) {
            let pin = BalanceChange::Pin(LeaderPin { group: group.0, node: target.node });
            self.router.change_balance(requester, pin).await?;
        }
        Ok(())
    }

    async fn transfer(&self, group: GroupId, node: NodeId, replica: ReplicaId) -> Result<(), Error> {
        match self.router.leader_node(group).await? {
            leader if leader == node => Ok(()),
            leader if leader == self.id => self.router.transfer_here(group, replica).await,
            leader => {
                let question = RpcMethod::Transfer(Transfer { group: group.0, to: replica.0 });
                self.router.ask(leader, question, TRANSFER_TIMEOUT).await.map(drop)
            }
        }
    }

    /// Registers this start in the catalog, with the node's addresses, version and rollback counter.
    pub async fn register(&self) -> Result<(), Error> {
        self.update_own_record().await?;
        let directory = self.directory.clone();
        let note = move || directory.mark_run_known();
        background::blocking("recording in the data directory that the start is registered", note).await??;
        Ok(())
    }

    async fn update_own_record(&self) -> Result<(), Error> {
        let net = self.context.net.as_deref();
        let mut own = record(introduction(&self.config, self.id, net));
        if let Some(age) = net.map(Net::age) {
            (own.age, own.life) = (age.age, age.life);
        }
        let known = self.catalog.load().nodes.get(&self.id).cloned();
        let advertised = |node: &NodeRecord| {
            let clients = (node.client_address.clone(), node.etcd_address.clone());
            (node.peer_address.clone(), clients, node.version.clone(), node.age, node.life)
        };
        if known.is_some_and(|known| advertised(&known) == advertised(&own)) {
            return Ok(());
        }
        loop {
            match self.router.change_catalog(Requester::NONE, Change::AddNode(own.clone())).await {
                // Adding a node twice does no harm, so an unknown outcome is retried too.
                Err(why @ (Error::Unavailable(_) | Error::NotLeader { .. } | Error::Unknown(_)))
                    if !*self.lifecycle.stopping.borrow() =>
                {
                    self.lifecycle.check_alive()?;
                    tracing::info!(%why, "cannot register this start in the catalog; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                advertised => return advertised.map(drop),
            }
        }
    }
}

/// The catalog's record of a node. The catalog fills in the other fields.
fn record(introduction: JoinRequest) -> NodeRecord {
    let JoinRequest { node, name, peer_address, client_address, etcd_address, version, .. } = introduction;
    let node = node.0;
    NodeRecord { node, name, peer_address, client_address, etcd_address, version, ..NodeRecord::default() }
}

//! Lets damaged replicas read the rows of other replicas, each at one index. Has both sides of the exchange.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::Healer;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::machine::batch::AppliedState;
use crate::machine::view::View;
use crate::node::background;
use crate::node::rpc::{RepairAnswer, RepairQuery, RpcMethod, RpcResult};
use crate::storage::state::holes::{self, HoleView, Holes, KeyRange, Page};

/// A pinned state keeps its rows on the disk, so it is dropped this long after its last use.
const PIN_IDLE_MS: u64 = 30_000;

/// A replica that serves waits this long for the index of the damaged one.
const INDEX_WAIT: Duration = Duration::from_secs(1);

const PIN_TIMEOUT: Duration = Duration::from_secs(3);
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The states that this node keeps for the replicas of other nodes.
#[derive(Default)]
pub(super) struct Pins(Mutex<HashMap<(NodeId, GroupId), Pin>>);

struct Pin {
    index: Index,
    view: Arc<dyn View>,
    used_ms: u64,
}

impl Pins {
    pub fn expire(&self, now_ms: u64) {
        self.0.lock().retain(|_, pin| now_ms < pin.used_ms + PIN_IDLE_MS);
    }
}

/// A replica that has pinned its state for this node. It may have holes of its own.
pub(super) struct Donor {
    pub node: NodeId,
    pub state: AppliedState,
    pub is_serving: bool,
    pub is_leader: bool,
    pub file_bytes: u64,
}

/// The other replicas of a group.
#[derive(Default)]
pub(super) struct Donors {
    /// In the order of their indexes.
    pub pinned: Vec<Donor>,
    /// Those that have not answered.
    pub silent: Vec<NodeId>,
}

impl Healer {
    /// Answers a damaged replica of the node `from`.
    pub async fn donate(&self, from: NodeId, query: RepairQuery) -> Result<RpcResult, Error> {
        let (group, index) = (GroupId(query.group), Index(query.index));
        let Some(range) = query.range else { return self.pin(from, group, index).await };
        let view = {
            let mut pins = self.pins.0.lock();
            let pin = pins.get_mut(&(from, group)).filter(|pin| pin.index == index);
            let pin =
                pin.ok_or_else(|| Error::Unavailable("the other replica has dropped that state".into()))?;
            pin.used_ms = self.now_ms();
            pin.view.clone()
        };
        let page = background::blocking("reading rows", move || Page::read(&*view, &range)).await?;
        Ok(RpcResult::Repair(Box::new(RepairAnswer { page: Some(page), ..RepairAnswer::default() })))
    }

    async fn pin(&self, from: NodeId, group: GroupId, least: Index) -> Result<RpcResult, Error> {
        let replica = self.registry.replica_of(group).filter(|replica| !replica.ended());
        let replica =
            replica.ok_or_else(|| Error::Unavailable("the replica is not open on its node".into()))?;
        // The answer has the index that it has reached.
        let _ = tokio::time::timeout(INDEX_WAIT, replica.wait_applied(least)).await;
        // A copy would give one side of a tie a second vote.
        let is_serving = replica.halted().is_none() && self.context.disputes.tie(group).is_none();
        let state = self.context.state.clone();
        let read = move || -> Result<_, Error> {
            let rows = state.snapshot_view(group);
            Ok((holes::applied_state(&*rows)?, HoleView::of(rows)?, state.file_bytes(group)))
        };
        let (applied_state, view, file_bytes) = background::blocking("pinning a state", read).await??;
        if let Some(AppliedState { index, .. }) = applied_state {
            let pin = Pin { index, view: Arc::new(view), used_ms: self.now_ms() };
            self.pins.0.lock().insert((from, group), pin);
        }
        Ok(RpcResult::Repair(Box::new(RepairAnswer {
            applied_state: applied_state.map(|state| state.encode().to_vec()).unwrap_or_default(),
            is_serving,
            is_leader: replica.is_leader(),
            file_bytes,
            page: None,
        })))
    }

    /// The other nodes that have a replica of a group.
    pub(super) fn other_nodes(&self, group: GroupId) -> Vec<NodeId> {
        let mut nodes = match self.catalog.load().machine_of(group) {
            Some(record) => Vec::from_iter(record.replicas.iter().map(|replica| replica.node())),
            // A damaged catalog lists no nodes.
            None => self.context.net.iter().flat_map(|net| net.counters().peers).map(|it| it.node).collect(),
        };
        nodes.retain(|node| *node != self.router.id());
        nodes
    }

    /// Has the other replicas pin their states, if possible at the index `least` or a later one.
    pub(super) async fn find_donors(&self, group: GroupId, least: Index) -> Donors {
        let ask = async |node: NodeId| {
            let query = RepairQuery { group: group.0, index: least.0, range: None };
            self.ask_donor(node, query, PIN_TIMEOUT).await.ok()
        };
        let nodes = self.other_nodes(group);
        let answers = join_all(nodes.iter().map(|node| ask(*node))).await;
        let mut donors = Donors::default();
        for (node, answer) in nodes.into_iter().zip(answers) {
            let Some(RepairAnswer { applied_state, is_serving, is_leader, file_bytes, .. }) = answer else {
                donors.silent.push(node);
                continue;
            };
            if let Ok(state) = AppliedState::decode(&applied_state) {
                donors.pinned.push(Donor { node, state, is_serving, is_leader, file_bytes });
            }
        }
        donors.pinned.sort_by_key(|donor| donor.state.index);
        donors
    }

    /// Reads the first page of a range of a donor's pinned state.
    pub(super) async fn page_of(
        &self,
        donor: &Donor,
        group: GroupId,
        range: &KeyRange,
    ) -> Result<Page, Error> {
        let query = RepairQuery { group: group.0, index: donor.state.index.0, range: Some(range.clone()) };
        self.ask_donor(donor.node, query, PAGE_TIMEOUT).await?.page.ok_or_else(unexpected)
    }

    /// Whether `donors` together can read all rows of the holes.
    pub(super) async fn can_fill(&self, donors: &[&Donor], group: GroupId, mut holes: Holes) -> bool {
        for donor in donors {
            for hole in holes.list.clone() {
                let mut rest = Some(hole.range);
                while let Some(range) = rest {
                    let Ok(page) = self.page_of(donor, group, &range).await else { break };
                    if page.problem.is_none() {
                        holes.remove(&page.range);
                    }
                    rest = range.after(&page.range);
                }
            }
        }
        holes.list.is_empty()
    }

    async fn ask_donor(
        &self,
        node: NodeId,
        query: RepairQuery,
        timeout: Duration,
    ) -> Result<RepairAnswer, Error> {
        match self.router.ask(node, RpcMethod::Repair(Box::new(query)), timeout).await? {
            RpcResult::Repair(answer) => Ok(*answer),
            _ => Err(unexpected()),
        }
    }
}

fn unexpected() -> Error {
    Error::Unavailable("another node sent an unexpected answer".into())
}

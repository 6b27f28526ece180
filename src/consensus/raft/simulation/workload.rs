//! An interface for other workloads on the simulated cluster. A workload sees what nodes commit and apply and
//! when they crash, and proposes operations. The simulation in `crate::node` has one for leases, sessions and
//! watches, and one for payments between machines.

use crate::entry::Entry;
use crate::id::{GroupId, Index, LogTime, NodeId, Term};
use crate::machine::batch::Operation;
use crate::raft::input::ProposalId;
use crate::raft::output::ProposeError;
use crate::raft::simulation::Rng;
use crate::raft::simulation::world::World;

/// A node that a workload may propose operations on.
pub struct Asked {
    pub node: NodeId,
    pub group: GroupId,
    /// The log time of the group, if the node leads it.
    pub leader_clock: Option<LogTime>,
    /// Whether the phase with faults is over.
    pub calm: bool,
    /// Whether clients are active.
    pub busy: bool,
    pub now_ms: u64,
}

/// The outcome of a proposal.
pub enum Fate {
    /// It is applied: the index of its batch, and its offset there.
    Applied(Index, usize),
    /// It is not applied, and never will be.
    Never,
    /// It is unknown whether it is or will be applied.
    Unknown,
}

/// A workload on the simulated cluster.
pub trait Tenant {
    /// An entry is committed: the first node is told to apply it.
    fn committed(&mut self, group: GroupId, entry: &Entry, now_ms: u64);
    /// A node has applied an entry.
    fn applied(&mut self, node: NodeId, group: GroupId, index: Index);
    /// A snapshot has replaced a node's state.
    fn installed(&mut self, node: NodeId, group: GroupId, index: Index);
    /// A node starts with these states.
    fn started(&mut self, node: NodeId, states: &[(GroupId, Index)]);
    /// A node crashes, and loses what it had in memory.
    fn crashed(&mut self, node: NodeId);
    /// A node has become the leader of a group.
    fn leads(&mut self, group: GroupId, term: Term, now_ms: u64);
    /// The operations that it proposes on this node now.
    fn wants(&mut self, asked: &Asked, rng: &mut Rng) -> Vec<WorkloadProposal>;
    /// Reports the outcome of an operation; unknown if its node crashed.
    fn note_result(&mut self, token: Token, fate: Fate);
    /// Whether all its operations have an outcome, and their effects have been seen everywhere.
    fn is_settled(&self) -> bool;
    /// What it did and saw, by name.
    fn counts(&self) -> Vec<(&'static str, u64)>;
}

/// Identifies an operation of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// An operation that a workload proposes. The id of its proposal is put before its trace.
pub struct WorkloadProposal {
    pub token: Token,
    pub operation: Operation,
}

impl World {
    /// A cluster with a workload.
    pub(super) fn with_tenant(seed: u64, tenant: Box<dyn Tenant>) -> World {
        let mut world = World::new(seed, None, false);
        world.tenant = Some(tenant);
        world
    }

    /// Calls the workload, if there is one.
    pub(super) fn notify_tenant(&mut self, notify: impl FnOnce(&mut dyn Tenant)) {
        if let Some(tenant) = &mut self.tenant {
            notify(tenant.as_mut());
        }
    }

    /// Proposes the workload's operations on a node.
    pub(super) fn tenant_asks(&mut self, node: NodeId, group: GroupId, leads: bool) {
        let Some(mut tenant) = self.tenant.take() else { return };
        let now = self.nodes[&node].now(self.now_ms);
        let busy = self.now_ms >= self.idle_until_ms;
        let life = self.life(node);
        let asked = Asked {
            node,
            group,
            leader_clock: leads.then(|| life.multi_raft.log_time(now, group)).flatten(),
            calm: self.calm,
            busy,
            now_ms: self.now_ms,
        };
        for WorkloadProposal { token, mut operation } in tenant.wants(&asked, &mut self.rng) {
            let id = self.propose(node, group, |id| {
                operation.trace.splice(..0, id.0.to_be_bytes());
                operation
            });
            self.tokens.insert(id, token);
        }
        self.tenant = Some(tenant);
    }

    /// Reports the outcome of a proposal, if it was the workload's.
    pub(super) fn report_fate(&mut self, id: ProposalId, fate: Fate) {
        if let Some(token) = self.tokens.remove(&id) {
            self.notify_tenant(|tenant| tenant.note_result(token, fate));
        }
    }
}

/// The outcome of a refused proposal.
pub(super) fn fate_of(error: &ProposeError) -> Fate {
    match error {
        ProposeError::Unknown => Fate::Unknown,
        _ => Fate::Never,
    }
}

/// Runs a cluster with a workload through all phases: faults, recovery and rest. Returns the workload.
pub fn run_with_tenant(seed: u64, tenant: Box<dyn Tenant>) -> Box<dyn Tenant> {
    let mut world = World::with_tenant(seed, tenant);
    world.trouble(3_000);
    world.heal();
    world.rest_and_wake();
    world.tenant.take().expect("it is there between two steps")
}

/// Runs a cluster with a workload through faults and recovery. Other clients are few, so that a workload with
/// many operations gets its turn in slow clusters. Returns the workload.
pub fn run_until_settled(seed: u64, tenant: Box<dyn Tenant>) -> Box<dyn Tenant> {
    let mut world = World::with_tenant(seed, tenant);
    world.command_rarity = 12;
    world.trouble(2_000);
    // The slowest clusters commit nine operations a second, and must work off their queues.
    world.command_rarity = 200;
    world.heal_within(300);
    world.tenant.take().expect("it is there between two steps")
}

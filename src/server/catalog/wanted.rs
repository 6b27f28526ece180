//! The membership that the catalog wants for each Raft group, and the nodes of its replicas.

use super::Catalog;
use super::record::{NodeRecord, ReplicaRecord};
use crate::id::{GroupId, NodeId, ReplicaId};
use crate::raft::plan::{Goal, Wanted};

impl Catalog {
    /// The replicas of a group with their goals; `None` if there is no such group.
    pub(crate) fn wanted(&self, group: GroupId) -> Option<Vec<Wanted>> {
        let wanted =
            |replica, node, goal| Wanted { replica, goal, zone: self.zone_of(node).map(String::from) };
        if group == GroupId::CATALOG {
            return Some(
                self.nodes.values().map(|it| wanted(it.replica(), it.node(), self.goal_of(it))).collect(),
            );
        }
        let goal = |replica: &ReplicaRecord| if replica.leaving { Goal::Removed } else { Goal::Voter };
        Some(
            self.machine_of(group)?
                .replicas
                .iter()
                .map(|it| wanted(it.replica(), it.node(), goal(it)))
                .collect(),
        )
    }

    /// A node that is being removed follows the catalog until it has no machines. It gives up its vote at
    /// once, because another node of its zone may get one in its place.
    fn goal_of(&self, node: &NodeRecord) -> Goal {
        match node.leaving {
            false if node.voter => Goal::Voter,
            true if self.machines.values().all(|it| it.replica_on(node.node()).is_none()) => Goal::Removed,
            _ => Goal::Learner,
        }
    }

    /// The node of a group's replica.
    pub(crate) fn node_of(&self, group: GroupId, replica: ReplicaId) -> Option<NodeId> {
        if group == GroupId::CATALOG {
            return self.nodes.values().find(|it| it.replica() == replica).map(|it| it.node());
        }
        self.machine_of(group)?.replicas.iter().find(|it| it.replica() == replica).map(|it| it.node())
    }
}

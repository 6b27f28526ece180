//! Keeps strangers from filling the rest of a nearly full disk.
//!
//! The leader gives their commands, timers and replies a [frozen](Quota::frozen) quota, so all replicas
//! refuse the same inputs. Strangers can still delete, and the cluster's users are not affected.

use std::collections::BTreeMap;

use super::Router;
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::batch::{Act, Operation};
use crate::machine::outbox::{self, OutboxStep, Step};
use crate::machine::principal::Principal;
use crate::machine::quota::{Owner, Quota};
use crate::node::disk::DiskLevel;

/// The reason that strangers get. It names no node.
pub(super) const SHORT_OF_SPACE: &str = "the cluster is short of disk space, so end users and anonymous \
    callers cannot add data: delete some, or have the operator enlarge the disk";

impl Router {
    /// The operation to propose instead, if strangers have caused it and a replica's disk is nearly full.
    pub(super) fn freeze_strangers(
        &self,
        group: GroupId,
        operation: &Operation,
    ) -> Result<Option<Box<Operation>>, Error> {
        if !self.is_short_of_space(group) {
            return Ok(None);
        }
        let mut frozen = Box::new(operation.clone());
        match &mut frozen.act {
            Some(Act::Command(_)) if Principal::of(&operation.user).is_stranger() => {
                frozen.quota = Some(Box::new(Quota::of(operation).frozen()));
            }
            Some(Act::Outbox(step)) => self.freeze_owners(group, step)?,
            // The receiver would charge the sending machine, so the messages wait.
            Some(Act::Deliver(delivery)) if !delivery.culprits.is_empty() => {
                return Err(Error::LimitReached(SHORT_OF_SPACE.into()));
            }
            _ => return Ok(None),
        }
        Ok(Some(frozen))
    }

    fn is_short_of_space(&self, group: GroupId) -> bool {
        self.context.disks.at_least(DiskLevel::Low, self.id).into_iter().any(|(node, _)| {
            let catalog = self.catalog.load();
            catalog.machine_of(group).is_some_and(|record| record.replica_on(node).is_some())
        })
    }

    fn freeze_owners(&self, group: GroupId, step: &mut OutboxStep) -> Result<(), Fault> {
        let ids = match &step.step {
            Some(Step::Fire(due)) => due.ids.clone(),
            Some(Step::Settle(ended)) => ended.receipts.iter().map(|receipt| receipt.id).collect(),
            _ => return Ok(()),
        };
        let Some(replica) = self.registry.replica_of(group) else { return Ok(()) };
        let state = replica.read_state();
        let mut quotas = BTreeMap::from_iter(step.owners.drain(..).map(|owner| (owner.user, owner.quota)));
        for id in ids {
            let owner = outbox::find(&*state.view, id)?.and_then(|entry| entry.owner);
            if let Some(owner) = owner.filter(|owner| Principal::of(&owner.user).is_stranger()) {
                let quota = quotas.entry(owner.user).or_insert(owner.quota);
                *quota = quota.frozen();
            }
        }
        step.owners.extend(quotas.into_iter().map(|(user, quota)| Owner { user, quota }));
        Ok(())
    }
}

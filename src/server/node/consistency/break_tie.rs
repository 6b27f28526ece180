//! Lets an operator decide a tie that no further replica can decide.
//!
//! The replica that the operator names gives up its vote, and is then reseeded like any other. Its state
//! stays on its disk until the copy has arrived.
//!
//! Promises: a replica whose hash wins the vote is never discarded, and neither is the last one that answers.

use std::sync::Arc;
use std::time::Duration;

use super::ConsistencyChecker;
use super::tally::{Ballot, HashTally};
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::halt_record::HaltRecord;
use crate::node::rpc::{Discard, RpcMethod};

/// How long a discarded replica waits for another one to lead.
const HANDOVER_WAIT: Duration = Duration::from_secs(30);

/// Pause between two checks whether another replica leads.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for a node to discard a replica, which takes votes and a handover.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(60);

impl ConsistencyChecker {
    /// Decides a tie against a machine's replica on a node, and reseeds that replica.
    pub async fn break_tie(&self, name: &str, node: &str) -> Result<Index, Error> {
        let (record, target) = self.replica_called(name, node).await?;
        let discard = Discard { group: record.group, node: target.0 };
        match self.discard_on(target, discard).await {
            Ok(()) => return self.reseed_machine(name, node).await,
            Err(Error::NotLeader { .. }) => {}
            Err(why) => return Err(why),
        }
        for other in record.replicas.iter().map(|replica| replica.node()).filter(|other| *other != target) {
            match self.discard_on(other, discard).await {
                Ok(()) | Err(Error::NotLeader { .. }) => {}
                Err(why) => return Err(why),
            }
        }
        Err(Error::Unavailable(format!(
            "the node {node:?} cannot be reached, so its replica was not reseeded. The running replicas no \
             longer count its vote: remove the node, or repeat this command when it is back"
        )))
    }

    async fn discard_on(&self, node: NodeId, discard: Discard) -> Result<(), Error> {
        if node == self.id {
            return self.discard_here(discard).await;
        }
        self.router.ask(node, RpcMethod::Discard(discard), DISCARD_TIMEOUT).await.map(drop)
    }

    /// Takes the vote from a replica: from this node's, or from an opponent that is away.
    pub async fn discard_here(&self, discard: Discard) -> Result<(), Error> {
        let (group, node) = (GroupId(discard.group), NodeId(discard.node));
        if node != self.id && self.context.disputes.dismiss(group, node) {
            self.save_ties().await;
        }
        // This may end the tie, or a halt.
        self.review(group).await;
        if node != self.id {
            return Ok(());
        }
        let missing = || Error::Unavailable("the replica is not open on its node: try again".into());
        let replica = self.registry.replica_of(group).ok_or_else(missing)?;
        if self.is_party_to_tie(&replica).await? {
            self.discard(replica.clone()).await?;
        }
        let handed_over = async {
            while replica.halted().is_some() && replica.is_leader() {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        };
        // The reseeding reports a replica that still leads.
        let _ = tokio::time::timeout(HANDOVER_WAIT, handed_over).await;
        Ok(())
    }

    /// Whether a replica has a vote, and an opponent that answers.
    ///
    /// # Errors
    /// Its hash wins.
    async fn is_party_to_tie(&self, replica: &Arc<Replica>) -> Result<bool, Error> {
        let contradicted = self.contradicted_at(replica.clone()).await?;
        if contradicted.is_none() && replica.halted().is_some() && !replica.awaits_retry() {
            return Ok(false);
        }
        let ballots = self.collect_ballots(self.own_subject(replica)).await?;
        match HashTally::of(&ballots, contradicted.unwrap_or_default()) {
            HashTally::Tied => Ok(true),
            HashTally::Outvoted(_) => Ok(false),
            // The opponent of a halted replica may have forgotten the index of the halt.
            HashTally::Unopposed => {
                Ok(contradicted.is_some()
                    && ballots.iter().any(|(_, ballot)| *ballot == Ballot::Incomparable))
            }
            HashTally::Confirmed(shared) => Err(Error::FailedPrecondition(format!(
                "the replica on the node {} is in no tie: the majority has its hash at index {}, so it was \
                 not discarded. `statehouse doctor` names the replicas that need to be reseeded",
                self.context.name, shared.index
            ))),
        }
    }

    async fn discard(&self, replica: Arc<Replica>) -> Result<(), Error> {
        let (group, context) = (replica.group, self.context.clone());
        tracing::warn!(%group, "an operator has decided a tie against this replica");
        let halt = move || replica.applier().halt(&replica, &HaltRecord::discarded(), &context);
        background::blocking("halting a machine", halt).await??;
        self.end_tie(group).await;
        Ok(())
    }
}

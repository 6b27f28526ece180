//! Finds out where a halted replica diverged from its leader, and stores the result.
//!
//! This happens right after the halt: the replica applies nothing more, so it keeps what it remembers, and
//! the leader still remembers as much. The first batch that differs is found by the hashes of all batches
//! that both remember; its effects on the two sides are compared by digests. The result is stored beside the
//! record of the halt, so that it is there later and after restarts too. A follower in a tie is compared in
//! the same way, but keeps the result only in memory.

use std::sync::Arc;
use std::time::Duration;

use super::ConsistencyChecker;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index, NodeId};
use crate::machine::batch::Batch;
use crate::messages::divergence::{Effects, Explanation};
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::consistency_check::{self, BatchEffects};
use crate::node::replica::halt_record::HaltRecord;
use crate::node::rpc::{Compare, Compared, RpcMethod, RpcResult};

/// Timeout for the leader's comparison.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Attempts to find a leader right after the halt. Other replicas remember their effects until newer ones
/// take up the memory.
const TRIES: u32 = 30;
/// Pause between two attempts to find a leader after a halt.
const TRY_INTERVAL: Duration = Duration::from_millis(500);

impl ConsistencyChecker {
    /// Explains why the replica of a machine on a node has halted, and where it diverged from its leader.
    pub async fn explain_machine(&self, name: &str, node: &str) -> Result<Explanation, Error> {
        let (record, target) = self.replica_called(name, node).await?;
        if target == self.id {
            return self.explain_here(record.group()).await;
        }
        let timeout = COMPARE_TIMEOUT + Duration::from_millis(self.config.leader_wait_ms);
        match self.ask_replica(node, target, RpcMethod::Explain(record.group), timeout).await? {
            RpcResult::Explained(explanation) => Ok(explanation),
            _ => Err(Error::Unknown("the node sent an unexpected answer".into())),
        }
    }

    /// Explains the halt of this node's replica of a group.
    pub async fn explain_here(&self, group: GroupId) -> Result<Explanation, Error> {
        let missing = || Error::Unavailable("the replica is not open on its node: try again".into());
        let machine = self.registry.by_group(group).ok_or_else(missing)?;
        let replica = machine.replica().ok_or_else(missing)?.clone();
        if replica.halted().is_none() && self.context.disputes.tie(group).is_none() {
            Box::pin(self.review(group)).await;
        }
        let (halted, note) = self.halt_of(replica.clone()).await?;
        let Some(why) = halted else {
            if self.context.disputes.tie(group).is_some() {
                return self.explain_tie(&replica).await;
            }
            return Err(Error::FailedPrecondition(format!(
                "the replica of {0:?} on the node {1} is not halted: there is nothing to explain. \
                 `statehouse machine verify {0}` compares it with the others now",
                machine.record.name, self.context.name
            )));
        };
        match note {
            Some(HaltRecord { explanation: Some(explanation), .. }) => Ok(explanation),
            Some(HaltRecord { why, contradicted: Some(at), .. }) => {
                // Stored, so that later calls return the same.
                let found = self.compare_with_leader(&replica, &why, Index(at)).await?;
                self.keep_explanation(replica, found.clone()).await?;
                Ok(found)
            }
            _ => Ok(Explanation::unknown(
                &why,
                "it did not halt because of a difference from the leader, so it was not compared",
            )),
        }
    }

    /// Finds out where a follower in a tie diverged from its leader, and keeps the result.
    async fn explain_tie(&self, replica: &Arc<Replica>) -> Result<Explanation, Error> {
        let disputes = &self.context.disputes;
        if let Some(explanation) = disputes.explanation(replica.group) {
            return Ok(explanation);
        }
        let leader = self.router.leader_node(replica.group).await?;
        if !disputes.tie(replica.group).is_some_and(|tie| tie.dissenters.contains_key(&leader.0)) {
            return Err(Error::FailedPrecondition(format!(
                "the replica on the node {} is on the leader's side of the tie: name a node on the other \
                 side",
                self.context.name
            )));
        }
        let why = "not yet: the replica differs from its leader, and the vote is tied";
        let found = self.compare_with_leader(replica, why, replica.read_state().applied.index).await?;
        disputes.keep_explanation(replica.group, found.clone());
        Ok(found)
    }

    /// Finds out why a replica that has just halted, or entered a tie, diverged, and stores the result.
    pub async fn explain_halt(self: Arc<Self>, group: GroupId) {
        let machine = self.registry.by_group(group);
        let Some(replica) = machine.as_ref().and_then(|machine| machine.replica()).cloned() else { return };
        if replica.halted().is_none() && self.context.disputes.tie(group).is_some() {
            if let Err(why) = self.explain_tie(&replica).await {
                tracing::debug!(%group, %why, "a tie was not explained");
            }
            return;
        }
        for _ in 0..TRIES {
            let note = match self.halt_of(replica.clone()).await {
                Ok((_, Some(note))) => note,
                // It was reseeded meanwhile.
                Ok((_, None)) => return,
                Err(why) => {
                    return tracing::warn!(%group, %why, "cannot find out where the machine diverged");
                }
            };
            let Some(at) = note.contradicted.filter(|_| note.explanation.is_none()) else { return };
            match self.compare_with_leader(&replica, &note.why, Index(at)).await {
                Ok(explanation) => {
                    tracing::warn!(%group, differed = ?explanation.differed_index(), "the machine diverged \
                        from its leader: see `statehouse machine explain`");
                    if let Err(fault) = self.keep_explanation(replica, explanation).await {
                        self.context.fail(fault);
                    }
                    return;
                }
                Err(why) => tracing::debug!(%group, %why, "cannot compare with the leader; retrying later"),
            }
            tokio::time::sleep(TRY_INTERVAL).await;
        }
        tracing::warn!(%group, "no leader was found to compare the halted machine with");
    }

    /// The reason why a replica is halted and the stored record of that halt, at one moment.
    pub(super) async fn halt_of(
        &self,
        replica: Arc<Replica>,
    ) -> Result<(Option<String>, Option<HaltRecord>), Error> {
        let context = self.context.clone();
        let read = move || {
            // Locked, because installing a snapshot deletes the record before it ends the halt.
            let _applier = replica.applier();
            let note = context.state.halted_note(replica.group)?;
            Ok((replica.halted(), note.map(|bytes| HaltRecord::read(&bytes))))
        };
        background::blocking("reading a halt record", read).await?
    }

    /// Stores the explanation in the record of the same halt, unless a snapshot has replaced the state
    /// meanwhile.
    async fn keep_explanation(&self, replica: Arc<Replica>, explanation: Explanation) -> Result<(), Fault> {
        let context = self.context.clone();
        let keep = move || {
            // Locked, so that no snapshot is installed meanwhile.
            let _applier = replica.applier();
            match context.state.halted_note(replica.group)? {
                None => Ok(()),
                Some(bytes) if HaltRecord::read(&bytes).contradicted.is_none() => Ok(()),
                Some(bytes) => {
                    let note = HaltRecord { explanation: Some(explanation), ..HaltRecord::read(&bytes) };
                    context.state.note_halted(replica.group, &note.encode())
                }
            }
        };
        background::blocking("keeping an explanation", keep).await?
    }

    /// Compares what this replica remembers with what its leader does. `at` is an index at which they differ.
    async fn compare_with_leader(
        &self,
        replica: &Arc<Replica>,
        why: &str,
        at: Index,
    ) -> Result<Explanation, Error> {
        let group = replica.group;
        let leader = self.router.leader_node(group).await?;
        if leader == self.id {
            return Err(Error::Unavailable(
                "the replica still leads, until another one takes over: try again".into(),
            ));
        }
        let ours = examine(replica.clone(), |replica| {
            Compare::new(replica.group, replica.applier().effect_history().passed())
        })
        .await?;
        let compared = match self.router.ask(leader, RpcMethod::Compare(ours), COMPARE_TIMEOUT).await {
            Ok(RpcResult::Compared(compared)) => compared,
            Ok(_) => return Err(Error::Unknown("the leader sent an unexpected answer".into())),
            Err(Error::NotLeader { .. }) => {
                return Err(Error::Unavailable("the leader cannot be asked now: try again".into()));
            }
            Err(why) => return Err(why),
        };
        let why = why.to_owned();
        examine(replica.clone(), move |replica| explain(&replica, &why, at, leader, compared)).await
    }

    /// Answers another replica of a group that this node leads: where the two diverged, and what this one did
    /// there.
    pub async fn compare_here(&self, question: Compare) -> Result<Compared, Error> {
        let missing = || Error::NotLeader { leader: None };
        let machine = self.registry.by_group(GroupId(question.group)).ok_or_else(missing)?;
        let replica = machine.serving()?.replica.clone();
        examine(replica, move |replica| {
            let applier = replica.applier();
            let ours = applier.effect_history();
            let (agreed, differed) = consistency_check::parting(question.passed(), ours.passed());
            let effects = differed.and_then(|at| ours.did(at)).map(|did| Effects::of(&did.applied()));
            Compared::new(agreed, differed, effects)
        })
        .await
    }
}

/// Builds the explanation from the leader's answer.
fn explain(replica: &Replica, why: &str, at: Index, leader: NodeId, compared: Compared) -> Explanation {
    let (agreed, differed) = compared.parting();
    let mut explanation = Explanation::of(why, leader, agreed, Some(differed.unwrap_or(at)));
    let applier = replica.applier();
    let here = differed.and_then(|at| applier.effect_history().did(at));
    if let Some(BatchEffects { batch, .. }) = here
        && let Ok(batch) = Batch::read(batch.clone())
    {
        explanation.set_operations(&batch);
    }
    match (here, compared.effects) {
        (Some(did), Some(theirs)) => explanation.compare(&Effects::of(&did.applied()), &theirs),
        (None, _) => explanation.unknown = forgotten("this replica", differed),
        (_, None) => explanation.unknown = forgotten("the leader", differed),
    }
    explanation
}

fn forgotten(subject: &str, differed: Option<Index>) -> String {
    match differed {
        Some(index) => format!(
            "what {subject} did at index {index} is no longer known: its node was restarted since, much \
             was written, or the machine was idle among thousands"
        ),
        None => {
            "none of the batches whose hashes both remember differs: they diverged before that, or one of \
             the nodes was restarted since"
                .into()
        }
    }
}

/// Runs `work` on a replica on another thread, because it waits for the running batch.
async fn examine<T: Send + 'static>(
    replica: Arc<Replica>,
    work: impl FnOnce(Arc<Replica>) -> T + Send + 'static,
) -> Result<T, Error> {
    Ok(background::blocking("comparing replicas", move || work(replica)).await?)
}

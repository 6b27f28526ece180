//! Puts this node's replicas to the vote, and acts on the results.
//!
//! Each replica judges only itself. If it is outvoted, it halts. If it has halted over a difference and its
//! hash wins, it runs again. In a tie it applies its log but answers no client, and the node keeps the
//! evidence: see `replica::disputes`.
//!
//! Promises: no step here discards a state, and a leader's hash neither enters the log nor travels in a
//! snapshot while the vote on it is tied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::ConsistencyChecker;
use super::tally::{Ballot, HashTally};
use super::vote::{Ballots, VoteSubject};
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId};
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::consistency_check::{HashAt, HashMismatch};
use crate::node::replica::disputes::Tie;
use crate::node::replica::halt_record::{DIVERGED, HaltRecord};
use crate::node::replica::machine::Machine;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::sweep::{Sweep, Sweeper};
use crate::node::rpc::RpcMethod;
use crate::time::Clock;

/// Pause between two votes on the replicas that have applied something.
const ROUND_INTERVAL: Duration = Duration::from_secs(20);

/// Pause between two votes on a replica that is in a tie, or has halted over a difference.
const DISPUTE_INTERVAL: Duration = Duration::from_secs(2);

/// A vote is repeated for this long while a replica that lags could break its tie, with this pause.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// The votes of a round that run at the same time.
const AT_A_TIME: usize = 32;

impl ConsistencyChecker {
    /// Votes on each replica soon after it has applied something, and once after the start. Runs until it is
    /// dropped.
    pub async fn keep_comparing(self: Arc<Self>) {
        let (sweep, mut is_first) = (Sweep::new(Sweeper::Hashes), true);
        let mut due = BTreeSet::new();
        loop {
            tokio::time::sleep(ROUND_INTERVAL).await;
            let mut machines = sweep.active(&self.registry, &self.context);
            if std::mem::take(&mut is_first) {
                machines.extend(self.registry.all().iter().cloned());
            }
            let is_shared = |machine: &&Arc<Machine>| machine.record.replicas.len() > 1;
            due.extend(machines.iter().filter(is_shared).map(|machine| machine.record.group()));
            drop(machines);
            let reviews = stream::iter(due).map(|group| {
                let checker = self.clone();
                async move { (!checker.review(group).await).then_some(group) }
            });
            due = reviews.buffer_unordered(AT_A_TIME).filter_map(std::future::ready).collect().await;
        }
    }

    /// Repeats the votes that more evidence may change. Runs until it is dropped.
    pub async fn keep_reviewing_disputes(self: Arc<Self>) {
        loop {
            tokio::time::sleep(DISPUTE_INTERVAL).await;
            let reviews = stream::iter(self.context.disputes.groups()).map(|group| {
                let checker = self.clone();
                async move { checker.review(group).await }
            });
            reviews.buffer_unordered(AT_A_TIME).count().await;
        }
    }

    /// Votes on this node's replica of a group. Returns false if the next round must do so again.
    pub(super) async fn review(&self, group: GroupId) -> bool {
        let Some(replica) = self.registry.replica_of(group) else {
            let catalog = self.catalog.load_full();
            let is_placed_here = catalog.machine_of(group).is_some_and(|it| it.replica_on(self.id).is_some());
            if !is_placed_here {
                self.context.disputes.end_suspicion(group);
                self.end_tie(group).await;
            }
            return !is_placed_here;
        };
        let reviewed = if replica.halted().is_some() {
            self.review_halted(replica).await.map(|()| true)
        } else {
            self.context.disputes.end_suspicion(group);
            let subject = self.own_subject(&replica);
            self.judge(replica, subject).await.map(|(tally, ballots)| match tally {
                HashTally::Confirmed(shared) => shared.index >= subject.hash.index,
                _ => ballots.is_empty(),
            })
        };
        reviewed
            .inspect_err(|why| tracing::debug!(%group, %why, "a vote has confirmed no hash"))
            .unwrap_or(false)
    }

    /// Proposes a regular hash check of a group that this node leads, if the voters confirm the hash.
    pub async fn check_hash(self: Arc<Self>, group: GroupId, own: HashAt) {
        let Ok(replica) = self.registry.serving(group) else { return };
        let checked = match self.judge(replica, VoteSubject { group, node: self.id, hash: own }).await {
            Ok((HashTally::Confirmed(shared), _)) => shared,
            Ok((_, ballots)) if ballots.is_empty() => own,
            Ok((tally, _)) => return tracing::debug!(%group, ?tally, "a hash check was not proposed"),
            Err(why) => return tracing::debug!(%group, %why, "a hash check was not proposed"),
        };
        let operation = checked.beacon();
        self.context.raft_loop.send(RaftRequest::of_host(group, operation));
    }

    /// Checks that the present state of this node's replica may count for others, and returns its hash.
    ///
    /// # Errors
    /// The vote is tied, or another hash wins it. In the latter case, this replica is halted.
    pub async fn confirm_own_state(&self, group: GroupId) -> Result<HashAt, Error> {
        let replica = self.registry.serving(group)?;
        let (subject, clock) = (self.own_subject(&replica), Clock::start());
        loop {
            let (tally, ballots) = self.judge(replica.clone(), subject).await?;
            if tally != HashTally::Tied {
                return Ok(subject.hash);
            }
            let lags = |(_, ballot): &(NodeId, Ballot)| {
                ballot.support(Index(0)).is_some_and(|shared| shared.index < subject.hash.index)
            };
            if !ballots.iter().any(lags) || Duration::from_nanos(clock.elapsed_ns()) >= CATCH_UP_WAIT {
                return Err(self.tie_error(group, &tie_of(subject, &ballots)));
            }
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
    }

    /// Votes on a replica that runs, and records a tie.
    ///
    /// # Errors
    /// Another hash wins. The replica is halted then.
    async fn judge(
        &self,
        replica: Arc<Replica>,
        subject: VoteSubject,
    ) -> Result<(HashTally, Ballots), Error> {
        let group = subject.group;
        let mut ballots = self.collect_ballots(subject).await?;
        self.recall_dissent(group, &mut ballots);
        let is_behind =
            |(_, ballot): &(NodeId, Ballot)| ballot.dissent().is_none_or(|at| subject.hash.index < at);
        let tally = HashTally::of(&ballots, Index(0));
        if let HashTally::Confirmed(shared) = tally {
            replica.standing.confirm(shared.index);
        }
        match tally {
            // A follower that has not reached the difference is on neither side.
            HashTally::Tied if !replica.is_leader() && ballots.iter().all(is_behind) => {}
            HashTally::Tied => self.note_tie(subject, &ballots).await,
            HashTally::Confirmed(_) | HashTally::Unopposed => self.end_tie(group).await,
            HashTally::Outvoted(theirs) => {
                let error = self.halt_outvoted(replica, theirs).await?;
                self.end_tie(group).await;
                return Err(error);
            }
        }
        Ok((tally, ballots))
    }

    /// Adds the differences of a known tie: a replica does not lose its vote by going away, or by a bad
    /// block.
    pub(super) fn recall_dissent(&self, group: GroupId, ballots: &mut Ballots) {
        let known = self.context.disputes.tie(group).map(|tie| tie.dissenters).unwrap_or_default();
        for (node, ballot) in ballots {
            if let Some(index) = known.get(&node.0).map(|index| Index(*index))
                && matches!(
                    ballot,
                    Ballot::Silent | Ballot::Damaged | Ballot::Incomparable | Ballot::Agrees(_)
                )
                && ballot.support(index).is_none()
            {
                *ballot = Ballot::Contests(index);
            }
        }
    }

    /// Lets a replica that has halted over a difference run again if its hash wins, or if an operator has
    /// discarded its opponent.
    async fn review_halted(&self, replica: Arc<Replica>) -> Result<(), Error> {
        let group = replica.group;
        let Some(contradicted) = self.contradicted_at(replica.clone()).await? else {
            self.context.disputes.end_suspicion(group);
            // It may run again in a moment, with the same state.
            if !replica.awaits_retry() {
                self.end_tie(group).await;
            }
            return Ok(());
        };
        self.context.disputes.suspect(group);
        let subject = self.own_subject(&replica);
        let ballots = self.collect_ballots(subject).await?;
        let has = |wanted| ballots.iter().any(|(_, ballot)| *ballot == wanted);
        match HashTally::of(&ballots, contradicted) {
            HashTally::Confirmed(_) => self.overrule_halt(replica.clone(), subject).await?,
            HashTally::Unopposed if has(Ballot::Discarded) && !has(Ballot::Incomparable) => {
                self.overrule_halt(replica.clone(), subject).await?;
            }
            HashTally::Outvoted(_) => self.end_tie(group).await,
            // The others have gone on, so only a vote on the leader shows whether its state may be copied.
            own_tally => {
                let leader = replica.role().and_then(|role| role.leader).filter(|node| *node != self.id);
                match self.vote_on_leader(group, leader).await? {
                    Some((leader, ballots, HashTally::Tied)) => self.note_tie(leader, &ballots).await,
                    None if own_tally == HashTally::Tied => self.note_tie(subject, &ballots).await,
                    _ => self.end_tie(group).await,
                }
            }
        }
        Ok(())
    }

    /// Votes on the replica of another node that leads. `None` if there is none, or if it does not serve.
    pub(super) async fn vote_on_leader(
        &self,
        group: GroupId,
        leader: Option<NodeId>,
    ) -> Result<Option<(VoteSubject, Ballots, HashTally)>, Error> {
        let Some(leader) = leader else { return Ok(None) };
        let Some(subject) = self.subject_on(leader, group).await else { return Ok(None) };
        let ballots = self.collect_ballots(subject).await?;
        let tally = HashTally::of(&ballots, Index(0));
        Ok(Some((subject, ballots, tally)))
    }

    /// The index at which a replica's hash was contradicted, if it is halted for that reason.
    pub(super) async fn contradicted_at(&self, replica: Arc<Replica>) -> Result<Option<Index>, Error> {
        let (halted, record) = self.halt_of(replica).await?;
        let has_diverged = halted.is_some_and(|why| why.contains(DIVERGED));
        Ok(record.and_then(|record| record.contradicted).filter(|_| has_diverged).map(Index))
    }

    /// Ends the halt of a replica, unless its state or the reason has changed since the vote on `subject`.
    async fn overrule_halt(&self, replica: Arc<Replica>, subject: VoteSubject) -> Result<(), Error> {
        let (group, context) = (replica.group, self.context.clone());
        let overrule = move || {
            let mut applier = replica.applier();
            if HashAt::of(&replica.read_state().applied) != subject.hash
                || !replica.halted().is_some_and(|why| why.contains(DIVERGED))
                || context.incoming.lock().contains(&group)
            {
                return Ok(());
            }
            tracing::warn!(%group, "the hash of a halted replica has won the vote: the replica runs again");
            applier.overrule_halt(&replica, &context).map(|()| context.resume(&replica))
        };
        if let Err(fault) = background::blocking("ending a halt", overrule).await? {
            self.context.fail(fault);
        }
        self.end_tie(group).await;
        Ok(())
    }

    /// Halts this replica, which then passes on a leadership. Returns the error for the caller.
    async fn halt_outvoted(&self, replica: Arc<Replica>, theirs: HashAt) -> Result<Error, Error> {
        let (group, context) = (replica.group, self.context.clone());
        let why = format!(
            "the replica is {DIVERGED} with its majority: it had another hash than their {} at index {}, so \
             some of its answers may have been wrong. Check this computer's memory",
            theirs.hash, theirs.index
        );
        let error = Error::Unavailable(format!("the replica on the node {} has halted: {why}", context.name));
        let halt = move || {
            let mut applier = replica.applier();
            // Another vote may have ended first.
            if replica.halted().is_some() {
                return Ok(());
            }
            tracing::error!(%group, why, "the machine halts on this node until it is reseeded");
            applier.halt(&replica, &HaltRecord::differs(&HashMismatch { at: theirs.index, why }), &context)
        };
        if let Err(fault) = background::blocking("halting a machine", halt).await? {
            self.context.fail(fault);
        }
        self.context.background_tasks.submit(BackgroundTask::Explain(group));
        Ok(error)
    }

    pub(super) async fn note_tie(&self, subject: VoteSubject, ballots: &Ballots) {
        let (group, tie) = (subject.group, tie_of(subject, ballots));
        let is_new = self.context.disputes.tie(group).is_none();
        let has_changed = self.context.disputes.note_tie(group, tie.clone());
        self.inform_replica(group);
        if has_changed {
            self.save_ties().await;
        }
        if is_new {
            tracing::error!(%group, why = %self.tie_error(group, &tie), "the vote on a hash is tied");
            // A node that is asked for an explanation votes first. So both sides keep their logs from now on,
            // and compare their effects while they remember them.
            let others = tie.parties.iter().map(|node| NodeId(*node)).filter(|node| *node != self.id);
            let ask = |node| self.router.ask(node, RpcMethod::Explain(group.0), DISPUTE_INTERVAL);
            join_all(others.map(ask)).await;
            self.context.background_tasks.submit(BackgroundTask::Explain(group));
        }
    }

    pub(super) async fn end_tie(&self, group: GroupId) {
        if self.context.disputes.end_tie(group) {
            tracing::info!(%group, "the vote on a hash is no longer tied");
            self.inform_replica(group);
            self.save_ties().await;
        }
    }

    fn inform_replica(&self, group: GroupId) {
        if let Some(replica) = self.registry.replica_of(group) {
            self.context.disputes.inform(&replica);
        }
    }

    /// Stores the ties.
    pub(super) async fn save_ties(&self) {
        let (context, directory) = (self.context.clone(), self.directory.clone());
        let save = move || context.disputes.save(&directory);
        if let Err(why) = background::blocking("storing a tie", save).await.flatten() {
            tracing::error!(%why, "cannot store the ties: a restart forgets them until the next vote");
        }
    }

    pub(super) fn tie_error(&self, group: GroupId, tie: &Tie) -> Error {
        let catalog = self.catalog.load();
        let machine = catalog.machine_of(group).map(|record| record.name.as_str());
        Error::FailedPrecondition(tie.describe(machine, |node| self.catalog.node_name(node)))
    }
}

/// The parties of a tied vote, and the voters that may still break the tie.
pub(super) fn tie_of(subject: VoteSubject, ballots: &Ballots) -> Tie {
    let dissent = |(node, ballot): &(NodeId, Ballot)| Some((node.0, ballot.dissent()?.0));
    let dissenters = BTreeMap::from_iter(ballots.iter().filter_map(dissent));
    let decisive = Index(dissenters.values().copied().max().unwrap_or(0));
    let mut tie = Tie { parties: BTreeSet::from([subject.node.0]), dissenters, awaited: BTreeSet::new() };
    for (node, ballot) in ballots {
        if ballot.dissent().is_some() || ballot.support(decisive).is_some() {
            tie.parties.insert(node.0);
        } else if !matches!(ballot, Ballot::Damaged | Ballot::Discarded) {
            tie.awaited.insert(node.0);
        }
    }
    tie
}

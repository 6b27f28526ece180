//! Confirms that a majority shares a hash of this node's replica, before a copy with that hash leaves the
//! cluster.
//!
//! A replica may serve while nobody contradicts it. A copy outlasts the next vote, so it needs support.

use std::time::Duration;

use super::ConsistencyChecker;
use super::tally::{Ballot, HashTally};
use super::vote::VoteSubject;
use crate::error::Error;
use crate::id::GroupId;
use crate::node::replica::consistency_check::HashAt;

/// Pause between two votes while too few voters have applied the index.
const VOTE_INTERVAL: Duration = Duration::from_millis(50);

impl ConsistencyChecker {
    /// Waits until most of the voters that still have a state confirm a hash of this node's replica.
    ///
    /// # Errors
    /// `Unavailable` if another hash wins, which halts the replica. `FailedPrecondition` if no hash has a
    /// majority within the `timeout`.
    pub async fn confirm_majority(
        &self,
        group: GroupId,
        hash: HashAt,
        timeout: Duration,
    ) -> Result<(), Error> {
        let subject = VoteSubject { group, node: self.id, hash };
        let index = hash.index;
        let name = &self.context.name;
        let decided = tokio::time::timeout(timeout, Box::pin(self.vote_until_decided(subject))).await;
        let tally = decided.map_err(|_| {
            Error::FailedPrecondition(format!(
                "no majority has confirmed the hash of the replica on {name} at index {index} within \
                 {timeout:?}: see `statehouse doctor`"
            ))
        })??;
        if matches!(tally, HashTally::Confirmed(_)) {
            return Ok(());
        }

        // The review halts the replica, or records the tie.
        Box::pin(self.review(group)).await;
        Err(match self.context.disputes.tie(group) {
            Some(tie) => self.tie_error(group, &tie),
            None => Error::Unavailable(format!(
                "the replica on {name} differs from others at index {index}: see `statehouse doctor`"
            )),
        })
    }

    /// Votes until a majority confirms the subject, or until a voter differs and the others cannot help.
    async fn vote_until_decided(&self, subject: VoteSubject) -> Result<HashTally, Error> {
        let index = subject.hash.index;
        loop {
            let mut ballots = self.collect_ballots(subject).await?;
            self.recall_dissent(subject.group, &mut ballots);
            ballots.retain(|(_, ballot)| !matches!(ballot, Ballot::Damaged | Ballot::Discarded));

            // The subject's own vote completes the majority.
            let supporters = ballots.iter().filter_map(|(_, ballot)| ballot.support(index)).count();
            if 2 * supporters >= ballots.len() {
                return Ok(HashTally::Confirmed(subject.hash));
            }

            let lags =
                |(_, ballot): &(_, Ballot)| matches!(ballot, Ballot::Agrees(shared) if shared.index < index);
            match HashTally::of(&ballots, index) {
                tally @ HashTally::Outvoted(_) => return Ok(tally),
                HashTally::Tied if !ballots.iter().any(lags) => return Ok(HashTally::Tied),
                _ => tokio::time::sleep(VOTE_INTERVAL).await,
            }
        }
    }
}

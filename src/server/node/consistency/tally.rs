//! Decides what the ballots of a vote say about one replica, the subject.
//!
//! A replica that once differed has another hash at every later index. So a difference holds from its index
//! on, and an agreement only up to its index: a replica that lags cannot settle a later difference.
//!
//! Promises: a hash wins only if at least two replicas have it, and more than all that differ from it.
//! Whether the subject leads, and whether a voter is halted, makes no difference.

use std::cmp::Reverse;

use crate::id::{Index, NodeId};
use crate::node::replica::consistency_check::HashAt;

/// How another voter's replica compares with the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ballot {
    Agrees(HashAt),
    /// It has this hash, and the subject has another.
    Differs(HashAt),
    /// It cannot be compared now, but has differed at this index, or has halted there over a difference.
    Contests(Index),
    /// It runs ahead of the subject, and no longer knows its hash at the subject's index.
    Incomparable,
    /// It does not answer, lags too far, or cannot vote at present.
    Silent,
    /// Its disk has damaged its state.
    Damaged,
    /// An operator has given up its state, to break a tie.
    Discarded,
}

impl Ballot {
    /// The index at which it speaks against the subject, if it does.
    pub fn dissent(self) -> Option<Index> {
        match self {
            Ballot::Differs(theirs) => Some(theirs.index),
            Ballot::Contests(index) => Some(index),
            _ => None,
        }
    }

    /// The subject's hash that it confirms, if that is at `index` or later.
    pub fn support(self, index: Index) -> Option<HashAt> {
        match self {
            Ballot::Agrees(shared) if shared.index >= index => Some(shared),
            _ => None,
        }
    }
}

/// The result of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashTally {
    /// The subject's hash has won, up to this index.
    Confirmed(HashAt),
    /// This other hash has won.
    Outvoted(HashAt),
    /// A replica differs, and no hash has won.
    Tied,
    /// No replica differs, and none confirms the subject.
    Unopposed,
}

impl HashTally {
    /// Counts the ballots. Agreements before the index `since` do not count.
    pub fn of(ballots: &[(NodeId, Ballot)], since: Index) -> HashTally {
        let ballots = || ballots.iter().map(|(_, ballot)| *ballot);
        let dissents = ballots().filter_map(Ballot::dissent).count();
        let decisive = ballots().filter_map(Ballot::dissent).fold(since, Index::max);
        let mut support = Vec::from_iter(ballots().filter_map(|ballot| ballot.support(decisive)));
        support.sort_by_key(|shared| Reverse(shared.index));
        // The subject's own vote makes it one more than the dissenters.
        if let Some(shared) = support.get(dissents.saturating_sub(1)) {
            return HashTally::Confirmed(*shared);
        }
        for ballot in ballots() {
            let Ballot::Differs(theirs) = ballot else { continue };
            let votes = ballots().filter(|other| *other == ballot).count();
            let supporters = ballots().filter_map(|other| other.support(theirs.index)).count();
            if votes > 1 + supporters + (dissents - votes) {
                return HashTally::Outvoted(theirs);
            }
        }
        if dissents == 0 { HashTally::Unopposed } else { HashTally::Tied }
    }
}

#[cfg(test)]
mod tests {
    use super::Ballot::*;
    use super::HashTally::*;
    use super::*;
    use crate::id::StateHash;

    fn at(index: u64, hash: u8) -> HashAt {
        HashAt { index: Index(index), hash: StateHash([hash; 32]) }
    }

    fn count(ballots: &[Ballot], since: u64) -> HashTally {
        HashTally::of(&Vec::from_iter(ballots.iter().map(|ballot| (NodeId(1), *ballot))), Index(since))
    }

    #[test]
    fn one_against_one_decides_nothing() {
        for third in [Silent, Incomparable, Damaged, Discarded, Agrees(at(8, 1)), Differs(at(9, 3))] {
            assert_eq!(count(&[Differs(at(9, 2)), third], 0), Tied, "{third:?}");
            assert_eq!(count(&[Contests(Index(9)), third], 0), Tied, "{third:?}");
        }
        assert_eq!(count(&[Differs(at(9, 2))], 0), Tied);
        assert_eq!(count(&[Differs(at(9, 2)), Differs(at(9, 2)), Agrees(at(9, 1))], 0), Tied);
    }

    #[test]
    fn two_equal_hashes_beat_one() {
        let (ours, theirs) = (at(9, 1), at(9, 2));
        assert_eq!(count(&[Differs(theirs), Agrees(ours)], 0), Confirmed(ours));
        assert_eq!(count(&[Contests(Index(5)), Agrees(ours), Silent, Silent], 0), Confirmed(ours));
        assert_eq!(count(&[Differs(theirs), Differs(theirs)], 0), Outvoted(theirs));
        assert_eq!(count(&[Differs(theirs), Differs(theirs), Agrees(at(3, 1))], 0), Outvoted(theirs));
    }

    #[test]
    fn replicas_that_only_contest_a_hash_do_not_outvote_it() {
        assert_eq!(count(&[Contests(Index(5)), Contests(Index(5))], 0), Tied);
        assert_eq!(count(&[Contests(Index(5)), Contests(Index(5)), Agrees(at(9, 1))], 0), Tied);
    }

    #[test]
    fn an_agreement_confirms_nothing_after_its_index() {
        assert_eq!(count(&[Agrees(at(4, 1)), Silent], 0), Confirmed(at(4, 1)));
        assert_eq!(count(&[Agrees(at(4, 1)), Silent], 5), Unopposed);
        assert_eq!(count(&[Damaged, Damaged], 0), Unopposed);
    }
}

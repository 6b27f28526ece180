//! The messages that a restore, a rollback or a deletion loses or repeats, and the comparison that finds
//! them. The types are messages of the gRPC API: keep the tags.

use std::collections::{BTreeSet, HashMap};

use prost::Message;

use crate::machine::outbox::{Accounts, Inbox, NumberSet, PeerAccount};

/// The effects of a restore, a rollback or a deletion on the messages between machines.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct MessageEffects {
    /// The pairs of machines that will disagree, by sender and receiver.
    #[prost(message, repeated, tag = "1")]
    pub pairs: Vec<PairEffect>,
    /// Why some machines could not be compared.
    #[prost(string, repeated, tag = "2")]
    pub unchecked: Vec<String>,
}

/// The messages on which a sender and a receiver will disagree.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct PairEffect {
    /// The name of the sender.
    #[prost(string, tag = "1")]
    pub sender: String,
    /// The name of the receiver.
    #[prost(string, tag = "2")]
    pub receiver: String,
    /// Messages that the receiver will lack, and that will not be delivered again.
    #[prost(uint64, tag = "3")]
    pub lost: u64,
    /// Messages that the receiver has applied, and that the sender has forgotten or ended as not applied.
    #[prost(uint64, tag = "4")]
    pub repeated: u64,
    /// Further lost ones that remain from earlier restores, rollbacks and deletions.
    #[prost(uint64, tag = "5")]
    pub lost_before: u64,
    /// Further repeated ones that remain from those.
    #[prost(uint64, tag = "6")]
    pub repeated_before: u64,
    /// Whether the numbers are counted, not estimated.
    #[prost(bool, tag = "7")]
    pub exact: bool,
}

impl PairEffect {
    /// A pair that agrees.
    pub fn new(sender: &str, receiver: &str, exact: bool) -> PairEffect {
        PairEffect {
            sender: sender.to_owned(),
            receiver: receiver.to_owned(),
            exact,
            ..PairEffect::default()
        }
    }

    /// Compares earlier states of machines with each other, and with the `others`, which stay as they are.
    pub fn of_restore(earlier: &[Accounts], others: &[Accounts]) -> Vec<PairEffect> {
        let all = others.iter().map(|state| (state, false)).chain(earlier.iter().map(|state| (state, true)));
        let all: HashMap<_, _> = all.map(|side| (&side.0.name, side)).collect();
        let mut pairs = BTreeSet::new();
        for (name, (state, _)) in &all {
            pairs.extend(state.peers.keys().flat_map(|peer| [(*name, peer), (peer, *name)]));
        }
        let compared = pairs.into_iter().filter(|(sender, receiver)| sender != receiver).filter_map(|pair| {
            let (sender, receiver) = (all.get(pair.0)?, all.get(pair.1)?);
            (sender.1 || receiver.1).then(|| PairEffect::between(sender.0, receiver.0, receiver.1))
        });
        compared.filter(|pair| pair.totals() != (0, 0)).collect()
    }

    /// The same for one machine whose `present` state shows which differences exist already. That state is
    /// read before and after the `others`: a message in flight looks like a difference in only one of them.
    pub fn of_rollback(present: [Accounts; 2], earlier: Accounts, others: &[Accounts]) -> Vec<PairEffect> {
        let goes_back = earlier != present[0];
        let existing = present.map(|state| PairEffect::of_restore(&[state], others));
        let mut pairs = PairEffect::of_restore(&[earlier], others);
        for pair in &mut pairs {
            let after = pair.totals();
            let before = existing.iter().fold(after, |least, existing| {
                let found = existing.binary_search_by(|other| other.names().cmp(&pair.names()));
                let totals = found.map_or((0, 0), |at| existing[at].totals());
                (least.0.min(totals.0), least.1.min(totals.1))
            });
            (pair.lost_before, pair.repeated_before) = before;
            (pair.lost, pair.repeated) =
                if goes_back { (after.0 - before.0, after.1 - before.1) } else { (0, 0) };
        }
        pairs.retain(|pair| pair.totals() != (0, 0));
        pairs
    }

    /// The waiting messages of a deleted machine that have not reached the `others`.
    pub fn of_deletion(deleted: &Accounts, others: &[Accounts]) -> Vec<PairEffect> {
        let effect = |receiver: &Accounts| {
            let account = receiver.peers.get(&deleted.name);
            let inbox = account.and_then(|account| account.inboxes.get(&deleted.since_ms));
            let last_id = inbox.map_or(0, |inbox| inbox.last_id);
            let waiting = &deleted.peers.get(&receiver.name)?.waiting;
            let lost = waiting.iter().filter(|id| **id > last_id).count() as u64;
            (lost > 0).then(|| PairEffect { lost, ..PairEffect::new(&deleted.name, &receiver.name, true) })
        };
        others.iter().filter_map(effect).collect()
    }

    /// The waiting messages of a copy under another name, which receivers take for a new sender.
    pub fn of_copy(copy: &Accounts) -> Vec<PairEffect> {
        let effects = copy.peers.iter().map(|(receiver, account)| PairEffect {
            repeated: account.waiting.len() as u64,
            ..PairEffect::new(&copy.name, receiver, false)
        });
        effects.filter(|pair| pair.repeated > 0).collect()
    }

    fn names(&self) -> (&str, &str) {
        (&self.sender, &self.receiver)
    }

    fn totals(&self) -> (u64, u64) {
        (self.lost + self.lost_before, self.repeated + self.repeated_before)
    }

    fn between(sender: &Accounts, receiver: &Accounts, is_receiver_earlier: bool) -> PairEffect {
        let (no_account, no_inbox) = (PeerAccount::default(), Inbox::default());
        let account = sender.peers.get(&receiver.name).unwrap_or(&no_account);
        let inboxes = &receiver.peers.get(&sender.name).unwrap_or(&no_account).inboxes;
        let inbox = inboxes.get(&sender.since_ms).unwrap_or(&no_inbox);
        let mut pair = PairEffect::new(&sender.name, &receiver.name, true);
        pair.count(account, inbox.applied.as_ref().unwrap_or(&NumberSet::default()), inbox.last_id);

        // Messages without numbers leave only their ids, which also count the sender's other entries.
        pair.estimate(0, inbox.last_unnumbered_id().saturating_sub(sender.last_id));
        if is_receiver_earlier && inbox.applied.is_none() && inbox.last_id > 0 {
            let later = account.waiting.iter().copied().chain(account.sent.first_id).min();
            let ended = later.map_or(sender.last_id, |id| id.saturating_sub(1));
            pair.estimate(ended.saturating_sub(inbox.last_id), 0);
        }
        // Another outbox is that of a former machine, unless it was first used after the sender's state.
        for (since_ms, inbox) in inboxes.iter().filter(|(since_ms, _)| **since_ms != sender.since_ms) {
            let applied = inbox.applied.as_ref().map_or(0, |applied| applied.count_to(u64::MAX));
            if sender.saved_ms.is_some_and(|saved_ms| *since_ms >= saved_ms) {
                pair.repeated += applied;
                pair.estimate(0, inbox.last_unnumbered_id());
            } else {
                pair.repeated_before += applied;
            }
        }
        pair
    }

    /// Compares the messages with numbers. A gap below the last number of a side existed before.
    /// `seen_id` is the last id that has reached the receiver.
    fn count(&mut self, account: &PeerAccount, applied: &NumberSet, seen_id: u64) {
        let (sent, confirmed) = (&account.sent.numbers, &account.confirmed.numbers);
        let horizon = sent.horizon.max(confirmed.horizon).max(applied.horizon);
        self.lost = confirmed.count_missing_in(applied, horizon.max(applied.last()));
        self.lost_before = confirmed.count_missing_in(applied, horizon) - self.lost;
        self.repeated = applied.count_missing_in(sent, horizon.max(sent.last()));
        self.repeated_before = applied.count_missing_in(sent, horizon) - self.repeated;

        // An applied message that is neither confirmed nor in flight has ended as not applied, or was
        // dropped. That difference existed before if the two agree on a later message.
        let unconfirmed = |after: u64| {
            applied.count_missing_in(confirmed, after).saturating_sub(applied.count_missing_in(sent, after))
        };
        let recent = unconfirmed(horizon.max(applied.last_shared_with(confirmed)));
        let in_flight = account.waiting.iter().filter(|id| **id <= seen_id).count() as u64;
        self.repeated += recent.saturating_sub(in_flight);
        self.repeated_before += unconfirmed(horizon).saturating_sub(recent);

        // Up to the horizon, only the totals are known.
        let (at_sender, at_receiver) = (confirmed.count_to(horizon), applied.count_to(horizon));
        let (lost, repeated) = (at_sender.saturating_sub(at_receiver), at_receiver.saturating_sub(at_sender));
        if sent.last().min(applied.last()) < horizon {
            self.estimate(lost, repeated);
        } else if confirmed.last() >= horizon {
            self.lost_before += lost;
            self.repeated_before += repeated;
        }
    }

    fn estimate(&mut self, lost: u64, repeated: u64) {
        self.lost += lost;
        self.repeated += repeated;
        self.exact &= (lost, repeated) == (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(name: &str, peer: &str, account: PeerAccount) -> Accounts {
        let peers = [(peer.to_owned(), account)].into();
        Accounts { name: name.to_owned(), since_ms: 7, last_id: 20, peers, saved_ms: None }
    }

    /// The messages after the last confirmed one wait. Their ids are their numbers.
    fn sender(sent: impl IntoIterator<Item = u64>, confirmed: impl IntoIterator<Item = u64>) -> Accounts {
        let mut account = PeerAccount::default();
        (account.sent.numbers, account.confirmed.numbers) = (NumberSet::of(sent), NumberSet::of(confirmed));
        account.waiting = (account.confirmed.numbers.last() + 1..=account.sent.numbers.last()).collect();
        state("a", "z", account)
    }

    fn with_inbox(inbox: Inbox) -> Accounts {
        state("z", "a", PeerAccount { inboxes: [(7, inbox)].into(), ..PeerAccount::default() })
    }

    fn receiver(applied: impl IntoIterator<Item = u64>) -> Accounts {
        let applied = NumberSet::of(applied);
        with_inbox(Inbox { last_id: applied.last(), applied: Some(applied), ..Inbox::default() })
    }

    fn figures(pairs: Vec<PairEffect>) -> Option<([u64; 4], bool)> {
        assert!(pairs.iter().all(|pair| pair.names() == ("a", "z")), "{pairs:?}");
        pairs.first().map(|it| ([it.lost, it.repeated, it.lost_before, it.repeated_before], it.exact))
    }

    fn restored(earlier: Accounts, other: Accounts) -> Option<([u64; 4], bool)> {
        figures(PairEffect::of_restore(&[earlier], &[other]))
    }

    #[test]
    fn waiting_refused_and_dropped_messages_do_not_count() {
        assert_eq!(restored(sender(1..=6, [1, 3]), receiver([1, 3, 5])), None);
        assert_eq!(restored(receiver([1]), sender(1..=6, [1, 3, 5])), Some(([2, 0, 0, 0], true)));
        assert_eq!(restored(sender(1..=3, [1]), receiver([1, 3, 5])), Some(([0, 1, 0, 0], true)));
    }

    #[test]
    fn an_applied_message_that_the_sender_has_ended_otherwise_counts() {
        assert_eq!(restored(receiver([1, 2]), sender(1..=4, [1, 3])), Some(([1, 1, 0, 0], true)));
        assert_eq!(restored(receiver(1..=4), sender(1..=4, [1, 3])), Some(([0, 0, 0, 1], true)));
    }

    #[test]
    fn an_earlier_loss_neither_hides_a_repetition_nor_counts_again() {
        assert_eq!(restored(sender(1..=4, 1..=4), receiver([1, 4, 5, 6])), Some(([0, 2, 2, 0], true)));
        let present = [receiver([1, 4]), receiver([1, 4])];
        let again = PairEffect::of_rollback(present, receiver([1]), &[sender(1..=4, 1..=4)]);
        assert_eq!(figures(again), Some(([1, 0, 2, 0], true)));
    }

    #[test]
    fn messages_that_arrive_during_the_comparison_are_no_earlier_loss() {
        let compared = |earlier| {
            let present = [receiver([1, 4]), receiver([1, 4, 5, 6])];
            figures(PairEffect::of_rollback(present, earlier, &[sender(1..=5, 1..=5)]))
        };
        assert_eq!(compared(receiver([1])), Some(([2, 0, 2, 0], true)));
        assert_eq!(compared(receiver([1, 4])), Some(([0, 0, 2, 0], true)));
    }

    #[test]
    fn a_sender_from_before_its_first_message_repeats_all() {
        let unused =
            |saved_ms| Accounts { name: "a".into(), saved_ms: Some(saved_ms), ..Accounts::default() };
        assert_eq!(restored(unused(6), receiver(1..=3)), Some(([0, 3, 0, 0], true)));
        assert_eq!(restored(unused(8), receiver(1..=3)), Some(([0, 0, 0, 3], true)));
    }

    #[test]
    fn messages_beyond_the_horizon_or_without_numbers_are_estimated() {
        let odd = |last: u64| (1..=last).step_by(2);
        assert_eq!(restored(receiver(odd(10)), sender(1..=900, odd(900))), Some(([445, 0, 0, 0], false)));
        assert_eq!(restored(sender(1..=10, odd(10)), receiver(odd(900))), Some(([0, 445, 0, 0], false)));
        assert_eq!(restored(sender(1..=900, odd(10)), receiver(odd(900))), None);
        let unnumbered = |last_id| with_inbox(Inbox { last_id, ..Inbox::default() });
        assert_eq!(restored(unnumbered(15), sender([], [])), Some(([5, 0, 0, 0], false)));
        assert_eq!(restored(sender([], []), unnumbered(24)), Some(([0, 4, 0, 0], false)));
        assert_eq!(restored(sender([], []), unnumbered(15)), None);
    }
}

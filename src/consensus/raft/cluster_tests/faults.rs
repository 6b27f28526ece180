//! Misdirected and late messages, lost leaders, and a restart.

use super::*;

#[test]
fn nobody_passes_on_anothers_question_and_a_replica_stays_where_it_is() {
    let mut cluster = Cluster::new(3, 3);
    // A read-index request from 3 to 2, as if 2 still led.
    let body = PeerBody::ReadIndex { context: Bytes::from_static(b"mark") };
    assert_eq!(cluster.said_to(2, (3, 0), body.clone()), []);
    // If it were forwarded, the leader must not look for replica 3 on node 2.
    let message = PeerMessage { from: replica(3), to: replica(1), term: Term(0), body };
    cluster.give(1, Input::Message { from: NodeId(2), group: G, message });
    assert!(cluster.sent.iter().all(|(_, out)| replica(out.to.0) == out.message.to), "{:?}", cluster.sent);
    assert!(cluster.sent.iter().any(|(_, out)| out.to == NodeId(3)));
}

#[test]
fn a_rejection_that_was_overtaken_changes_nothing() {
    let mut cluster = Cluster::new(2, 2);
    (1..9).for_each(|id| cluster.propose(1, id));
    cluster.tick(3);
    let term = cluster.status(1).standing.term;
    let hint = (Index(0), Term(0));
    let body = PeerBody::Rejected { index: Index(1), hint, commit: Index(0) };
    assert_eq!(cluster.said_to(1, (2, term.0), body), []);
}

#[test]
fn a_read_whose_leader_is_gone_is_asked_again_as_soon_as_there_is_another() {
    let mut cluster = Cluster::new(3, 3);
    cluster.down.insert(1);
    cluster.read(3, 1, false);
    cluster.settle();
    cluster.give(2, Input::Campaign { group: G });
    cluster.settle();
    // The others follow the old leader until they have received nothing from it for an election timeout.
    let ticks = (1..60).find(|_| {
        cluster.tick(1);
        !cluster.reads.is_empty()
    });
    assert!(ticks.is_some(), "no answer");
    assert!(cluster.reads[0].point.is_ok(), "{:?}", cluster.reads);
}

#[test]
fn the_only_voter_leads_at_once_after_a_restart() {
    let mut cluster = Cluster::new(1, 1);
    cluster.propose(1, 1);
    cluster.restart(1);
    assert_eq!(cluster.status(1).standing.role, Role::Leader);
    cluster.read(1, 1, true);
    assert_eq!(cluster.answered(), [1]);
}

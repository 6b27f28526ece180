//! Messages that a busy leader holds for the followers outside its quorum.

use super::*;

const DELAY_MS: u64 = 4;

/// A cluster whose leader has begun to hold messages.
fn busy(size: u64, voters: u64) -> Cluster {
    let mut cluster = Cluster::new(size, voters);
    (voters + 1..=size).for_each(|node| cluster.change(node, &[MembershipStep::AddLearner(replica(node))]));
    cluster.now.monotonic_ms += 1_000;
    (1..=12).for_each(|_| drop(command(&mut cluster)));
    cluster
}

/// The nodes to which the leader sends during `work`, or afterwards before any time passes.
fn receivers(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) -> BTreeSet<u64> {
    cluster.sent.clear();
    work(cluster);
    cluster.deliver();
    cluster.sent.iter().filter(|(from, _)| *from == 1).map(|(_, out)| out.to.0).collect()
}

fn command(cluster: &mut Cluster) -> BTreeSet<u64> {
    receivers(cluster, |cluster| cluster.begin_proposing(1, 100 + cluster.status(1).last.0))
}

fn pass(cluster: &mut Cluster, time_ms: u64) {
    cluster.now.monotonic_ms += time_ms;
    cluster.give(1, Input::Due);
    cluster.deliver();
}

/// The follower in the quorum of three voters, and the other one.
fn needed_and_spare(cluster: &mut Cluster) -> (u64, u64) {
    let [needed] = Vec::from_iter(command(cluster))[..] else { panic!("both followers got the command") };
    (needed, 5 - needed)
}

#[test]
fn a_busy_leader_commits_with_a_bare_quorum_and_the_others_follow_within_the_delay() {
    for (size, voters, prompt) in [(2, 2, 1), (3, 3, 1), (4, 4, 2), (5, 5, 2), (4, 3, 2)] {
        let mut cluster = busy(size, voters);
        assert_eq!(command(&mut cluster).len(), prompt, "{voters} voters of {size}");
        let last = cluster.status(1).last;
        assert_eq!(cluster.applied(1), last);
        for _ in 0..DELAY_MS {
            command(&mut cluster);
            pass(&mut cluster, 1);
        }
        assert!((2..=size).all(|node| cluster.applied(node) >= last));
        pass(&mut cluster, DELAY_MS - 1);
        assert!((2..=size).all(|node| cluster.applied(node) == cluster.applied(1)));
        assert_eq!(cluster.due_ms(), None);
    }
}

#[test]
fn rare_commands_go_to_all_followers_at_once() {
    let mut cluster = busy(3, 3);
    for _ in 0..10 {
        pass(&mut cluster, DELAY_MS - 1);
        assert_eq!(command(&mut cluster).len(), 2);
    }
}

#[test]
fn a_large_command_goes_to_all_followers_behind_the_held_ones() {
    let mut cluster = busy(3, 3);
    let (_, spare) = needed_and_spare(&mut cluster);
    let operation = Operation::command(vec![0; 100_000].into());
    cluster.give(
        1,
        Input::Propose { group: G, id: ProposalId(1), operation, bytes: 100_000, is_private: false },
    );
    cluster.deliver();
    assert_eq!(cluster.status(spare).last, cluster.status(1).last);
    assert!(!cluster.sent.iter().any(|(_, out)| matches!(out.message.body, PeerBody::Rejected { .. })));
}

#[test]
fn a_follower_that_fails_costs_one_delay() {
    let mut cluster = busy(3, 3);
    let (needed, _) = needed_and_spare(&mut cluster);
    cluster.down.insert(needed);
    command(&mut cluster);
    assert!(cluster.applied(1) < cluster.status(1).last);
    pass(&mut cluster, DELAY_MS);
    for _ in 0..300 {
        assert_eq!(cluster.applied(1), cluster.status(1).last);
        command(&mut cluster);
    }
}

#[test]
fn a_follower_that_has_become_the_faster_one_joins_the_quorum() {
    let mut cluster = busy(3, 3);
    let (_, spare) = needed_and_spare(&mut cluster);
    for id in 1_000..1_130 {
        pass(&mut cluster, 1);
        cluster.begin_proposing(1, id);
        cluster.packets.make_contiguous().sort_by_key(|(_, out)| out.to.0 != spare);
        cluster.deliver();
    }
    assert_eq!(needed_and_spare(&mut cluster).0, spare);
}

#[test]
fn reads_are_confirmed_by_a_bare_quorum_and_never_without_one() {
    let mut cluster = Cluster::new(3, 3);
    let mut asked = BTreeSet::new();
    for id in 1..=20 {
        asked = receivers(&mut cluster, |cluster| cluster.read(1, id, false));
        assert_eq!(cluster.answered(), [id]);
    }
    assert_eq!(asked.len(), 1);
    cluster.down = asked;
    receivers(&mut cluster, |cluster| cluster.read(1, 21, false));
    assert!(cluster.answered().is_empty());
    receivers(&mut cluster, |cluster| pass(cluster, DELAY_MS));
    assert_eq!(cluster.answered(), [21]);
    assert_eq!(cluster.sent.len(), 2, "only the last heartbeat, and its response");
}

#[test]
fn a_read_at_a_follower_outside_the_quorum_does_not_wait() {
    let mut cluster = busy(3, 3);
    let (_, spare) = needed_and_spare(&mut cluster);
    receivers(&mut cluster, |cluster| cluster.read(spare, 7, false));
    assert_eq!(cluster.answered(), [7]);
    assert_eq!(cluster.applied(spare), cluster.applied(1));
}

#[test]
fn a_transfer_to_a_follower_outside_the_quorum_does_not_wait() {
    let mut cluster = busy(3, 3);
    let (_, spare) = needed_and_spare(&mut cluster);
    receivers(&mut cluster, |cluster| transfer(cluster, 1, replica(spare)));
    assert_eq!(cluster.status(spare).standing.role, Role::Leader);
}

#[test]
fn commands_that_were_held_for_a_follower_survive_the_leader() {
    let mut cluster = busy(3, 3);
    let (needed, spare) = needed_and_spare(&mut cluster);
    let acknowledged = cluster.applied(1);
    assert!(cluster.status(spare).last < acknowledged);
    cluster.down.insert(1);
    cluster.tick(40);
    assert_eq!(cluster.status(needed).standing.role, Role::Leader);
    assert!(cluster.applied(spare) > acknowledged);
}

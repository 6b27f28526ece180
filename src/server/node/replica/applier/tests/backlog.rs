//! Followers that fall behind: their priority, their limit and their reports.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use statehouse_internal_client::diagnosis::Diagnosis;

use super::{Rig, command, entry, until};
use crate::catalog::BalanceSettings;
use crate::id::{Index, Term};
use crate::memory::Share;
use crate::messages::Consistency;
use crate::node::replica::Replica;
use crate::node::replica::workers::fairness::Fairness;
use crate::node::rpc::{Transfer, Transfers};
use crate::raft::Role;
use crate::{channel, priority};

/// Keeps a replica from applying entries until the result is dropped.
async fn block_applier(replica: &Arc<Replica>) -> std::sync::mpsc::Sender<()> {
    let (release, released) = std::sync::mpsc::channel::<()>();
    let ((hold, held), blocked) = (tokio::sync::oneshot::channel(), replica.clone());
    std::thread::spawn(move || {
        let _applier = blocked.applier();
        hold.send(()).unwrap();
        released.recv().unwrap_err();
    });
    held.await.unwrap();
    release
}

#[tokio::test(flavor = "multi_thread")]
async fn a_heavy_follower_that_lags_leaves_the_workers_of_low_priority() {
    let rig = Rig::start("courier", |_| {}).await;
    let (context, heavy, (pool, _diverted)) = (rig.context(), rig.detached(), channel::new());
    let fairness = Fairness::new([pool.clone(), pool]);
    fairness.note_light(&rig.detached(), u64::MAX / 2);
    let gives_way = || {
        heavy.heavy_until_ms.store(u64::MAX, Ordering::Relaxed);
        fairness.divert(heavy.clone(), &context.clock).is_none()
    };
    assert!(gives_way());
    heavy.push(rig.job(vec![rig.creation(), entry(2, 1, vec![command("add 1")])]));
    heavy.push(rig.job(vec![entry(3, 1, vec![command("add 1")])]));
    until("it lags", async || heavy.lag_ms(context.clock.elapsed_ns() / 1_000_000) >= 1_000).await;
    rig.set_role(&heavy, Role::Leader, Term(1));
    assert!(gives_way(), "a leader slows its clients instead");
    rig.set_role(&heavy, Role::Follower, Term(2));
    assert!(!gives_way());

    let work = || (heavy.work(context, || false), heavy.read_state().applied.index);
    let work_at_low_priority = || {
        priority::lower_priority();
        work()
    };
    assert_eq!(
        std::thread::scope(|scope| scope.spawn(work_at_low_priority).join().unwrap()),
        (true, Index(1))
    );
    assert_eq!(work(), (false, Index(3)));
    assert_eq!(heavy.usage.lock().commands, 2);
    rig.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_with_a_full_backlog_takes_no_entries_stops_no_majority_and_reports_its_lag() {
    let rigs = Rig::three("courier").await;
    let (slow, replica) = (&rigs[2], rigs[2].machine().0);
    let add = async || rigs[0].node.apply("m", "add 1".into()).await.unwrap().index;
    let log = async || slow.node.parts.reports.replica_log(replica.group).await.unwrap();
    let problem = || slow.node.checks().into_iter().find(|check| check.name == "lag").unwrap().problem;

    let release = block_applier(&replica).await;
    let first = add().await;
    until("the follower has the entry", async || log().await.committed >= first.0).await;
    // As if that entry were large.
    replica.backlog().add(first, Share::Backlog.bytes(), slow.context().clock.elapsed_ns() / 1_000_000);
    let ignored = add().await;
    // More than the appends that a leader keeps in flight.
    for _ in 0..80 {
        add().await;
    }
    until("the lag is reported", async || problem().contains("m (")).await;
    until("the doctor finds it through the leader", async || {
        let findings = Diagnosis::of(rigs[0].node.survey().await, &[]).findings;
        findings.iter().any(|it| it.check.name == "lag" && it.check.problem.contains("m ("))
    })
    .await;
    assert!(log().await.last < ignored.0);
    let metrics = slow.node.metrics().await;
    let metric = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
    assert!(metric("statehouse_apply_lag_seconds ") > Some(5.0), "{metrics}");
    assert!(metric("statehouse_appends_ignored_total ") > Some(0.0), "{metrics}");

    let last = add().await;
    drop(release);
    until("it catches up", async || replica.read_state().applied.index >= last && problem().is_empty()).await;
    for rig in &rigs {
        rig.node.shutdown().await;
    }
}

/// After a restart or during an import, such queries waited for ten seconds, and then failed.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lags_lets_the_leader_answer_all_but_local_queries() {
    let rigs = Rig::three("courier").await;
    let (slow, replica) = (&rigs[2].node, rigs[2].machine().0);
    let local = Consistency::Local { min_index: replica.read_state().applied.index };
    let release = block_applier(&replica).await;
    let index = rigs[0].node.apply("m", "add 1".into()).await.unwrap().index;
    assert!(slow.query("m", "count".into(), Consistency::Linearizable).await.unwrap().index >= index);
    assert!(slow.query("m", "count".into(), local).await.unwrap().index < index);

    drop(release);
    for rig in &rigs {
        rig.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_elected_with_a_backlog_hands_over_to_a_ready_one() {
    let rigs = Rig::three("courier").await;
    let (first, slow) = (&rigs[0].node, rigs[2].machine().0);
    let pause = BalanceSettings { paused: Some(true), ..BalanceSettings::default() };
    first.configure_balance(pause).await.unwrap();
    let release = block_applier(&slow).await;
    let unapplied = first.apply("m", "add 1".into()).await.unwrap().index;
    let status = rigs[2].node.parts.router.group_status(slow.group).await.unwrap();

    // Like an election, this transfer does not ask whether its target is ready.
    let elect = async || first.parts.router.transfer_to_ready(slow.group, status.replica).await.is_ok();
    let leads_anew = |rig: &Rig| rig.machine().0.leading_term() > Some(status.standing.term);
    until("the slow replica campaigns", elect).await;
    until("a ready replica leads", async || leads_anew(&rigs[0]) || leads_anew(&rigs[1])).await;
    until("a command is answered", async || first.apply("m", "add 1".into()).await.is_ok()).await;
    assert!(slow.read_state().applied.index < unapplied);

    drop(release);
    for rig in &rigs {
        rig.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_balancer_makes_a_replica_leader_only_when_it_has_applied_its_backlog() {
    let rigs = Rig::three("courier").await;
    let (first, slow) = (&rigs[0].node, rigs[2].machine().0);
    let pause = BalanceSettings { paused: Some(true), ..BalanceSettings::default() };
    first.configure_balance(pause).await.unwrap();
    first.unpin_leader("m").await.unwrap();
    let status = async || rigs[2].node.parts.router.group_status(slow.group).await.unwrap();
    let balance = async || {
        let transfer = Transfer { group: slow.group.0, to: status().await.replica.0 };
        first.parts.balancer.transfer_here(Transfers(vec![transfer])).await;
        status().await.standing.term
    };
    let term = status().await.standing.term;
    let release = block_applier(&slow).await;
    first.apply("m", "add 1".into()).await.unwrap();
    assert_eq!(balance().await, term);

    drop(release);
    until("the ready replica leads", async || Some(balance().await) == slow.leading_term()).await;
    for rig in &rigs {
        rig.node.shutdown().await;
    }
}

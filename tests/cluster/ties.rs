//! One hash against another decides nothing. Both sides refuse calls, and the evidence stays until a third
//! replica or an operator decides.

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::id::{Index, Revision};
use statehouse::kv::Call;
use statehouse::kv::messages::{RangeRequest, RequestOp, TxnRequest};
use statehouse::messages::{Consistency, KeySpan, ReplicaLog, WatchSpec};
use statehouse::node::Node;

use super::divergence::{damage_value, halted};
use super::flush_often;
use crate::harness::in_process::{Cluster, get, put};
use crate::harness::wait::SOON;

/// The leader with the wrong value, a follower, and the follower that is stopped in most tests.
const WRONG: usize = 0;
const RIGHT: usize = 1;
const THIRD: usize = 2;

/// Starts a cluster whose leader has "9" for `a` instead of "1". No hash shows that yet.
async fn with_wrong_leader(nodes: usize) -> Cluster {
    let mut cluster = Cluster::with(nodes, flush_often).await;
    cluster.create_kv("kv", nodes as u32).await;
    cluster.node(WRONG).apply("kv", put("a", "1")).await.unwrap();
    cluster.assert_lockstep("kv").await;
    let group = cluster.node(WRONG).machine("kv").unwrap().group;
    cluster.stop(WRONG).await;
    damage_value(cluster.directory(WRONG), group);
    cluster.start(WRONG).await;
    let node = cluster.node(WRONG);
    let leads = async || node.transfer_leader(Some("kv"), "n1").await.is_ok() && cluster.leads(WRONG, "kv");
    SOON.until_async("the wrong replica leads", leads).await;
    cluster.assert_lockstep("kv").await;
    cluster
}

async fn apply(node: &Node, command: Bytes) {
    SOON.until_async("a command succeeds", async || node.apply("kv", command.clone()).await.is_ok()).await;
}

/// Sends a command whose outcome has the value of `a`.
async fn diverge(cluster: &Cluster) {
    apply(cluster.node(WRONG), TxnRequest::default().then([RequestOp::get("a")]).to_envelope().into()).await;
}

/// Writes more than the logs keep for a replica that is away.
async fn write_on(cluster: &Cluster) {
    for number in 0..40 {
        apply(cluster.node(WRONG), put(&format!("k{number}"), &"x".repeat(10_000))).await;
    }
}

/// The same with entries that a tied machine still accepts.
async fn renew_on(cluster: &Cluster) {
    let leases = Vec::from_iter((0..1_000).map(|number| (1 << 62) + number));
    for _ in 0..40 {
        let renews = async || cluster.node(WRONG).renew_leases("kv", &leases).await.is_ok();
        SOON.until_async("a renewal succeeds", renews).await;
    }
}

fn is_refused<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Unavailable(why)) if why.contains("replicas are tied"))
}

/// Checks that a node answers only an operator's local query.
async fn assert_refuses_calls(node: &Node) {
    let request = Bytes::from(RangeRequest { key: "a".into(), ..Default::default() }.to_envelope());
    let local = Consistency::Local { min_index: Index(0) };
    let refuses_query =
        async || is_refused(node.query("kv", request.clone(), Consistency::Linearizable).await);
    SOON.until_async("a query is refused", refuses_query).await;
    assert!(is_refused(node.query("kv", request.clone(), Consistency::Lease).await));
    assert!(is_refused(node.for_user("shop".into()).query("kv", request.clone(), local).await));
    assert!(node.query("kv", request, local).await.is_ok());

    assert!(is_refused(node.apply("kv", put("refused", "1")).await));
    let history = WatchSpec { from: Some(Revision(2)), ..WatchSpec::of(KeySpan::all()) };
    assert!(is_refused(node.watch("kv", history).await));
}

fn tie(node: &Node) -> String {
    node.checks().into_iter().find(|check| check.name == "tie").unwrap().problem
}

async fn log_of(node: &Node) -> ReplicaLog {
    node.replica_log(node.machine("kv").unwrap().group).await.unwrap()
}

/// Checks that a verification finds a tie, which halts nothing, and lets no state be replaced or called.
async fn assert_tied(cluster: &Cluster) {
    let is_tie = |why: Error| matches!(why, Error::FailedPrecondition(text) if text.contains("are tied"));
    let finds_tie = async || cluster.node(RIGHT).verify_machine("kv").await.is_err_and(is_tie);
    SOON.until_async("a verification finds the tie", finds_tie).await;
    for name in ["n1", "n2"] {
        assert!(cluster.node(WRONG).reseed_machine("kv", name).await.is_err_and(is_tie), "{name}");
    }
    cluster.wait("both sides report the tie", |node| tie(node).contains("kv on n1 and n2 are tied")).await;
    assert!(cluster.nodes().all(|node| halted(node).is_none()));
    for node in cluster.nodes() {
        assert_refuses_calls(node).await;
    }
}

async fn assert_all_right(cluster: Cluster) {
    cluster.assert_lockstep("kv").await;
    for node in cluster.nodes() {
        let local = Consistency::Local { min_index: Index(0) };
        assert_eq!(get(node, "kv", "a", local).await.as_deref(), Some("1"));
    }
    cluster.wait("no node reports a tie", |node| tie(node).is_empty()).await;
    for node in cluster.nodes() {
        apply(node, put("later", "1")).await;
        assert_eq!(get(node, "kv", "refused", Consistency::Linearizable).await, None);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tie_keeps_the_log_also_across_restarts_until_the_third_replica_decides() {
    let mut cluster = with_wrong_leader(3).await;
    cluster.stop(THIRD).await;
    diverge(&cluster).await;
    assert_tied(&cluster).await;
    assert!(tie(cluster.node(WRONG)).contains("Start n3"));
    for number in [WRONG, RIGHT] {
        cluster.stop(number).await;
        cluster.start(number).await;
        assert!(tie(cluster.node(number)).contains("Start n3"), "the restart has forgotten the tie");
        renew_on(&cluster).await;
        assert_refuses_calls(cluster.node(number)).await;
    }

    cluster.start(THIRD).await;
    SOON.until_async("the wrong replica halts", async || halted(cluster.node(WRONG)).is_some()).await;
    let index = cluster.node(RIGHT).verify_machine("kv").await.unwrap().index;
    get(cluster.node(THIRD), "kv", "a", Consistency::Local { min_index: index }).await;
    let refused = cluster.node(RIGHT).break_tie("kv", "n2").await.unwrap_err();
    assert!(refused.to_string().contains("the majority has its hash"), "{refused}");
    for name in ["n2", "n3"] {
        let refused = cluster.node(RIGHT).reseed_machine("kv", name).await.unwrap_err().to_string();
        assert!(refused.contains("belongs to the majority") || refused.contains("leads"), "{refused}");
    }
    cluster.node(RIGHT).reseed_machine("kv", "n1").await.unwrap();
    assert_all_right(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_behind_the_log_gets_no_snapshot_until_an_operator_has_broken_the_tie() {
    let mut cluster = with_wrong_leader(3).await;
    let last = log_of(cluster.node(THIRD)).await.last;
    cluster.stop(THIRD).await;
    let is_shortened = async || {
        write_on(&cluster).await;
        log_of(cluster.node(WRONG)).await.start > last + 5
            && log_of(cluster.node(RIGHT)).await.start > last + 5
    };
    SOON.until_async("the logs are shortened", is_shortened).await;
    diverge(&cluster).await;

    // Only the vote before the snapshot can find the tie so soon.
    cluster.start(THIRD).await;
    let needs_choice = async || cluster.nodes().any(|node| tie(node).contains("No other replica can decide"));
    SOON.until_async("the leader asks for a choice", needs_choice).await;
    assert!(log_of(cluster.node(THIRD)).await.applied <= last + 5);

    cluster.node(THIRD).break_tie("kv", "n1").await.unwrap();
    assert_all_right(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_replicas_the_operator_chooses_with_an_explanation() {
    let cluster = with_wrong_leader(2).await;
    let mut watch = cluster.node(RIGHT).watch("kv", WatchSpec::of(KeySpan::all())).await.unwrap();
    let end = tokio::spawn(async move { watch.next().await });
    diverge(&cluster).await;
    assert_tied(&cluster).await;
    assert!(is_refused(end.await.unwrap()));
    let explanation = cluster.node(WRONG).explain_machine("kv", "n2").await.unwrap();
    assert_eq!(explanation.differences[0].what, "outcome", "{explanation:?}");
    cluster.node(RIGHT).break_tie("kv", "n1").await.unwrap();
    assert_all_right(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_won_the_vote_goes_on_serving_when_its_supporter_stops() {
    let mut cluster = with_wrong_leader(3).await;
    diverge(&cluster).await;
    let is_decided = async || {
        cluster.node(RIGHT).verify_machine("kv").await.is_ok()
            && halted(cluster.node(WRONG)).is_some()
            && cluster.node(RIGHT).transfer_leader(Some("kv"), "n2").await.is_ok()
            && cluster.node(RIGHT).verify_machine("kv").await.is_ok()
            && cluster.leads(RIGHT, "kv")
    };
    SOON.until_async("the wrong replica halts, and a right one leads", is_decided).await;

    cluster.stop(THIRD).await;
    let node = cluster.node(RIGHT);
    let is_tied = async || node.verify_machine("kv").await.is_err() && !tie(node).is_empty();
    SOON.until_async("one hash stands against another", is_tied).await;
    apply(node, put("later", "1")).await;
    assert_eq!(get(node, "kv", "a", Consistency::Linearizable).await.as_deref(), Some("1"));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_machine_is_compared_without_an_entry_and_an_idle_one_sleeps_on() {
    let cluster = with_wrong_leader(3).await;
    cluster.create_kv("idle", 3).await;
    diverge(&cluster).await;
    let idle_ends = async || {
        let logs = cluster.node(RIGHT).replicas("idle").await.unwrap();
        Option::<Vec<u64>>::from_iter(
            logs.into_iter().map(|replica| Some(replica.log.ok().filter(|it| it.asleep)?.last)),
        )
    };
    SOON.until_async("the idle machine sleeps", async || idle_ends().await.is_some()).await;
    let before = idle_ends().await;

    SOON.until_async("the wrong replica halts", async || halted(cluster.node(WRONG)).is_some()).await;
    assert_eq!(idle_ends().await, before);
    cluster.node(RIGHT).reseed_machine("kv", "n1").await.unwrap();
    assert_all_right(cluster).await;
}

//! Reseeding replaces a replica's state with the leader's, also while commands are applied or the node stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::id::Index;
use statehouse::kv::Call;
use statehouse::kv::messages::RangeRequest;
use statehouse::machine::outcome::Outcome;
use statehouse::messages::Consistency;
use statehouse::node::Node;

use super::compilation::COUNTER;
use super::divergence::{cluster_and_follower, damage_value, halted};
use super::three_with_kv;
use super::upgrades::push;
use crate::harness::in_process::{Cluster, get, put};
use crate::harness::wait::SOON;

/// Sends puts to a node until `stop` is set, and returns how many succeeded.
fn load(node: &Node, stop: &Arc<AtomicBool>) -> tokio::task::JoinHandle<u32> {
    let (node, stop) = (node.clone(), stop.clone());
    tokio::spawn(async move {
        let mut done = 0;
        while !stop.load(Ordering::Acquire) {
            done += u32::from(node.apply("kv", put(&format!("k{}", done % 50), "v")).await.is_ok());
        }
        done
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_is_reseeded_again_and_again_while_commands_go_on() {
    let (cluster, victim, _) = cluster_and_follower().await;
    let name = format!("n{}", victim + 1);
    let stop = Arc::default();
    let loads: Vec<_> = (0..3).map(|number| load(cluster.node(number), &stop)).collect();
    for _ in 0..5 {
        let index = cluster.node((victim + 2) % 3).reseed_machine("kv", &name).await.unwrap();
        assert_eq!(halted(cluster.node(victim)), None);
        let local = Consistency::Local { min_index: index };
        assert_eq!(get(cluster.node(victim), "kv", "a", local).await.as_deref(), Some("1"));
    }
    stop.store(true, Ordering::Release);
    for load in loads {
        assert!(load.await.unwrap() > 0, "no command succeeded at one of the nodes");
    }
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_while_its_replica_is_reseeded_never_serves_the_state_it_was_to_lose() {
    let (mut cluster, victim, group) = cluster_and_follower().await;
    // Several megabytes, so that reseeding takes long enough to be interrupted.
    let value = "x".repeat(20_000);
    let puts = (0..200).map(|number| cluster.node(0).apply("kv", put(&format!("k{number}"), &value)));
    futures_util::future::join_all(puts).await;
    cluster.assert_lockstep("kv").await;
    cluster.stop(victim).await;
    damage_value(cluster.directory(victim), group);
    cluster.start(victim).await;
    let (name, mut interrupted) = (format!("n{}", victim + 1), 0);
    // The reseeding may win the race with the stop, so the rounds go on until it has lost one.
    for round in 0..60u64 {
        if round >= 6 && interrupted > 0 {
            break;
        }
        let (asking, called) = (cluster.node((victim + 1) % 3).clone(), name.clone());
        let reseeding = tokio::spawn(async move { asking.reseed_machine("kv", &called).await });
        let has_begun = async || halted(cluster.node(victim)).is_some() || reseeding.is_finished();
        SOON.every_ms(1).until_async("the replica halts", has_begun).await;
        tokio::time::sleep(Duration::from_millis(round % 6 * 8)).await;
        cluster.stop(victim).await;
        cluster.start(victim).await;
        // The caller may get an error that leaves the result unknown.
        let result = tokio::time::timeout(Duration::from_secs(60), reseeding).await;
        let done = result.is_ok_and(|result| result.unwrap().is_ok());
        let request = RangeRequest { key: b"a".into(), ..Default::default() }.to_envelope();
        let local = Consistency::Local { min_index: Index(0) };
        match cluster.node(victim).query("kv", request.into(), local).await {
            Ok(answered) => {
                let found = RangeRequest::answer(&answered.outcome.unwrap());
                assert_eq!(found.unwrap().kvs[0].value, b"1", "the replaced state is served");
            }
            Err(why) => {
                assert!(!done, "the call succeeded, but the replica is not reseeded: {why}");
                assert!(why.to_string().contains("reseeded"), "{why}");
                interrupted += 1;
            }
        }
    }
    assert!(interrupted > 0, "no reseeding was interrupted");
    cluster.node(victim).reseed_machine("kv", &name).await.unwrap();
    let local = Consistency::Local { min_index: Index(0) };
    assert_eq!(get(cluster.node(victim), "kv", "a", local).await.as_deref(), Some("1"));
    cluster.assert_lockstep("kv").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resident_machine_is_reseeded_and_its_queries_see_the_new_state() {
    let cluster = Cluster::of(3).await;
    let module = push(cluster.node(0), COUNTER.into()).await;
    cluster.node(0).create_replicated("sum", module, Bytes::new(), 3).await.unwrap();
    let add = |number: usize| cluster.node(number).apply("sum", Bytes::from_static(b"2"));
    for number in 0..9 {
        assert!(matches!(add(number % 3).await.unwrap().outcome, Outcome::Ok(_)));
    }
    cluster.assert_lockstep("sum").await;
    let victim = (0..3).find(|number| !cluster.leads(*number, "sum")).unwrap();
    let sum =
        |index| cluster.node(victim).query("sum", Bytes::new(), Consistency::Local { min_index: index });
    assert_eq!(sum(Index(0)).await.unwrap().outcome, Ok(Bytes::from_static(b"18")));
    for round in 1..3u32 {
        let index = cluster.node(0).reseed_machine("sum", &format!("n{}", victim + 1)).await.unwrap();
        assert_eq!(sum(index).await.unwrap().outcome, Ok((18 + (round - 1) * 2).to_string().into()));
        let index = add(victim).await.unwrap().index;
        assert_eq!(sum(index).await.unwrap().outcome, Ok((18 + round * 2).to_string().into()));
    }
    cluster.assert_lockstep("sum").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_impossible_reseed_is_refused_with_a_remedy() {
    let mut cluster = three_with_kv().await;
    cluster.create_kv("one", 1).await;
    cluster.create_kv("two", 2).await;
    cluster.assert_lockstep("kv").await;
    let error_of = async |machine: &str, number: usize| {
        cluster.node(0).reseed_machine(machine, &format!("n{}", number + 1)).await.unwrap_err()
    };
    let unknown = error_of("absent", 0).await;
    assert!(matches!(&unknown, Error::NotFound(text) if text.contains("absent")), "{unknown}");
    let unknown = error_of("kv", 8).await;
    assert!(matches!(&unknown, Error::NotFound(text) if text.contains("n1, n2, n3")), "{unknown}");
    let leader = (0..3).find(|number| cluster.leads(*number, "kv")).unwrap();
    let leads = error_of("kv", leader).await;
    assert!(matches!(&leads, Error::FailedPrecondition(text) if text.contains("transfer-leader")), "{leads}");
    let has = |number: usize, machine: &str| {
        cluster.node(number).machine(machine).is_ok_and(|machine| machine.replica.is_some())
    };
    let only = (0..3).find(|number| has(*number, "one")).unwrap();
    let only = error_of("one", only).await;
    assert!(matches!(&only, Error::FailedPrecondition(text) if text.contains("only one replica")), "{only}");
    let without = (0..3).find(|number| !has(*number, "two")).unwrap();
    let none = error_of("two", without).await;
    assert!(matches!(&none, Error::FailedPrecondition(text) if text.contains("no replica")), "{none}");

    let away = (leader + 1) % 3;
    cluster.stop(away).await;
    let asked = cluster.node(leader).reseed_machine("kv", &format!("n{}", away + 1)).await.unwrap_err();
    assert!(matches!(&asked, Error::Unavailable(text) if text.contains("cannot be reached")), "{asked}");
    cluster.shutdown().await;
}

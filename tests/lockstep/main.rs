//! Injects faults into a cluster of three real processes, in the manner of Jepsen: under load, nodes are
//! killed, stopped, cut off, restarted and damaged. Checks that client histories are linearizable, that
//! watchers received exactly the events in the history, and that only its holder wrote under a lock.
//!
//!     CLUSTER_CYCLES=1000 CLUSTER_SEED=7 cargo test --test lockstep cycles
//!
//! runs more cycles than `make test` does. The seed determines the sequence of faults; the timing of the
//! processes is up to the operating system.
//!
//! `system` adds uploaded machines, changes of membership and the operator's remedies.

#![cfg(target_os = "linux")]

mod broken_link;
mod cluster;
mod faults;
mod hardware;
#[path = "../harness/mod.rs"]
mod harness;
mod history;
mod links;
mod load;
mod observers;
mod sessions;
mod stalled_disk;
mod system;
#[path = "../../src/runtime/wasm/testing/text.rs"]
#[expect(dead_code, reason = "the tests inside the crate use the rest of it")]
mod text;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use cluster::{Cluster, MACHINE, NODES, WAIT, WAIT_TIMEOUT};
use faults::{Fault, go_on};
use harness::process::{program, run_with};
use harness::random::Random;
use links::Cut;
use load::Load;
use observers::Observers;
use sessions::Counters;
use statehouse::id::Index;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use statehouse::messages::Consistency;
use tokio::sync::{Mutex, MutexGuard};

/// Cycles in `make test`. Each has one fault, so that they include each kind three times and end soon.
const CYCLES: u64 = 30;

/// Keys per cycle.
const KEYS: u64 = 12;

/// Serializes the tests: some measure time, and there are few cores.
async fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::const_new(());
    ALONE.lock().await
}

fn from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, but must be a number")))
}

#[tokio::test(flavor = "multi_thread")]
async fn cycles_of_faults_lose_nothing_and_every_history_is_linearizable() {
    let _alone = alone().await;
    let cycles = from_environment("CLUSTER_CYCLES").unwrap_or(CYCLES);
    let seed = from_environment("CLUSTER_SEED").unwrap_or(1);
    eprintln!(
        "to repeat this: CLUSTER_CYCLES={cycles} CLUSTER_SEED={seed} cargo test --test lockstep \
         cycles"
    );
    let mut random = Random::new(seed);
    let mut cluster = Cluster::start().await;
    let (mut come, mut met) = (Vec::<Fault>::new(), BTreeMap::new());
    let (kinds, mut loads) = (Fault::value_variants(), Vec::new());
    let observers = Observers::start(&cluster, &mut random).await;
    for cycle in 0..cycles {
        let begun = Instant::now();
        // Every kind of fault occurs once, in random order, before any occurs again.
        if come.is_empty() {
            come = kinds.to_vec();
            random.shuffle(&mut come);
        }
        let fault = come.remove(0);
        let mut load = Load::start(&cluster, cycle * KEYS..(cycle + 1) * KEYS, &mut random);
        fault.inject(&mut cluster, &mut load, &mut random).await;
        *met.entry(fault).or_insert(0) += 1;
        eprintln!("cycle {cycle}: {fault:?} in {:.1} s", begun.elapsed().as_secs_f64());
        load.end().await;
        let resting = observers.rest().await;
        cluster.together().await;
        drop(resting);
        load.read_everywhere(&cluster).await;
        load.recorder.check().unwrap_or_else(|why| panic!("cycle {cycle} with {fault:?}: {why}"));
        eprintln!(
            "cycle {cycle}: {} operations, {} of unknown fate, in {:.1} s",
            load.recorder.recorded(),
            load.recorder.unknown_fates(),
            begun.elapsed().as_secs_f64()
        );
        loads.push(load);
    }
    let (revisions, written, refused) = observers.end(&cluster).await;
    eprintln!("{revisions} events seen by each watcher; {written} writes under the lock, {refused} refused");
    assert!(written > 0 && refused > 0, "writes under the lock must be both accepted and refused");
    // The writes of each cycle must have survived the faults of all later cycles.
    for (cycle, load) in loads.iter().enumerate() {
        load.read_everywhere(&cluster).await;
        load.recorder.check().unwrap_or_else(|why| panic!("cycle {cycle}, read after the last cycle: {why}"));
    }
    let recorded: usize = loads.iter().map(|load| load.recorder.recorded()).sum();
    let unknown: u64 = loads.iter().map(|load| load.recorder.unknown_fates()).sum();
    eprintln!("{recorded} operations, {unknown} of unknown fate; faults: {met:?}");
    if cycles as usize > kinds.len() {
        assert_eq!(met.len(), kinds.len(), "some kinds of fault never occurred: {met:?}");
    }
}

/// Shows that the checker detects stale reads. A follower that is cut off serves a stale local read, which
/// the checker must report. A linearizable read there must fail rather than return a stale value.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_a_copy_behind_a_cut_is_stale_and_caught_and_no_linearizable_read_is() {
    let _alone = alone().await;
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % NODES;
    let (honest, healed) = (Load::idle(0..1), Load::idle(0..1));
    honest.write_once(&cluster, leader, 0).await.expect("the cluster is healthy");
    cluster.together().await;
    cluster.links.cut(&faults::ways_of(follower), Cut::Silent);
    let value = honest.write_once(&cluster, leader, 0).await.expect("a majority is connected");
    let linearizable = honest.read_once(&cluster, follower, 0, Consistency::Linearizable).await;
    assert!(linearizable.is_none_or(|found| found == value), "a stale read: {linearizable:?} after {value}");
    honest.recorder.check().unwrap_or_else(|why| panic!("{why}"));
    let own = Consistency::Local { min_index: Index(0) };
    let stale = honest.read_once(&cluster, follower, 0, own).await;
    assert!(stale.is_some_and(|found| found != value), "the follower was not cut off: {stale:?}");
    let caught = honest.recorder.check().expect_err("the local read was stale");
    assert!(caught.contains("not linearizable"), "{caught}");
    cluster.links.heal();
    let mut found = None;
    let is_answered = async || {
        found = healed.read_once(&cluster, follower, 0, Consistency::Linearizable).await;
        found.is_some()
    };
    cluster::WAIT.until_async("the follower answers again", is_answered).await;
    assert_eq!(found, Some(value));
}

/// Commands of sessions are applied exactly once while leaders are killed, links are cut and all nodes are
/// restarted.
#[tokio::test(flavor = "multi_thread")]
async fn a_counter_matches_the_answers_to_its_sessions_under_all_faults() {
    let _alone = alone().await;
    let (mut random, mut cluster) = (Random::new(4), Cluster::start().await);
    let mut load = Load::start(&cluster, 0..KEYS, &mut random);
    let mut counters = Counters::start(&cluster).await;
    let faults = [
        Fault::KillLeader,
        Fault::IsolateLeader,
        Fault::KillLeader,
        Fault::CutOneLink,
        Fault::KillAll,
        Fault::DeafenLeader,
        Fault::PauseLeader,
        Fault::KillLeader,
    ];
    for fault in faults {
        let begun = Instant::now();
        fault.inject(&mut cluster, &mut load, &mut random).await;
        counters.go_on().await;
        let repeated = counters.repeated();
        eprintln!("{fault:?} in {:.1} s; sent again so far: {repeated}", begun.elapsed().as_secs_f64());
    }
    load.end().await;
    let acknowledged = counters.end().await;
    cluster.together().await;
    assert!(counters.repeated() > 0, "no command had to be sent again");
    assert_eq!(sessions::counted(&cluster).await, acknowledged);
    load.recorder.check().unwrap_or_else(|why| panic!("{why}"));
}

/// A follower repeats session commands that it had forwarded to a leader that was killed, and they are
/// applied once.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_sends_a_sessions_command_again_by_itself_and_it_counts_once() {
    const ROUNDS_MAX: usize = 5;
    let _alone = alone().await;
    let (mut cluster, mut acknowledged) = (Cluster::start().await, 0);
    for _ in 0..ROUNDS_MAX {
        let leader = cluster.leader().await;
        let asked = (leader + 1) % NODES;
        let mut askers = Counters::start_at(&cluster, asked);
        askers.go_on().await;
        cluster.kill(&[leader]);
        askers.go_on().await;
        acknowledged += askers.end().await;
        let sent_again = sessions::sent_again_by(&cluster, asked);
        cluster.begin(&[leader]);
        cluster.together().await;
        assert_eq!(sessions::counted(&cluster).await, acknowledged);
        if sent_again > 0 {
            return;
        }
    }
    panic!("no forwarded command was in flight when its leader was killed, in {ROUNDS_MAX} rounds");
}

/// An hour, in seconds.
const HOUR_S: i64 = 3_600;

#[tokio::test(flavor = "multi_thread")]
async fn clocks_an_hour_apart_harm_nobody() {
    let _alone = alone().await;
    let (mut random, shifts_s) = (Random::new(3), [0, HOUR_S, -HOUR_S]);
    let mut cluster = Cluster::start_with_clocks(shifts_s).await;
    let apart_s = (cluster.began_s(1) - cluster.began_s(2)).rem_euclid(24 * HOUR_S);
    assert!((apart_s - 2 * HOUR_S).abs() < HOUR_S / 2, "the clocks were not shifted: {apart_s} s");
    let mut load = Load::start(&cluster, 0..KEYS, &mut random);
    // Each node takes over from each other node.
    for leader in [0, 1, 2, 1, 0, 2, 0] {
        if cluster.leader().await != leader {
            faults::transfer(&cluster, leader).await;
        }
        go_on(&load, "only the clocks are wrong").await;
    }
    Fault::KillLeader.inject(&mut cluster, &mut load, &mut random).await;
    load.end().await;
    cluster.together().await;
    load.read_everywhere(&cluster).await;
    load.recorder.check().unwrap_or_else(|why| panic!("{why}"));
}

/// Limit of the median time from the end of the leader to the next acknowledged write, at the default
/// settings. It covers the timeouts, and not the work of [`FAILOVER_ROUND_TRIPS`].
const FAILOVER_MAX: Duration = Duration::from_secs(2);

/// The pre-vote, the vote, the new leader's first entry and the write. Each may take as long as a write.
const FAILOVER_ROUND_TRIPS: u32 = 4;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_missed_for_less_than_two_seconds_in_the_median() {
    const ROUNDS: u64 = 5;
    let _alone = alone().await;
    let (mut random, mut cluster) = (Random::new(1), Cluster::start().await);
    let mut load = Load::start(&cluster, 0..KEYS, &mut random);
    let mut took = Vec::new();
    for round in 0..ROUNDS {
        let leader = cluster.leader().await;
        go_on(&load, "no fault is active").await;
        let (client, writing) = (cluster.client_of(leader), Instant::now());
        client
            .apply(MACHINE, PutRequest::new("healthy", "x").to_envelope())
            .await
            .expect("no fault is active");
        let work = FAILOVER_ROUND_TRIPS * writing.elapsed();
        cluster.kill(&[leader]);
        let killed = Instant::now();
        // Sent after the leader was killed, so that none of its own answers counts. The fate of a command
        // that was forwarded to it may be unknown.
        let asked = (0..NODES).filter(|&node| node != leader).map(|node| {
            let (client, key) = (cluster.client_of(node), format!("round-{round}").into_bytes());
            let put = PutRequest { key, value: b"x".to_vec(), ..Default::default() }.to_envelope();
            Box::pin(async move {
                loop {
                    if let Ok(applied) = client.apply(MACHINE, put.clone()).await {
                        return applied;
                    }
                    assert!(killed.elapsed() < WAIT_TIMEOUT, "two of three nodes acknowledge no write");
                }
            })
        });
        let (applied, ..) = futures_util::future::select_all(asked).await;
        took.push(killed.elapsed().saturating_sub(work));
        assert!(matches!(applied.outcome, statehouse::machine::outcome::Outcome::Ok(_)), "{applied:?}");
        cluster.begin(&[leader]);
        cluster.together_under_load().await;
    }
    load.end().await;
    load.recorder.check().unwrap_or_else(|why| panic!("{why}"));
    took.sort();
    // Two nodes that campaign at the same time may split the vote, and campaign again: one round may take
    // longer.
    let median = took[took.len() / 2];
    eprintln!("first write after the leader was killed: median {median:?} of {took:?}");
    assert!(median < FAILOVER_MAX, "more than {FAILOVER_MAX:?}: {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_under_load_costs_no_client_an_error() {
    let _alone = alone().await;
    let (mut random, mut cluster) = (Random::new(2), Cluster::start().await);
    let mut load = Load::start(&cluster, 0..KEYS, &mut random);
    for node in (0..NODES).chain([cluster.leader().await]) {
        go_on(&load, "no fault is active").await;
        cluster.stop(node);
        go_on(&load, "one node of three is being restarted").await;
        cluster.begin(&[node]);
        cluster.together_under_load().await;
    }
    go_on(&load, "all nodes run again").await;
    load.end().await;
    let recorder = &load.recorder;
    let errors = recorder.errors();
    assert!(errors.is_empty(), "{} of {} requests failed: {errors:#?}", errors.len(), recorder.recorded());
    recorder.check().unwrap_or_else(|why| panic!("{why}"));
    cluster.together().await;
}

/// Size of the values that fill a disk.
const VALUE_BYTES: usize = 60_000;

/// A value that does not compress, different for each number.
fn value(number: usize) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut value);
    value
}

/// Puts `values` large values through `node`. Each must be acknowledged.
async fn fill(cluster: &Cluster, node: usize, values: usize) {
    let client = cluster.client_of(node);
    for number in 0..values {
        let put = PutRequest::new(format!("large-{number}"), value(number));
        client.apply(MACHINE, put.to_envelope()).await.expect("a majority accepts writes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_stops_its_node_and_no_other() {
    const FILE_BYTES_MAX: u64 = 2 << 20;
    const ROUNDS_MAX: usize = 200;
    let _alone = alone().await;
    let mut cluster = Cluster::start().await;
    let full = (cluster.leader().await + 1) % NODES;
    cluster.stop(full);
    let mut process = cluster.begin_on_full_disk(full, FILE_BYTES_MAX);
    let leader = cluster.leader().await;
    let mut ended = None;
    for _ in 0..ROUNDS_MAX {
        fill(&cluster, leader, 5).await;
        ended = process.try_wait().expect("the process is a child of the test");
        if ended.is_some() {
            break;
        }
    }
    let (ended, log) = (ended.expect("a node stops when its disk is full"), cluster.log_text(full));
    assert_eq!(ended.code(), Some(1), "{log}");
    assert!(log.contains("File too large") && log.contains("see to the disk"), "{log}");
    fill(&cluster, leader, 5).await;
    // With free space, the node starts again and catches up.
    cluster.begin(&[full]);
    cluster.together().await;
}

/// Changes a byte of `value` in each file of `directory` that contains it.
fn flip_a_byte(directory: &Path, value: &[u8]) {
    let part = &value[VALUE_BYTES / 2..][..32];
    let mut flipped = 0;
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("readable").path();
        let bytes = fs::read(&path).expect("a file");
        if let Some(place) = bytes.windows(part.len()).position(|window| window == part) {
            let file = fs::OpenOptions::new().write(true).open(&path).expect("a file");
            file.write_all_at(&[bytes[place] ^ 0x10], place as u64).expect("writable");
            flipped += 1;
        }
    }
    assert!(flipped > 0, "no file contains the value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_byte_keeps_its_node_out_and_the_others_go_on() {
    const PUTS: usize = 20;
    let _alone = alone().await;
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let damaged = (leader + 1) % NODES;
    fill(&cluster, leader, PUTS).await;
    cluster.together().await;
    // A node that stops cleanly has little left in its log.
    cluster.kill(&[damaged]);
    flip_a_byte(&cluster.data(damaged).join("log"), &value(PUTS / 2));
    let mut serve = program();
    cluster.serve(damaged, &mut serve);
    run_with(&mut serve, b"").failed(1, &["log database", "damaged", "member remove"]);
    fill(&cluster, leader, PUTS).await;
    // The damaged log cannot be repaired: the node is removed, and joins again with an empty directory.
    let client = cluster.client_of(leader);
    client.remove_member(cluster.name(damaged)).await.expect("a majority can remove a node");
    let is_removed = async || client.members().await.is_ok_and(|(_, members)| members.len() == NODES - 1);
    WAIT.until_async("the node is removed", is_removed).await;
    cluster.empty(damaged);
    cluster.begin(&[damaged]);
    cluster.together().await;
}

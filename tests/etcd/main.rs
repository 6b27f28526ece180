//! Compares Statehouse's etcd API with a real etcd: both get the same requests, and every answer is compared.
//! Third-party clients and programs run against it, too.
//!
//!     make test-clients test-kubernetes
//!
//! installs etcd and the clients, and runs all tests. A seed determines the stream of requests:
//!
//!     ETCD_SEED=7 ETCD_REQUESTS=20000 cargo test --test etcd -- --ignored answers_as_etcd
//!
//! Tests that need programs from outside the repository are ignored unless `--ignored` is given.

#![cfg(target_os = "linux")]

mod answer;
#[path = "../../src/client/tls/testing.rs"]
#[expect(dead_code, reason = "the tests of the command line use more of it")]
mod authorities;
mod calls;
mod client_auth;
mod clients;
mod coredns;
mod differential;
mod etcdctl;
mod faults;
mod gateway;
mod generate;
#[path = "../harness/mod.rs"]
mod harness;
mod import;
mod kubernetes;
mod oversized;
mod request;
mod streams;
mod three;
mod users;
mod watching;

use clap::ValueEnum;
use differential::{Report, Run, compare};
use generate::{Generator, Past};
use harness::etcd::Server;
use tokio::sync::{Mutex, MutexGuard};

/// Seeds of the streams in `make test-clients`.
const SEEDS: [u64; 3] = [1, 2, 3];

/// Requests for each seed.
const REQUESTS: usize = 3_000;

/// Requests within which a deliberate fault must be detected.
const REQUESTS_OF_A_FAULT: usize = 2_000;

/// Memory that a server may gain over ten thousand streams: less than two kilobytes for each.
const LEFT_BYTES_MAX: u64 = 16 << 20;

/// Additional files that the database may have opened meanwhile.
const FILES_MORE_MAX: usize = 8;

/// Serializes the tests: there are few cores, and every wait has a timeout.
async fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::const_new(());
    ALONE.lock().await
}

/// A number from the environment.
fn given(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text}: not a number")))
}

/// Checks that the servers that `start` returns answer as etcd does, in runs with every kind of request and
/// with events.
async fn compare_with_etcd(start: fn() -> Server) {
    let _alone = alone().await;
    let requests = given("ETCD_REQUESTS").map_or(REQUESTS, |requests| requests as usize);
    for seed in given("ETCD_SEED").map_or(SEEDS.to_vec(), |seed| vec![seed]) {
        let run = Run { seed, requests, fault: None };
        let Report { differences, kinds, events } = compare(&mut Server::etcd(), &mut start(), run).await;
        let shown = String::from_iter(differences.iter().map(ToString::to_string));
        assert!(shown.is_empty(), "{} differences; repeat with ETCD_SEED={seed}\n{shown}", differences.len());
        println!("{kinds:?}, {events} lines of watches");
        assert_eq!(kinds.len(), 14, "some kind of request was never sent: {kinds:?}");
        assert!(events > 1_000, "watches received only {events} lines");
    }
}

#[test]
fn a_seed_repeats_its_requests_and_another_has_others() {
    let past = Past { revision: 40, compacted: 10, watches: vec![vec![1, 2], vec![3], vec![]] };
    let stream = |seed| {
        let mut generator = Generator::new(seed);
        Vec::from_iter((0..500).map(|_| format!("{:?}", generator.next(&past))))
    };
    assert_eq!(stream(1), stream(1));
    assert_ne!(stream(1), stream(2));
}

#[test]
fn bytes_are_shown_as_text_and_lists_stay_lists() {
    assert_eq!(
        answer::readable("k: [97, 0, 255], of: [A { v: [] }]"),
        r#"k: "a\x00\xff", of: [A { v: "" }]"#
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn statehouse_answers_as_etcd_does() {
    compare_with_etcd(Server::statehouse).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn etcd_does_not_differ_from_etcd() {
    compare_with_etcd(Server::etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn a_server_that_ignores_a_part_of_a_request_is_noticed() {
    let _alone = alone().await;
    let mut unnoticed = Vec::new();
    for &fault in faults::Fault::value_variants() {
        let run = Run { seed: SEEDS[0], requests: REQUESTS_OF_A_FAULT, fault: Some(fault) };
        let report = compare(&mut Server::etcd(), &mut Server::etcd(), run).await;
        match report.differences.first() {
            Some(difference) => println!("{fault:?}: {difference}"),
            None => unnoticed.push(fault),
        }
    }
    assert!(unnoticed.is_empty(), "undetected faults: {unnoticed:?}");
}

/// Panics with all differences, if there are any.
#[track_caller]
fn none(differences: &[String]) {
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn etcdctl_says_the_same_of_both() {
    let _alone = alone().await;
    let (first, second) = (Server::etcd(), Server::statehouse());
    let mut differences = etcdctl::same_commands(&first, &second, etcdctl::SAME);
    differences.extend(etcdctl::a_lease(&first, &second));
    none(&differences);
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn users_have_the_same_rights_on_both() {
    let _alone = alone().await;
    none(&etcdctl::same_commands(&Server::etcd(), &Server::statehouse(), users::COMMANDS));
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn etcdctl_watches_elects_and_sees_members() {
    let _alone = alone().await;
    for server in [Server::etcd(), Server::statehouse()] {
        etcdctl::running_commands(&server);
        etcdctl::own_figures(&server);
    }
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn etcdutl_reads_and_restores_a_snapshot() {
    let _alone = alone().await;
    for server in [Server::etcd(), Server::statehouse()] {
        etcdctl::a_snapshot(&server);
    }
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn etcdctl_is_content_with_the_speed() {
    let _alone = alone().await;
    etcdctl::check_perf(&Server::statehouse());
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_go_client_and_its_recipes_work() {
    let _alone = alone().await;
    clients::passes(&mut clients::go(&Server::statehouse().address));
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_rust_client_works() {
    let _alone = alone().await;
    clients::passes(&mut clients::rust(&Server::statehouse().address));
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_node_client_works() {
    let _alone = alone().await;
    clients::passes(&mut clients::node(&Server::statehouse().address));
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_python_clients_work() {
    let _alone = alone().await;
    clients::passes(&mut clients::python(&Server::statehouse().address));
}

#[tokio::test]
#[ignore = "needs CoreDNS: make test-kubernetes"]
async fn coredns_answers_the_same_on_both() {
    let _alone = alone().await;
    none(&coredns::differences(&Server::etcd(), &Server::statehouse()));
}

#[tokio::test]
#[ignore = "needs CoreDNS: make test-kubernetes"]
async fn coredns_answers_every_question_while_nodes_are_killed() {
    let _alone = alone().await;
    coredns::nobody_misses_a_killed_node();
}

#[tokio::test]
#[ignore = "needs Kubernetes' tests: make test-kubernetes"]
async fn kubernetes_storage_tests_pass() {
    let _alone = alone().await;
    for (package, tests_min) in kubernetes::PACKAGES {
        kubernetes::passes(package, tests_min);
    }
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn messages_that_are_too_large_are_refused_in_etcds_words() {
    let _alone = alone().await;
    none(&oversized::differences(&Server::etcd(), &Server::statehouse()).await);
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn calls_that_no_client_makes_are_answered_in_etcds_words() {
    let _alone = alone().await;
    let (first, second) = (Server::etcd(), Server::statehouse());
    let (first, second) = (first.channel().await, second.channel().await);
    none(&calls::differences(&calls::unreadable(&first).await, &calls::unreadable(&second).await));
    none(&calls::differences(&calls::unknown(&first).await, &calls::unknown(&second).await));
    none(&calls::differences(&calls::padded(&first).await, &calls::padded(&second).await));
    // Both have put the same number of keys before, so the revisions are equal.
    assert_eq!(calls::half_closed(&first).await, calls::half_closed(&second).await);
}

#[tokio::test]
#[ignore = "needs etcd and its clients: make test-clients"]
async fn the_json_gateway_answers_curl_as_etcd_does() {
    let _alone = alone().await;
    let (first, second) = (Server::etcd(), Server::statehouse());
    none(&gateway::differences(&first, &second));
    gateway::a_watch(&first);
    gateway::a_watch(&second);
    assert_eq!(gateway::pages(&first), gateway::pages(&second));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "ten thousand streams: make test-clients"]
async fn ten_thousand_dropped_streams_leave_nothing_behind() {
    let _alone = alone().await;
    let mut server = Server::statehouse();
    let idle = streams::held(server.process());
    // Memory that is allocated once and kept is allocated by the first streams.
    streams::open_and_drop(&server, 2_000).await;
    let before = streams::forgotten(server.process(), idle).await;
    streams::open_and_drop(&server, 10_000).await;
    let after = streams::forgotten(server.process(), idle).await;
    server.still_runs();
    println!("idle {idle:?}, before {before:?}, after {after:?}");
    assert!(after.sockets <= idle.sockets, "sockets: {idle:?}, {after:?}");
    assert!(after.others <= before.others + FILES_MORE_MAX, "descriptors: {before:?}, {after:?}");
    let grown = after.memory_bytes.saturating_sub(before.memory_bytes);
    assert!(grown < LEFT_BYTES_MAX, "grew by {grown} bytes: {before:?}, {after:?}");
}

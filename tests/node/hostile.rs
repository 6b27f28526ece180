//! Guests that attack the node are refused at upload or ended when they run, and other machines are not
//! affected.

use std::time::{Duration, Instant};

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::machine::outcome::{HostCode, Outcome};
use statehouse::messages::Consistency;
use statehouse::node::Node;

use super::guests::*;

/// The attacks, and the code with which the host ends each. The first byte of a command selects the attack.
const ATTACKS: [(&str, HostCode); 7] = [
    ("loop", HostCode::Exhausted),
    ("trap", HostCode::Trapped),
    ("recurse", HostCode::Trapped),
    ("memory", HostCode::Trapped),
    ("outcome of more than 4 MiB", HostCode::Trapped),
    ("events without end", HostCode::Trapped),
    ("negative length of a list", HostCode::Trapped),
];

async fn attack(node: &Node, attack_name: &'static str) -> Outcome {
    node.apply("attacker", attack_name.into()).await.unwrap().outcome
}

async fn ask(node: &Node, attack_name: &'static str) -> Result<(), Error> {
    let asked = node.query("attacker", attack_name.into(), Consistency::Linearizable).await;
    asked.map(|answered| drop(answered.outcome.unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_modules_are_refused_at_upload_and_leave_nothing() {
    let (directory, node) = new_node().await;
    let loops = "(func $forever (loop (br 0))) (start $forever)";
    let with_memory = |memory: &str| {
        let text = guest_text_with_memory(memory, "", "(call $ok)", "(call $ok)");
        core_module_of(wat::parse_str(text).unwrap())
    };
    let mut lying = b"\0asm\x0d\0\x01\0".to_vec();
    // A core module whose list of types claims to have 268,435,455 entries.
    section(&mut lying, 1, b"\0asm\x01\0\0\0\x01\x05\xff\xff\xff\x7f\x60");
    for (label, bytes, words) in [
        ("a start function that loops", stored(&guest_text(loops, "(call $ok)", "(call $ok)")), "fuel"),
        ("memory over the limit", with_memory("(memory (export \"memory\") 4097)"), "at most 268435456"),
        ("shared memory", with_memory("(memory (export \"memory\") 1 2 shared)"), "shared"),
        ("a compile bomb", wrapped(&many_functions(100_001, "")), "at most 100000 are allowed"),
        ("a list whose length lies", lying, "268435455 core types"),
    ] {
        let error = push(&node, &bytes).await.expect_err(label);
        assert!(matches!(error, Error::Invalid(_)), "{label}: {error:?}");
        assert!(error.to_string().contains(words), "{label}: {error}");
    }
    assert!(node.modules().is_empty());
    let left = std::fs::read_dir(directory.path().join("modules")).unwrap();
    let left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(left, ["compiled"], "files of refused modules remain");
    let compiled = std::fs::read_dir(directory.path().join("modules/compiled")).unwrap();
    assert_eq!(compiled.count(), 0, "compiled files of refused modules remain");
    create_kv(&node).await;
    must_put(&node, "after", "all").await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn attacks_end_with_a_code_and_leave_the_machine_and_its_neighbour_whole() {
    let (directory, node) = node_with_kv().await;
    create(&node, "attacker", &attacker()).await;
    for (attack_name, code) in ATTACKS {
        assert_eq!(attack(&node, attack_name).await, Outcome::Host(code), "{attack_name}");
        let error = ask(&node, attack_name).await.expect_err(attack_name);
        assert!(matches!(error, Error::Guest(_)), "{attack_name}: {error:?}");
        must_put(&node, attack_name, "v").await;
    }
    assert!(matches!(attack(&node, "write").await, Outcome::Ok(_)), "a command may write");
    let error = ask(&node, "write").await.expect_err("a write in a query").to_string();
    assert!(error.contains("only apply may change the state"), "{error}");
    ask(&node, "x").await.expect("the machine still answers");
    let hash = replica(&node, "attacker").hash;
    node.shutdown().await;
    drop(node);

    let node = Node::open(config(&directory)).await.unwrap();
    assert_eq!(replica(&node, "attacker").hash, hash, "the replay diverged");
    assert!(matches!(attack(&node, "x").await, Outcome::Ok(_)));
    assert!(get(&node, "loop").await.is_some());
    node.shutdown().await;
}

/// Runs rounds of a put and a get, and returns the duration of the slowest.
async fn slowest_of(node: &Node, rounds: usize) -> Duration {
    let mut slowest = Duration::ZERO;
    for round in 0..rounds {
        let begun = Instant::now();
        must_put(node, "k", &round.to_string()).await;
        assert_eq!(get(node, "k").await.unwrap(), round.to_string().into_bytes());
        slowest = slowest.max(begun.elapsed());
    }
    slowest
}

/// Minimum time for which a looping guest occupies a thread. The other machines must not wait for it.
const LOOP: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_looping_command_and_many_looping_queries_do_not_hold_up_the_neighbours() {
    let (directory, node) = new_node_with(|config| {
        (config.input_fuel, config.query_fuel) = (1_000_000_000_000, 1_000_000_000_000);
        config.query_time_ms = LOOP.as_millis() as u64;
    })
    .await;
    create_kv(&node).await;
    create(&node, "attacker", &attacker()).await;
    create(&node, "counter", super::COUNTER).await;

    let command = begin_loop(&node, "attacker");
    let queries: Vec<_> = (0..20)
        .map(|_| {
            let node = node.clone();
            tokio::spawn(async move { ask(&node, "loop").await })
        })
        .collect();
    let begun = Instant::now();
    let slowest = slowest_of(&node, 20).await;
    // A resident machine's queries need a blocking thread: one must be free.
    let counted = node.query("counter", Bytes::new(), Consistency::Linearizable).await.unwrap();
    assert_eq!(counted.outcome.unwrap(), Bytes::from_static(b"0"));
    let took = begun.elapsed();
    assert!(took < LOOP, "the other machines took {took:?}, and up to {slowest:?} for a put and a get");
    assert!(!command.is_finished(), "the command ended too early for this test");
    assert!(queries.iter().all(|query| !query.is_finished()), "a query ended too early for this test");

    // The node stops although the guest would run for minutes.
    let begun = Instant::now();
    node.shutdown_within(Duration::from_millis(100)).await;
    assert!(begun.elapsed() < LOOP, "the node stopped after {:?}", begun.elapsed());
    let error = command.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::Unknown(_)), "{error:?}");
    for query in queries {
        assert!(query.await.unwrap().is_err());
    }
    drop(node);

    // The command is in the log, and the machine keeps the fuel that it was created with. So the next start
    // runs the loop again, and serves the other machines meanwhile.
    let node = Node::open(config(&directory)).await.unwrap();
    assert_eq!(get(&node, "k").await.unwrap(), b"19");
    must_put(&node, "k", "20").await;
    node.shutdown_within(Duration::from_millis(100)).await;
}

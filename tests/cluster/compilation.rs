//! Modules that compile slowly delay only their own machines.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use statehouse::id::Digest;
use statehouse::messages::{Consistency, Push};
use statehouse::node::config::{CompileIn, NodeConfig};
use tempfile::TempDir;

use super::upgrades::push;
use crate::harness::in_process::{Cluster, get, put, serves};
use crate::harness::wait::SOON;

pub const COUNTER: &[u8] = include_bytes!("../../guests/counter/counter.component.wasm");

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_is_used_as_soon_as_a_majority_has_compiled_it_and_others_wait_for_nothing() {
    static COMPILERS: Compilers = Compilers(OnceLock::new());
    let cluster = Cluster::with(3, |config| COMPILERS.configure(config)).await;
    cluster.create_kv("first", 3).await;
    cluster.wait("all nodes have compiled the key-value machine", |node| serves(node, "first")).await;
    COMPILERS.set(&["n2", "n3"], "held");
    let pushing = push(cluster.node(0), COUNTER.into());
    let module =
        ends_after(pushing, COMPILERS.wait_until_held("n2"), || COMPILERS.unset(&["n2"], "held")).await;
    cluster.node(0).create_replicated("slow", module, Bytes::from_static(b"40"), 3).await.unwrap();
    for node in cluster.nodes() {
        node.apply("slow", Bytes::from_static(b"2")).await.unwrap();
        let fresh = Consistency::Linearizable;
        let answer = node.query("slow", Bytes::new(), fresh).await.unwrap().outcome.unwrap();
        assert!(!answer.is_empty());
    }
    // Meanwhile, the third node opens machines whose module is compiled.
    cluster.create_kv("second", 3).await;
    cluster.wait("the third node is not blocked", |node| serves(node, "second")).await;
    cluster.node(2).apply("second", put("k", "v")).await.unwrap();
    assert_eq!(get(cluster.node(2), "second", "k", Consistency::Linearizable).await.as_deref(), Some("v"));
    assert!(!serves(cluster.node(2), "slow"), "n3 serves a module that it has not compiled");
    COMPILERS.unset(&["n3"], "held");
    cluster.assert_lockstep("slow").await;
    assert!(serves(cluster.node(2), "slow"));
    cluster.shutdown().await;
}

/// Decides how the compiler programs of a test's nodes behave, by files next to them.
struct Compilers(OnceLock<TempDir>);

impl Compilers {
    fn file(&self, node: &str, extension: &str) -> PathBuf {
        self.0.get_or_init(|| tempfile::tempdir().unwrap()).path().join(format!("{node}.{extension}"))
    }

    /// Gives a node a compiler that notes its niceness, waits while it is held, and fails if it is broken.
    fn configure(&self, config: &mut NodeConfig) {
        let program = self.file(&config.name, "sh");
        let (stem, real) = (program.with_extension(""), env!("CARGO_BIN_EXE_statehouse"));
        let script = format!(
            "#!/bin/sh\nPATH=/usr/bin:/bin\nstem='{}'\nnice >\"$stem.nice\"\n\
             while [ -e \"$stem.held\" ] && kill -0 $PPID; do touch \"$stem.waits\"; sleep 0.05; done\n\
             if [ -e \"$stem.broken\" ]; then echo broken on purpose >&2; exit 1; fi\n\
             exec '{real}' \"$@\"\n",
            stem.display()
        );
        if !program.exists() {
            std::fs::write(&program, script).unwrap();
            std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        config.compile_in = CompileIn::Process(program);
        config.leader_wait_ms = LEADER_WAIT.as_millis() as u64;
    }

    /// Waits until a node has started its compiler, and that is held.
    async fn wait_until_held(&self, node: &str) {
        SOON.until_async("the compiler is held", async || self.file(node, "waits").exists()).await;
    }

    fn set(&self, nodes: &[&str], state: &str) {
        nodes.iter().for_each(|node| std::fs::write(self.file(node, state), "").unwrap());
    }

    fn unset(&self, nodes: &[&str], state: &str) {
        nodes.iter().for_each(|node| std::fs::remove_file(self.file(node, state)).unwrap());
    }
}

/// Long enough for an election.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// The counter under another digest for each `variant`, which a custom section holds.
fn counter(variant: u8) -> Push {
    let bytes = Bytes::from([COUNTER, &[0, 3, 1, b'v', variant]].concat());
    Push { digest: Digest::of(&bytes), label: "counter".into(), bytes }
}

/// Runs `request` during `meanwhile`, and checks that it ends only after `release`.
async fn ends_after<T: std::fmt::Debug>(
    request: impl Future<Output = T>,
    meanwhile: impl Future<Output = ()>,
    release: impl FnOnce(),
) -> T {
    let mut request = std::pin::pin!(request);
    tokio::select! {
        early = &mut request => panic!("the request did not wait for the compilers: {early:?}"),
        () = meanwhile => release(),
    }
    tokio::time::timeout(Duration::from_secs(60), request).await.expect("the request ends")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_creation_waits_for_nodes_that_joined_after_the_push_and_requests_name_them() {
    static COMPILERS: Compilers = Compilers(OnceLock::new());
    let mut cluster = Cluster::with(1, |config| COMPILERS.configure(config)).await;
    let module = cluster.node(0).push_module(counter(0)).await.unwrap().digest;
    COMPILERS.set(&["n2", "n3"], "held");
    cluster.join().await;
    cluster.join().await;
    cluster.wait("all nodes vote", |node| node.members().iter().filter(|it| it.voter).count() == 3).await;

    let node = cluster.node(0);
    let meanwhile = async {
        cluster.wait("the machine is in the catalog", |node| node.machine("sum").is_ok()).await;
        // A creation that did not wait for the compilers would give up once this timeout of its own is over.
        COMPILERS.wait_until_held("n2").await;
        tokio::time::sleep(LEADER_WAIT + Duration::from_secs(1)).await;
        let why = node.apply("sum", "1".into()).await.unwrap_err().to_string();
        assert!(why.contains("compiled on n2, n3"), "{why}");
    };
    let create = node.create_replicated("sum", module, "40".into(), 3);
    ends_after(create, meanwhile, || COMPILERS.unset(&["n2"], "held")).await.unwrap();
    let own = rustix::process::getpriority_process(None).unwrap().to_string();
    assert_eq!(std::fs::read_to_string(COMPILERS.file("n2", "nice")).unwrap().trim(), own);

    // Without the second node, the machine has no majority until the third has compiled.
    cluster.stop(1).await;
    let node = cluster.node(0);
    cluster.wait("the machine has no leader", |_| !cluster.leads(0, "sum")).await;
    let meanwhile = async {
        let query = node.query("sum", Bytes::new(), Consistency::Linearizable);
        let (command, query) = tokio::join!(node.apply("sum", "1".into()), query);
        for why in [command.unwrap_err().to_string(), query.unwrap_err().to_string()] {
            assert!(why.contains("compiled on n3; `statehouse machine verify sum`"), "{why}");
        }
    };
    let verified =
        ends_after(node.verify_machine("sum"), meanwhile, || COMPILERS.unset(&["n3"], "held")).await;
    assert_eq!(verified.unwrap().replicas.iter().filter(|replica| replica.standing.is_ok()).count(), 2);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_needs_a_majority_and_an_upgrade_every_replica_that_is_up() {
    static COMPILERS: Compilers = Compilers(OnceLock::new());
    let mut cluster = Cluster::with(3, |config| COMPILERS.configure(config)).await;
    let node = cluster.node(0).clone();
    let first = node.push_module(counter(0)).await.unwrap().digest;
    node.create_replicated("sum", first, "40".into(), 3).await.unwrap();
    node.verify_machine("sum").await.unwrap();

    COMPILERS.set(&["n2", "n3"], "broken");
    let why = node.push_module(counter(1)).await.unwrap_err().to_string();
    assert!(["node n2", "node n3", "broken on purpose"].iter().all(|part| why.contains(part)), "{why}");
    COMPILERS.unset(&["n2"], "broken");
    let second = node.push_module(counter(1)).await.unwrap().digest;
    let why = node.upgrade_machine("sum", second, Bytes::new()).await.unwrap_err().to_string();
    assert!(why.contains("node n3") && !why.contains("node n2"), "{why}");
    assert_eq!(node.machine("sum").unwrap().module, first);
    COMPILERS.unset(&["n3"], "broken");

    COMPILERS.set(&["n3"], "held");
    let third = node.push_module(counter(2)).await.unwrap().digest;
    let upgrade = tokio::spawn(async move { node.upgrade_machine("sum", third, Bytes::new()).await });
    COMPILERS.wait_until_held("n3").await;
    for _ in 0..50 {
        cluster.node(2).apply("sum", "1".into()).await.unwrap();
        cluster.node(2).query("sum", Bytes::new(), Consistency::Linearizable).await.unwrap();
    }
    assert!(!upgrade.is_finished(), "the upgrade did not wait for the third node");
    assert_eq!(cluster.node(0).machine("sum").unwrap().module, first);
    cluster.stop(2).await;
    let upgraded = tokio::time::timeout(Duration::from_secs(60), upgrade).await.expect("the upgrade ends");
    assert_eq!(upgraded.unwrap().unwrap().0.module, third);
    COMPILERS.unset(&["n3"], "held");
    cluster.shutdown().await;
}

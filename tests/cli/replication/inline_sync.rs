//! The thread of a lone client's connection syncs the log, on a disk that is slow, stalls or fails.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::harness::process::{Node, assert_has, directory, run_with, serve_command, write_file};
use crate::harness::wait::SOON;
use crate::operations::metric;

/// A client that puts 1, 2, 3 and so on, until a put fails.
struct Writer {
    acknowledged: Arc<AtomicU64>,
    _runtime: Runtime,
}

impl Writer {
    fn start(node: &Node) -> Writer {
        let (runtime, acknowledged) = (Runtime::new().unwrap(), Arc::new(AtomicU64::new(0)));
        let (address, count) = (node.client.clone(), acknowledged.clone());
        runtime.spawn(async move {
            let next = || PutRequest::new("k", (count.load(Ordering::SeqCst) + 1).to_string()).to_envelope();
            // On a busy computer, the node may take a stream for slow and give it a task of its own, which
            // never syncs. So each connection makes only some of the puts.
            loop {
                // A put outlasts each stall.
                let client = Client::new([&address]).unwrap().with_timeout(Duration::from_secs(3_600));
                for _ in 0..100 {
                    if let Err(why) = client.apply("kv", next()).await {
                        return eprintln!("put: {why}");
                    }
                    count.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
        Writer { acknowledged, _runtime: runtime }
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    fn wait_for_more(&self, count: u64) {
        let before = self.acknowledged();
        SOON.until("more puts are acknowledged", || self.acknowledged() >= before + count);
    }
}

fn inline_writes(node: &Node) -> u64 {
    metric(node, "log_inline_writes_total")
}

fn value(node: &Node) -> u64 {
    node.run(["kv", "get", "k", "--consistency", "local"]).ok().parse().unwrap()
}

fn node_that_syncs_inline() -> (TempDir, Node, Writer) {
    let root = directory();
    let library = root.path().join("disk.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/replication/inline_sync.c");
    run_with(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library), b"").ok();
    let mut serve = serve_command(&root.path().join("data"));
    serve.current_dir(root.path());
    let node = Node::start(serve.env("LD_PRELOAD", &library).env("TOKIO_WORKER_THREADS", "2")).with_kv();
    let writer = Writer::start(&node);
    SOON.until("the node syncs inline", || inline_writes(&node) > 10);
    (root, node, writer)
}

#[test]
fn a_stalled_sync_is_not_acknowledged_and_other_connections_are_served() {
    let (root, node, writer) = node_that_syncs_inline();
    // In some rounds the other thread polls the sockets anyway.
    for _ in 0..5 {
        write_file(root.path(), "stall", "");
        let stalled = root.path().join("stalled");
        SOON.until("a sync stalls", || stalled.exists());
        let acknowledged = writer.acknowledged();
        assert_eq!(value(&node), acknowledged);
        assert_eq!(writer.acknowledged(), acknowledged);
        std::fs::remove_file(stalled).unwrap();
        writer.wait_for_more(50);
    }
    node.stop();
}

#[test]
fn a_failed_sync_stops_the_node_and_loses_no_acknowledged_command() {
    let (root, node, writer) = node_that_syncs_inline();
    write_file(root.path(), "stall", "");
    let stalled = root.path().join("stalled");
    SOON.until("a sync stalls", || stalled.exists());
    let acknowledged = writer.acknowledged();
    std::fs::rename(stalled, root.path().join("fail")).unwrap();
    let (code, log) = node.end();
    assert!(code.is_some_and(|code| code != 0), "{code:?}");
    assert_has(&log, &["No space left on device"]);
    assert_eq!(writer.acknowledged(), acknowledged);
    drop(writer);
    let node = Node::serve(&root.path().join("data"), &[]);
    assert!(node.run(["kv", "get", "k"]).ok().parse::<u64>().unwrap() >= acknowledged);
}

#[test]
fn a_slow_disk_is_left_to_the_log_thread() {
    let (root, node, writer) = node_that_syncs_inline();
    write_file(root.path(), "slow", "");
    writer.wait_for_more(3);
    let before = inline_writes(&node);
    writer.wait_for_more(50);
    assert_eq!(inline_writes(&node), before);
    std::fs::remove_file(root.path().join("slow")).unwrap();
    SOON.until("the node syncs inline again", || inline_writes(&node) > before);
}

//! The budget of memory holds, whatever clients ask for, and however the container's limit changes.

mod compiler;
mod plateau;
mod requests;
mod responses;

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::harness::process::Node;

const MIB: u64 = 1 << 20;
const BUDGET_BYTES: u64 = 256 * MIB;

/// A node with the least budget, and etcd's API.
fn small_node() -> Node {
    Node::temporary(&["--memory", "256MiB", "--etcd", "127.0.0.1:0"])
}

/// The parts of a node's memory, by its metrics.
fn parts(node: &Node) -> BTreeMap<String, u64> {
    let page = node.page("/metrics").1;
    let lines = page.lines().filter_map(|line| line.strip_prefix("statehouse_memory_part_bytes{part=\""));
    let pairs = lines.map(|line| line.split_once("\"} ").unwrap());
    pairs.map(|(part, bytes)| (part.to_owned(), bytes.parse().unwrap())).collect()
}

/// The anonymous memory of a process and its children. Processes and threads may end meanwhile.
fn anonymous_bytes(process: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB"));
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let children = String::from_iter(threads.flat_map(|it| fs::read_to_string(it.path().join("children"))));

    // Until it has started its program, a child shares the memory of its parent.
    let command = |process: &str| fs::read(format!("/proc/{process}/cmdline")).ok();
    let children = children.split_whitespace().filter(|child| command(child) != command(process));
    kib.map_or(0, |kib| kib.parse::<u64>().unwrap() << 10) + children.map(anonymous_bytes).sum::<u64>()
}

/// Samples the memory of a node and its compilers.
struct PeakMemory {
    stop: Arc<AtomicBool>,
    sampler: Option<JoinHandle<u64>>,
}

impl PeakMemory {
    fn of(node: &Node) -> PeakMemory {
        let process = node.process.0.id().to_string();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let sampler = thread::spawn(move || {
            let mut peak_bytes = anonymous_bytes(&process);
            while !stopped.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(20));
                peak_bytes = peak_bytes.max(anonymous_bytes(&process));
            }
            peak_bytes
        });
        PeakMemory { stop, sampler: Some(sampler) }
    }

    #[track_caller]
    fn assert_within_budget(mut self, load: &str) {
        self.stop.store(true, Ordering::Relaxed);
        let peak_bytes = self.sampler.take().unwrap().join().unwrap();
        println!("{load}: {} MiB", peak_bytes / MIB);
        assert!((MIB..BUDGET_BYTES).contains(&peak_bytes), "{load} took {} MiB", peak_bytes / MIB);
    }
}

impl Drop for PeakMemory {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

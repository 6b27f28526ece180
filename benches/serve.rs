//! Measures one node over the network, with a synced disk: puts of 256 bytes and point reads of the kv
//! machine, as single calls and on a stream.
//!
//! The node is a separate process, and shares this computer with the load generator, as in the tables that it
//! is compared with. `cargo bench --profile release --bench serve -- [SECONDS] [WORDS]`: the time for each
//! row, 5 seconds by default, and text that selects the rows that contain it. `STATEHOUSE_PROGRAM` names
//! another build to measure.

#[path = "load/mod.rs"]
mod load;
#[path = "process/mod.rs"]
mod process;

use process::Node;

#[tokio::main(worker_threads = 2)]
async fn main() {
    let (time, words) = load::arguments();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let nodes = [Node::start(directory.path())];
    load::warm_up(&nodes).await;
    load::lines(&nodes, &[1, 100], &[1, 100, 1_000], (time, words.as_deref())).await;
}

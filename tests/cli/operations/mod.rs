//! A cluster's life as its operator sees it: backups, lost nodes, new addresses, full disks and health
//! checks.

mod addresses;
mod aging;
pub(crate) mod archive;
mod backups;
mod buckets;
mod capacity;
mod clocks;
mod cuts;
mod damaged_backups;
mod damaged_disks;
mod encryption;
mod fences;
mod forwarding;
mod full_disk;
mod half_made;
mod health;
mod lagging;
mod locations;
mod memory;
mod mock_bucket;
mod outvoted;
mod previews;
mod recovery;
mod resident_backups;
pub mod standby;
mod supervisors;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::harness::process::{Node, Process, component, directory, found, offline, program, run_with, wait};
use crate::harness::wait::Wait;

const TIMEOUT: Duration = Duration::from_secs(120);
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(100);

/// The command that serves the node `name` from a directory of that name in `root`. The system chooses the
/// ports that `arguments` do not give, so each start has other addresses. `--bootstrap` founds a cluster.
pub fn serve(root: &Path, name: &str, arguments: &[&str]) -> Command {
    if arguments.contains(&"--bootstrap") {
        found(&root.join(name));
    }
    let mut command = program();
    command.args(["serve", "--json", "--name", name, "--data-dir"]).arg(root.join(name)).args(arguments);
    for port in ["--client", "--peer", "--http"].into_iter().filter(|port| !arguments.contains(port)) {
        command.args([port, "127.0.0.1:0"]);
    }
    command
}

pub fn start(root: &Path, name: &str, arguments: &[&str]) -> Node {
    Node::start(&mut serve(root, name, arguments))
}

/// Starts the nodes `a`, `b` and `c`, with the machine `kv`.
fn three_nodes(root: &Path) -> [Node; 3] {
    let a = start(root, "a", &["--bootstrap"]);
    let [b, c] = ["b", "c"].map(|name| start(root, name, &["--join", &a.client]));
    wait_replicated(&a, "kv", 3);
    [a, b, c]
}

/// Waits until a machine has this many voting replicas, and their hashes are equal.
#[track_caller]
fn wait_replicated(node: &Node, machine: &str, replicas: usize) {
    WAIT.until("the replicas vote and agree", || {
        let shown = node.run(["machine", "show", machine, "--json"]);
        let followers = shown.text().matches("\"follower\"").count();
        followers + 1 == replicas && node.run(["machine", "verify", machine]).code == 0
    });
}

fn path(root: &Path, name: &str) -> String {
    root.join(name).to_str().unwrap().to_owned()
}

/// Compiles a C file of this folder for `LD_PRELOAD`, and returns the library's path.
pub fn shared_library(root: &Path, name: &str) -> String {
    let source = format!("{}/tests/cli/operations/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let library = path(root, &format!("{name}.so"));
    run_with(Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source]), b"").ok();
    library
}

/// An address on which nothing listens, with a port that the system chose. Its host is one that no other
/// test uses, so that the port stays free.
pub fn free_address() -> String {
    let [a, b, c, ..] = statehouse::time::seed().to_be_bytes();
    let listener = std::net::TcpListener::bind(format!("127.{}.{b}.{}:0", a | 1, c % 254 + 1)).unwrap();
    listener.local_addr().unwrap().to_string()
}

/// The value of a metric, given with its labels.
#[track_caller]
pub fn metric(node: &Node, name: &str) -> u64 {
    let (page, prefix) = (node.page("/metrics").1, format!("statehouse_{name} "));
    let value = page.lines().find_map(|line| line.strip_prefix(&prefix));
    value.unwrap_or_else(|| panic!("there is no metric {name}")).parse().unwrap()
}

/// All files below a directory, the largest last.
fn files(root: &str) -> Vec<String> {
    let found = run_with(Command::new("find").args([root, "-type", "f"]), b"");
    let mut files: Vec<String> = found.text().lines().map(str::to_owned).collect();
    files.sort_by_cached_key(|file| std::fs::metadata(file).map_or(0, |file| file.len()));
    files
}

/// The manifests of the backups in a directory.
fn manifests(location: &str) -> Vec<String> {
    files(location).into_iter().filter(|file| file.ends_with(".manifest")).collect()
}

/// Starts a new cluster whose only machine is the counter `sum`.
fn with_counter(root: &Path, name: &str, arguments: &[&str]) -> Node {
    start(root, name, &[&["--bootstrap", "--no-machine"], arguments].concat())
        .with_machine("sum", &component("counter"))
}

/// Restores `sum` beside itself with these options, and returns its value.
#[track_caller]
fn restored_sum(node: &Node, location: &str, options: &[&str]) -> String {
    let restore = [&["restore", location, "--machine", "sum", "--as", "copy"], options].concat();
    run_with(&mut node.command(restore), b"").ok();
    let value = node.run(["apply", "copy", "0"]).ok().to_owned();
    node.run(["machine", "delete", "copy", "--yes"]).ok();
    value
}

/// Makes the locks of a location a minute old, instead of waiting for that. Contenders' files come and go.
fn expire_locks(location: &str) {
    let long_ago = std::time::SystemTime::now() - Duration::from_secs(61);
    for lock in files(&format!("{location}/locks")).iter().flat_map(std::fs::File::open) {
        lock.set_modified(long_ago).unwrap();
    }
}

/// What `backup --list` shows.
fn listed(location: &str) -> serde_json::Value {
    offline(&["backup", location, "--list", "--json"]).json()
}

/// A command that runs in the background, and is killed with the test.
struct Background(Process);

impl Background {
    fn start(command: &mut Command) -> Background {
        Background(Process::spawn(command.stdin(Stdio::null()).stdout(Stdio::null())))
    }

    fn signal(&self, signal: Signal) {
        self.0.signal(signal);
    }

    /// Waits for the end of the command, which must succeed.
    #[track_caller]
    fn succeeds(mut self) {
        assert!(wait(&mut self.0.0).success());
    }
}

//! A container whose limit changes, and compilations that have to fit into it.

use std::fs;
use std::path::Path;

use super::{MIB, PeakMemory};
use crate::harness::compiler;
use crate::harness::process::{Node, assert_has, directory, serve_command, write_file};
use crate::harness::wait::SOON;
use crate::operations::{metric, shared_library};
use crate::text::{guest_text, stored};

fn set_limit(root: &Path, mib: u64) {
    let next = write_file(root, "memory.next", format!("{}\n", mib * MIB));
    fs::rename(next, root.join("memory.max")).unwrap();
}

/// Starts a node that believes to be in a container with this limit. It runs its compiler itself.
fn start_limited(root: &Path, mib: u64) -> Node {
    set_limit(root, mib);
    let mut command = serve_command(&root.join("data"));
    command.env_remove(compiler::VARIABLE).env("LD_PRELOAD", shared_library(root, "moved_cgroup"));
    command.env("CGROUP_FILE", write_file(root, "cgroup", "0::/\n"));
    Node::start(command.env("MEMORY_LIMIT_FILE", root.join("memory.max")))
}

fn resize(node: &Node, root: &Path, mib: u64) {
    set_limit(root, mib);
    SOON.until("the budget follows the limit", || metric(node, "memory_budget_bytes") == mib * MIB);
}

fn large_module(root: &Path, letter: &str) -> String {
    let data = format!("(data \"{}\")", letter.repeat(60 << 20));
    write_file(root, &format!("{letter}.wasm"), stored(&guest_text(&data, "(call $ok)", "(call $ok)")))
}

#[test]
fn the_budget_follows_the_limit_and_a_compilation_keeps_to_it() {
    let root = directory();
    let root = root.path();
    let module = large_module(root, "x");
    let node = start_limited(root, 1_024);

    resize(&node, root, 200);
    let peak = PeakMemory::of(&node);
    node.run(["module", "push", &module]).failed(1, &["it needs more than", "budget of 200 MiB", "--memory"]);
    peak.assert_within_budget("a compilation that does not fit");

    resize(&node, root, 1_024);
    node.with_machine("large", &module).kill();

    // As after an upgrade, the node has to compile the module of a machine again.
    fs::remove_dir_all(root.join("data/modules/compiled")).unwrap();
    let node = start_limited(root, 200);
    let doctor = || node.run(["doctor"]).text().to_string();
    SOON.until("the machine cannot be opened", || doctor().contains("cannot open large"));
    assert_has(&doctor(), &["give the node more memory"]);
    assert!(!doctor().contains("reseed"));
    resize(&node, root, 1_024);
    SOON.until("the machine opens without a restart", || node.run(["apply", "large", "x"]).code == 0);
    node.kill();

    // A budget that the operator has set does not keep a machine from opening.
    fs::remove_dir_all(root.join("data/modules/compiled")).unwrap();
    let mut command = serve_command(&root.join("data"));
    let node = Node::start(command.env_remove(compiler::VARIABLE).args(["--memory", "256MiB"]));
    SOON.until("the machine opens", || node.run(["apply", "large", "x"]).code == 0);
    node.run(["module", "push", &large_module(root, "y")]).failed(1, &["budget of 256 MiB"]);
}

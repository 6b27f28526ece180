//! Runs Kubernetes' own tests of its storage in etcd, unmodified: the storage layer, the watch cache above
//! it, the registry of objects, and the leases of API servers. Where they start an embedded etcd,
//! `kubernetes/server` starts Statehouse.
//!
//! Promises: all of a package's tests run, each test on a server of its own, and every one passes.

use std::process::{Command, Stdio};

use crate::harness::etcd::{tool, tools};
use crate::harness::process::Node;

/// Packages of Kubernetes' API server, each with the minimum number of tests that must pass: fewer would
/// prove nothing.
pub const PACKAGES: [(&str, usize); 4] =
    [("etcd3", 70), ("cacher", 135), ("registry", 50), ("reconcilers", 2)];

/// Timeout of a package. Generous: computers that run tests are busy.
const TIMEOUT: &str = "20m";

/// Runs all tests of a package.
#[track_caller]
pub fn passes(package: &str, tests_min: usize) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let new = directory.path().join("new");
    // The data of a node that has compiled its first machine, and has done nothing else.
    Node::serve(&new, &["--etcd", "127.0.0.1:0"]).stop();
    let mut command = Command::new(tool(&format!("kubernetes-{package}")));
    command.args(["-test.v", "-test.parallel", "2", "-test.timeout", TIMEOUT]);
    command.env("STATEHOUSE", env!("CARGO_BIN_EXE_statehouse")).env("STATEHOUSE_NEW", &new);
    command.env("TMPDIR", directory.path()).current_dir(tools()).stdin(Stdio::null());
    // The test program has its own timeout, and ends its servers when it ends.
    let done = command.output().expect("the tests start");
    let stdout = String::from_utf8_lossy(&done.stdout);
    let results = |mark| stdout.lines().filter(|line| line.starts_with(mark)).collect::<Vec<_>>();
    let (passed, failed) = (results("--- PASS: "), results("--- FAIL: "));
    println!("{package}: {} passed, {} failed, {:?}", passed.len(), failed.len(), results("--- SKIP: "));
    if !done.status.success() {
        let all = std::env::temp_dir().join(format!("kubernetes-{package}.log"));
        std::fs::write(&all, &done.stdout).expect("the directory is writable");
        let end: Vec<&str> = stdout.lines().rev().take(20).collect();
        panic!("{}; the whole output is in {}: {failed:#?} ... {end:#?}", done.status, all.display());
    }
    assert!(passed.len() >= tests_min, "only {} of at least {tests_min} tests passed", passed.len());
}

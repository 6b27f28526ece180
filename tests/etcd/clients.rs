//! Third-party clients of etcd in five languages. Each runs its own checks against a server, prints the
//! failures, and exits with 1 if there are any.

use std::process::Command;

use crate::harness::etcd::{tool, tools};
use crate::harness::process::run_with;

/// Runs a client, and fails if one of its checks does.
#[track_caller]
pub fn passes(command: &mut Command) {
    let done = run_with(command, b"");
    assert_eq!(done.code, 0, "{}\n{}", done.text(), done.stderr);
    assert!(done.text().contains("ok "), "nothing was checked: {done:?}");
}

fn source(path: &str) -> String {
    format!("{}/tests/etcd/{path}", env!("CARGO_MANIFEST_DIR"))
}

pub fn go(address: &str) -> Command {
    let mut command = Command::new(tool("goclient"));
    command.arg(address);
    command
}

pub fn rust(address: &str) -> Command {
    let mut command = Command::new(tool("rustclient"));
    command.arg(address);
    command
}

pub fn node(address: &str) -> Command {
    let mut command = Command::new("node");
    command.env("ETCD_NODE_CLIENTS", tools().join("node")).arg(source("node/client.js")).arg(address);
    command
}

pub fn python(address: &str) -> Command {
    let (host, port) = address.rsplit_once(':').expect("host and port");
    let mut command = Command::new(tools().join("python/bin/python"));
    command.arg(source("python/client.py")).args([host, port]);
    command
}

pub fn java(address: &str) -> Command {
    let mut command = Command::new("java");
    command.arg("-cp").arg(tools().join("java/*")).arg(source("java/Users.java")).arg(address);
    command
}

//! Changing a running machine: rehearsals, rollbacks, guards, replays, and the removal of modules.

mod busy;
mod data;
mod effects;
mod failures;
mod images;
mod indexes;
mod migrations;
mod modules;
mod rehearse;
mod remedies;
mod replay;
mod rollback;
mod snapshots;
pub mod table_rehearsals;
pub mod variants;

use std::path::Path;

use crate::harness::process::{Done, Node, component, run_with};

/// Runs a command line whose arguments have no spaces.
pub fn run(node: &Node, line: &str) -> Done {
    run_with(&mut node.command(line.split(' ')), b"")
}

/// Uploads a guest's component with another digest, and returns that.
pub fn push_copy(node: &Node, directory: &Path, guest: &str) -> String {
    let (path, bytes) = (directory.join(format!("{guest}-2.wasm")), std::fs::read(component(guest)).unwrap());
    // An empty custom section.
    std::fs::write(&path, [&bytes[..], b"\0\x05\x04copy"].concat()).unwrap();
    run(node, &format!("module push {}", path.display())).ok().to_owned()
}

//! Follows the remedies that refused upgrades and rollbacks name.

use super::data::{start, upgrade, variant};
use super::run;
use crate::harness::process::{Done, Node, assert_has, component, write_file};

/// Runs the last command in a refusal that begins with these words.
pub fn follow(node: &Node, refused: &Done, words: &str) -> Done {
    assert_eq!(refused.code, 1, "{}", refused.stderr);
    let mut commands = refused.stderr.rsplit('`').filter_map(|part| part.strip_prefix("statehouse "));
    let command = commands.find(|command| command.starts_with(words));
    let command = command.unwrap_or_else(|| panic!("no `{words}` in: {}", refused.stderr));
    run(node, &command.replace("MACHINE", "m").replace("--state", "--state --yes"))
}

#[test]
fn a_refused_rollback_names_only_the_ways_back_that_are_open() {
    let node = start();
    upgrade(&node, &variant(&node, "narrow", "'u32'", "'u8'"), "").ok();
    for keep in ["1h", "0"] {
        upgrade(&node, &component("lots"), &format!("--keep {keep}")).ok();
        run(&node, "call m note a 256 text").ok();
        let refused = run(&node, "machine rollback m");
        refused.failed(1, &["table `notes`", "delete the data"]);
        assert!(!refused.stderr.contains("machine upgrade"), "{}", refused.stderr);
        match keep {
            "0" => assert!(!refused.stderr.contains("--state"), "{}", refused.stderr),
            _ => assert_has(follow(&node, &refused, "machine rollback").ok(), &["has its state from before"]),
        }
    }
    run(&node, "table delete m notes a,256").ok();
    run(&node, "machine rollback m").ok();
}

#[test]
fn the_rows_of_a_dropped_table_do_not_return_with_its_name() {
    let node = start();
    run(&node, "call m fill 150").ok();
    upgrade(&node, &component("lots"), "").ok();
    upgrade(&node, &variant(&node, "without", "'lots'", "'items'"), "--accept-data-loss").ok();
    let refused = upgrade(&node, &component("lots"), "");
    refused.failed(1, &["the rows that an earlier module left"]);
    follow(&node, &refused, "table clear").ok();
    upgrade(&node, &component("lots"), "").ok();
    for (call, answer) in [("count", "0"), ("by-seller s1", "[]")] {
        assert_eq!(run(&node, &format!("call m {call}")).ok(), answer);
    }
    run(&node, "call m fill 1").ok();
    assert_has(run(&node, "call m by-seller s1").ok(), &["151"]);
}

#[test]
fn an_imported_machine_finishes_its_indexes() {
    let node = start();
    for line in ["call m fill 350", "outbox pause m"] {
        run(&node, line).ok();
    }
    upgrade(&node, &component("lots"), "--no-wait --force").ok();
    let file = write_file(node.directory(), "rows", run(&node, "machine export m").ok());
    assert_has(run(&node, &format!("machine import copy {file}")).ok(), &["paused"]);
    follow(&node, &run(&node, "table list copy --wait"), "outbox resume").ok();
    run(&node, "table list copy --wait").ok();
    assert_has(run(&node, "call copy count").ok(), &["350"]);
    assert_has(run(&node, "call copy by-code c350").ok(), &["lot 350"]);
}

//! Upgrades, rollbacks and guards of a machine whose clients keep writing.

use statehouse::Client;
use tokio::runtime::Runtime;

use super::data::{DAMAGE, WAIT, start, upgrade, variant};
use super::run;
use super::table_rehearsals::deploy;
use crate::harness::process::{Node, assert_has, component};

/// Writes to both tables until the runtime is dropped.
fn keep_writing(node: &Node) -> Runtime {
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([&node.client])).unwrap();
    let commands = [r#"{"note":{"topic":"a","number":1,"text":""}}"#, r#"{"fill":{"count":1}}"#];
    for command in commands.repeat(4) {
        let client = client.clone();
        runtime.spawn(async move { while client.apply("m", command).await.is_ok() {} });
    }
    await_writes(node);
    runtime
}

fn await_writes(node: &Node) {
    // The listing fails while a damaged row is the last one.
    let last = || run(node, "table rows m lots --reverse --limit 1").stdout;
    let before = last();
    WAIT.until("the clients write", || last() != before);
}

/// Whether the guard has failed; `None` before it fires.
fn has_guard_failed(node: &Node) -> Option<bool> {
    run(node, "machine history m --json").json()["versions"]["alarm"]["failed"].as_bool()
}

/// Crashes a query on a row whose `code` every variant can read.
fn crash(node: &Node) {
    run(node, &DAMAGE.replace("e30=", "eyJjb2RlIjoiIn0=")).ok();
    assert_ne!(run(node, "call m get 1").code, 0);
}

#[test]
fn a_busy_table_gets_a_stricter_type_by_upgrade_rollback_and_guard() {
    let (node, wide) = (start(), component("plain-lots"));
    for (from, to) in [("{'option':'string'}", "'string'"), ("'u32'", "'u8'")] {
        let strict = variant(&node, "strict", from, to);
        run(&node, &format!("module push {strict}")).ok();
        let _writers = keep_writing(&node);
        upgrade(&node, &strict, "").ok();
        upgrade(&node, &wide, "").ok();
        run(&node, "machine rollback m").ok();
        upgrade(&node, &wide, "--guard 1h --guard-crashes 1").ok();
        crash(&node);
        assert!(!WAIT.until_some("the guard has fired", || has_guard_failed(&node)));
        await_writes(&node);
    }
}

#[test]
fn a_guard_returns_once_the_row_in_its_way_is_gone() {
    let node = start();
    let narrow = variant(&node, "narrow", "'u32'", "'u8'");
    upgrade(&node, &narrow, "").ok();
    upgrade(&node, &component("plain-lots"), "--guard 1h --guard-crashes 1").ok();
    run(&node, "call m note a 256 text").ok();
    crash(&node);
    assert!(WAIT.until_some("the guard has fired", || has_guard_failed(&node)));
    assert_has(run(&node, "doctor").text(), &["the guard keeps trying"]);
    let rehearsed = super::remedies::follow(&node, &run(&node, "machine rollback m"), "machine rehearse");
    assert_has(rehearsed.text(), &["The first such row is notes \"a\" 256"]);
    let _writers = keep_writing(&node);
    run(&node, "table delete m notes a,256").ok();
    WAIT.until("the guard has returned", || has_guard_failed(&node) == Some(false));
    assert_has(run(&node, "machine history m").ok(), &["rollback by guard"]);
}

#[test]
fn the_former_sources_of_a_busy_machine_can_be_deployed() {
    let node = start();
    let former = variant(&node, "former", "{'option':'string'}", "'string'");
    deploy(&node, &former, &[]).ok();
    deploy(&node, &component("plain-lots"), &[]).ok();
    let _writers = keep_writing(&node);
    assert_has(deploy(&node, &former, &[]).ok(), &["problems 0", "deployed"]);
    await_writes(&node);
}

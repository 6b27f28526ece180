//! Deployments whose rehearsal must find every faulty row, and must raise no false alarm. Those with
//! conversions are in `languages::table_versions`.

use super::data::{start, upgrade};
use super::{push_copy, run};
use crate::harness::process::{Done, Node, assert_has, component, run_with, write_file};

/// Deploys a component as the machine `m`.
pub fn deploy(node: &Node, module: &str, options: &[&str]) -> Done {
    write_file(node.directory(), "application/m.wasm", std::fs::read(module).unwrap());
    write_file(node.directory(), "application/statehouse.toml", "[machines.m]\nmodule = \"m.wasm\"\n");
    run_with(node.command(["deploy"]).args(options).current_dir(node.directory().join("application")), b"")
}

fn import(node: &Node, codes: impl Iterator<Item = (u32, String)>) {
    let lines = codes.map(|(key, code)| format!("{key},t,s,{code},1,2027-01-01T00:00:00Z\n"));
    let text = format!("key,title,seller,code,price,ends\n{}", String::from_iter(lines));
    run_with(&mut node.command(["table", "import", "m", "lots", "--update"]), text.as_bytes()).ok();
}

#[test]
fn a_duplicate_in_the_last_row_refuses_the_deployment_until_it_is_mended() {
    let node = start();
    // The entries of these sellers exceed the memory of a rehearsal.
    let seller = "s".repeat(60_000);
    let lines = (1..=600).map(|key| format!("{key},t,{seller},c{},1,2027-01-01T00:00:00Z\n", key % 599));
    let text = format!("key,title,seller,code,price,ends\n{}", String::from_iter(lines));
    run(&node, &format!("table import m lots {}", write_file(node.directory(), "lots.csv", text))).ok();
    let refused = deploy(&node, &component("lots"), &["--accept-differences"]);
    assert_eq!(refused.code, 1);
    assert_has(&refused.stderr, &["fails in the rehearsal", "the row \"600\"", "statehouse table put"]);
    assert_eq!(run(&node, "machine history m --json").json()["versions"]["last_index"], 0);
    run(&node, "table put m lots 600 code=other").ok();
    assert_has(deploy(&node, &component("lots"), &["--dry-run"]).ok(), &["problems 0; 600 of 600 rows"]);
}

#[test]
fn edits_and_mended_rows_in_the_recent_past_are_no_differences() {
    let node = start();
    run(&node, "call m note a 1 before").ok();
    import(&node, (1..=150).map(|key| (key, format!("c{key}"))));
    run(&node, "call m note a 2 between").ok();
    import(&node, [(151, "c1".into())].into_iter());
    for line in ["call m note a 3 meanwhile", "table delete m lots 151", "call m note a 4 after"] {
        run(&node, line).ok();
    }
    let report = run(&node, &format!("machine rehearse m --module {} --json", component("lots"))).json();
    assert!(
        report["passed"] == true && report["costs"][1]["calls"] == 3 && report["outdated_commands"] == 1,
        "{report}"
    );
}

#[test]
fn calls_that_met_an_unfinished_index_are_no_differences() {
    let node = start();
    for line in ["call m fill 350", "outbox pause m"] {
        run(&node, line).ok();
    }
    upgrade(&node, &component("lots"), "--no-wait --force").ok();
    assert_has(&run(&node, "--timeout 5s call m fill 1").stderr, &["not ready"]);
    let rehearse = format!("machine rehearse m --module {}", push_copy(&node, node.directory(), "lots"));
    assert_has(run(&node, &rehearse).text(), &["Inconclusive: no command"]);
    for line in ["outbox resume m", "table list m --wait", "call m fill 1"] {
        run(&node, line).ok();
    }
    assert_has(run(&node, &rehearse).ok(), &["compared, from index", "from before the end of"]);
}

//! Upgrades, rollbacks and guards of a machine that describes its tables. Most variants of the module differ
//! only in their description.

use std::time::Duration;

use super::run;
use crate::harness::process::{Done, Node, assert_has, component, offline, program, run_with, write_file};
use crate::harness::wait::Wait;
use crate::users::join;

pub const WAIT: Wait = Wait::up_to(Duration::from_secs(300)).every_ms(50);
const DESCRIPTION: &str = include_str!("../../../guests/plain-lots/tables.json");
/// Stores `{}` as the lot 1.
pub const DAMAGE: &str = "call m raw-put bG90cwAAAAAAAAAAAQ== e30=";

pub fn start() -> Node {
    Node::temporary(&[]).with_machine("m", &component("plain-lots"))
}

/// Writes the component with an edited description, in which single quotes stand for double ones.
pub fn variant(node: &Node, name: &str, from: &str, to: &str) -> String {
    let edited = DESCRIPTION.replace(&from.replace('\'', "\""), &to.replace('\'', "\""));
    assert_ne!(edited, DESCRIPTION);
    let tables = write_file(node.directory(), "tables.json", edited);
    let path = write_file(node.directory(), &format!("{name}.wasm"), "");
    offline(&["module", "embed", &component("plain-lots"), "--tables", &tables, "--out", &path]).ok();
    path
}

fn undescribed(node: &Node) -> String {
    let mut bytes = std::fs::read(component("plain-lots")).unwrap();
    let name = bytes.windows(17).rposition(|window| window == b"statehouse:tables").unwrap();
    bytes[name] = b'_';
    write_file(node.directory(), "undescribed.wasm", bytes)
}

pub fn upgrade(node: &Node, module: &str, options: &str) -> Done {
    run(node, format!("machine upgrade m --module {module} {options}").trim_end())
}

/// Crashes a query, and returns whether the guard has returned to the previous module.
fn fire_guard(node: &Node) -> bool {
    run(node, DAMAGE).ok();
    run(node, "call m get 1");
    let alarm = || run(node, "machine history m --json").json()["versions"]["alarm"]["failed"].as_bool();
    let has_failed = WAIT.until_some("the guard has fired", alarm);
    run(node, "call m remove 1").ok();
    run(node, "machine confirm m").ok();
    !has_failed
}

#[test]
fn a_change_is_refused_once_there_is_data_that_it_would_strand() {
    let (node, first) = (start(), component("plain-lots"));
    let (field, task) =
        (variant(&node, "field", "'title'", "'name'"), variant(&node, "task", "'close'", "'end'"));
    for module in [&field, &task] {
        upgrade(&node, module, "").ok();
        run(&node, "machine rollback m").ok();
    }
    let inputs = ["fill 2", "close-after c1 3600000"];
    for input in inputs {
        run(&node, &format!("call m {input}")).ok();
    }
    for (module, loss) in [(&field, "title: the new module lacks"), (&task, "`close`: the new module lacks")]
    {
        let parts = [loss, "`formerly`", "--accept-data-loss"];
        upgrade(&node, module, "--force").failed(1, &parts);
        offline(&["module", "check", module, "--against", &first]).failed(1, &parts);
        assert_has(
            run(&node, &format!("machine rehearse m --module {module}")).text(),
            &[loss, "found, marked"],
        );
        let script = format!("call {}\nupgrade --force {module}\n", inputs.join("\ncall "));
        assert_has(&run_with(program().args(["module", "run", &first]), script.as_bytes()).stderr, &parts);
    }
    upgrade(&node, &variant(&node, "renamed", "'title'", "'name','formerly':['title']"), "").ok();
    let accepted = upgrade(&node, &task, "--accept-data-loss");
    accepted.ok();
    assert_has(&accepted.stderr, &["loses or hides data", "`close`"]);

    upgrade(&node, &undescribed(&node), "").ok();
    upgrade(&node, &field, "").failed(1, &["lacks the field `title`", "requires this field"]);
    upgrade(&node, &task, "").failed(1, &["`close`: the new module lacks"]);
    upgrade(&node, &first, "").ok();
    run(&node, DAMAGE).ok();
    let rehearsed = run(&node, &format!("machine rehearse m --module {first}"));
    assert_has(rehearsed.text(), &["! lots: 1 row cannot be converted"]);
}

#[test]
fn a_guard_or_rollback_returns_only_to_code_that_reads_the_rows() {
    let (node, wide) = (start(), component("plain-lots"));
    upgrade(&node, &variant(&node, "narrow", "'u32'", "'u8'"), "").ok();
    for (number, returns) in [(255, true), (256, false)] {
        let upgraded = upgrade(&node, &wide, "--guard 1h --guard-crashes 1");
        assert_has(
            &upgraded.stderr,
            &["does not return while there is such data: table `notes`", "is refused once"],
        );
        run(&node, &format!("call m note a {number} text")).ok();
        assert_eq!(fire_guard(&node), returns);
        assert_eq!(run(&node, "machine rollback m --dry-run").code, 1);
    }
    let parts = ["the previous module has the key", "--accept-data-loss"];
    for (options, code) in [("--dry-run", 1), ("--dry-run --accept-data-loss", 0)] {
        let preview = run(&node, &format!("machine rollback m {options}"));
        assert_has(preview.text(), &parts);
        assert_eq!(preview.code, code);
    }
    run(&node, "machine rollback m").failed(1, &parts);
    run(&node, "machine rollback m --accept-data-loss").ok();
}

#[test]
fn a_guard_does_not_return_to_code_that_lacks_a_field_of_the_rows() {
    let node = start();
    upgrade(&node, &variant(&node, "former", "{'name':'code','type':{'option':'string'}},", ""), "").ok();
    upgrade(&node, &component("plain-lots"), "--guard 1h --guard-crashes 1").ok();
    run(&node, "call m fill 3").ok();
    assert!(!fire_guard(&node));
}

#[test]
fn the_library_builds_indexes_after_an_upgrade_that_does_not_wait() {
    let (node, plain, indexed) = (start(), component("plain-lots"), component("lots"));
    for line in ["call m fill 600", "outbox pause m", "call m close-after c600 0"] {
        run(&node, line).ok();
    }
    let upgraded = upgrade(&node, &indexed, "--no-wait --force --guard 1h --guard-crashes 1");
    assert_has(&upgraded.stderr, &["the index by code", "the count", "calls wait for these"]);
    assert_has(run(&node, "doctor").text(), &["has not finished building"]);
    run(&node, "outbox resume m").ok();
    let repeated = upgrade(&node, &indexed, "");
    repeated.ok();
    assert_has(&repeated.stderr, &["the guard returns", "rollback m`"]);
    assert_has(run(&node, "call m count").ok(), &["600"]);
    WAIT.until("the timer has run again", || run(&node, "call m get 600").ok().contains("false"));
    assert_eq!(run(&node, "machine history m --json").json()["versions"]["guard"]["crashes"], 0);
    assert!(fire_guard(&node));
    upgrade(&node, &indexed, "").ok();
    run(&node, "machine confirm m").ok();
    upgrade(&node, &component("notes"), "--force --accept-data-loss").failed(1, &["would not maintain"]);

    let export = || run(&node, "machine export m").ok().to_owned();
    let import = |text: &str| {
        run(&node, &format!("machine import copy {}", write_file(node.directory(), "rows", text)))
    };
    let [old, new] =
        [&indexed, &plain].map(|file| run(&node, &format!("module push {file}")).ok().to_owned());
    let before = export();
    import(&before.replace(&old, &new)).failed(1, &["other indexes or counts"]);
    import(&before).ok();
    upgrade(&node, &plain, "").ok();
    WAIT.until("the entries are deleted", || export().lines().count() < 610);
    run(&node, "machine rollback m --state --yes").ok();
    assert_eq!(export().lines().count(), before.lines().count());
}

#[test]
fn duplicates_fail_the_rehearsal_the_upgrade_and_the_doctor() {
    let (node, indexed) = (start(), component("lots"));
    run(&node, "call m fill 150").ok();
    let lot = r#"{"title":"","seller":"","code":"c1","price":"1","ends":"2027-01-01T00:00:00Z","open":true}"#;
    node.run(["call", "m", "add", lot]).ok();
    assert_has(run(&node, &format!("machine rehearse m --module {indexed}")).text(), &["duplicates (1)"]);
    upgrade(&node, &indexed, "--no-wait --force").ok();
    let upgraded = upgrade(&node, &indexed, "");
    assert_eq!(upgraded.code, 1);
    assert_has(&upgraded.stderr, &["error: the upgrade is done", "1 duplicate", "table reindex m lots"]);
    assert_has(run(&node, "doctor").text(), &["duplicates (1)"]);
    run(&node, "call m remove 151").ok();
    run(&node, "table reindex m lots").ok();
    upgrade(&node, &indexed, "").ok();
    assert!(!run(&node, "doctor").text().contains("indexes"));
}

#[test]
fn a_node_without_a_replica_checks_all_pages_of_the_data() {
    let first = Node::temporary(&[]);
    run(&first, &format!("machine create m --module {} --replicas 1", component("plain-lots"))).ok();
    let node = Node::start(&mut join(&first, &first.directory().join("second")));
    // Only the last key is too large.
    for number in 244..=256 {
        let note =
            format!(r#"{{"note":{{"topic":"a","number":{number},"text":"{}"}}}}"#, "x".repeat(400_000));
        run_with(&mut first.command(["apply", "m", "-"]), note.as_bytes()).ok();
    }
    upgrade(&node, &variant(&first, "narrow", "'u32'", "'u8'"), "").failed(1, &["table `notes`"]);
    upgrade(&node, &variant(&first, "enough", "'u32'", "'u16'"), "").ok();
}

#[test]
fn a_failed_conversion_fails_the_upgrade_until_its_row_is_mended() {
    use base64::Engine;
    let node = start();
    let first = "{'version':1,'type':'string'}";
    let second = variant(&node, "second", first, &[first, &first.replace('1', "2")].join(","));
    upgrade(&node, &second, "").ok();
    run(&node, "call m note a 1 text").ok();
    let progress = serde_json::json!({ "timer": null, "tables": [{
        "table": "notes", "version": 2, "done": true, "converted": 0, "failed": 1,
        "failures": [{ "key": "[\"a\",1]", "reason": "too short" }], "cursor": null,
    }] });
    let [key, row] = ["\0migrations".to_owned(), progress.to_string()]
        .map(|text| base64::engine::general_purpose::STANDARD.encode(text));
    run(&node, &format!("call m raw-put {key} {row}")).ok();
    let failed = upgrade(&node, &second, "");
    assert_eq!(failed.code, 1);
    assert_has(&failed.stderr, &["the upgrade is done", "too short"]);
    upgrade(&node, &second, "--no-wait").ok();
    run(&node, "table delete m notes a,1").ok();
    upgrade(&node, &second, "").ok();
    assert!(!run(&node, "doctor").text().contains("could not convert"));
}

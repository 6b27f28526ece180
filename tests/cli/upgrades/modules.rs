//! `module delete` and `module prune`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::cluster::{ThreeNodes, lead};
use crate::harness::process::{Done, Node, component, directory, json_lines, write_file};
use crate::harness::wait::Wait;
use crate::module::compile_cache::variant;
use crate::users::{add, enable, run_as};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(100);

/// Pushes a guest with a custom section that makes it another module, and returns its digest.
fn push(node: &Node, root: &Path, guest: &str, version: u8) -> String {
    let bytes = variant(&fs::read(component(guest)).unwrap(), version);
    node.run(["module", "push", &write_file(root, &format!("{guest}-{version}.wasm"), bytes)]).ok().to_owned()
}

/// Creates a machine, upgrades it three times, and returns its four modules. Only the first can be deleted.
fn upgraded(node: &Node, root: &Path, guest: &str, replicas: &str) -> [String; 4] {
    let modules = [0, 1, 2, 3].map(|version| push(node, root, guest, version));
    node.run(["machine", "create", guest, "--module", &modules[0], "--replicas", replicas]).ok();
    for module in &modules[1..] {
        node.run(["apply", guest, if guest == "notes" { "milk=good" } else { "1" }]).ok();
        node.run(["machine", "upgrade", guest, "--module", module]).ok();
    }
    modules
}

/// The size of a module's files in a data directory.
fn file_bytes(data: &Path, module: &str) -> u64 {
    let files = ["modules", "modules/compiled"].iter().flat_map(|it| fs::read_dir(data.join(it)).unwrap());
    let own = files.flatten().filter(|file| file.file_name().to_string_lossy().starts_with(module));
    own.map(|file| file.metadata().map_or(0, |metadata| metadata.len())).sum()
}

fn digests(modules: &Value) -> Vec<&str> {
    modules.as_array().unwrap().iter().map(|module| module["digest"].as_str().unwrap()).collect()
}

#[test]
fn only_modules_that_nothing_needs_are_deleted_and_a_crash_afterwards_loses_nothing() {
    let root = directory();
    let data = root.path().join("data");
    let node = Node::serve(&data, &[]);
    let notes = upgraded(&node, root.path(), "notes", "1");
    let counter = upgraded(&node, root.path(), "counter", "1");
    let delete = |module: &str| node.run(["module", "delete", module]);
    delete(&notes[3]).failed(1, &[&notes[3], "the machine \"notes\" runs it"]);
    delete(&notes[2]).failed(1, &["the machine \"notes\" keeps its state from before the last upgrade"]);
    delete(&counter[1]).failed(1, &["the machine \"counter\" ran it before one of its last 2 changes"]);
    delete(&"0".repeat(64)).failed(1, &["no such module"]);

    node.run(["module", "prune"]).failed(1, &["--yes"]);
    let young = node.run(["module", "prune", "--yes"]);
    assert!(young.ok().contains("kept: it was pushed only") && young.ok().contains("0 modules deleted"));
    let bytes = [&notes[0], &counter[0]].map(|module| file_bytes(&data, module));
    let planned = node.run(["module", "prune", "--dry-run", "--older-than", "0s", "--json"]).json();
    assert_eq!((digests(&planned["deleted"]).len(), digests(&planned["kept"]).len()), (2, 6), "{planned}");
    assert_eq!(planned["freed_bytes"], bytes[0] + bytes[1]);

    let deleted = node.run(["module", "delete", &notes[0][..12], "--json"]).json();
    assert_eq!(deleted["deleted"], json!([{ "digest": notes[0], "freed_bytes": bytes[0] }]));
    let pruned = node.run(["module", "prune", "--yes", "--older-than", "0s", "--json"]).json();
    assert_eq!(pruned["deleted"], json!([{ "digest": counter[0], "freed_bytes": bytes[1] }]));
    assert_eq!([&notes[0], &counter[0]].map(|module| file_bytes(&data, module)), [0, 0]);
    node.kill();

    let node = Node::serve(&data, &[]);
    assert_eq!(node.run(["apply", "counter", "1"]).ok(), "4");
    assert_eq!(node.run(["query", "notes", "milk"]).ok(), "good");
    assert_eq!(digests(&node.run(["module", "list", "--json"]).json()).len(), 6);
    node.run(["machine", "upgrade", "counter", "--module", &counter[0]]).failed(1, &["no module"]);
    assert_eq!(push(&node, root.path(), "counter", 0), counter[0]);
    // Tables show only the first digits of a digest.
    node.run(["machine", "upgrade", "counter", "--module", &counter[0][..12]]).ok();
    assert_eq!(node.run(["machine", "show", "counter", "--json"]).json()["module"], counter[0]);
    assert_eq!(node.run(["module", "show", &counter[0][..12], "--json"]).json()["digest"], counter[0]);
    node.run(["module", "delete", &notes[0][..12]]).failed(1, &["no module's digest begins with"]);
    assert_eq!(node.run(["apply", "counter", "1"]).ok(), "5");
}

#[test]
fn only_administrators_delete_modules_and_the_audit_log_names_them() {
    let node = Node::audited(&[]);
    let module = push(&node, node.directory(), "counter", 0);
    node.run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    let kv = node.run(["machine", "show", "kv", "--json"]).json()["module"].as_str().unwrap().to_owned();
    node.run(["machine", "delete", "kv", "--yes"]).ok();
    node.run(["module", "delete", &kv]).failed(1, &["it is built in"]);

    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["upload"]]);
    run_as(&node, &ann, &["module", "delete", &module]).failed(1, &["administer"]);
    run_as(&node, &root, &["module", "delete", &module]).ok();

    let last = json_lines(&node.audit_log()).pop().unwrap();
    assert_eq!((&last["user"], &last["method"]), (&json!("root"), &json!("statehouse.v1.Modules/Delete")));
    assert_eq!(last["details"], format!("deleted 1: {module}"));
}

/// Upgrades the counter to a module at one node while another one deletes it.
fn race(upgrading: &Node, deleting: &Node, module: &str, delay: Duration) -> (Done, Done) {
    std::thread::scope(|scope| {
        let deleted = scope.spawn(|| deleting.run(["module", "delete", module]));
        std::thread::sleep(delay);
        (upgrading.run(["machine", "upgrade", "counter", "--module", module]), deleted.join().unwrap())
    })
}

/// Waits until the counter has two replicas that agree, and returns the numbers of their nodes.
fn replicas(node: &Node) -> [usize; 2] {
    WAIT.until_ok("two replicas agree", || {
        let verified = node.run(["machine", "verify", "counter"]);
        let agreeing = verified.text().lines().filter(|line| line.contains("in lockstep"));
        let number = |line: &str| (0..3).find(|n| line.split_whitespace().any(|it| it == format!("n{n}")));
        let numbers = Vec::from_iter(agreeing.filter_map(number));
        numbers.try_into().ok().filter(|_| verified.code == 0).ok_or_else(|| format!("{verified:?}"))
    })
}

#[test]
fn a_cluster_deletes_a_module_on_all_nodes_and_leaves_no_replica_without_one() {
    let mut three = ThreeNodes::start_empty(&[]);
    let root = three.directory.path().to_owned();
    let bytes = |number: usize, module: &str| file_bytes(&root.join(format!("n{number}")), module);
    WAIT.until("all nodes vote", || {
        let members = three.node(0).run(["member", "list", "--json"]).json();
        let roles = members["members"].as_array().unwrap().iter().map(|member| &member["role"]);
        roles.filter(|role| *role == "voter" || *role == "leader").count() == 3
    });
    let modules = upgraded(three.node(0), &root, "counter", "2");
    let [first, second] = replicas(three.node(0));
    let spare = 3 - first - second;
    lead(three.node(first), "counter", &format!("n{first}"));

    for (version, delay_ms) in (4..).zip([0, 10, 25, 60]) {
        let module = push(three.node(first), &root, "counter", version);
        let (upgraded, deleted) =
            race(three.node(second), three.node(spare), &module, Duration::from_millis(delay_ms));
        assert!((upgraded.code == 0) != (deleted.code == 0), "{upgraded:?} {deleted:?}");
        assert_eq!(three.node(first).run(["module", "show", &module]).code == 0, upgraded.code == 0);
    }

    three.kill(second);
    WAIT.until_ok("the deletion is refused", || {
        let refused = three.node(first).run(["module", "delete", &modules[0]]);
        assert_eq!(refused.code, 1);
        Some(format!("{refused:?}")).filter(|text| !text.contains("counter")).map_or(Ok(()), Err)
    });
    three.restart(second);
    WAIT.until("the spare node has the module", || bytes(spare, &modules[0]) > 0);
    three.kill(spare);
    let deleted = WAIT.until_ok("the module is deleted", || {
        let deleted = three.node(first).run(["module", "delete", &modules[0], "--json"]);
        if deleted.code == 0 { Ok(deleted.json()) } else { Err(format!("{deleted:?}")) }
    });
    assert_eq!(deleted["absent_nodes"], json!([format!("n{spare}")]));
    assert_eq!([first, second].map(|number| bytes(number, &modules[0])), [0, 0]);
    three.restart(spare);
    WAIT.until("the spare node removes the files", || bytes(spare, &modules[0]) == 0);

    // A follower keeps its log from the first entry on, which the new replica must not replay.
    lead(three.node(second), "counter", &format!("n{second}"));
    three.node(second).run(["member", "remove", &format!("n{first}")]).ok();
    WAIT.until("the spare node has a replica", || replicas(three.node(second)).contains(&spare));
    assert_eq!(three.node(spare).run(["apply", "counter", "1"]).ok(), "4");
}

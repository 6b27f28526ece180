//! End-to-end tests of the program: real processes, sockets and files, as a user or a script sees them.

#[path = "../../src/client/tls/testing.rs"]
mod authorities;
mod balancing;
#[path = "../etcd/calls.rs"]
#[expect(dead_code, reason = "the comparison with etcd uses the rest of it")]
mod calls;
mod delivery;
mod deploy;
mod etcd;
mod faults;
mod gallery;
mod grpc;
#[path = "../harness/mod.rs"]
mod harness;
mod http;
mod interfaces;
mod kv;
mod languages;
mod leases;
mod live;
mod logs;
mod machine;
mod module;
mod operations;
mod outbox_commands;
mod reference;
mod refusals;
mod released;
mod repetitions;
mod replication;
mod sessions;
mod simulate;
mod stock_toolchains;
mod strangers;
mod tables;
mod terminal;
#[path = "../../src/runtime/wasm/testing/text.rs"]
#[expect(dead_code, reason = "the tests inside the crate use the rest of it")]
mod text;
mod tls;
mod traces;
mod upgrades;
mod user_input;
mod users;
mod watches;

use harness::process::{Done, Node, component, directory, offline, program, run_with, write_file};
use rustix::process::Signal;
use serde_json::json;

#[test]
fn the_tour_works_and_a_killed_node_has_everything() {
    let node = Node::temporary(&["--name", "one"]);

    let digest = node.run(["module", "push", &component("notes")]).ok().to_string();
    assert_eq!(digest.len(), 64);
    assert_eq!(node.run(["machine", "create", "notes", "--module", &digest]).code, 0);
    let counter = node.run(["machine", "create", "sum", "--module", &component("counter"), "--init", "40"]);
    assert!(counter.ok().contains("world     resident"), "{counter:?}");
    assert_eq!(node.run(["machine", "create", "kv", "--module", "builtin:kv"]).code, 0);

    assert_eq!(node.run(["apply", "notes", "milk=two pints"]).code, 0);
    assert_eq!(node.run(["query", "notes", "milk"]).ok(), "two pints");
    assert_eq!(node.run(["apply", "sum", "2"]).ok(), "42");
    assert_eq!(node.run(["kv", "put", "colour", "green"]).ok(), "2");
    assert_eq!(node.run(["kv", "put", "shape", "-1"]).ok(), "3");
    assert_eq!(node.run(["kv", "get", "colour"]).ok(), "green");
    assert_eq!(node.run(["kv", "get", "", "--prefix"]).ok(), "colour\tgreen\nshape\t-1");
    let transaction = r#"{
        "compare": [{"key": "colour", "target": "value", "is": "=", "value": "green"}],
        "success": [{"put": {"key": "colour", "value": "blue"}}, {"delete": {"key": "shape"}}]
    }"#;
    let done = run_with(&mut node.command(["kv", "txn", "-"]), transaction.as_bytes()).json();
    assert_eq!((&done["succeeded"], &done["revision"]), (&json!(true), &json!(4)));

    let node = node.kill_and_restart(&["--name", "one"]);
    assert_eq!(node.run(["query", "notes", "milk"]).ok(), "two pints");
    assert_eq!(node.run(["apply", "sum", "0"]).ok(), "42");
    assert_eq!(node.run(["kv", "get", "colour"]).ok(), "blue");
    assert_eq!(node.run(["kv", "get", "colour", "--rev", "2"]).ok(), "green");
    assert_eq!(node.run(["kv", "del", "colour"]).ok(), "1");
    assert_eq!(node.run(["kv", "compact", "5"]).code, 0);
    node.run(["kv", "get", "colour", "--rev", "4"]).failed(1, &["compacted"]);

    let names = |done: Done| -> Vec<String> {
        let list = done.json().as_array().expect("a list").clone();
        list.iter().map(|machine| machine["name"].as_str().expect("a name").to_string()).collect()
    };
    assert_eq!(names(node.run(["machine", "list", "--json"])), ["kv", "notes", "sum"]);
    assert_eq!(node.run(["machine", "delete", "notes", "--yes"]).code, 0);
    assert_eq!(names(node.run(["machine", "list", "--json"])), ["kv", "sum"]);
    node.run(["machine", "show", "notes"]).failed(1, &["notes"]);
    assert!(node.run(["module", "show", &digest]).ok().contains("notes.component.wasm"));
}

#[test]
fn a_development_node_has_a_machine_and_needs_no_settings() {
    let directory = directory();
    let start = || {
        let mut dev = program();
        dev.args(["dev", "--json", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        Node::start(dev.current_dir(directory.path()))
    };
    let node = start();
    assert!(directory.path().join("statehouse-data").is_dir());
    assert_eq!(node.run(["kv", "put", "a", "b"]).ok(), "2");
    node.signal(Signal::INT);
    let (code, stderr) = node.end();
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stderr.contains("statehouse kv put"), "the node suggests no first command: {stderr}");
    assert_eq!(start().run(["kv", "get", "a"]).ok(), "b");
}

#[test]
fn sigterm_stops_a_node_cleanly() {
    let node = Node::temporary(&[]);
    node.run(["status"]).ok();
    let stderr = node.stop();
    assert!(!stderr.contains("ERROR") && !stderr.contains("WARN"), "{stderr}");
}

#[test]
fn status_describes_the_node() {
    let node = Node::temporary(&["--name", "eins"]).with_machine("k", "builtin:kv");
    let status = node.run(["status", "--json"]).json();
    assert_eq!((&status["name"], &status["not_ready"]), (&json!("eins"), &json!(null)));
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(status["machines"][0]["name"], "k");
    assert_eq!(status["machines"][0]["replica"]["halted"], json!(null));
    let text = node.run(["status"]);
    assert!(text.ok().contains("eins") && text.ok().contains("serving"), "{text:?}");
}

#[test]
fn the_health_and_metrics_pages_are_served() {
    let node = Node::temporary(&[]);
    assert_eq!(node.page("/healthz"), (200, "ok\n".into()));
    assert_eq!(node.page("/readyz"), (200, "ready\n".into()));
    node.run(["machine", "create", "k", "--module", "builtin:kv"]).ok();
    node.run(["kv", "--machine", "k", "put", "a", "b"]).ok();
    let (status, metrics) = node.page("/metrics");
    assert_eq!(status, 200);
    assert!(metrics.contains("statehouse_commands_total 1\n"), "{metrics}");
    assert_eq!(node.page("/secrets").0, 404);
}

#[test]
fn bytes_are_given_as_text_a_file_standard_input_or_digits() {
    let node = Node::temporary(&[]).with_machine("notes", &component("notes"));
    let from_file = format!("@{}", write_file(node.directory(), "command", b"file=\xff\x00"));
    assert_eq!(node.run(["apply", "notes", &from_file]).code, 0);
    assert_eq!(node.run(["query", "notes", "file"]).stdout, b"\xff\x00", "bytes are printed unchanged");
    assert_eq!(node.run(["query", "notes", "--hex", &hex::encode("file")]).ok(), "ff00");
    let shown = node.run(["query", "notes", "file", "--json"]).json();
    assert_eq!(shown["ok"], json!({ "hex": "ff00" }));

    let done = run_with(&mut node.command(["apply", "notes", "-"]), b"pipe=through");
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(node.run(["query", "notes", "pipe"]).ok(), "through");
    let done = run_with(&mut node.command(["apply", "notes", "-", "--hex"]), b"61 3d 62\n");
    assert_eq!(done.code, 0, "{done:?}");
    assert_eq!(node.run(["query", "notes", "a"]).ok(), "b");
}

#[test]
fn keys_and_values_may_be_any_bytes() {
    use std::os::unix::ffi::OsStrExt;
    let node = Node::temporary(&[]).with_kv();
    let key = std::ffi::OsStr::from_bytes(b"\xff\xfe");
    let kv = |arguments: &[&std::ffi::OsStr]| run_with(node.command(["kv"]).args(arguments), b"");
    assert_eq!(kv(&["put".as_ref(), key, key]).ok(), "2");
    assert_eq!(kv(&["get".as_ref(), key]).stdout, b"\xff\xfe");
    assert_eq!(kv(&["get".as_ref(), key, "--prefix".as_ref()]).ok(), "\\xff\\xfe\t\\xff\\xfe");
    assert_eq!(kv(&["del".as_ref(), key]).ok(), "1");
    kv(&["get".as_ref(), key]).failed(1, &["\"\\xff\\xfe\""]);
}

#[test]
fn answers_carry_an_index_that_a_local_read_can_wait_for() {
    let node = Node::temporary(&[]).with_machine("notes", &component("notes"));
    let index = node.run(["apply", "notes", "a=1", "--json"]).json()["index"].to_string();
    let local = ["query", "notes", "a", "--consistency", "local", "--min-index", &index];
    assert_eq!(node.run(local).ok(), "1");
    assert_eq!(node.run(["query", "notes", "a", "--consistency", "lease"]).ok(), "1");
    node.run(["query", "notes", "a", "--min-index", &index]).failed(2, &["--min-index", "local"]);
}

#[test]
fn everything_is_json_with_json() {
    let node = Node::temporary(&[]);
    let digest = node.run(["module", "push", &component("notes"), "--json"]).json()["digest"].clone();
    let digest = digest.as_str().expect("a digest").to_string();
    assert_eq!(node.run(["module", "show", &digest, "--json"]).json()["label"], "notes.component.wasm");
    assert_eq!(node.run(["module", "list", "--json"]).json()[0]["world"], "stored");
    let created = node.run(["machine", "create", "kv", "--module", "builtin:kv", "--json"]).json();
    assert_eq!(created["replica"]["revision"], 1);
    assert_eq!(node.run(["kv", "put", "a", "1", "--json"]).json(), json!({ "revision": 2 }));
    assert_eq!(node.run(["kv", "get", "a", "--json"]).json()["kvs"][0]["mod_revision"], 2);
    assert_eq!(node.run(["kv", "del", "a", "--json"]).json(), json!({ "revision": 3, "deleted": 1 }));
    assert_eq!(node.run(["kv", "compact", "3", "--json"]).json()["compacted"], 3);
    assert_eq!(node.run(["machine", "delete", "kv", "--yes", "--json"]).json(), json!({ "deleted": "kv" }));
    assert_eq!(sessions::reason(&node.run(["kv", "get", "a", "--json"])), "NOT_FOUND");
}

#[test]
fn completions_are_scripts_for_each_shell() {
    for (shell, word) in [("bash", "complete"), ("zsh", "#compdef"), ("fish", "complete -c statehouse")] {
        let done = offline(&["completions", shell]);
        assert!(done.ok().contains(word), "{shell}");
    }
}

#[test]
fn a_configuration_is_printed_that_reads_back() {
    let directory = directory();
    let printed = offline(&["serve", "--print-config"]);
    let data = directory.path().join("data");
    let text = printed.ok().replace("#data_dir = \"statehouse-data\"", &format!("data_dir = {data:?}"));
    let text = text.replace("#name = \"node-1\"", "name = \"from-file\"");
    let config = write_file(directory.path(), "statehouse.toml", text);
    harness::process::found(&data);
    let mut serve = program();
    serve.args(["serve", "--json", "--config", &config]);
    let node = Node::start(serve.args(["--client", "127.0.0.1:0", "--peer", "127.0.0.1:0"]));
    assert_eq!(node.run(["status", "--json"]).json()["name"], "from-file");
    assert!(data.join("identity").exists());
}

#[test]
fn keys_are_listed_in_pages_counted_and_shown_without_their_values() {
    let node = Node::temporary(&[]).with_kv();
    for key in ["a", "user/1", "user/2", "user/3", "v"] {
        node.run(["kv", "put", key, "value"]).ok();
    }
    let get =
        |options: &[&str]| run_with(node.command(["kv", "get", "user/", "--prefix"]).args(options), b"");
    let first = get(&["--limit", "2", "--keys-only"]);
    assert_eq!(first.ok(), "user/1\nuser/2");
    assert!(first.stderr.contains("2 of 3 keys") && first.stderr.contains("--after"), "{first:?}");
    let rest = get(&["--limit", "2", "--after", "user/2"]);
    assert_eq!((rest.ok(), rest.stderr.as_str()), ("user/3\tvalue", ""));
    // A key outside the prefix neither adds keys to the answer nor fails.
    assert_eq!(get(&["--after", "a", "--count"]).ok(), "3");
    assert_eq!(get(&["--after", "v", "--keys-only"]).ok(), "");
    assert_eq!(get(&["--count", "--json"]).json(), json!({ "revision": 6, "count": 3 }));
    let listed = get(&["--keys-only", "--json"]).json();
    assert_eq!((&listed["kvs"][0]["key"], listed["kvs"][0].get("value")), (&json!("user/1"), None));
    node.run(["kv", "get", "a", "--after", "a"]).failed(2, &["--prefix"]);
}

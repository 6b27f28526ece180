//! The operator's commands for outboxes and destinations. `delivery` tests the deliveries themselves.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::cluster::lead;
use crate::harness::process::{
    Done, Node, assert_has, component, directory, json_lines, offline, run_with, write_file,
};
use crate::harness::wait::Wait;
use crate::upgrades::run;
use crate::users::{add, enable, join, run_as};

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);
/// No test posts to it.
const URL: &str = "http://127.0.0.1:9/private-path?key=private-query";
/// The base64 of 24 bytes.
const SECRET: &str = "whsec_cHJpdmF0ZS1zZWNyZXQtMjQtYnl0ZXMh";

fn apply(node: &Node, command: &str) -> String {
    node.run(["apply", "a", command, "--timeout", "300"]).ok().to_owned()
}

/// Starts a node with the courier `a`, which has one replica.
fn serve_courier(data: &Path) -> Node {
    let node = Node::serve(data, &[]);
    node.run(["machine", "create", "a", "--module", &component("courier"), "--replicas", "1"]).ok();
    node
}

/// Waits until the outbox of `a` has this count, and returns its listing.
#[track_caller]
fn wait_count(node: &Node, name: &str, count: u64) -> Value {
    WAIT.until_ok(&format!("the outbox has {count} {name}"), || {
        let listed = run(node, "outbox list a --json").json();
        if listed[name] == count { Ok(listed) } else { Err(listed[name].to_string()) }
    })
}

fn ids(listed: &Value) -> Vec<u64> {
    let entries = listed["entries"].as_array().expect("a list");
    entries.iter().map(|entry| entry["id"].as_u64().expect("an id")).collect()
}

/// The checks of `doctor` that concern machines, with their verdicts.
fn findings(node: &Node) -> Vec<String> {
    let problems = run(node, "doctor --json").json()["problems"].take();
    let text = |problem: &Value, field: &str| problem[field].as_str().expect("text").to_owned();
    let all = problems.as_array().expect("a list").iter();
    let all = all.map(|problem| format!("{} {}", text(problem, "check"), text(problem, "verdict")));
    all.filter(|finding| finding.starts_with("outbox") || finding.starts_with("crashes")).collect()
}

#[track_caller]
fn assert_no_secrets(text: &str) {
    assert!(!text.contains("private") && !text.contains(&SECRET[6..]), "{text}");
}

fn set_destination(node: &Node, name: &str, options: &[&str]) -> Done {
    run_with(node.command(["destination", "set", name, URL, "--machine", "a"]).args(options), b"")
}

#[test]
fn entries_are_listed_retried_and_dropped_in_pages_through_a_node_without_a_replica() {
    let directory = directory();
    let first = serve_courier(&directory.path().join("a"));
    let node = Node::start(&mut join(&first, &directory.path().join("b")));
    assert_eq!(run(&node, "machine show a --json").json()["replica"], Value::Null);
    assert_eq!(run(&node, "outbox list a --json").json()["entries"], json!([]));

    apply(&node, &format!("every 3600000 note \x1b[2J{}", "x".repeat(500)));
    apply(&node, "times 1200 after 0 refuse note x");
    apply(&node, "times 1300 after 3600000 note later");
    let listed = wait_count(&node, "failed", 1_200);
    assert_eq!((&listed["timers"], &listed["more"], ids(&listed).len()), (&json!(1_301), &json!(true), 100));
    let expected: Vec<u64> = (2..=1_201).chain([1]).chain(1_202..=2_501).collect();
    assert_eq!(ids(&run(&node, "outbox list a --limit 9999 --json").json()), expected);
    assert_has(run(&node, "outbox list a --failed --limit 1").ok(), &["failed 1200", "refused with code 7"]);
    let shown = run(&node, "outbox list a --waiting --limit 1");
    assert_has(shown.ok(), &["running", "1h", "note \\u{1b}[2Jxx", "x..."]);
    assert_has(run(&node, "machine show a").ok(), &["outbox    running: timers 1301"]);

    // Each entry fails again at once.
    assert_eq!(run(&node, "outbox retry a --all").ok(), "retried 1200");
    wait_count(&node, "failed", 1_200);
    let partly = run(&node, "outbox retry a 1 2 2 9999");
    assert_eq!((partly.code, partly.text()), (1, "retried 1\n"));
    assert_has(&partly.stderr, &["the id 1, 9999"]);
    wait_count(&node, "failed", 1_200);
    assert_eq!(run(&node, "outbox drop a 2 2501 --json").json(), json!({ "dropped": 2 }));
    assert_eq!(run(&node, "outbox drop a 2").code, 1);
    assert_eq!(run(&node, "outbox drop a --failed").ok(), "dropped 1199");

    apply(&node, "times 1100 after 0 refuse note x");
    wait_count(&node, "failed", 1_100);
    run(&node, "outbox pause a").ok();
    let asked: u64 = apply(&node, "ask a note x").parse().expect("an id");
    run(&node, "outbox drop a --all").failed(1, &["nothing was dropped", "--yes"]);
    assert_eq!(run(&node, "outbox drop a --all --yes").ok(), "dropped 2401");
    let left = run(&node, "outbox list a --json").json();
    assert_eq!((ids(&left), &left["entries"][0]["kind"]), (vec![asked + 1], &json!("reply")));
    run(&node, "outbox resume a").ok();
    wait_count(&node, "bytes", 0);

    run(&node, "outbox list nobody").failed(1, &["nobody"]);
    for line in
        ["retry a", "retry a 1 --all", "drop a", "drop a --all --failed", "drop a x", "list a --limit -1"]
    {
        run(&node, &format!("outbox {line}")).failed(2, &[]);
    }
}

#[test]
fn problems_show_in_the_description_the_doctor_and_the_metrics() {
    let directory = directory();
    let node = serve_courier(directory.path());
    run(&node, "machine create kv --module builtin:kv").ok();
    assert_eq!(findings(&node), [""; 0]);
    assert!(!run(&node, "machine show a").ok().contains("\noutbox  "));

    run(&node, "machine set a delivery_attempts=1 outbox_bytes=1KiB").ok();
    // Without keys, the ends of the commands' sessions would crash too.
    for (key, command) in [("a", "break"), ("b", "after 0 fragile note x")] {
        node.run(["apply", "a", command, "--idempotency-key", key]).ok();
    }
    wait_count(&node, "failed", 1);
    assert_eq!(findings(&node), ["crashes failed", "outbox_failed failed"]);
    let crashes = run(&node, "machine show a --json").json()["crashes"].take();
    assert_eq!((&crashes["count"], &crashes["kind"]), (&json!(1), &json!("timer")));
    assert_has(run(&node, "machine show a").ok(), &["failed 1", "crashes   1 ", "timer, index"]);

    run(&node, "outbox pause a").ok();
    apply(&node, "times 7 after 0 note x");
    assert_eq!(findings(&node)[2..], ["outbox_paused warning", "outbox_size warning"]);
    assert_has(
        run(&node, "doctor").text(),
        &["statehouse outbox resume a", "statehouse outbox list a --failed"],
    );
    let (_, metrics) = node.page("/metrics");
    for (gauge, value) in [("timers", 7), ("failed", 1), ("paused", 1), ("webhooks", 0), ("blocked", 0)] {
        assert_has(&metrics, &[&format!("statehouse_machine_outbox_{gauge}{{machine=\"a\"}} {value}\n")]);
    }
    assert!(!metrics.contains("outbox_timers{machine=\"kv\"}"), "{metrics}");

    run(&node, "outbox drop a --all --yes").ok();
    run(&node, "outbox resume a").ok();
    node.run(["machine", "upgrade", "a", "--module", &component("notes")]).ok();
    assert_eq!(findings(&node), [""; 0], "the module that crashed no longer runs");
}

#[test]
fn an_export_keeps_the_timers_and_an_import_fires_them_once_it_is_resumed() {
    let directory = directory();
    let node = serve_courier(&directory.path().join("a"));
    run(&node, "outbox pause a").ok();
    apply(&node, "times 2 after 0 note x");
    apply(&node, "after 86400000 note y");
    let file = directory.path().join("a.jsonl");
    std::fs::write(&file, run(&node, "machine export a").ok()).unwrap();
    assert_has(&run(&node, &format!("machine import b {}", file.display())).stderr, &["outbox resume b"]);
    let timers = |machine: &str| {
        let listed = run(&node, &format!("outbox list {machine} --json")).json();
        Vec::from_iter(listed["entries"].as_array().unwrap().iter().map(|entry| entry["id"].clone()))
    };
    assert_eq!((timers("b").len(), timers("b")), (3, timers("a")));
    run(&node, "outbox resume b").ok();
    WAIT.until("the due timers have fired", || timers("b") == timers("a")[2..]);
}

#[test]
fn a_lane_whose_receiver_has_no_leader_shows_its_obstacle() {
    let directory = directory();
    let node = serve_courier(&directory.path().join("a"));
    let second = Node::start(&mut join(&node, &directory.path().join("b")));
    run(&node, "machine create kv --module builtin:kv --replicas 2").ok();
    lead(&node, "kv", "b");
    second.kill();
    apply(&node, "send kv x");
    WAIT.until_ok("the lane is blocked", || {
        let listed = run(&node, "outbox list a --json").json();
        if listed["entries"][0]["obstacle"].is_string() { Ok(()) } else { Err(listed.to_string()) }
    });
    assert_has(run(&node, "outbox list a").ok(), &["blocked: "]);
    assert_has(run(&node, "machine show a").ok(), &["blocked   messages to kv: "]);
    assert_eq!(findings(&node), ["outbox_blocked failed"]);
    assert_has(&node.page("/metrics").1, &["machine_outbox_blocked{machine=\"a\"} 1\n"]);
}

#[test]
fn a_secret_is_printed_once_kept_and_rotated() {
    let node = Node::temporary(&[]);
    let generated = set_destination(&node, "pay", &[]).ok().to_owned();
    assert_eq!((&generated[..6], generated.len()), ("whsec_", 6 + 44));
    let file = node.directory().join("file");
    let path = file.to_str().expect("text");
    std::fs::write(&file, "\u{feff}X-One: private\r\n\r\nX-Two:private\r\n").unwrap();
    let options = ["--machine", "shop-*", "--headers-file", path, "--timeout", "100ms"];
    assert_eq!(set_destination(&node, "pay", &options).ok(), "");
    let expected = json!([{
        "name": "pay",
        "origin": "http://127.0.0.1:9",
        "machines": ["a", "shop-*"],
        "headers": ["X-One", "X-Two"],
        "mask": ["x-one", "x-two"],
        "secrets": 1,
        "timeout_ms": 100,
    }]);
    assert_eq!(run(&node, "destination list --json").json(), expected);
    assert_no_secrets(run(&node, "destination list").ok());

    let rotate = || node.run(["destination", "rotate", "pay", "--secret-file", path]);
    std::fs::write(&file, format!("\u{feff}{generated}\r\n")).unwrap();
    rotate().failed(1, &["has this secret already"]);
    run(&node, "destination rotate pay --finish").failed(1, &["only one secret"]);
    let newer = run(&node, "destination rotate pay").ok().to_owned();
    assert_eq!(run(&node, "destination list --json").json()[0]["secrets"], 2);
    rotate().failed(1, &["two secrets", "--finish", "If that secret is lost"]);
    std::fs::write(&file, newer).unwrap();
    assert_eq!(rotate().ok(), "", "a repetition succeeds");
    assert_eq!(run(&node, "destination rotate pay --finish").ok(), "");
    rotate().failed(1, &["has this secret already"]);

    run(&node, "destination remove pay").ok();
    run(&node, "destination remove pay").failed(1, &["no destination is called \"pay\""]);
    assert_eq!(run(&node, "destination list --json").json(), json!([]));
}

#[test]
fn an_invalid_destination_is_refused_without_repeating_its_secrets() {
    let node = Node::temporary(&[]);
    let refused = |done: Done, code, words| {
        done.failed(code, &[words]);
        assert_no_secrets(&done.stderr);
    };
    let long_url = format!("{URL}{}", "x".repeat(2_048));
    for (name, url, words) in [
        (URL, "pay", "the name of a destination"),
        ("pay", "private", "the URL is not valid"),
        ("pay", "ftp://127.0.0.1/private", "http:// or https://"),
        ("pay", "http://private@127.0.0.1/", "a user or a password"),
        ("pay", long_url.as_str(), "the limit is 2048"),
    ] {
        refused(node.run(["destination", "set", name, url, "--machine", "a"]), 1, words);
    }
    let long_header = format!("Key: {}", "private".repeat(1_200));
    let many_patterns = [&["--machine"][..], &["b"; 100]].concat();
    for (options, code, words) in [
        (&["--header", "Bearer private"][..], 2, "has no colon"),
        (&["--header", "Key:", "private"], 2, "unexpected argument"),
        (&["--header", "Bearer private: x"], 1, "the name of header 1"),
        (&["--header", "Key: private\nMore: x"], 1, "control character"),
        (&["--header", "Host: private"], 1, "`host` is reserved"),
        (&["--header", "Webhook-Id: private"], 1, "`webhook-id` is reserved"),
        (&["--header", long_header.as_str()], 1, "the limit is 8192"),
        (&["--header=Key: private"; 33], 1, "the limit is 32"),
        (&["--machine", "a*b"], 1, "pattern 2"),
        (&many_patterns, 1, "1 to 100"),
        (&["--timeout", "99ms"], 1, "100ms to 1h"),
        (&["--timeout", "3601s"], 1, "100ms to 1h"),
        (&["--secret-file", SECRET], 2, "the name of a file"),
    ] {
        refused(set_destination(&node, "pay", options), code, words);
    }
    for (content, code, words) in [
        (&b""[..], 2, "has no secret"),
        (b"private!", 2, "has no secret"),
        (b"k\xe4se", 2, "is not UTF-8"),
        (&SECRET.as_bytes()[..34], 1, "has 21 bytes"),
        (&[b'A'; 88], 1, "has 66 bytes"),
    ] {
        let file = write_file(node.directory(), "secret", content);
        refused(set_destination(&node, "pay", &["--secret-file", &file]), code, words);
    }
    assert_eq!(run(&node, "destination list --json").json(), json!([]));
}

#[test]
fn the_commands_need_their_rights_and_are_audited_without_secrets() {
    let node = Node::audited(&[]);
    run(&node, "machine create a --module builtin:kv").ok();
    let root = enable(&node);
    let ann = add(&node, &root, "ann", &[&["manage", "query", "--machine", "a"]]);
    let bob =
        add(&node, &root, "bob", &[&["manage", "--machine", "b"], &["command", "query", "--machine", "a"]]);
    let eve = add(&node, &root, "eve", &[&["manage", "--machine", "a"]]);
    let run = |token: &str, line: &str| run_as(&node, token, &line.split(' ').collect::<Vec<_>>());
    for line in ["pause a", "resume a", "retry a --all", "drop a --failed", "list a"] {
        run(&bob, &format!("outbox {line}")).failed(1, &["manage the machine \"a\""]);
        run(&ann, &format!("outbox {line}")).ok();
    }
    run(&bob, "outbox drop a 1").failed(1, &["manage the machine \"a\""]);
    run(&eve, "outbox list a").failed(1, &["query the machine \"a\""]);
    run(&eve, "outbox retry a --all").ok();

    let secret = write_file(node.directory(), "secret", SECRET);
    let set = format!("set pay {URL} --machine a --header Key:private --secret-file {secret}");
    for line in [set.as_str(), "rotate pay", "list", "remove pay"] {
        run(&ann, &format!("destination {line}")).failed(1, &["administer"]);
        run(&root, &format!("destination {line}")).ok();
    }
    run(&root, &format!("destination set {URL} pay --machine a")).failed(1, &[]);

    let text = node.audit_log();
    assert_no_secrets(&text);
    assert_no_secrets(&node.stop());
    let lines = json_lines(&text);
    let fields = |user: &str, outcome: &str, field: &str| -> Vec<String> {
        let lines = lines.iter().filter(|line| line["user"] == user && line["outcome"] == outcome);
        lines.filter_map(|line| line[field].as_str()).map(|text| text.replace("statehouse.v1.", "")).collect()
    };
    let changes = ["Outboxes/Pause", "Outboxes/Resume", "Outboxes/Retry", "Outboxes/Drop"];
    assert_eq!(fields("ann", "Ok", "method"), changes);
    assert_eq!(fields("bob", "PermissionDenied", "machine"), ["a"; 6]);
    let expected = [
        "set the destination \"pay\" to http://127.0.0.1:9, with a new secret, for [\"a\"]",
        "add a secret to the destination \"pay\"",
        "remove the destination \"pay\"",
    ];
    assert!(fields("root", "Ok", "details").ends_with(&expected.map(String::from)), "{text}");
}

#[test]
fn a_restore_brings_destinations_back_and_names_paused_outboxes_as_a_recovery_does() {
    let directory = directory();
    let path = |name: &str| directory.path().join(name).to_str().expect("text").to_owned();
    let node = serve_courier(Path::new(&path("data")));
    run(&node, "machine create kv --module builtin:kv").ok();
    apply(&node, "after 3600000 note x");
    std::fs::write(path("secret"), SECRET).unwrap();
    set_destination(&node, "pay", &["--secret-file", &path("secret"), "--header", "Key: private"]).ok();
    set_destination(&node, "mail", &[]).ok();
    let saved = run(&node, "destination list --json").json();
    node.run(["backup", &path("all")]).ok();
    node.run(["backup", &path("one"), "--machine", "kv"]).ok();

    for line in ["destination remove pay", "machine delete kv --yes", "machine delete a --yes"] {
        run(&node, line).ok();
    }
    assert_eq!(node.run(["restore", &path("one"), "--json"]).json()["destinations"], 0);
    let copy = node.run(["restore", &path("all"), "--machine", "a", "--as", "copy", "--json"]).json();
    assert_eq!((&copy["destinations"], &copy["paused_outboxes"]), (&json!(0), &json!(["copy"])));
    run(&node, "machine delete kv --yes").ok();
    set_destination(&node, "mail", &["--timeout", "7s"]).ok();
    let restored = node.run(["restore", &path("all"), "--keep-history"]);
    assert_has(restored.ok(), &["destinations: 1", "of a is paused", "statehouse outbox resume a"]);
    assert!(!restored.ok().contains("resume kv"), "{restored:?}");
    assert_has(&restored.stderr, &["\"mail\" was not restored"]);
    let listed = run(&node, "destination list --json").json();
    assert_eq!((&listed[0]["timeout_ms"], &listed[1]), (&json!(7_000), &saved[1]));
    node.run(["destination", "rotate", "pay", "--secret-file", &path("secret")])
        .failed(1, &["has this secret already"]);

    run(&node, "outbox resume a").ok();
    node.kill();
    let recovered = offline(&["recover", "--yes", "--data-dir", &path("data")]);
    assert_has(recovered.ok(), &["paused", "statehouse outbox resume a\n"]);
    assert!(!recovered.ok().contains("resume kv"), "{recovered:?}");
    let node = Node::serve(Path::new(&path("data")), &[]);
    WAIT.until_ok("the outbox is paused", || {
        let listed = run(&node, "outbox list a --json");
        if listed.code == 0 && listed.json()["paused"] == true { Ok(()) } else { Err(format!("{listed:?}")) }
    });
}

#[test]
fn the_outboxes_of_many_restored_machines_are_resumed_at_once_as_far_as_the_user_may() {
    let node = Node::audited(&[]);
    run(&node, "machine create kv --module builtin:kv").ok();
    let names = Vec::from_iter((0..12).map(|number| format!("m{number}")));
    for name in &names {
        node.run(["machine", "create", name, "--module", &component("courier")]).ok();
        node.run(["apply", name, "after 3600000 note x"]).ok();
    }
    let location = node.directory().join("backups").to_str().expect("text").to_owned();
    node.run(["backup", &location]).ok();
    for name in names.iter().map(String::as_str).chain(["kv"]) {
        node.run(["machine", "delete", name, "--yes"]).ok();
    }
    let restored = node.run(["restore", &location]);
    assert_has(restored.ok(), &["each of 12 machines is paused", "statehouse outbox resume --all"]);

    let root = enable(&node);
    let rights: [&[&str]; 2] = [&["manage", "query", "--machine", "m1"], &["query", "--machine", "m0"]];
    let ann = add(&node, &root, "ann", &rights);
    let run = |token: &str, line: &str| run_as(&node, token, &line.split(' ').collect::<Vec<_>>());
    let paused = || {
        let is_paused =
            |name: &&String| run(&root, &format!("outbox list {name} --json")).json()["paused"] == true;
        Vec::from_iter(names.iter().filter(is_paused).cloned()).join(" ")
    };
    run(&ann, "outbox resume --all").failed(1, &["changed: 1", "1 of 2", "manage the machine \"m0\""]);
    assert_eq!(paused(), "m0 m2 m3 m4 m5 m6 m7 m8 m9 m10 m11");
    assert_eq!(run(&root, "outbox resume --all").ok(), "resumed 11");
    assert_eq!(run(&root, "outbox resume --all --json").json(), json!({ "paused": false, "resumed": 0 }));

    run(&root, "outbox pause m2 nobody m3 m4").failed(1, &["changed: 3", "\"nobody\""]);
    assert_eq!(run(&root, "outbox resume m2 m4 --json").json(), json!({ "paused": false }));
    assert_eq!(paused(), "m3");
    for line in ["outbox pause", "outbox resume", "outbox resume m3 --all"] {
        run(&root, line).failed(2, &[]);
    }
}

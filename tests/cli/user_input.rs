//! Input as users type and save it: files and pipes as arguments, text files of any editor, durations,
//! addresses.

mod node_settings;

use std::path::Path;
use std::process::Stdio;

use crate::harness::process::{Node, component, directory, offline, program, run_with, write_file};

fn utf16(text: &str) -> Vec<u8> {
    std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

#[test]
fn values_come_from_files_and_pipes_and_go_back_byte_for_byte() {
    let node = Node::temporary(&[]).with_kv();
    let every_byte: Vec<u8> = (0..=255).chain(*b"\n").collect();
    for bytes in [&b"a line\n"[..], b"no line end", b"", b"\n", b"\r\n", b"\xef\xbb\xbf{}\r\n", &every_byte] {
        let path = write_file(node.directory(), "value", bytes);
        node.run(["kv", "put", "from-file", &format!("@{path}")]).ok();
        run_with(&mut node.command(["kv", "put", "from-pipe", "-"]), bytes).ok();
        for key in ["from-file", "from-pipe"] {
            let found = node.run(["kv", "get", key]);
            assert_eq!((found.code, found.stdout.as_slice()), (0, bytes), "{key}");
        }
    }
    node.run(["kv", "put", "owner", "@@alice"]).ok();
    assert_eq!(node.run(["kv", "get", "owner"]).text(), "@alice");
    node.run(["kv", "put", "@scope/name", "a key is what was typed"]).ok();
    assert_eq!(node.run(["kv", "get", "@scope/name"]).text(), "a key is what was typed");
    node.run(["kv", "put", "k", "@/nowhere/x"]).failed(1, &["/nowhere/x"]);
    node.run(["kv", "put", "k", "@"]).failed(2, &["@@"]);
    node.run(["kv", "get", "k"]).failed(1, &["\"k\""]);
}

#[test]
fn a_line_from_a_pipe_or_a_file_is_a_command() {
    let node = Node::temporary(&[]);
    let start = write_file(node.directory(), "start.conf", b"\xef\xbb\xbf40\r\n");
    let counter = component("counter");
    let create = |name: &str, file: &str| {
        node.run(["machine", "create", name, "--module", &counter, "--init", &format!("@{file}")])
    };
    create("tally", &start).ok();
    let added = run_with(&mut node.command(["apply", "tally", "-"]), b"5\n");
    assert_eq!((added.code, added.text()), (0, "45"), "the program adds no line end: {added:?}");
    let step = write_file(node.directory(), "step", b"7\r\n");
    assert_eq!(node.run(["apply", "tally", &format!("@{step}")]).text(), "52");
    assert_eq!(run_with(&mut node.command(["query", "tally", "-"]), b"").text(), "52");
    let hex = run_with(&mut node.command(["apply", "tally", "-", "--hex"]), b"35\n");
    assert_eq!(hex.ok(), "3537");

    node.run(["machine", "create", "notes", "--module", &component("notes")]).ok();
    let binary = b"\x01=\xff\n";
    let applied = run_with(&mut node.command(["apply", "notes", "-", "--json"]), binary);
    assert_eq!(applied.json()["ok"]["hex"], "ff0a", "bytes that are not text keep a last line feed");

    let wide = write_file(node.directory(), "wide.txt", utf16("a=b\n"));
    let applied = node.run(["apply", "notes", &format!("@{wide}"), "--json"]);
    assert_eq!(applied.json()["ok"], "\0b\0\n\0", "a payload is not converted");
    assert!(applied.stderr.contains("wide.txt begins with the byte-order mark of UTF-16"), "{applied:?}");
}

#[test]
fn a_transaction_is_read_as_it_was_saved_and_never_in_part() {
    let node = Node::temporary(&[]).with_kv();
    let text = "{\r\n  \"success\": [{\"put\": {\"key\": \"a\", \"value\": \"1\"}}]\r\n}\r\n";
    let marked = write_file(node.directory(), "marked.json", format!("\u{feff}{text}"));
    assert_eq!(node.run(["kv", "txn", &format!("@{marked}")]).json()["succeeded"], true);
    let piped = run_with(&mut node.command(["kv", "txn", "-"]), text.as_bytes());
    assert_eq!(piped.json()["succeeded"], true);
    let wide = write_file(node.directory(), "wide.json", utf16(text));
    assert_eq!(node.run(["kv", "txn", &format!("@{wide}")]).json()["succeeded"], true);

    let revision = || node.run(["kv", "get", "a", "--json"]).json()["revision"].clone();
    let before = revision();
    let never = r#"{"compare": [{"key": "a", "target": "version", "is": "=", "value": 99}], "compare": [],
        "success": [{"put": {"key": "a", "value": "overwritten"}}]}"#;
    node.run(["kv", "txn", never]).failed(2, &["`compare` is there twice"]);
    let number = r#"{"success": [{"put": {"key": "a", "value": 5}}]}"#;
    node.run(["kv", "txn", number]).failed(2, &["`success[0].put.value` must be text", "the number 5"]);
    assert_eq!(revision(), before, "nothing was written");
}

#[test]
fn a_script_is_read_as_it_was_saved() {
    let run = |script: &[u8]| run_with(program().args(["module", "run", &component("counter")]), script);
    assert_eq!(run(b"\xef\xbb\xbfapply 2\r\napply 3\r\n= 5\r\nquery").ok(), "2\n5\n5");
    run(&utf16("apply 2\n")).failed(2, &["standard input is UTF-16", "UTF-8"]);
    let directory = directory();
    let commands = write_file(directory.path(), "commands", b"\xef\xbb\xbf1\r\n2\r\n");
    let check = ["module", "check", &component("counter"), "--commands", &commands];
    let checked = run_with(program().args(check), b"");
    assert!(
        checked.ok().contains("lines     2 given") && checked.ok().contains("inputs    3: 3 accepted"),
        "{checked:?}"
    );
}

#[test]
fn a_configuration_is_read_as_it_was_saved() {
    let directory = directory();
    let text = "name = \"windows\"\r\n[limits]\r\ncommand_bytes_max = 2000\r\n";
    for (name, bytes) in [("marked", format!("\u{feff}{text}").into_bytes()), ("wide", utf16(text))] {
        let file = write_file(directory.path(), &format!("{name}.toml"), bytes);
        let node = Node::serve(&directory.path().join(name), &["--config", &file]);
        assert_eq!(node.run(["status", "--json"]).json()["name"], "windows");
    }

    let latin = write_file(directory.path(), "latin.toml", b"name = 'a'\n# k\xe4se\n");
    offline(&["serve", "--config", &latin]).failed(2, &["latin.toml is not UTF-8: line 2"]);
}

#[test]
fn addresses_and_times_are_understood_in_each_usual_way() {
    let node = Node::temporary(&["--name", "there"]);
    let port = node.client.rsplit_once(':').expect("a port").1;
    for endpoints in [format!("http://{}/", node.client), format!(" localhost:{port} , 127.0.0.1:1")] {
        for timeout in ["30", "30s", "1m30s"] {
            let asked = ["status", "--json", "--endpoints", &endpoints, "--timeout", timeout];
            let done = run_with(program().args(asked), b"");
            assert_eq!(done.json()["name"], "there", "{endpoints:?} {timeout}");
        }
    }
    for (endpoints, words) in [
        ("ftp://a:1", "ftp:// is unknown"),
        ("2001:db8::7", "[2001:db8::7]:7070"),
        ("a:1,b", "\"b\" is not an address"),
    ] {
        offline(&["status", "--endpoints", endpoints]).failed(2, &[words]);
    }
    node.run(["kv", "put", "a", "1", "--ttl", "30"]).failed(2, &["\"30\" has no unit", "30s"]);
}

#[test]
fn a_variable_that_is_set_to_nothing_is_not_set() {
    let run = |name: &str, value: &str| {
        let mut command = program();
        command.env("STATEHOUSE_ENDPOINTS", "127.0.0.1:1").env(name, value).arg("status");
        run_with(&mut command, b"")
    };
    run("STATEHOUSE_ENDPOINTS", "127.0.0.1:2").failed(1, &["127.0.0.1:2"]);
    run("STATEHOUSE_LOG", "").failed(1, &["127.0.0.1:1"]);
    // Even commands that need no node refuse invalid addresses. An empty value is not one of them.
    for value in ["", " "] {
        let mut command = program();
        command.env("STATEHOUSE_ENDPOINTS", value).args(["module", "run", "/nowhere/x.wasm"]);
        run_with(&mut command, b"").failed(1, &["/nowhere/x.wasm"]);
    }
}

/// Starts a node that founds a cluster in `data`, on ports that the system chooses.
fn begin(data: &Path, arguments: &[&str]) -> Result<Node, (Option<i32>, String)> {
    crate::harness::process::found(data);
    let mut command = program();
    command.args(["serve", "--json", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
    command.arg("--data-dir").arg(data).args(arguments);
    Node::attempt(&mut command, Stdio::piped(), |_| {})
}

#[test]
fn an_advertised_address_that_leads_nowhere_is_refused_before_anything_is_begun() {
    let directory = directory();
    let data = directory.path().join("data");
    for arguments in [
        &["--advertise", "127.0.0.1:0"][..],
        &["--advertise", "http://0.0.0.0:7071/"],
        &["--advertise", "0.0.0.0"],
    ] {
        let Err((code, stderr)) = begin(&data, arguments) else {
            panic!("the node starts with {arguments:?}")
        };
        assert_eq!(code, Some(2), "{stderr}");
        assert!(stderr.contains(arguments[1]), "{stderr}");
        assert!(!data.join("identity").exists());
    }
}

#[test]
fn a_node_whose_address_leads_to_another_one_is_not_let_in() {
    let node = Node::temporary(&[]).with_kv();
    let members = || node.run(["member", "list", "--json"]).json()["members"].clone();
    let taken = members()[0]["peer_address"].as_str().expect("an address").to_owned();
    let port = taken.rsplit_once(':').expect("a port").1;
    let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    // The new node listens elsewhere, but advertises the address of the first one.
    let mut second = program();
    second.args(["serve", "--json", "--name", "second", "--join", &node.client, "--advertise", "127.0.0.1"]);
    second.args([
        "--client",
        &free.expect("a free port").to_string(),
        "--peer",
        &format!("127.0.0.2:{port}"),
    ]);
    second.arg("--data-dir").arg(node.directory().join("second"));
    let Err((code, stderr)) = Node::attempt(&mut second, Stdio::piped(), |_| {}) else { panic!("it joined") };
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains(&taken) && stderr.contains("--advertise"), "{stderr}");
    assert_eq!(members().as_array().map(Vec::len), Some(1), "the cluster still has one member");
    node.run(["kv", "put", "colour", "green"]).ok();
}

#[test]
fn a_new_cluster_has_a_key_value_machine_that_stays_deleted() {
    let directory = directory();
    let begin = |arguments: &[&str]| begin(directory.path(), arguments).expect("the node serves");
    let node = begin(&[]);
    // Scripts for earlier versions create this machine themselves, which must succeed once.
    let create = ["machine", "create", "kv", "--module", "builtin:kv", "--set", "leases_max=7"];
    assert!(node.run(create).ok().contains("leases_max        7\n"));
    node.run(["kv", "put", "colour", "green"]).ok();
    node.run(create).failed(1, &["\"kv\" already"]);
    assert_eq!(node.run(["kv", "get", "colour"]).ok(), "green");
    node.run(["machine", "delete", "kv", "--yes"]).ok();
    node.kill();
    let node = begin(&[]);
    let command = "`statehouse machine create kv --module builtin:kv`";
    node.run(["kv", "put", "colour", "green"]).failed(1, &["no machine is called \"kv\"", command]);
}

#[test]
fn a_new_cluster_begins_with_the_machine_that_is_asked_for() {
    let (named, without) = (directory(), directory());
    let node = begin(named.path(), &["--machine", "settings"]).expect("the node serves");
    node.run(["kv", "--machine", "settings", "put", "a", "1"]).ok();
    node.run(["machine", "show", "kv"]).failed(1, &["\"kv\""]);
    let config = write_file(without.path(), "s.toml", b"first_machine = false\n");
    let node = begin(&without.path().join("data"), &["--config", &config]).expect("the node serves");
    assert_eq!(node.run(["machine", "list", "--json"]).json(), serde_json::json!([]));
}

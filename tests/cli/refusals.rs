//! Refusals: their exit codes, output streams and messages, and that a refusal loses nothing.

use std::path::Path;
use std::process::Stdio;

use crate::harness::process::{
    Done, Node, component, directory, finish, offline, program, run_with, write_file,
};

#[test]
fn usage_errors_exit_with_2_and_point_to_the_help() {
    for line in ["", "servee", "apply x", "kv get", "query a b --consistency soon", "machine create x"] {
        let done = run_with(program().args(line.split_whitespace()), b"");
        done.failed(2, &["help"]);
    }
    run_with(program().arg("serve"), b"").failed(2, &["--data-dir"]);
    let done = offline(&["status", "--log", "=,="]);
    done.failed(2, &["--log", "=,="]);
}

#[test]
fn usage_errors_are_json_with_json() {
    for line in ["--json nosuch", "kv get --json", "status --json --timeout 0", "apply k @ --json"] {
        let done = run_with(program().args(line.split_whitespace()), b"");
        assert_eq!((done.code, done.stdout.len()), (2, 0), "{done:?}");
        let json: serde_json::Value = serde_json::from_str(&done.stderr).expect("an error as JSON");
        assert_eq!(json["error"]["reason"], "USAGE", "{line}");
        assert!(!json["error"]["message"].as_str().expect("text").starts_with("error"), "{json}");
    }
}

#[test]
fn huge_inputs_are_refused_with_little_memory() {
    let node = Node::temporary(&[]);
    let module = node.directory().join("huge.wasm");
    std::fs::File::create(&module).unwrap().set_len(1 << 30).unwrap();
    let step = r#"{"put":{"key":"a","value":""}}"#;
    let txn = format!("{{\"success\":[{}{step}]}}", format!("{step},").repeat(2_000_000));
    let (module, txn) =
        (module.to_str().unwrap(), format!("@{}", write_file(node.directory(), "huge.json", txn)));
    for (arguments, code, why) in [
        (&["module", "push", module][..], 1, "1073741824 bytes, the limit is 67108864"),
        (&["machine", "create", "m", "--module", module], 1, "limits.module_bytes_max"),
        (&["module", "check", module], 1, "the limit for modules is 67108864"),
        (&["module", "run", module], 1, "the limit for modules is 67108864"),
        (&["kv", "txn", &txn], 2, "more than 200000 values"),
    ] {
        let mut limited = std::process::Command::new("prlimit");
        limited.args(["--data=700000000", env!("CARGO_BIN_EXE_statehouse"), "--endpoints", &node.client]);
        // The stacks of threads count towards the limit.
        run_with(limited.env("TOKIO_WORKER_THREADS", "2").args(arguments), b"").failed(code, &[why]);
    }
}

#[test]
fn output_that_cannot_be_written_is_a_failure_unless_nobody_reads_it() {
    let node = Node::temporary(&[]);
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    finish(node.command(["status", "--json"]).stdout(full)).failed(1, &["cannot write to standard output"]);
    let (nobody, pipe) = std::io::pipe().expect("a pipe");
    drop(nobody);
    let done = node.command(["status"]).stdout(pipe).output().expect("the program runs");
    assert_eq!((done.status.code(), done.stderr.len()), (Some(0), 0), "as `head` does");
}

#[test]
fn help_goes_to_standard_output() {
    let done = offline(&["kv", "put", "--help"]);
    assert!(done.ok().contains("Examples:"), "{done:?}");
    assert!(done.stderr.is_empty());
}

#[test]
fn a_node_that_is_not_there_is_named() {
    let done = offline(&["status", "--endpoints", "127.0.0.1:1"]);
    done.failed(1, &["127.0.0.1:1", "is a node running there?"]);
    let node = Node::temporary(&[]);
    let done = offline(&["status", "--endpoints", &node.http]);
    done.failed(1, &[&node.http, "HTTP port", "client address"]);
    let both = offline(&["status", "--endpoints", "127.0.0.1:1,127.0.0.1:2"]);
    both.failed(1, &["127.0.0.1:1", "127.0.0.1:2"]);
}

#[test]
fn the_first_endpoint_that_answers_is_used() {
    let node = Node::temporary(&["--name", "there"]);
    let endpoints = format!("127.0.0.1:1,{}", node.client);
    let done = offline(&["status", "--json", "--endpoints", &endpoints]);
    assert_eq!(done.json()["name"], "there");
}

#[test]
fn unknown_and_taken_and_ill_formed_names() {
    let node = Node::temporary(&[]);
    node.run(["machine", "create", "k", "--module", "builtin:kv"]).ok();
    node.run(["machine", "create", "k", "--module", "builtin:kv"]).failed(1, &["\"k\""]);
    node.run(["machine", "create", "a b", "--module", "builtin:kv"]).failed(1, &["a b"]);
    node.run(["machine", "create", "x", "--module", "builtin:xv"]).failed(1, &["xv"]);
    node.run(["machine", "create", "x", "--module", "no-such.wasm"]).failed(2, &["no-such.wasm", "digest"]);
    let unknown = "ab".repeat(32);
    node.run(["machine", "create", "x", "--module", &unknown]).failed(1, &[&unknown]);
    node.run(["module", "show", &unknown]).failed(1, &[&unknown]);
    node.run(["module", "show", "abc"]).failed(2, &["abc", "64 hexadecimal digits"]);
    node.run(["machine", "delete", "nobody", "--yes"]).failed(1, &["nobody"]);
    node.run(["apply", "nobody", "x"]).failed(1, &["nobody"]);
    node.run(["query", "nobody", "x"]).failed(1, &["nobody"]);
    node.run(["apply", "k", "@/nowhere/x"]).failed(1, &["/nowhere/x"]);
    node.run(["apply", "k", "abc", "--hex"]).failed(2, &["--hex"]);
    node.run(["kv", "--machine", "k", "get", "a"]).failed(1, &["\"a\""]);
}

#[test]
fn a_refusal_of_the_guest_is_reported_with_its_code() {
    let node = Node::temporary(&[]).with_machine("notes", &component("notes"));
    node.run(["apply", "notes", "no equals sign"]).failed(1, &["refused with code 1", "NAME=TEXT"]);
    let done = node.run(["apply", "notes", "no equals sign", "--json"]);
    assert_eq!(done.code, 1);
    assert_eq!(done.json()["refused"]["code"], 1);
    assert!(done.stderr.is_empty(), "the refusal was printed twice: {done:?}");
    let create = ["machine", "create", "bad", "--module", &component("notes"), "--init", "no equals sign"];
    node.run(create).failed(1, &["NAME=TEXT"]);
    node.run(["machine", "show", "bad"]).failed(1, &["bad"]);
}

#[test]
fn a_machine_is_upgraded_to_a_component_of_its_world_and_to_nothing_else() {
    let node = Node::temporary(&[]);
    let (notes, counter) = (component("notes"), component("counter"));
    node.run(["machine", "create", "notes", "--module", &notes]).ok();
    node.run(["apply", "notes", "a=1"]).ok();
    let upgrade = |name: &str, module: &str| node.run(["machine", "upgrade", name, "--module", module]);
    upgrade("notes", &counter).failed(1, &["\"notes\"", "`stored`", "`resident`"]);
    upgrade("nobody", &notes).failed(1, &["nobody"]);
    upgrade("notes", "no-such.wasm").failed(2, &["no-such.wasm", "digest"]);
    let digest = node.run(["module", "push", &notes]).ok().to_owned();
    assert_eq!(upgrade("notes", &notes).ok(), format!("notes runs {digest}"));
    let json =
        node.run(["machine", "upgrade", "notes", "--module", &digest, "--argument", "x", "--json"]).json();
    assert_eq!(json["machine"]["module"], *digest);
    assert_eq!(node.run(["query", "notes", "a"]).ok(), "1");
}

#[test]
fn an_invalid_component_is_refused_and_nothing_remains() {
    let node = Node::temporary(&[]);
    let whole = std::fs::read(component("notes")).unwrap();
    let push =
        |name: &str, bytes: &[u8]| node.run(["module", "push", &write_file(node.directory(), name, bytes)]);
    push("empty.wasm", b"").failed(1, &["error: "]);
    push("text.wasm", b"(component)").failed(1, &["error: "]);
    push("half.wasm", &whole[..whole.len() / 2]).failed(1, &["error: "]);
    // All mistakes are reported at once.
    let two = "(component (import \"wasi:http/types@0.2.3\" (instance)) (import \"acme:mail/send@1.0.0\" \
        (instance)))";
    let unfit = wat::parse_str(two).expect("a component");
    push("unfit.wasm", &unfit)
        .failed(1, &["wasi:http/types@0.2.3", "acme:mail/send@1.0.0", "behavior@0.1.0"]);
    let done = node.run(["module", "list", "--json"]);
    assert_eq!(done.json(), serde_json::json!([]));
    node.run(["module", "push", "/nowhere/x.wasm"]).failed(1, &["/nowhere/x.wasm"]);
    let done = push("whole.wasm", &whole);
    assert_eq!(done.ok().len(), 64);
    assert!(done.stderr.is_empty(), "no progress bar where there is no terminal: {done:?}");
}

#[test]
fn oversized_input_is_refused_with_its_size_and_the_limit() {
    let limits = "[limits]\nmodule_bytes_max = 20000\ncommand_bytes_max = 2000\nquery_bytes_max = 1500\n";
    let node = Node::configured(limits, &[]);
    node.run(["module", "push", &component("counter")]).failed(1, &["20000", "module_bytes_max"]);
    node.run(["machine", "create", "n", "--module", &component("notes")]).ok();
    let note = |bytes: usize| format!("a={}", "x".repeat(bytes - 2));
    node.run(["apply", "n", &note(2000)]).ok();
    node.run(["apply", "n", &note(2001)]).failed(1, &["2001", "2000", "command_bytes_max"]);
    node.run(["query", "n", &note(1501)]).failed(1, &["1501", "1500", "query_bytes_max"]);
    // This exceeds the transport's limit, too.
    let large = write_file(node.directory(), "large", note(5 << 20));
    let parts = ["has 5242", "accepts at most", "command_bytes_max"];
    node.run(["apply", "n", &format!("@{large}")]).failed(1, &parts);
    assert_eq!(node.run(["query", "n", "a"]).ok().len(), 1998);
}

#[test]
fn the_largest_command_that_can_be_allowed_reaches_the_machine() {
    const BYTES_MAX: usize = 16 << 20;
    let node = Node::configured(&format!("[limits]\ncommand_bytes_max = {BYTES_MAX}\n"), &[]);
    node.run(["machine", "create", "n", "--module", &component("notes")]).ok();
    let from_file = format!("@{}", write_file(node.directory(), "large", vec![b'x'; BYTES_MAX]));
    node.run(["apply", "n", &from_file]).failed(1, &["NAME=TEXT is expected"]);
    node.run(["apply", "n", "a=b"]).ok();
}

#[test]
fn all_mistakes_of_a_configuration_are_reported_at_once() {
    let directory = directory();
    let path = directory.path().join("s.toml");
    std::fs::write(&path, "nam = 'x'\n[limits]\ncommand_bytes_max = 1\n[listen]\nclient = 7070\n").unwrap();
    let done = run_with(program().args(["serve", "--config"]).arg(&path), b"");
    done.failed(2, &["line 1: ", "`nam`", "line 3: ", "1024", "line 5: ", "string"]);
    let done = offline(&["serve", "--config", "/nowhere/s.toml"]);
    done.failed(1, &["/nowhere/s.toml"]);
}

fn serve(data_dir: &Path, arguments: &[&str]) -> Done {
    let common = ["serve", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--data-dir"];
    run_with(program().args(common).arg(data_dir).args(arguments), b"")
}

#[test]
fn a_data_directory_is_for_one_node() {
    let directory = directory();
    serve(directory.path(), &[]).failed(1, &["statehouse init"]);
    let node = Node::serve(directory.path(), &["--name", "one"]);
    serve(directory.path(), &["--name", "one"]).failed(1, &["in use"]);
    node.kill();
    serve(directory.path(), &["--name", "two"]).failed(1, &["one", "two"]);
    let file = directory.path().join("file");
    std::fs::write(&file, b"").unwrap();
    serve(&file, &[]).failed(1, &["file", "not a directory"]);
}

#[test]
fn a_taken_address_is_named() {
    let directory = directory();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let data = directory.path().join("data");
    crate::harness::process::found(&data);
    serve(&data, &["--http", &address]).failed(1, &[&address, "in use"]);
    assert!(!data.join("identity").exists(), "the node has begun before the addresses were bound");
}

#[test]
fn a_node_that_is_to_join_another_cluster_than_its_own_does_not_start() {
    let (own, other) = (directory(), Node::temporary(&[]));
    Node::serve(own.path(), &[]).kill();
    let join = |address: &str| {
        let mut command = program();
        command.args(["serve", "--json", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
        command.args(["--join", address, "--data-dir"]).arg(own.path());
        Node::attempt(&mut command, Stdio::piped(), |_| {})
    };
    let Err((code, stderr)) = join(&other.client) else { panic!("the node serves") };
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("belongs to the cluster") && stderr.contains("another --data-dir"), "{stderr}");
    // If no node answers at the address, the node starts without it.
    assert!(join("127.0.0.1:1").is_ok());
}

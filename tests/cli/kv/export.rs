//! Many keys on the command line: `kv export`, `kv import`, and `kv del`.

use std::io::Read;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::harness::process::{Done, Node, component, run_with, wait, write_file};

const HEADER: &str = "{\"export\":\"kv\"}\n";

fn import(node: &Node, lines: impl AsRef<[u8]>) -> Done {
    run_with(&mut node.command(["kv", "import", "-"]), lines.as_ref())
}

fn line(key: &str, value: &str) -> String {
    format!("{}\n", json!({ "key": key, "value": value }))
}

fn numbered(count: usize) -> String {
    (0..count).map(|number| line(&format!("n/{number:05}"), "the original value")).collect()
}

#[test]
fn an_export_of_a_past_revision_ignores_later_changes() {
    let node = Node::temporary(&[]).with_kv();
    (0..3).for_each(|_| _ = import(&node, numbered(300)).ok());
    let revision = node.run(["kv", "put", "other", "1"]);
    let export = || node.run(["kv", "export", "--no-trailer", "n/", "--rev", revision.ok()]);

    // The events name the few changed keys.
    node.run(["kv", "put", "n/00100", "changed"]).ok();
    node.run(["kv", "put", "n/00150+", "new"]).ok();
    node.run(["kv", "del", "--prefix", "n/0029"]).ok();
    assert!(export().text() == numbered(300), "the export differs after a few changes");

    node.run(["kv", "del", "--prefix", "n/"]).ok();
    assert!(export().text() == numbered(300), "the export differs after the deletion of all keys");
}

#[test]
fn any_bytes_survive_import_and_export() {
    let node = Node::temporary(&[]).with_kv();
    let mut lines = line("\0", "") + &line("k\u{e4}se\n", "\"a\"\r\n");
    lines.extend((0..6).map(|number| line(&format!("large/{number}"), &"x".repeat(900_000))));
    lines += "{\"key\":{\"hex\":\"ff\"},\"value\":{\"hex\":\"00fe0a\"}}\n";
    assert_eq!(import(&node, &lines).ok(), "9");
    assert!(node.run(["kv", "export", "--no-trailer"]).text() == lines, "the export differs");
    assert_eq!(node.run(["kv", "get", "k\u{e4}se\n"]).text(), "\"a\"\r\n");

    let windows = format!("\u{feff}{}\n{}", line("a", "1"), line("a", "2")).replace('\n', "\r\n");
    assert_eq!(import(&node, windows.trim_end()).ok(), "2");
    assert_eq!(node.run(["kv", "export", "--no-trailer", "a"]).text(), line("a", "2"));
    let revision = node.run(["kv", "put", "a", "3"]);
    node.run(["kv", "del", "a"]).ok();
    assert_eq!(node.run(["kv", "export", "--no-trailer", "a"]).ok(), "");
    assert_eq!(
        node.run(["kv", "export", "--no-trailer", "a", "--rev", revision.ok()]).text(),
        line("a", "3")
    );
}

#[test]
fn many_keys_are_exported_and_deleted_at_one_revision() {
    let node = Node::temporary(&[]).with_kv();
    let lines = numbered(12_000);
    assert_eq!(import(&node, &lines).ok(), "12000");
    let mut export = node.command(["kv", "export"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut pipe = export.stdout.take().unwrap();
    // The first page does not fit into the pipe, so the export waits before it reads the second.
    let mut exported = vec![0; HEADER.len() + 1];
    pipe.read_exact(&mut exported).unwrap();
    node.run(["kv", "put", "n/11000", "changed"]).ok();
    node.run(["kv", "del", "n/11001"]).ok();
    node.run(["kv", "put", "z", "new"]).ok();
    pipe.read_to_end(&mut exported).unwrap();
    assert!(wait(&mut export).success());
    let rows = exported.strip_prefix(HEADER.as_bytes()).and_then(|rest| rest.strip_prefix(lines.as_bytes()));
    let trailer: Value = serde_json::from_slice(rows.expect("the export has no later changes")).unwrap();
    assert_eq!(trailer["exported"], 12_000);

    let deleted = node.run(["kv", "del", "n/", "--prefix"]);
    assert!(deleted.ok() == "11999" && deleted.stderr.is_empty(), "{deleted:?}");
    let deleted = node.run(["kv", "del", "", "--prefix"]);
    assert_eq!((deleted.ok(), deleted.stderr.as_str()), ("1", ""));
}

#[test]
fn an_export_that_was_cut_short_is_refused() {
    let node = Node::temporary(&[]).with_kv();
    let handwritten = import(&node, numbered(300));
    assert!(handwritten.ok() == "300" && handwritten.stderr.contains("cannot check"), "{handwritten:?}");
    let whole = node.run(["kv", "export"]).text().to_owned();
    node.run(["kv", "del", "", "--prefix"]).ok();
    let first = |lines: usize| whole.split_inclusive('\n').take(lines).collect::<String>();

    for cut in [first(1), first(201), first(301), first(201) + r#"{"key":"n/"#, first(201) + &whole] {
        let file = write_file(node.directory(), "cut.jsonl", cut);
        node.run(["kv", "import", &file]).failed(2, &["cut.jsonl is incomplete"]);
    }
    assert_eq!(node.run(["kv", "get", "", "--prefix", "--count"]).ok(), "0");
    import(&node, first(201)).failed(1, &["ends after 200 rows", "imported up to line 129"]);
    let failed = node.run(["kv", "--machine", "missing", "export"]);
    import(&node, failed.stdout).failed(2, &["ends after 0 rows"]);

    let joined = import(&node, whole.repeat(2));
    assert_eq!((joined.ok(), joined.stderr.as_str()), ("600", ""));
    let edited = import(&node, whole.replace(&numbered(1), ""));
    assert!(edited.ok() == "299" && edited.stderr.contains("300 rows were exported, and 299"), "{edited:?}");
    run_with(&mut node.command(["machine", "import", "copy", "-"]), whole.as_bytes())
        .failed(2, &["kv import"]);
}

#[test]
fn a_machine_is_not_created_from_an_export_that_was_cut_short() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["machine", "create", "notes", "--module", &component("notes"), "--init", "milk=2"]).ok();
    node.run(["apply", "notes", "tea=1"]).ok();
    let import_as = |name: &str, lines: &str| {
        run_with(&mut node.command(["machine", "import", name, "-"]), lines.as_bytes())
    };
    let whole = node.run(["machine", "export", "notes"]).text().to_owned();
    for lines in 1..=3 {
        let cut: String = whole.split_inclusive('\n').take(lines).collect();
        import_as("copy", &cut).failed(2, &["is incomplete", "machine export"]);
    }
    import(&node, &whole).failed(2, &["machine import"]);
    let done = import_as("copy", &whole);
    assert_eq!((done.code, done.stderr.as_str()), (0, ""));
    assert_eq!(node.run(["query", "copy", "tea"]).ok(), "1");
}

#[test]
fn temporary_keys_do_not_become_permanent() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["kv", "put", "code", "1", "--ttl", "1h"]).ok();
    let lease = node.run(["lease", "grant", "--ttl", "1h"]);
    node.run(["kv", "put", "lock", "1", "--lease", lease.ok()]).ok();
    let end = || node.run(["kv", "export", "--no-trailer", "code"]).json()["expires_at_ms"].as_u64().unwrap();
    let before = end();
    let lines = node.run(["kv", "export", "--no-trailer"]).text().to_owned()
        + r#"{"key":"old","value":"","expires_at_ms":1}"#;
    node.run(["kv", "del", "", "--prefix"]).ok();
    let done = import(&node, &lines);
    assert!(done.ok() == "1" && done.stderr.contains("expired: 1") && done.stderr.contains("--detach"));
    assert!(end().abs_diff(before) < 10_000);
    assert_eq!(node.run(["kv", "get", "", "--prefix", "--keys-only"]).ok(), "code");
    let counts: Value =
        run_with(&mut node.command(["kv", "import", "-", "--detach", "--json"]), lines.as_bytes()).json();
    assert_eq!(counts, json!({ "imported": 2, "skipped_expired": 1, "skipped_leased": 0 }));
    assert_eq!(node.run(["kv", "export", "--no-trailer", "lock"]).text(), line("lock", "1"));
}

#[test]
fn errors_name_the_line_and_the_progress_of_the_import() {
    let node = Node::temporary(&[]).with_kv();
    for (bad, why) in [
        (&br#"{"key":"a""#[..], "column 10"),
        (br#"{"key":"a"}"#, "`value` is missing"),
        (br#"{"key":"","value":""}"#, "at least one byte"),
        (br#"{"key":"a","key":"b","value":""}"#, "twice"),
        (br#"{"key":"a","value":"","ttl":1}"#, "`ttl` is unknown"),
        (b"\xe4", "0xe4"),
    ] {
        import(&node, [numbered(2).as_bytes(), bad].concat()).failed(2, &["line 3 of standard input", why]);
    }
    import(&node, b"\xff\xfe{\0}\0").failed(2, &["UTF-16", "iconv"]);
    import(&node, vec![b' '; 33 << 20]).failed(2, &["line 1", "33554432 bytes"]);
    let lines = numbered(200) + "oops\n";
    let file = write_file(node.directory(), "keys.jsonl", &lines);
    node.run(["kv", "import", &file]).failed(2, &["line 201 of", "keys.jsonl"]);
    assert_eq!(node.run(["kv", "export", "--no-trailer"]).ok(), "");

    import(&node, lines).failed(1, &["line 201", "imported up to line 128"]);
    assert_eq!(node.run(["kv", "export", "--no-trailer"]).text(), numbered(128));
    let refused = numbered(6) + "{\"key\":\"a\",\"value\":\"\",\"expires_at_ms\":99999999999999}\n";
    import(&node, refused + &line("b", "")).failed(1, &["cannot import line 7", "up to line 6"]);
    import(&node, line("a", &"x".repeat(2_100_000))).failed(1, &["line 1", "command_bytes_max"]);
}

#[test]
fn an_import_waits_for_a_rate_limit() {
    let node = Node::temporary(&[]).with_kv();
    node.run(["machine", "set", "kv", "command_rate=2"]).ok();
    let file = write_file(node.directory(), "keys.jsonl", numbered(600));
    assert_eq!(node.run(["kv", "import", &file]).ok(), "600");
}

#[test]
fn the_component_of_release_0_6_0_deletes_in_parts_and_never_returns_to_newer_rows() {
    let former = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/kv/released-0.6.0.wasm");
    let node = Node::temporary(&[]).with_machine("kv", former);
    let lines =
        String::from_iter((0..10_100).map(|number| format!("{{\"key\":\"n/{number}\",\"value\":\"\"}}\n")));
    let delete = || {
        run_with(&mut node.command(["kv", "import", "-"]), lines.as_bytes()).ok();
        let deleted = node.run(["kv", "del", "n/", "--prefix"]);
        assert_eq!(deleted.ok(), "10100");
        deleted.stderr
    };
    assert!(delete().contains("in parts"));
    node.run(["machine", "upgrade", "kv", "--module", "builtin:kv", "--timeout", "600"]).ok();
    assert_eq!(delete(), "");
    node.run(["machine", "rollback", "kv"]).failed(1, &["earlier release", "--state"]);
}

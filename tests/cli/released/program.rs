//! A WASI program that a release has built and run. `write_program` in `tests/released/make` shows the data.

use serde_json::json;

use super::{extract, releases_from_0_6_0};
use crate::harness::process::Node;

#[test]
fn a_killed_node_continues_its_program_with_both_indexes() {
    for release in releases_from_0_6_0() {
        let data = extract(&release, "program");
        let node = Node::serve(data.path(), &[]);
        // The release has written its hash to the log, so this compares the replay with it.
        node.run(["machine", "verify", "notes", "--timeout", "300"]).ok();

        let note = |title: &str| json!({ "author": "ann", "title": title });
        let add = |title: &str| node.run(["call", "notes", "add", &note(title).to_string()]);
        for title in ["saved", "logged"] {
            add(title).failed(1, &["already has a row with this title"]);
        }
        assert_eq!(add("new").ok(), "3");

        let found = node.run(["call", "notes", "find", r#"["ann"]"#]).json();
        assert_eq!(found["rows"], json!([[1, note("saved")], [2, note("logged")], [3, note("new")]]));
    }
}

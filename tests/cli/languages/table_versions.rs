//! Deploys new versions of a table that was imported.

use super::{build, new_typed_project};
use crate::harness::process::{Node, assert_has, run_with, write_file};
use crate::upgrades::run;
use crate::upgrades::table_rehearsals::deploy;

const MACHINE: &str = r#"
import { command, query, t, table } from "./statehouse/guest.js";

const User = t.record("user", { email: t.string, note: t.option(t.string) });
const trim = (row) => ({ ...row, note: row.note.trim() });
const hang = (row) => { while (row.note === undefined); return row; };
export const users = table("users", t.u32, User)VERSIONS.unique("email");

const signature = { args: { email: t.string }, returns: t.u32 };
export const join = command(signature, ({ email }) => users.insert({ email, note: "new" }));
export const find = query(signature, (it) => [...users.by("email").values({ prefix: [it.email] })].length);
"#;

#[test]
#[ignore = "needs Node.js and npm's registry: make test-guests"]
fn a_javascript_conversion_is_tried_on_every_row_and_raises_no_false_alarm() {
    let node = Node::temporary(&[]);
    let project = new_typed_project(node.directory(), "js");
    let version = |versions: &str| {
        write_file(&project, "machine.js", MACHINE.replace("VERSIONS", versions));
        build(&project)
    };
    deploy(&node, &version(""), &[]).ok();
    let lines = (1..=6_000).map(|key| format!("{key},u{key},{}\n", if key == 5_700 { "" } else { "n" }));
    let text = format!("key,email,note\n{}", String::from_iter(lines));
    run_with(&mut node.command(["table", "import", "m", "users"]), text.as_bytes()).ok();
    let mut second = String::new();
    for conversion in ["hang", "trim"] {
        second = version(&format!(".withVersion(2, User, {conversion})"));
        let refused = deploy(&node, &second, &["--accept-differences"]);
        assert_eq!(refused.code, 1);
        assert_has(&refused.stderr, &["cannot read 1 of the rows of `users`", "row 5700: "]);
    }
    for line in ["call m join ann", "table put m users 5700 note=n", "call m join bob"] {
        run(&node, line).ok();
    }
    // The end of a call's session is an input too.
    assert_has(deploy(&node, &second, &[]).ok(), &["inputs 2,", "problems 0; 6002 of 6002 rows"]);
    let refused = run(&node, "machine rollback m");
    refused.failed(1, &["cannot read rows of this version", "--state"]);
    assert!(!refused.stderr.contains("machine upgrade"), "{}", refused.stderr);

    run(&node, "call m join eve").ok();
    let third = version(".withVersion(2, User, (row) => trim(row))");
    assert_has(deploy(&node, &third, &[]).ok(), &["inputs 2,", "problems 0"]);
}

#[test]
#[ignore = "needs Node.js and npm's registry: make test-guests"]
fn a_javascript_field_goes_in_one_line_and_only_a_conversion_by_the_clock_makes_calls_wait() {
    let node = Node::temporary(&[]);
    let project = new_typed_project(node.directory(), "js");
    let version = |source: &str, versions: &str| {
        write_file(&project, "machine.js", source.replace("VERSIONS", versions));
        build(&project)
    };
    deploy(&node, &version(MACHINE, ""), &[]).ok();
    let text =
        format!("key,email,note\n{}", String::from_iter((1..=500).map(|key| format!("{key},ü{key},n\n"))));
    run_with(&mut node.command(["table", "import", "m", "users"]), text.as_bytes()).ok();
    run(&node, "call m join ann").ok();

    let source = MACHINE.replace(", note: t.option(t.string)", "").replace(r#", note: "new""#, "");
    assert_has(deploy(&node, &version(&source, r#".removed("note")"#), &[]).ok(), &["problems 0"]);

    let second = ".withVersion(2, User, (row) => ({ email: row.email.toUpperCase() }))";
    // No timer runs, so the host alone has built the index.
    run(&node, "outbox pause m").ok();
    let upgraded = run(&node, &format!("machine upgrade m --module {}", version(&source, second)));
    assert_has(&upgraded.stderr, &["builds these first", "the upgrade is done"]);
    assert_eq!(run(&node, "call m find Ü499").ok(), "1");

    // Only the last row shows that the conversion reads the clock.
    let stamp = r#"(row) => (row.email === "ANN" ? { email: row.email + Date.now() } : row)"#;
    let third = format!("{second}.withVersion(3, User, {stamp})");
    let upgraded = run(&node, &format!("machine upgrade m --module {}", version(&source, &third)));
    assert_has(&upgraded.stderr, &["calls wait for these", "by email, for about 1 s"]);
    assert_has(run(&node, "table list m").ok(), &["not ready"]);
    run(&node, "outbox resume m").ok();
    run(&node, "table list m --wait").ok();
    let page = run(&node, "table rows m users --index email --limit 1000 --json").json();
    assert_eq!(page["rows"].as_array().unwrap().len(), 501);
}

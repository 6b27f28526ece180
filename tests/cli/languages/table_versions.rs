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

#[test]
#[ignore = "needs Node.js and npm's registry: make test-guests"]
fn a_javascript_hook_reads_a_new_index_and_only_undeclared_changes_of_rows_are_differences() {
    const PEOPLE: &str = r#"
        import { command, onUpgrade, t, table } from "./statehouse/guest.js";
        const plan = t.enum("plan", ["free", "trial", "paid"]);
        const Old = t.record("old", { name: t.string, zip: t.u32, plan, note: t.option(t.string) });
        const New = t.record("new", {
          first: t.string, zip: t.string, plan: t.enum("tier", ["free", "paid"]), note: t.option(t.string),
        });
        const next = ({ name, zip, plan, note }) =>
          ({ first: name.split(" ")[0], zip: `0${zip}`, plan: plan === "trial" ? "free" : plan, note });
        export const join = command({}, () => {
          for (let zip = 0; zip < 250; zip++)
            people.insert(stored({ name: "A B", zip, plan: zip % 2 ? "paid" : "trial", note: "n" }));
        });
        export const people = table("people", t.u32, Old)"#;
    let node = Node::temporary(&[]);
    let project = new_typed_project(node.directory(), "js");
    let deploy_with = |rest: &str| {
        write_file(&project, "machine.js", format!("{PEOPLE}{rest}"));
        deploy(&node, &build(&project), &[])
    };
    deploy_with(r#".index("plan"); const stored = (row) => row;"#).ok();
    run(&node, "call m join").ok();
    let second = |mistake: &str| {
        deploy_with(&format!(
            r#".withVersion(2, New, (row) => ({{ ...next(row), {mistake} }})).index("first");
            const stored = next;
            export const check = onUpgrade({{}}, () => void [...people.by("first").values({{ limit: 1 }})]);"#
        ))
    };
    for (mistake, finding) in
        [(r#"plan: "free""#, "! people: 125 rows"), ("note: undefined", "! people: 250 rows")]
    {
        assert_has(&second(mistake).stderr, &[finding, "--accept-differences"]);
    }
    assert_has(second("").ok(), &["problems 0; 250 of 250 rows"]);
}

//! Indexes that the host builds before a change of module. The test of the whole system adds failovers.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use statehouse::{Client, Outcome};
use tokio::runtime::Runtime;

use super::data::DAMAGE;
use super::{push_copy, run};
use crate::harness::process::{Done, Node, Process, assert_has, component, offline, write_file};
use crate::harness::small_disk::SmallDisk;
use crate::harness::wait::Wait;

const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(100);

fn start(guest: &str) -> Node {
    let node = Node::temporary(&[]).with_machine("m", &component(guest));
    run(&node, "call m fill 700").ok();
    node
}

fn upgrade(node: &Node, guest: &str, options: &str) -> Done {
    run(node, format!("machine upgrade m --module {} {options}", component(guest)).trim_end())
}

/// Waits until the store has this many entries of indexes.
fn await_entries(node: &Node, entries: usize) {
    WAIT.until_ok("the store has the right entries", || {
        let export = run(node, "machine export m");
        let is_entry = |line: &&str| line.contains(r#""006900"#) || line.contains(r#""\u0000i\u0000"#);
        let found = export.ok().lines().filter(is_entry).count();
        if found == entries { Ok(()) } else { Err(format!("{found} instead of {entries}")) }
    });
}

#[test]
fn no_write_is_refused_while_indexes_come_and_go() {
    let (node, runtime) = (start("plain-lots"), Runtime::new().unwrap());
    let client = runtime.block_on(Client::connect([&node.client])).unwrap();
    let is_over = Arc::new(AtomicBool::new(false));
    let writers = Vec::from_iter((0..4).map(|writer| {
        let (client, is_over) = (client.clone(), is_over.clone());
        runtime.spawn(async move {
            let mut rounds = 0;
            while !is_over.load(Ordering::SeqCst) {
                rounds += 1;
                // The first lots change all the time, so only a hold lets the build catch up with them.
                let command = match writer {
                    0 => json!({ "fill": { "count": 1 } }),
                    id => json!({ "resell": { "id": id.to_string(), "seller": format!("{id}-{rounds}") } }),
                };
                let outcome = client.apply("m", command.to_string()).await.unwrap().outcome;
                assert!(matches!(outcome, Outcome::Ok(_)), "{outcome:?}");
                tokio::time::sleep(Duration::from_millis(if writer == 0 { 20 } else { 0 })).await;
            }
            rounds
        })
    }));
    let upgraded = upgrade(&node, "lots", "");
    upgraded.ok();
    assert_has(&upgraded.stderr, &["builds these first", "the index by code", "the count", "rollback m`"]);
    run(&node, "machine rollback m").ok();
    upgrade(&node, "lots", "").ok();
    let unawaited = upgrade(&node, "later-lots", "--no-wait");
    assert_has(&unawaited.stderr, &["builds these first"]);
    run(&node, "table list m --wait").ok();
    is_over.store(true, Ordering::SeqCst);
    let rounds = Vec::from_iter(writers.into_iter().map(|writer| runtime.block_on(writer).unwrap()));
    assert_has(run(&node, "call m count").ok(), &[&(700 + rounds[0]).to_string()]);
    assert_eq!(run(&node, &format!("call m by-seller 2-{}", rounds[2])).ok(), r#"["2"]"#);
    await_entries(&node, 2 * (700 + rounds[0]));
}

#[test]
fn a_refused_upgrade_leaves_no_entries() {
    let node = start("plain-lots");
    for (key, code) in [(650, "c3"), (4, "c3")] {
        run(&node, &format!("table put m lots {key} code={code}")).ok();
        let refused = upgrade(&node, "lots", "");
        assert_has(
            &refused.stderr,
            &["was not upgraded", &format!(r#"same code in the rows "3" and "{key}""#)],
        );
        await_entries(&node, 0);
        run(&node, &format!("table put m lots {key} code=")).ok();
    }
    assert_has(&upgrade(&node, "lots", "--argument nonsense").stderr, &["keeps its present"]);
    assert!(!run(&node, "machine export m").ok().contains("ready"));
    run(&node, "machine set m state_bytes_max=100000").ok();
    assert_has(&upgrade(&node, "later-lots", "").stderr, &["was not upgraded", "state_bytes_max"]);
    await_entries(&node, 0);
    run(&node, "machine set m state_bytes_max=1000000").ok();
    upgrade(&node, "lots", "").ok();
    await_entries(&node, 1_400);
    run(&node, "call m resell 654 bob").ok();
    let preview = run(&node, "machine rollback m --state --dry-run --limit 1");
    assert!(
        preview.ok().lines().any(|line| line.contains("lots") && line.contains("654")),
        "{}",
        preview.text()
    );
    run(&node, "machine rollback m --state --yes").ok();
    await_entries(&node, 0);
}

#[test]
fn a_row_that_cannot_be_converted_harms_only_its_readers() {
    let node = start("lots");
    run(&node, "table put m lots 650 title=").ok();
    let parts = ["was not upgraded", r#"row "650""#, "no title", "table put m lots", "--accept-data-loss"];
    assert_has(&upgrade(&node, "later-lots", "").stderr, &parts);
    assert_has(
        &upgrade(&node, "later-lots", "--accept-data-loss").stderr,
        &["the upgrade is done", "no title"],
    );
    assert_has(run(&node, "call m by-code c651").ok(), &["lot 651"]);
    run(&node, "call m fill 1").ok();
    assert_eq!(run(&node, "call m by-code c650").code, 1);
    let lot = r#"{"title":"mended","seller":"","code":"c650","price":"1","ends":"2027-01-01T00:00:00Z"}"#;
    run(&node, &format!("table put m lots 650 {lot}")).ok();
    assert_has(run(&node, "call m by-code c650").ok(), &["mended"]);
}

#[test]
fn a_rollback_builds_an_index_again_that_the_library_is_still_deleting() {
    let node = start("lots");
    run(&node, "outbox pause m").ok();
    upgrade(&node, "plain-lots", "").ok();
    for line in ["call m resell 699 ann", "call m remove 5", "machine rollback m", "outbox resume m"] {
        run(&node, line).ok();
    }
    assert_eq!(run(&node, "call m by-seller ann").ok(), r#"["699"]"#);
    WAIT.until("the library's timer has run", || {
        run(&node, "outbox list m --json").json()["entries"][0].is_null()
    });
    await_entries(&node, 2 * 699);
    assert_has(run(&node, "call m count").ok(), &["699"]);
}

#[test]
fn a_field_may_go_once_its_removal_is_declared() {
    let node = start("lots");
    let described = include_str!("../../../guests/lots/tables.json");
    let upgrade_without_title = |removed: &str| {
        let edited = described.replace(r#"{"name":"title","type":"string"},"#, "");
        let edited =
            edited.replace(r#""counted":true"#, &format!(r#""counted":true,"removed":["{removed}"]"#));
        let tables = write_file(node.directory(), "tables.json", edited);
        let path = write_file(node.directory(), "next.wasm", "");
        offline(&["module", "embed", &component("lots"), "--tables", &tables, "--out", &path]).ok();
        run(&node, &format!("machine upgrade m --module {path}"))
    };
    upgrade_without_title("titel").failed(1, &["title: the new module lacks this field", "`removed`"]);
    upgrade_without_title("Title").ok();
    // Only the previous module is known to mean the same by that name.
    let other = push_copy(&node, node.directory(), "lots");
    run(&node, &format!("machine upgrade m --module {other}"))
        .failed(1, &["that an earlier module left under `title`"]);
    run(&node, "call m fill 1").ok();
    run(&node, &format!("machine rehearse m --module {}", component("lots"))).ok();
    upgrade(&node, "lots", "").ok();
}

#[test]
fn the_dry_run_of_a_rollback_finds_the_rows_that_refuse_its_indexes() {
    let node = start("lots");
    upgrade(&node, "plain-lots", "").ok();
    run(&node, "table put m lots 650 code=c3").ok();
    run(&node, "machine rollback m --dry-run").failed(1, &["the same value in a unique index", "rehearse"]);
    for line in
        ["table put m lots 650 code=", "table put m lots 3 code=", "machine rollback m --dry-run", DAMAGE]
    {
        run(&node, line).ok();
    }
    assert_has(run(&node, "machine rollback m --dry-run").text(), &["cannot index a row"]);
    for (options, code) in [("", 1), (" --accept-data-loss", 0)] {
        for command in ["machine rollback m --dry-run", "machine rollback m"] {
            assert_eq!(run(&node, &format!("{command}{options}")).code, code, "{command}{options}");
        }
    }
}

/// Returns a node with 3,500 lots, which has restarted in the middle of a build for the module that is
/// returned too. Rows have changed since, before and behind the build's position.
fn with_unfinished_build() -> (Node, String) {
    let (mut node, runtime) = (start("plain-lots"), Runtime::new().unwrap());
    for count in [700, 700, 700, 701] {
        run(&node, &format!("call m fill {count}")).ok();
    }
    let module = run(&node, &format!("module push {}", component("lots"))).ok().to_owned();
    for _ in 0..20 {
        let is_building = |node: &Node| {
            runtime.block_on(async {
                let client = Client::new([&node.client]).unwrap();
                client
                    .describe_index_build("m", &module, false)
                    .await
                    .unwrap()
                    .rows
                    .is_some_and(|rows| (1..3_000).contains(&rows))
            })
        };
        let mut command = node.command(["machine", "upgrade", "m", "--module", &module]);
        let mut upgrade = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
        WAIT.every_ms(1)
            .until("the build has begun", || is_building(&node) || upgrade.0.try_wait().unwrap().is_some());
        drop(upgrade);
        node = node.kill_and_restart(&[]);
        if is_building(&node) {
            for line in ["call m resell 2 ann", "call m resell 3492 ann", "call m remove 12"] {
                run(&node, line).ok();
            }
            return (node, module);
        }
        run(&node, &format!("machine upgrade m --module {module}")).ok();
        run(&node, "machine rollback m").ok();
    }
    panic!("no build was interrupted");
}

#[track_caller]
fn assert_is_indexed(node: &Node) {
    assert_eq!(run(node, "call m by-seller ann").ok(), r#"["2","3492"]"#);
    assert_eq!(run(node, "call m by-seller s2").ok().split(',').count(), 347);
    assert_has(run(node, "call m count").ok(), &["3500"]);
}

#[test]
fn an_unfinished_build_goes_on_after_a_restore_and_does_not_mislead_the_library() {
    let ((node, module), restored) = (with_unfinished_build(), Node::temporary(&[]));
    let backup = node.directory().join("backup").display().to_string();
    run(&node, &format!("backup {backup}")).ok();
    run(&restored, &format!("restore {backup}")).ok();
    run(&restored, "call m resell 3 bob").ok();
    run(&restored, &format!("machine rehearse m --module {}", component("lots"))).ok();
    upgrade(&restored, "lots", "").ok();
    assert_is_indexed(&restored);
    await_entries(&restored, 7_000);

    run(&node, &format!("machine upgrade m --module {module} --no-wait --force")).ok();
    run(&node, "table list m --wait").ok();
    assert_is_indexed(&node);
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn a_full_disk_ends_a_build_by_name_and_frees_its_entries() {
    let (node, module) = with_unfinished_build();
    let (disk, node) = SmallDisk::restart_on_full(node, &[]);
    let line = format!("machine upgrade m --module {module}");
    WAIT.until("the disk counts as full", || run(&node, "call m remove 12").stderr.contains("is full"));
    let refused = run(&node, &line);
    assert_eq!(refused.code, 1);
    assert_has(&refused.stderr, &["was not upgraded", "no room for the new indexes", "is full"]);
    await_entries(&node, 0);

    disk.resize("4g");
    let node = node.kill_and_restart(&[]);
    run(&node, &line).ok();
    assert_is_indexed(&node);
    await_entries(&node, 7_000);
}

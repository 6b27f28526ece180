//! Resident machines whose memory the host keeps: its images, its undone calls, and its limit.

use std::path::Path;

use super::run;
use super::snapshots::{SETTINGS, WAIT, snapshots};
use crate::harness::cluster::{ThreeNodes, wait_for_replicas};
use crate::harness::process::{Node, assert_has, directory, write_file};
use crate::text::{guest_text, resident};
use crate::users::{add, enable, run_as};

/// Writes a guest whose `save` forgets all, and whose every call changes a global and the memory. Then the
/// command `refuse` refuses, `trap` traps, and `grow` takes 16 MiB. It refuses an upgrade with an argument. A
/// query answers with eight letters that follow from the earlier calls.
fn forgetful_guest(directory: &Path) -> String {
    let items = r#"
        (global $state (mut i32) (i32.const 0))
        (func $mix (param i32)
            (global.set $state (i32.add (i32.mul (global.get $state) (i32.const 31)) (local.get 0)))
            (i32.store (i32.const 200) (i32.add (i32.load (i32.const 200)) (global.get $state))))
        (func (export "statehouse:machine/snapshot@0.1.0#save") (result i32)
            (call $mix (i32.const 1)) (i32.const 96))
        (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32) (i32.const 96))"#;
    let apply = "
        (if (i32.and (i32.eq (local.get $case) (i32.const 3)) (i32.ne (local.get $d) (i32.const 0)))
            (then (return (call $refuse (i32.const 4) (i32.const 0) (i32.const 0)))))
        (if (i32.ne (local.get $case) (i32.const 1)) (then (return (call $ok))))
        (call $mix (local.tee $c (i32.load8_u (i32.wrap_i64 (local.get $a)))))
        (if (i32.eq (local.get $c) (i32.const 114))
            (then (return (call $refuse (i32.const 3) (i32.const 0) (i32.const 0)))))
        (if (i32.eq (local.get $c) (i32.const 116)) (then unreachable))
        (if (i32.eq (local.get $c) (i32.const 103))
            (then (if (i32.lt_s (memory.grow (i32.const 256)) (i32.const 0)) (then unreachable))))
        (call $ok)";
    let query = "
        (local.set $at (i32.load (i32.const 200)))
        (call $mix (i32.const 1))
        (i64.store (i32.const 128) (i64.add (i64.const 0x6161616161616161)
            (i64.and (i64.const 0x0f0f0f0f0f0f0f0f) (i64.or (i64.extend_i32_u (local.get $at))
                (i64.shl (i64.extend_i32_u (i32.shr_u (local.get $at) (i32.const 4))) (i64.const 32))))))
        (call $answer (i32.const 128) (i32.const 8))";
    write_file(directory, "forgetful.wasm", resident(&guest_text(items, apply, query)))
}

/// The same guest with another digest.
fn other_module(directory: &Path) -> String {
    let bytes = std::fs::read(forgetful_guest(directory)).unwrap();
    write_file(directory, "copy.wasm", [bytes, b"\0\x05\x04copy".into()].concat())
}

/// A plain process that runs only the accepted commands.
#[derive(Default)]
struct Model {
    state: u32,
    sum: u32,
}

impl Model {
    fn accept(&mut self, command: &str) {
        self.state = self.state.wrapping_mul(31).wrapping_add(command.as_bytes()[0].into());
        self.sum = self.sum.wrapping_add(self.state);
    }

    fn answer(&self) -> String {
        let letters = |half: u32| (half & 0x0f0f_0f0f).to_le_bytes().map(|nibble| char::from(b'a' + nibble));
        [self.sum, self.sum >> 4].into_iter().flat_map(letters).collect()
    }

    fn send(&mut self, node: &Node, commands: &str) {
        for command in commands.split(' ') {
            let is_accepted = !["refuse", "trap"].contains(&command);
            let done = node.run(["apply", "m", command, "--timeout=120"]);
            assert_eq!(done.code == 0, is_accepted, "{command}: {done:?}");
            if is_accepted {
                self.accept(command);
            }
        }
    }

    #[track_caller]
    fn check(&self, node: &Node) {
        for _ in 0..2 {
            assert_eq!(run(node, "query m state --timeout=120").ok(), self.answer());
        }
    }
}

fn start() -> (Node, Model) {
    (Node::temporary(&[]).with_machine("m", &forgetful_guest(directory().path())), Model::default())
}

#[test]
fn a_refusal_a_crash_and_a_query_leave_no_trace() {
    let (node, mut model) = start();
    for commands in ["a refuse", "b c trap", "refuse refuse grow trap d"] {
        model.send(&node, commands);
        model.check(&node);
    }
    model.check(&node.kill_and_restart(&[]));
}

#[test]
fn a_state_that_save_forgets_survives_restarts_a_lagging_replica_and_a_restore() {
    let root = directory();
    let mut three = ThreeNodes::start_empty(&["--config", &write_file(root.path(), "node.toml", SETTINGS)]);
    three.create("m", &forgetful_guest(root.path()));
    wait_for_replicas(three.node(0), "m");
    let mut model = Model::default();
    model.send(three.node(0), "a grow refuse");

    three.kill(2);
    let has_short_logs = |three: &ThreeNodes| {
        let shown = run(three.node(0), "machine show m --json").json();
        let logs = shown["replica_logs"].as_array().cloned().unwrap_or_default();
        logs.iter().filter(|log| log["log_start"].as_u64() > Some(15)).count() == 2
    };
    WAIT.until("the logs have lost the first commands", || {
        model.send(three.node(0), "b refuse c trap d");
        has_short_logs(&three)
    });
    (0..2).for_each(|number| three.kill(number));
    three.restart_all(0..3);
    model.send(three.node(2), "e");
    three.running().for_each(|node| model.check(node));
    assert!(!snapshots(&three.directory.path().join("n2")).is_empty());
    run(three.node(2), "machine verify m").ok();

    let location = root.path().join("backups").display().to_string();
    three.node(1).run(["backup", &location]).ok();
    three.node(1).run(["backup", &location, "--verify"]).ok();
    let restored = Node::temporary(&[]);
    restored.run(["restore", &location]).ok();
    model.check(&restored);
    model.send(&restored, "refuse f");
    restored.run(["backup", &root.path().join("later").display().to_string()]).ok();
    model.check(&restored.kill_and_restart(&[]));
}

#[test]
fn a_refused_upgrade_keeps_the_memory() {
    let (node, mut model) = start();
    model.send(&node, "a b");
    let folder = directory();
    let module = other_module(folder.path());

    run(&node, &format!("machine upgrade m --module {module} --argument no --force")).failed(1, &["refus"]);
    model.send(&node, "c");
    model.check(&node);
    model.check(&node.kill_and_restart(&[]));
}

#[test]
fn an_upgrade_names_a_query_whose_state_save_forgets_and_a_rollback_returns_that_state() {
    let (node, mut model) = start();
    model.send(&node, "a b");
    model.check(&node);
    let folder = directory();
    let module = other_module(folder.path());

    let answers = format!(r#"the query "state" answers "{}", but "aaaaaaaa""#, model.answer());
    let upgrade = format!("machine upgrade m --module {module}");
    run(&node, &upgrade).failed(1, &[&answers, "--accept-data-loss"]);
    let rehearsed = run(&node, &format!("machine rehearse m --module {module}"));
    assert!(rehearsed.code == 1 && rehearsed.text().contains("has another answer"), "{rehearsed:?}");
    model.check(&node);
    run(&node, &format!("{upgrade} --accept-data-loss")).ok();
    Model::default().check(&node);

    // The kept state goes through a snapshot.
    node.run(["backup", &folder.path().join("backups").display().to_string()]).ok();
    let node = node.kill_and_restart(&[]);
    run(&node, "machine rollback m --state --yes").ok();
    model.send(&node, "c");
    model.check(&node);
    model.check(&node.kill_and_restart(&[]));
}

#[test]
fn without_the_right_to_query_a_refused_upgrade_shows_no_data() {
    let (node, mut model) = start();
    model.send(&node, "a b");
    let folder = directory();
    let module = node.run(["module", "push", &other_module(folder.path())]).ok().to_owned();
    let root = enable(&node);
    let as_user = |token: &str, line: &str| run_as(&node, token, &Vec::from_iter(line.split(' ')));
    as_user(&root, "query m state").ok();
    let ann = add(&node, &root, "ann", &[&["manage", "--machine", "m"]]);

    let done = as_user(&ann, &format!("machine upgrade m --module {module}"));
    done.failed(1, &["a recent query has another answer", "--accept-data-loss"]);
    assert!(!done.stderr.contains(&model.answer()), "{done:?}");
}

#[test]
fn a_full_memory_is_announced_explained_and_raised() {
    let root = directory();
    let config = write_file(root.path(), "node.toml", "[guests]\nmemory_bytes_max = 41943040\n");
    let options = ["--config", config.as_str()];
    let node = Node::temporary(&options).with_machine("m", &forgetful_guest(root.path()));
    let mut model = Model::default();
    let remedy = "statehouse machine set m memory_bytes=80MiB";
    model.send(&node, "grow");
    assert!(!run(&node, "doctor").text().contains(remedy));

    model.send(&node, "grow");
    assert_has(run(&node, "doctor").text(), &["32 of its 40 MiB", remedy]);
    assert_has(run(&node, "machine show m").ok(), &["32.12 MiB taken, 40.00 MiB at most"]);
    run(&node, "apply m grow").failed(1, &["more memory than the 41943040 bytes", "memory_bytes="]);

    run(&node, "machine set m memory_bytes=32MiB").failed(1, &["can only raise the 41943040 bytes"]);
    run(&node, "machine set m memory_bytes=5GiB").failed(2, &["4GiB"]);
    run(&node, "machine set m memory_bytes=80MiB").ok();
    run(&node, "machine set m memory_bytes=default").failed(1, &["must stay at least 83886080"]);
    model.send(&node, "grow refuse trap");
    assert!(!run(&node, "doctor").text().contains("of memory"));

    let location = root.path().join("backups").display().to_string();
    node.run(["backup", &location]).ok();
    let restored = Node::temporary(&options);
    restored.run(["restore", &location]).ok();
    for node in [node.kill_and_restart(&options), restored] {
        model.check(&node);
        run(&node, "apply m grow").ok();
        run(&node, "apply m grow").failed(1, &["more memory than the 83886080 bytes"]);
    }
}

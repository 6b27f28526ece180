//! Work that a killed node of a release left unfinished: timers, messages, a webhook, idempotency keys and a
//! kept state. `write_pending` in `tests/released/make` shows the data.

use standardwebhooks::Webhook;
use tempfile::TempDir;

use super::receiver::{Receiver, response};
use super::*;
use crate::harness::process::{assert_has, program};
use crate::released::{extract, later_releases};
use crate::upgrades::run;

/// The files of a release, and what its node reported.
struct Pending {
    folder: TempDir,
    facts: Value,
}

impl Pending {
    fn of_each_release() -> Vec<Pending> {
        let releases = later_releases().into_iter().filter(|release| !release.ends_with("0bf8cdc"));
        let all: Vec<Pending> = releases.map(|release| Pending::unpack(&release)).collect();
        assert!(!all.is_empty(), "no release has unfinished work");
        all
    }

    fn unpack(release: &Path) -> Pending {
        let folder = extract(release, "pending");
        clock_library(folder.path());
        let facts = std::fs::read(folder.path().join("facts.json")).unwrap();
        Pending { folder, facts: serde_json::from_slice(&facts).unwrap() }
    }

    /// Lets a command run two hours after the kill, whatever the date is: keys and kept states expire.
    fn later(&self, mut command: Command) -> Command {
        let now_s = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
        let shift_s = self.facts["killed_s"].as_i64().unwrap() + 7_200 - now_s;
        command
            .env("LD_PRELOAD", self.folder.path().join("clock.so"))
            .env("CLOCK_SHIFT_S", shift_s.to_string());
        command.current_dir(&self.folder);
        command
    }

    fn serve(&self, data: &str) -> Node {
        let node = Node::start(&mut self.later(serve_command(&self.folder.path().join(data))));
        for machine in ["timers", "shop", "dice"] {
            node.run(["machine", "verify", machine, "--timeout", "300"]).ok();
        }
        node
    }

    /// Checks that the webhook keeps its id and its secret, and that it and the message are answered once.
    fn check_paused_outbox(&self, node: &Node) {
        let receiver = Receiver::start(|body, _| Some(response(200, "", body)));
        run(node, &format!("destination set pay {} --machine paused", receiver.url)).ok();
        run(node, "outbox resume paused").ok();
        wait_drained(node, "paused");
        let mut replies = log(node, "paused");
        replies.sort();
        assert_eq!(replies, ["reply 1 answered 200 order", "reply 2 answered 0 42"]);
        let request = &receiver.requests()[0];
        let header = |name: &str| request.headers[name].to_str().unwrap();
        assert_eq!(header("webhook-id"), self.facts["webhook"]);
        let signer = Webhook::new(self.facts["secret"].as_str().unwrap()).unwrap();
        let signature =
            signer.sign(header("webhook-id"), header("webhook-timestamp").parse().unwrap(), b"order");
        assert_eq!(header("webhook-signature"), signature.unwrap());
    }
}

fn check_timers(node: &Node) {
    assert!(matches!(&wait_rows(node, "timers", 1)[..], [row] if row.starts_with("due timer=1 ")));
    WAIT.until("the periodic timer fires", || ask(node, "timers", "count") == "1");
    wait_outbox(node, "timers", &[("timers", 2)]);
    assert_eq!(apply(node, "timers", "cancel 3"), "true");
}

fn check_keys_and_kept_state(node: &Node) {
    let add = |command| node.run(["apply", "receiver", command, "--idempotency-key", "bytes"]);
    assert_eq!(add("add 40").ok(), "40");
    add("add 41").failed(1, &["idempotency key"]);
    assert_eq!(ask(node, "receiver", "count"), "40");
    run(node, "call shop deposit ann 7 --idempotency-key typed").ok();
    assert_eq!(run(node, "call shop balance ann").ok(), "537");
    run(node, "machine rollback shop --state --yes --timeout 300").ok();
    assert_eq!(run(node, "call shop balance ann").ok(), "500");
}

#[test]
fn a_node_finishes_the_work_of_a_release_exactly_once() {
    for pending in Pending::of_each_release() {
        let node = pending.serve("data");
        run(&node, "machine set throttled command_rate=default").ok();
        wait_drained(&node, "sender");
        assert_eq!(ask(&node, "throttled", "count"), "200");
        check_timers(&node);
        check_keys_and_kept_state(&node);
        pending.check_paused_outbox(&node);
    }
}

#[test]
fn a_machine_without_a_secret_seed_replays_its_random_numbers_and_can_get_one() {
    let pending = Pending::unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/dc1bfd4"));
    let node = pending.serve("data");
    assert_eq!(ask(&node, "dice", "last"), pending.facts["throw"]);
    run(&node, "cluster finalize").ok();
    let advice = || Some(run(&node, "doctor").text().to_owned()).filter(|text| text.contains("seed-random"));
    assert_has(&WAIT.until_some("the doctor advises a seed", advice), &["dice"]);
    run(&node, "machine seed-random dice").ok();
    WAIT.until("the advice is gone", || advice().is_none());
}

#[test]
fn a_backup_an_export_and_a_replay_of_a_release_are_complete() {
    for pending in Pending::of_each_release() {
        let offline =
            |line: &str, input: &[u8]| run_with(pending.later(program()).args(line.split(' ')), input);
        offline("restore backup --data-dir restored --keep-history", b"").ok();
        let node = pending.serve("restored");
        run(&node, "outbox resume timers").ok();
        check_timers(&node);
        check_keys_and_kept_state(&node);
        pending.check_paused_outbox(&node);

        let export = std::fs::read(pending.folder.path().join("shop.jsonl")).unwrap();
        run_with(&mut node.command(["machine", "import", "copy", "-"]), &export).ok();
        assert_eq!(run(&node, "call copy balance ann").ok(), "537");
        let played = offline("module run shop.wasm --replay replay.jsonl", b"call balance ann\n= 500\n");
        assert_has(played.ok(), &["4 inputs, 0 failed"]);
    }
}

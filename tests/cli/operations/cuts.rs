//! Backups of machines that pay each other by messages. Payments, failures and new machines fall between the
//! reads of the machines, and the restored total must be exact.

use std::sync::atomic::{AtomicBool, Ordering};

use statehouse::backup::messages::{RestoreMachine, StepResponse};
use statehouse::backup::{self, BackupEndpoint, ExportStep, ImportStep, Repository, SaveOptions};
use statehouse::{Client, Error};

use super::archive::{archiver, shifted_moment, wait_covered};
use super::*;
use crate::harness::cluster::lead;

/// Creates a courier with a balance of 100.
pub fn open_account(node: &Node, name: &str) {
    node.run(["machine", "create", name, "--module", &component("courier"), "--timeout", "600"]).ok();
    node.run(["apply", name, "add 100"]).ok();
}

/// Starts a new cluster with the couriers `a` and `z`.
pub fn bank(root: &Path) -> Node {
    let node = start(root, "one", &["--bootstrap", "--no-machine"]);
    open_account(&node, "a");
    open_account(&node, "z");
    node
}

#[track_caller]
pub fn wait_sent(node: &Node, machine: &str) {
    WAIT.until("the messages have ended", || {
        let listed = node.run(["outbox", "list", machine, "--json"]);
        listed.code == 0 && listed.json()["messages"] == 0 && listed.json()["timers"] == 0
    });
}

/// Applies a command, and waits until its messages have ended.
#[track_caller]
pub fn send(node: &Node, machine: &str, command: &str) {
    node.run(["apply", machine, command]).ok();
    wait_sent(node, machine);
}

/// The balances after all outboxes are resumed and empty.
#[track_caller]
pub fn balances<const N: usize>(node: &Node, machines: [&str; N]) -> [u64; N] {
    for machine in machines {
        node.run(["outbox", "resume", machine]).ok();
        wait_sent(node, machine);
    }
    machines.map(|machine| node.run(["query", machine, "count"]).ok().parse().unwrap())
}

/// Replaces these machines by all those of a backup, and returns their balances.
#[track_caller]
fn restored<const N: usize>(node: &Node, arguments: &[&str], machines: [&str; N]) -> [u64; N] {
    for machine in machines {
        node.run(["machine", "delete", machine, "--yes"]).ok();
    }
    let done = run_with(node.command(["restore", "--json"]).args(arguments), b"");
    assert_eq!(done.json()["messages"], serde_json::json!({ "pairs": [], "unchecked": [] }));
    balances(node, machines)
}

/// Passes the steps of a backup on one at a time, and runs `between` after the first machine was read.
struct Interleaved<F> {
    client: Client,
    between: tokio::sync::Mutex<Option<F>>,
    /// Whether the next read of a log finds it truncated.
    is_log_gone: AtomicBool,
}

impl<F: FnOnce() + Send> BackupEndpoint for Interleaved<F> {
    async fn export(&self, step: ExportStep) -> Result<StepResponse, Error> {
        if matches!(step, ExportStep::Log(_)) && self.is_log_gone.swap(false, Ordering::Relaxed) {
            return Err(Error::NotFound("the log no longer has the entry".into()));
        }
        let (mut between, is_machine) = (self.between.lock().await, matches!(step, ExportStep::Machine(_)));
        let response = self.client.export(step).await;
        if let Some(between) = between.take_if(|_| is_machine) {
            between();
        }
        response
    }

    async fn import(&self, step: ImportStep) -> Result<StepResponse, Error> {
        self.client.import(step).await
    }
}

/// Takes the first backup in a location, with `between` after the read of `a`. Returns its id.
fn back_up(node: &Node, location: &str, is_log_gone: bool, between: impl FnOnce() + Send) -> String {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([node.client.as_str()]).unwrap().with_timeout(TIMEOUT);
        let cluster = Interleaved { client, between: Some(between).into(), is_log_gone: is_log_gone.into() };
        let (repository, options) = (Repository::create(location).unwrap(), SaveOptions::default());
        let manifest = backup::save(&cluster, &repository, &options, &|_, _| ()).await.unwrap().manifest;
        manifest.check_complete().unwrap();
        manifest.id()
    })
}

#[test]
fn a_backup_has_both_sides_of_the_payments_between_its_reads() {
    let root = directory();
    let (node, [tails, again, new]) =
        (bank(root.path()), ["tails", "again", "new"].map(|it| path(root.path(), it)));
    let id = back_up(&node, &tails, false, || {
        send(&node, "a", "pay z 10");
        send(&node, "z", "pay a 3");
    });
    assert_eq!(restored(&node, &[&tails], ["a", "z"]), [93, 107]);
    assert_eq!(restored(&node, &[&tails, "--id", &id], ["a", "z"]), [93, 107]);

    back_up(&node, &again, true, || send(&node, "z", "pay a 7"));
    assert_eq!(restored(&node, &[&again], ["a", "z"]), [100, 100]);

    // Only the tail of `a` shows that the new machine is needed.
    back_up(&node, &new, false, || {
        open_account(&node, "m");
        send(&node, "m", "pay a 5");
        send(&node, "a", "pay z 1");
    });
    assert_eq!(restored(&node, &[&new], ["a", "m", "z"]), [104, 95, 101]);

    node.run(["backup", &tails, "--keep", "2"]).ok();
    offline(&["backup", &tails, "--verify"]).ok();
    std::fs::write(&files(&format!("{tails}/tails"))[0], "damaged").unwrap();
    offline(&["backup", &tails, "--verify"]).failed(1, &["/tails/", "is damaged"]);
    offline(&["backup", &tails, "--delete", &id, "--yes"]).ok();
    offline(&["backup", &tails, "--delete", &id, "--yes"]).failed(1, &["no such backup"]);
    assert!(files(&format!("{tails}/tails")).is_empty());
    offline(&["backup", &tails, "--verify"]).ok();
}

#[test]
fn a_backup_has_the_payments_of_a_machine_that_is_deleted_between_its_reads() {
    let root = directory();
    let node = bank(root.path());
    let [drained, relayed] = ["drained", "relayed"].map(|it| path(root.path(), it));
    // No saved state names the deleted machine.
    open_account(&node, "m");
    back_up(&node, &drained, false, || {
        send(&node, "m", "pay a 100");
        node.run(["machine", "delete", "m", "--yes"]).ok();
    });
    // No list of machines has it.
    back_up(&node, &relayed, false, || {
        open_account(&node, "m");
        send(&node, "a", "pay m 10");
        send(&node, "m", "pay z 10");
        node.run(["machine", "delete", "m", "--yes"]).ok();
    });
    let found = [&drained, &relayed].map(|location| restored(&node, &[location.as_str()], ["a", "z"]));
    assert_eq!(found, [[200, 100], [190, 110]]);
}

/// The outcome from the second `m` overwrote the only trace of the first, on which `z` still depended.
#[test]
fn a_backup_has_the_payments_of_a_machine_that_is_created_and_replaced_between_its_reads() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    back_up(&node, &location, false, || {
        open_account(&node, "m");
        send(&node, "a", "pay m 10");
        send(&node, "z", "pay m -10");
        node.run(["machine", "delete", "m", "--yes"]).ok();
        open_account(&node, "m");
        send(&node, "z", "pay m 1");
    });
    assert_eq!(restored(&node, &[&location], ["a", "m", "z"]), [90, 101, 109]);
}

#[test]
fn thirty_two_machines_that_never_stop_paying_are_restored_with_their_total() {
    let root = directory();
    let node = start(root.path(), "one", &["--bootstrap", "--no-machine"]);
    let [plain, archive] = ["plain", "archive"].map(|it| path(root.path(), it));
    let names: [String; 32] = std::array::from_fn(|number| format!("m{number}"));
    names.iter().for_each(|name| open_account(&node, name));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([node.client.as_str()])).unwrap().with_timeout(TIMEOUT);
    let payments = runtime.spawn(async move {
        for (sender, distance) in (0..32).cycle().zip((1..32).cycle()) {
            let command = format!("pay m{} 1", (sender + distance) % 32);
            client.apply(&format!("m{sender}"), command).await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    // The archiver is killed.
    drop(archiver(&node, &archive));
    node.run(["backup", &plain]).ok();
    assert!(!payments.is_finished());
    drop(runtime);
    node.kill();

    for (name, location) in [("two", &plain), ("three", &archive)] {
        let node = start(root.path(), name, &["--bootstrap", "--no-machine"]);
        let done = node.run(["restore", location, "--json"]).json();
        assert_eq!(done["messages"], serde_json::json!({ "pairs": [], "unchecked": [] }));
        let found = balances(&node, names.each_ref().map(String::as_str));
        assert_eq!(found.iter().sum::<u64>(), 3_200, "{location}: {found:?}");
    }
}

#[test]
fn an_archive_restores_all_or_no_payments_of_a_machine_that_it_has_missed() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    let first = archiver(&node, &location);
    first.signal(Signal::TERM);
    first.succeeds();
    open_account(&node, "m");
    send(&node, "m", "pay a 5");
    let moment = shifted_moment(0);
    send(&node, "m", "pay z 7");
    node.run(["machine", "delete", "m", "--yes"]).ok();
    let second = archiver(&node, &location);
    second.signal(Signal::TERM);
    second.succeeds();
    assert_eq!(restored(&node, &[&location], ["a", "z"]), [105, 107]);
    assert_eq!(restored(&node, &[&location, "--to", &moment], ["a", "z"]), [100, 100]);
    let periods = listed(&location)["restorable"].clone();
    assert_eq!(periods.as_array().unwrap().len(), 2, "the machine's life is listed as restorable: {periods}");
}

#[test]
fn an_archive_that_ends_within_a_round_is_restored_to_a_cut() {
    let root = directory();
    let (node, [location, cut_short]) =
        (bank(root.path()), ["backups", "short"].map(|it| path(root.path(), it)));
    let archive = |command: &str| {
        let running = archiver(&node, &location);
        send(&node, "a", command);
        running.signal(Signal::TERM);
        running.succeeds();
    };
    let copy =
        |from: &str, to: &str| run_with(Command::new("cp").args(["-aT", from, to]), b"").ok().to_owned();
    archive("pay z 1");
    copy(&location, &cut_short);
    archive("pay z 10");
    let mut logs = Vec::from_iter(std::fs::read_dir(format!("{location}/log")).unwrap().map(Result::unwrap));
    logs.sort_by_key(std::fs::DirEntry::file_name);
    // The archiver has died after the log of the sender, or after that of the receiver.
    for (log, expected) in [(&logs[0], [89, 111]), (&logs[1], [99, 101])] {
        let name = log.file_name().into_string().unwrap();
        let partial = path(root.path(), &name);
        copy(&cut_short, &partial);
        copy(&format!("{location}/log/{name}"), &format!("{partial}/log/{name}"));
        assert_eq!(restored(&node, &[&partial], ["a", "z"]), expected);
    }

    // The state of a new machine needs archived entries of the others.
    let interim = path(root.path(), "interim");
    let running = archiver(&node, &interim);
    running.signal(Signal::STOP);
    open_account(&node, "m");
    send(&node, "z", "pay a 4");
    send(&node, "a", "pay m 2");
    running.signal(Signal::TERM);
    running.signal(Signal::CONT);
    running.succeeds();
    assert_eq!(listed(&interim)["backups"][1]["interim"], true);
    assert_eq!(restored(&node, &[&interim], ["a", "m", "z"]), [101, 102, 97]);
}

#[test]
fn a_cut_survives_differing_clocks_and_changes_of_leaders() {
    let root = directory();
    let [location, plain, shift] = ["backups", "plain", "shift"].map(|name| path(root.path(), name));
    let library = shared_library(root.path(), "stepped_clock");
    std::fs::write(&shift, [0; 600]).unwrap();
    let node = bank(root.path());
    node.run(["balance", "pause"]).ok();
    let mut ahead = serve(root.path(), "ahead", &["--join", &node.client]);
    let _ahead = Node::start(ahead.env("LD_PRELOAD", &library).env("CLOCK_SHIFT_FILE", &shift));
    let _third = start(root.path(), "third", &["--join", &node.client]);
    wait_replicated(&node, "a", 3);
    wait_replicated(&node, "z", 3);
    lead(&node, "z", "one");
    back_up(&node, &plain, false, || {
        send(&node, "a", "pay z 1");
        lead(&node, "a", "ahead");
        send(&node, "a", "pay z 2");
    });

    let running = archiver(&node, &location);
    node.run(["apply", "z", "add 1000"]).ok();
    // By its leader's own clock, this payment is sent ten minutes after the moment.
    send(&node, "a", "pay z 10");
    let moment = shifted_moment(0);
    running.signal(Signal::TERM);
    running.succeeds();
    wait_covered(&location, &moment);
    assert_eq!(restored(&node, &[&location, "--to", &moment], ["a", "z"]), [87, 1_113]);
    assert_eq!(restored(&node, &[&plain], ["a", "z"]), [97, 103]);

    // Each restore must give other ids.
    send(&node, "a", "pay z 1");
    node.run(["machine", "delete", "a", "--yes"]).ok();
    node.run(["restore", &plain, "--machine", "a"]).ok();
    node.run(["apply", "a", "pay z 20"]).ok();
    assert_eq!(balances(&node, ["a", "z"]), [77, 124]);

    node.run(["machine", "delete", "a", "--yes"]).ok();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([node.client.as_str()]).unwrap().with_timeout(TIMEOUT);
        let options =
            backup::RestoreOptions { machine: Some(("a".into(), "a".into())), ..Default::default() };
        backup::restore(&client, &Repository::open(&plain).unwrap(), &options, &|_, _| ()).await.unwrap();
    });
    node.run(["apply", "a", "pay z 30"]).ok();
    assert_eq!(balances(&node, ["a", "z"]), [67, 154]);
}

#[test]
fn clients_that_die_hold_up_neither_messages_nor_the_next_restore() {
    let root = directory();
    let (node, location) = (bank(root.path()), path(root.path(), "backups"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([node.client.as_str()])).unwrap().with_timeout(TIMEOUT);
    let (repository, options) = (Repository::create(&location).unwrap(), SaveOptions::default());
    let died = tokio::sync::Notify::new();
    let between = Some(|| died.notify_one()).into();
    let cluster = Interleaved { client: client.clone(), between, is_log_gone: false.into() };
    runtime.block_on(async {
        tokio::select! {
            biased;
            () = died.notified() => {}
            saved = backup::save(&cluster, &repository, &options, &|_, _| ()) => panic!("{saved:?}"),
        }
    });
    send(&node, "a", "pay z 1");
    assert!(manifests(&location).is_empty());
    expire_locks(&location);
    node.run(["backup", &location]).ok();

    node.run(["machine", "delete", "z", "--yes"]).ok();
    let machine = runtime.block_on(repository.backups()).unwrap()[0].machines.pop();
    let begin = ImportStep::Machine(RestoreMachine { machine, keep_history: false });
    runtime.block_on(BackupEndpoint::import(&client, begin)).unwrap();
    WAIT.until("the name is taken", || node.run(["machine", "list", "--json"]).ok().contains("\"z\""));
    node.run(["restore", &location]).failed(1, &["\"a\" already", "lacks machines (\"z\")", "run it again"]);
    node.run(["restore", &location, "--machine", "z"]).ok();
    assert_eq!(balances(&node, ["a", "z"]), [99, 101]);
}

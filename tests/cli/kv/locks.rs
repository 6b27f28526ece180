//! `kv lock`: locks with fencing tokens that are held while a command runs, renewed, lost, and waited for.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::process::{Node, finish, run_with, wait};
use crate::harness::wait::SOON;

/// Shell code that writes a key only if its lock is still held, and saves the transaction's answer to the
/// file `$1`.
const FENCED_WRITE: &str = r#""$STATEHOUSE" kv txn "{
    \"compare\": [{\"key\": \"$STATEHOUSE_LOCK_KEY\", \"target\": \"mod_revision\", \"is\": \"=\",
                 \"value\": $STATEHOUSE_LOCK_TOKEN}],
    \"success\": [{\"put\": {\"key\": \"written\", \"value\": \"$1\"}}]
}" > "$1.tmp"; mv "$1.tmp" "$1""#;

/// A `kv lock` command that runs a shell script in the directory `place`, with `name` as `$1`.
fn lock(node: &Node, place: &Path, arguments: &[&str], script: &str, name: &str) -> Command {
    let mut command = node.command(["kv", "lock"]);
    command.args(arguments).args(["--", "sh", "-c", script, "sh", name]);
    command.env("STATEHOUSE", env!("CARGO_BIN_EXE_statehouse")).current_dir(place);
    command
}

fn begin(command: &mut Command) -> Child {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("started")
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("our own child");
}

fn token(file: &Path) -> u64 {
    std::fs::read_to_string(file).expect("written").trim().parse().expect("a revision")
}

fn succeeded(file: &Path) -> bool {
    let json: serde_json::Value =
        serde_json::from_slice(&std::fs::read(file).expect("written")).expect("JSON");
    json["succeeded"].as_bool().expect("a boolean")
}

#[test]
fn a_paused_holder_loses_the_lock_and_its_write_is_refused() {
    let node = Node::temporary(&[]).with_kv();
    let place = node.directory();
    let script = format!(
        "trap 'touch told; exit 0' TERM
        echo $STATEHOUSE_LOCK_TOKEN > first.tmp; mv first.tmp first.token
        until [ -e go ]; do sleep 0.02; done
        {FENCED_WRITE}
        while :; do sleep 0.02; done"
    );
    let first = begin(&mut lock(&node, place, &["work", "--ttl", "6s"], &script, "first"));
    SOON.until("the first has the lock", || place.join("first.token").exists());
    // The holder can keep the lock for longer than its time to live.
    std::thread::sleep(Duration::from_secs(7));
    finish(&mut lock(&node, place, &["work", "--wait", "300ms"], "true", "none"))
        .failed(1, &["within 300 ms"]);

    // The paused holder no longer renews the lock, and its command does not know.
    signal(&first, Signal::STOP);
    let script = format!("echo $STATEHOUSE_LOCK_TOKEN > second.token; {FENCED_WRITE}");
    let second = run_with(&mut lock(&node, place, &["work", "--ttl", "1m"], &script, "second"), b"");
    assert_eq!(second.code, 0, "{second:?}");
    assert!(succeeded(&place.join("second")));
    let (old, new) = (token(&place.join("first.token")), token(&place.join("second.token")));
    assert!(new > old, "the token {new} follows {old}");

    std::fs::write(place.join("go"), b"").expect("written");
    SOON.until("the first has tried to write", || place.join("first").exists());
    assert!(!succeeded(&place.join("first")));
    assert_eq!(node.run(["kv", "get", "written"]).ok(), "second");

    signal(&first, Signal::CONT);
    let ended = first.wait_with_output().expect("the holder ends");
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(1) && stderr.contains("lost"), "{ended:?}");
    assert!(place.join("told").exists(), "the command did not receive SIGTERM: {stderr}");
}

#[test]
fn waiters_take_the_lock_in_order_of_arrival() {
    let node = Node::temporary(&[]).with_kv();
    let place = node.directory();
    let script = "echo $1 $STATEHOUSE_LOCK_TOKEN >> order; until [ -e go ]; do sleep 0.02; done";
    let mut holders = Vec::new();
    for (number, name) in ["one", "two", "three"].into_iter().enumerate() {
        holders.push(begin(&mut lock(&node, place, &["work"], script, name)));
        SOON.until("the process is in the queue", || {
            let found = node.run(["kv", "get", "work/", "--prefix", "--json"]).json();
            found["count"] == number + 1
        });
    }
    // A lock whose name only begins with this one's name is a separate lock.
    let other = run_with(&mut lock(&node, place, &["work/part"], "exit 7", "other"), b"");
    assert_eq!(other.code, 7, "the exit code is not the command's: {other:?}");
    std::fs::write(place.join("go"), b"").expect("written");
    for holder in &mut holders {
        assert!(wait(holder).success());
    }
    let order = std::fs::read_to_string(place.join("order")).expect("written");
    let (names, tokens): (Vec<&str>, Vec<u64>) = order
        .lines()
        .map(|line| line.split_once(' ').expect("a name and a token"))
        .map(|(name, token)| (name, token.parse::<u64>().expect("a revision")))
        .unzip();
    assert_eq!(names, ["one", "two", "three"]);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(node.run(["kv", "get", "work/", "--prefix", "--json"]).json()["count"], 0);
}

#[test]
fn a_command_that_is_not_there_leaves_the_lock_free() {
    let node = Node::temporary(&[]).with_kv();
    let done = run_with(&mut node.command(["kv", "lock", "work", "--", "/no/such/program"]), b"");
    done.failed(1, &["/no/such/program"]);
    assert_eq!(node.run(["kv", "lock", "work", "--wait", "5s", "--", "true"]).code, 0);
    // A process that receives SIGTERM while it waits ends, and leaves the queue.
    let script = "until [ -e go ]; do sleep 0.02; done";
    let place = node.directory();
    let mut holder = begin(&mut lock(&node, place, &["work"], script, ""));
    let keys = || node.run(["kv", "get", "work/", "--prefix", "--json"]).json()["count"].clone();
    SOON.until("the lock is held", || keys() == 1);
    let mut waiter = begin(&mut lock(&node, place, &["work"], "true", ""));
    SOON.until("another process waits", || keys() == 2);
    signal(&waiter, Signal::TERM);
    assert_eq!(wait(&mut waiter).code(), Some(128 + 15));
    assert_eq!(keys(), 1);
    std::fs::write(place.join("go"), b"").expect("written");
    assert!(wait(&mut holder).success());
}

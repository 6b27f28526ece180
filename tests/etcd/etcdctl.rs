//! Runs etcdctl, command by command, against both servers: exit code, output and messages must be equal,
//! except for ids, addresses and numbers that depend on the process.

use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::etcd::{Server, tool};
use crate::harness::process::{Done, LoggedProcess, directory, run_with, wait};
use crate::harness::wait::Wait;

/// Timeout for the expected output of a command that runs until it is stopped.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Minimum number of digits of an id in the output of etcdctl. Hashes and the numbers of Raft have fewer.
const ID_DIGITS_MIN: usize = 14;

/// JSON fields that depend on the process, not on the store.
const FIGURES: [&str; 13] = [
    "cluster_id",
    "member_id",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "leader",
    "dbSize",
    "dbSizeInUse",
    "dbSizeQuota",
    "ID",
    "hash",
    "lease",
];

pub fn command(endpoints: &str) -> Command {
    let mut command = Command::new(tool("etcdctl"));
    command.args(["--endpoints", endpoints]).env_remove("ETCDCTL_ENDPOINTS");
    command
}

/// Runs etcdctl against `endpoints`.
pub fn etcdctl(endpoints: &[String], arguments: &[&str]) -> Done {
    run_with(command(&endpoints.join(",")).args(arguments), b"")
}

/// A server, with placeholders for the values that only it has.
pub struct Controlled<'a> {
    server: &'a Server,
    /// The values that differ between the servers, each with its placeholder.
    names: Vec<(String, &'static str)>,
}

impl Controlled<'_> {
    pub fn of(server: &Server) -> Controlled<'_> {
        let port = server.address.rsplit(':').next().unwrap_or_default();
        let names = vec![(server.address.clone(), "ADDRESS"), (port.to_owned(), "PORT")];
        Controlled { server, names }
    }

    /// The command, with `$NAME` replaced by the value of this server.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command(&self.server.address);
        for argument in arguments {
            let own = self.names.iter().find(|(_, name)| argument.strip_prefix('$') == Some(name));
            command.arg(own.map_or(*argument, |(own, _)| own.as_str()));
        }
        command
    }

    fn run(&self, arguments: &[&str], input: &str) -> Done {
        run_with(&mut self.command(arguments), input.as_bytes())
    }

    /// The exit code and the output of a command, in comparable form.
    fn normalized_output(&self, done: &Done) -> String {
        let stderr: String = done.stderr.lines().filter(|line| !is_log(line)).collect();
        let all = format!("exit {}\n{}{stderr}", done.code, shown(done.text()));
        let lines: Vec<String> =
            all.lines().map(|line| without_ids(&without_figures(&self.named(line)))).collect();
        lines.join("\n")
    }

    /// Replaces this server's values by their placeholders. The id of a lease can be a single digit, so it is
    /// replaced only where it is certainly the id.
    fn named(&self, line: &str) -> String {
        self.names.iter().fold(line.to_owned(), |line, (own, name)| match *name {
            LEASE if line == *own => LEASE.to_owned(),
            LEASE => line.replace(&format!("lease {own} "), "lease LEASE "),
            name => line.replace(own, name),
        })
    }
}

/// The placeholder of the id of a lease.
const LEASE: &str = "LEASE";

/// Removes durations and terms from a line.
fn without_figures(line: &str) -> String {
    if line.starts_with("\"RaftTerm\"") {
        return "a term".into();
    }
    line.split_once(" took ").map_or(line.to_owned(), |(before, _)| format!("{before} took some time"))
}

/// Whether a line belongs to the client's own log, which has timestamps and reports retries.
fn is_log(line: &str) -> bool {
    line.starts_with("{\"level\"")
}

/// Hides the numbers in JSON that depend on the process. Other text is unchanged.
fn shown(text: &str) -> String {
    match serde_json::from_str::<Value>(text) {
        Ok(mut value) if value.is_object() || value.is_array() => {
            hide_fields(&mut value, &FIGURES);
            format!("{value:#}")
        }
        _ => text.to_owned(),
    }
}

/// Replaces the values of the fields with these names, at any depth.
pub fn hide_fields(value: &mut Value, names: &[&str]) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match names.contains(&name.as_str()) {
                    true => *value = Value::from("figure"),
                    false => hide_fields(value, names),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| hide_fields(value, names)),
        _ => {}
    }
}

/// Replaces ids: all long numbers in hexadecimal or decimal digits.
fn without_ids(text: &str) -> String {
    let mut out = String::new();
    let mut word = String::new();
    for c in text.chars().chain([' ']) {
        if c.is_ascii_hexdigit() {
            word.push(c);
            continue;
        }
        out += if word.len() >= ID_DIGITS_MIN { "ID" } else { &word };
        out.push(c);
        word.clear();
    }
    out
}

/// Commands whose whole output must be equal, each with its standard input. The order matters: later commands
/// find the keys of earlier ones.
pub const SAME: Commands = &[
    (&["put", "a", "1"], ""),
    (&["put", "a", "2", "--prev-kv"], ""),
    (&["put", "b", "from standard input", "-w", "json"], ""),
    (&["put", "c/1"], "read from standard input"),
    (&["put", "c/2", "x", "-w", "fields"], ""),
    (&["put", "a", "--ignore-value"], ""),
    (&["put", "absent", "--ignore-value"], ""),
    (&["put", "", "x"], ""),
    (&["put", "a", "x", "--lease", "4711"], ""),
    (&["get", "a"], ""),
    (&["get", "a", "-w", "json"], ""),
    (&["get", "a", "-w", "fields"], ""),
    (&["get", "a", "--hex"], ""),
    (&["get", "a", "--print-value-only"], ""),
    (&["get", "absent"], ""),
    (&["get", "", "--prefix"], ""),
    (&["get", "", "--from-key", "--keys-only"], ""),
    (&["get", "a", "c", "--count-only", "-w", "fields"], ""),
    (&["get", "a", "c/2"], ""),
    (&["get", "c/", "--prefix", "--limit", "1", "-w", "json"], ""),
    (&["get", "", "--prefix", "--sort-by", "MODIFY", "--order", "DESCEND"], ""),
    (&["get", "", "--prefix", "--sort-by", "VERSION", "--order", "ASCEND"], ""),
    (&["get", "", "--prefix", "--sort-by", "VALUE", "--order", "DESCEND"], ""),
    (&["get", "", "--prefix", "--sort-by", "CREATE"], ""),
    (&["get", "a", "--rev", "2"], ""),
    (&["get", "a", "--rev", "10000"], ""),
    (&["get", "a", "--consistency", "s"], ""),
    (&["get", "", "--prefix", "--min-mod-rev", "4"], ""),
    (&["get", "", "--prefix", "--max-create-rev", "4"], ""),
    (&["get", "", "--prefix", "--max-mod-rev", "4"], ""),
    (&["get", "", "--prefix", "--min-create-rev", "3"], ""),
    (&["get", "", "--prefix", "--min-mod-rev", "3", "--max-mod-rev", "4", "-w", "json"], ""),
    (&["get", "", "--prefix", "--min-create-rev", "3", "--max-create-rev", "4", "--count-only"], ""),
    (&["get", "", "--prefix", "--sort-by", "KEY", "--order", "DESCEND"], ""),
    (&["get", "", "--prefix", "--sort-by", "KEY"], ""),
    (&["get", "", "--prefix", "--order", "DESCEND"], ""),
    (&["get", "", "--prefix", "--sort-by", "nothing"], ""),
    (&["get", "", "--prefix", "--order", "sideways"], ""),
    (&["get", "b", "--from-key", "--limit", "2", "-w", "json"], ""),
    (&["get", "", "--prefix", "--keys-only", "-w", "json"], ""),
    (&["get", "", "--prefix", "--print-value-only", "--rev", "3"], ""),
    (&["get", "a", "--print-value-only", "-w", "json"], ""),
    (&["get", "a", "--consistency", "l"], ""),
    (&["get", "a", "--consistency", "x"], ""),
    (&["get", "a", "b", "--prefix"], ""),
    (&["get", "", "--prefix", "--stream"], ""),
    (&["get", "", "--prefix", "--stream", "--limit", "2", "-w", "json"], ""),
    (&["get", "", "--prefix", "--stream", "--sort-by", "MODIFY"], ""),
    (&["get", "", "--prefix", "--stream", "--min-mod-rev", "3"], ""),
    (&["get", "a", "--stream", "--rev", "10000"], ""),
    (&["txn"], "value(\"a\") = \"2\"\n\nput a 3\nget a\n\ndel a\n\n"),
    (&["txn", "-w", "json"], "mod(\"a\") > \"1000\"\n\nput a 3\n\nget a\nget c/ --prefix\n\n"),
    (&["txn"], "ver(\"a\") > \"0\"\n\nput a 4\nput a 5\n\n\n"),
    (&["txn"], "create(\"absent\") = \"0\"\n\nput d 1\ndel c/1\n\n\n"),
    (&["del", "d", "--prev-kv"], ""),
    (&["del", "c/", "--prefix", "-w", "json"], ""),
    (&["del", "absent"], ""),
    (&["del", "a", "b"], ""),
    (&["put", "e/1", "1"], ""),
    (&["put", "e/2", "2"], ""),
    (&["del", "e/1", "--range", "e/9", "--prev-kv"], ""),
    (&["del", "e/", "--from-key", "-w", "json"], ""),
    (&["watch", "a", "--rev", "2", "--prev-kv", "--no-such-flag"], ""),
    (&["compaction", "4"], ""),
    (&["compaction", "4"], ""),
    (&["compaction", "5", "--physical"], ""),
    (&["compaction", "10000"], ""),
    (&["get", "a", "--rev", "2"], ""),
    (&["watch", "a", "--rev", "2"], ""),
    (&["lease", "list"], ""),
    (&["lease", "revoke", "4711"], ""),
    (&["lease", "timetolive", "4711"], ""),
    (&["lease", "keep-alive", "4711"], ""),
    (&["lease", "grant", "99999999999"], ""),
    (&["member", "remove", "4711"], ""),
    (&["member", "promote", "4711"], ""),
    (&["member", "update", "4711", "--peer-urls", "http://127.0.0.1:1"], ""),
    (&["alarm", "list"], ""),
    (&["alarm", "disarm"], ""),
    (&["defrag"], ""),
    (&["move-leader", "4711"], ""),
    (&["auth", "status"], ""),
    (&["auth", "enable"], ""),
    (&["auth", "disable"], ""),
    (&["user", "list"], ""),
    (&["user", "get", "nobody"], ""),
    (&["user", "delete", "nobody"], ""),
    (&["role", "list"], ""),
    (&["role", "get", "nobody"], ""),
    (&["role", "add", ""], ""),
    (&["role", "delete", "nobody"], ""),
    (&["role", "grant-permission", "nobody", "read", "a"], ""),
    (&["role", "grant-permission", "nobody", "readwrite", "b", "a"], ""),
    (&["role", "revoke-permission", "nobody", "a"], ""),
    (&["user", "grant-role", "nobody", "nothing"], ""),
    (&["user", "revoke-role", "nobody", "nothing"], ""),
    (&["user", "passwd", "nobody", "--interactive=false"], "secret\n"),
    (&["lock", "l", "sh", "-c", "echo locked"], ""),
    (&["lock", "l", "sh", "-c", "exit 3"], ""),
    (&["get", "", "--prefix"], ""),
];

/// Commands that two servers answered differently, with both outputs.
pub type Differences = Vec<String>;

/// Commands with their standard input.
pub type Commands = &'static [(&'static [&'static str], &'static str)];

/// Runs commands on both servers.
pub fn same_commands(first: &Server, second: &Server, commands: Commands) -> Differences {
    let (first, second) = (Controlled::of(first), Controlled::of(second));
    commands.iter().filter_map(|(arguments, input)| differ(&first, &second, arguments, input)).collect()
}

fn differ(first: &Controlled, second: &Controlled, arguments: &[&str], input: &str) -> Option<String> {
    let (of_first, of_second) = (first.run(arguments, input), second.run(arguments, input));
    let outputs = (first.normalized_output(&of_first), second.normalized_output(&of_second));
    (outputs.0 != outputs.1).then(|| {
        let (a, b) = (first.server.name, second.server.name);
        format!("etcdctl {arguments:?}\n--- {a}\n{}\n--- {b}\n{}\n", outputs.0, outputs.1)
    })
}

/// Runs the commands for leases, from grant to end, with the own id of each server.
pub fn a_lease(first: &Server, second: &Server) -> Differences {
    let (mut first, mut second) = (Controlled::of(first), Controlled::of(second));
    for side in [&mut first, &mut second] {
        let granted = side.run(&["lease", "grant", "600"], "");
        let id = granted.ok().split(' ').nth(1).expect("lease ID granted with TTL(600s)").to_owned();
        assert_eq!(granted.ok(), format!("lease {id} granted with TTL(600s)"));
        side.names.push((id, LEASE));
    }
    let commands: [&[&str]; 8] = [
        &["put", "leased", "1", "--lease", "$LEASE"],
        &["get", "leased", "-w", "json"],
        &["lease", "keep-alive", "$LEASE", "--once"],
        &["lease", "list"],
        &["put", "leased", "2", "--ignore-lease"],
        &["lease", "revoke", "$LEASE"],
        &["lease", "timetolive", "$LEASE"],
        &["get", "leased"],
    ];
    let mut differences: Differences =
        commands.iter().filter_map(|arguments| differ(&first, &second, arguments, "")).collect();
    for side in [&first, &second] {
        let grant = side.run(&["lease", "grant", "600", "-w", "json"], "").json();
        if grant["TTL"] != 600 || grant["ID"].as_i64().is_none_or(|id| id <= 0) {
            differences.push(format!("{}: {grant}", side.server.name));
        }
    }
    differences
}

/// A command that runs until it is stopped.
struct Running(LoggedProcess);

impl Running {
    fn start(side: &Controlled, arguments: &[&str]) -> Running {
        Running(LoggedProcess::spawn(&mut side.command(arguments), directory()))
    }

    /// Waits until its output ends with `text`.
    #[track_caller]
    fn says(&self, text: &str) {
        Wait::up_to(TIMEOUT).every_ms(10).until_ok(&format!("the output ends with {text:?}"), || {
            let output = self.0.output();
            if output.ends_with(text) { Ok(()) } else { Err(output) }
        });
    }

    /// Interrupts it as Ctrl-C does, and returns its exit code.
    fn interrupt(mut self) -> Option<i32> {
        self.0.process.signal(Signal::INT);
        wait(&mut self.0.process.0).code()
    }
}

/// Checks a watch of past and new events, and an election with an observer.
pub fn running_commands(server: &Server) {
    let side = Controlled::of(server);
    let revision = side.run(&["put", "w/a", "1", "-w", "json"], "").json()["header"]["revision"].to_string();
    side.run(&["put", "w/a", "2"], "").ok();
    let watch = Running::start(&side, &["watch", "w/", "--prefix", "--prev-kv", "--rev", &revision]);
    watch.says("PUT\nw/a\n1\nPUT\nw/a\n1\nw/a\n2\n");
    side.run(&["del", "w/a"], "").ok();
    watch.says("DELETE\nw/a\n2\nw/a\n\n");
    // It has no handler for SIGINT, which the background jobs of a shell ignore.
    drop(watch);

    let elected = Running::start(&side, &["elect", "e", "one"]);
    let other = Running::start(&side, &["elect", "-l", "e"]);
    elected.says("one\n");
    other.says("one\n");
    assert_eq!(side.run(&["get", "e/", "--prefix", "--print-value-only"], "").ok(), "one");
    assert_eq!(elected.interrupt(), Some(0), "the leader resigns");
    assert_eq!(side.run(&["get", "e/", "--prefix"], "").ok(), "");
}

/// Checks the commands whose output differs between servers: they must work, and agree with each other.
pub fn own_figures(server: &Server) {
    let side = Controlled::of(server);
    let health = side.run(&["endpoint", "health", "-w", "json"], "").json();
    assert_eq!(health[0]["health"], true, "{health}");
    let status = side.run(&["endpoint", "status", "-w", "json"], "").json();
    let status = &status[0]["Status"];
    let members = side.run(&["member", "list", "-w", "json"], "").json();
    let ids: Vec<&Value> = members["members"].as_array().expect("a list").iter().map(|m| &m["ID"]).collect();
    assert!(ids.contains(&&status["leader"]), "{status} {members}");
    assert_eq!(status["header"]["member_id"], status["leader"], "one member, which leads");
    assert_eq!(status["header"]["cluster_id"], members["header"]["cluster_id"]);
    assert!(status["version"].as_str().is_some_and(|version| version.starts_with("3.")), "{status}");
    let hash = || side.run(&["endpoint", "hashkv", "-w", "json"], "").json()[0]["HashKV"]["hash"].clone();
    let before = hash();
    assert_eq!(before, hash(), "nothing was written between");
    side.run(&["put", "hashed", "1"], "").ok();
    assert_ne!(before, hash(), "a key was written between");
    for command in [&["endpoint", "status", "-w", "table"], &["member", "list", "-w", "table"]] {
        assert!(side.run(command, "").ok().contains("true") || command[0] == "member");
    }
}

/// Checks that etcdutl reads and restores a snapshot.
pub fn a_snapshot(server: &Server) {
    let side = Controlled::of(server);
    for number in 0..50 {
        side.run(&["put", &format!("s/{number}"), "x"], "").ok();
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("snapshot.db");
    let file = file.to_str().expect("a path of text");
    side.run(&["snapshot", "save", file], "").ok();
    let etcdutl = || Command::new(tool("etcdutl"));
    let status = run_with(etcdutl().args(["snapshot", "status", file, "-w", "json"]), b"").json();
    assert!(status["totalKey"].as_i64().is_some_and(|keys| keys >= 50), "{status}");
    let revision = side.run(&["get", "s/0", "-w", "json"], "").json()["header"]["revision"].clone();
    assert_eq!(status["revision"], revision, "{status}");
    let restored = directory.path().join("restored");
    run_with(etcdutl().args(["snapshot", "restore", file, "--data-dir"]).arg(&restored), b"").ok();
}

/// Runs etcdctl's own performance check, which fails below 150 writes a second, or if one takes longer than
/// half a second.
pub fn check_perf(server: &Server) {
    let side = Controlled::of(server);
    let measure = side.command(&["check", "perf", "--load", "s"]);
    // It puts load on the server for a minute, and then deletes its keys.
    let mut bounded = Command::new("timeout");
    bounded.arg("300").arg(measure.get_program()).args(measure.get_args()).env_remove("ETCDCTL_ENDPOINTS");
    let done = bounded.output().expect("etcdctl starts");
    let stdout = String::from_utf8_lossy(&done.stdout);
    println!("{stdout}");
    assert!(done.status.success() && stdout.contains("PASS: Throughput"), "{stdout} {done:?}");
}

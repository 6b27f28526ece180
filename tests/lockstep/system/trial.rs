//! One fault under two invariants: that of [service](super::service), and that of truth. While the fault
//! lasts, `doctor` names its node and its cause. Afterwards it is quiet.

use std::time::Duration;

use serde_json::Value;
use statehouse::Client;

use super::operator::items;
use super::service::{KEYS, PULSE, Witnesses};
use super::{MACHINES, System, WAIT, outages};
use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::from_environment;
use crate::harness::process::{component, write_file};
use crate::text::{guest_text, stored};

/// The default bound on a client's pauses. `make test` shares the computer with other tests.
const PAUSE_SECONDS_MAX: u64 = 40;

/// The longest pause that a client may see while a healthy majority exists.
pub fn pause_bound() -> Duration {
    Duration::from_secs(from_environment("SYSTEM_PAUSE_SECONDS").unwrap_or(PAUSE_SECONDS_MAX))
}

/// The checks that no other step leaves behind.
const CHECKS: [&str; 7] = ["majority", "peers", "report", "machines", "halted", "disk_speed", "damage"];

pub struct Trial<'s> {
    pub system: &'s mut System,
    pub witnesses: Witnesses,
    /// The node that is to fail, and its name.
    pub node: usize,
    pub name: String,
    machines: Vec<&'static str>,
}

/// Waits for a client's calls within a step.
pub fn finish<T>(calls: impl Future<Output = T>) -> T {
    let bounded = async { tokio::time::timeout(WAIT_TIMEOUT, calls).await.expect("the calls end") };
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(bounded))
}

/// Creates a machine with a replica on each node.
pub fn create(system: &mut System, machine: &str, module: &str) {
    let replicas = system.cluster.running().len();
    let create = format!("machine create {machine} --module {module} --replicas {replicas}");
    system.operator.run_unless(&create, &["ALREADY_EXISTS"]);
}

/// Chooses a voter of the catalog.
pub fn choose_voter(system: &mut System) -> usize {
    let members = system.operator.run("member list");
    let votes = |node: &usize| {
        items(&members["members"])
            .iter()
            .any(|it| it["name"] == system.cluster.name(*node) && it["role"] != "learner")
    };
    let voters = Vec::from_iter(system.cluster.running().into_iter().filter(votes));
    system.random.pick(&voters)
}

impl Trial<'_> {
    /// Starts the clients, and has a voter of the catalog lead it and their machines.
    pub fn begin(system: &mut System) -> Trial<'_> {
        let running = system.cluster.running();
        for (machine, module) in [(PULSE, component("courier")), (KEYS, "builtin:kv".into())] {
            create(system, machine, &module);
        }
        let node = choose_voter(system);
        let addresses = Vec::from_iter(running.iter().map(|&node| system.cluster.address(node)));
        [PULSE, KEYS]
            .iter()
            .for_each(|machine| drop(system.operator.run(&format!("machine verify {machine}"))));
        let witnesses = Witnesses::start(&addresses, pause_bound());
        let name = system.cluster.name(node).to_owned();
        system.avoid(&[node]);
        let mut trial = Trial { system, witnesses, node, name, machines: vec![PULSE, KEYS] };
        trial.lead();
        trial
    }

    /// Makes the node the leader.
    pub fn lead(&mut self) {
        for group in [String::new(), format!("--machine {PULSE}"), format!("--machine {KEYS}")] {
            self.system.operator.run(&format!("member transfer-leader {group} --to {}", self.name));
        }
        self.witnesses.wait_for_progress();
    }

    /// Writes a module for the clients' machine that no node has yet, and returns its path.
    pub fn new_module(&mut self) -> String {
        let name = format!("{:08}", self.system.random.below(100_000_000));
        // An empty custom section of that name.
        let bytes =
            [&std::fs::read(component("courier")).expect("it is committed"), &[0, 9, 8][..], name.as_bytes()]
                .concat();
        write_file(&self.system.directory, "courier.wasm", bytes)
    }

    /// Creates a machine with a replica on each node. It is deleted at the end.
    pub fn create(&mut self, machine: &'static str, module: &str) {
        create(self.system, machine, module);
        self.system.operator.run(&format!("machine verify {machine}"));
        self.machines.push(machine);
    }

    /// Writes a module with this query, and returns its path.
    pub fn module_with(&self, name: &str, query: &str) -> String {
        write_file(&self.system.directory, name, stored(&guest_text("", "(call $ok)", query)))
    }

    /// Runs a command at the node until it succeeds.
    pub fn call(&self, arguments: &[&str]) -> String {
        WAIT.until_ok(&arguments.join(" "), || {
            let done = self.system.cluster.process(self.node).command(arguments).output().unwrap();
            let [stdout, stderr] = [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
            if done.status.success() { Ok(stdout) } else { Err(stderr) }
        })
    }

    /// A client of all running nodes, which tries one of them first.
    pub fn client_from(&self, first: usize) -> Client {
        let others = self.system.cluster.running().into_iter().filter(|&other| other != first);
        Client::new([first].into_iter().chain(others).map(|node| self.system.cluster.address(node))).unwrap()
    }

    /// Stops the node, changes something, and starts it again.
    pub fn restart<T>(&mut self, change: impl FnOnce(&Cluster) -> T) -> T {
        self.system.cluster.stop(self.node);
        let changed = change(&self.system.cluster);
        self.system.cluster.begin(&[self.node]);
        changed
    }

    /// The other running nodes.
    pub fn others(&self) -> Vec<usize> {
        self.system.cluster.running().into_iter().filter(|&other| other != self.node).collect()
    }

    /// Whether the node leads the clients' typed machine.
    pub fn leads(&mut self) -> bool {
        let shown = self.system.operator.run(&format!("machine show {PULSE}"));
        items(&shown["replica_logs"]).iter().any(|log| log["name"] == self.name && log["role"] == "leader")
    }

    /// Waits until `doctor` names the node in a problem of `check` with these words. All clients must then be
    /// served.
    pub fn expect(&mut self, check: &str, words: &str) {
        let name = self.name.clone();
        let names_it = |problem: &Value| {
            let text = problem.to_string();
            problem["check"] == check && text.contains(&name) && text.contains(words)
        };
        self.consult(&format!("doctor says {words:?} of {name}"), |problems| problems.iter().any(names_it));
        self.witnesses.wait_for_progress();
        self.system.customers.wait_for_orders(2);
    }

    /// Waits until the problems of `doctor` fulfil a condition.
    pub fn consult(&mut self, goal: &str, holds: impl Fn(&[Value]) -> bool) {
        WAIT.until_ok(goal, || {
            self.witnesses.longest_pauses();
            let done = self.system.operator.attempt("doctor");
            let report: Value = serde_json::from_slice(&done.stdout).map_err(|_| done.stderr.clone())?;
            if holds(items(&report["problems"])) { Ok(()) } else { Err(report["problems"].to_string()) }
        });
    }

    /// Starts stopped nodes and heals the links. Then all replicas must be intact, and `doctor` quiet.
    pub fn end(mut self) {
        outages::repair(self.system);
        for machine in MACHINES.into_iter().chain(self.machines.clone()) {
            self.system.operator.run(&format!("machine verify {machine}"));
        }
        let is_left = |problem: &Value| CHECKS.iter().any(|check| problem["check"] == *check);
        self.consult("doctor is quiet", |problems| !problems.iter().any(is_left));
        self.witnesses.wait_for_progress();
        for (kind, pause) in self.witnesses.longest_pauses() {
            let event = format!("longest pause in ms: {}: {kind}", self.system.step);
            self.system.counts.raise(&event, pause.as_millis() as i64);
        }
        drop(self.witnesses);
        for machine in self.machines {
            self.system.operator.run_unless(&format!("machine delete {machine} --yes"), &["NOT_FOUND"]);
        }
    }
}

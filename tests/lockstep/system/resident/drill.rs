//! The course of a step, and the operator's part in it.

use serde_json::Value;
use statehouse::Index;

use super::Fault;
use super::list::{GROWTH, List, SOUND_BYTES};
use super::ordeals::{self, Ordeal};
use crate::harness::process::{Done, assert_has, component, page};
use crate::system::operator::items;
use crate::system::{NODES_MAX, System, WAIT, ZONES, advice, membership, outages};

/// Snapshots are frequent, and the log before one is soon gone, so that it cannot make up for a bad one.
const SETTINGS: &str =
    "[storage]\nresident_snapshot_entries = 10\nlog_keep_entries = 0\nflush_interval_ms = 1000";

/// The messages' name for the corrected module. The operator's directory has `guests/mended` under this name.
const CORRECTED: &str = "CORRECTED.wasm";

/// The checks of `doctor` about the snapshots of resident machines.
const CHECKS: [&str; 3] = ["snapshots", "snapshot_bytes", "unrestorable"];

pub struct Drill<'s> {
    pub system: &'s mut System,
    pub lists: Vec<List>,
    /// The commands that the operator has taken from messages.
    followed: Vec<String>,
}

pub fn play(system: &mut System, faults: &[Fault], ordeals: &[Ordeal]) {
    let mut drill = Drill::begin(system, faults);
    drill.grow();
    drill.go_through(ordeals);
    drill.follow_doctor();
    drill.go_through(ordeals);
    drill.refuse_hasty_module();
    drill.end();
}

impl Drill<'_> {
    fn begin<'s>(system: &'s mut System, faults: &[Fault]) -> Drill<'s> {
        while system.cluster.running().len() > ZONES {
            membership::remove(system);
        }
        (0..NODES_MAX).for_each(|node| system.cluster.configure(node, SETTINGS));
        outages::kill_all(system);
        for (guest, file) in [("fragile", "fragile.wasm"), ("mended", CORRECTED), ("hasty", "hasty.wasm")] {
            std::fs::copy(component(guest), system.directory.join(file)).expect("it is committed");
        }
        let addresses = Vec::from_iter((0..NODES_MAX).map(|node| system.cluster.address(node)));
        let lists = Vec::from_iter(faults.iter().map(|&fault| List::new(fault, addresses.clone())));
        for list in &lists {
            let init = format!("{} {SOUND_BYTES}", list.fault.name);
            std::fs::write(system.directory.join("init"), init).expect("writable");
            let create = format!("machine create {} --module fragile.wasm --init @init", list.name);
            system.operator.run_unless(&create, &["ALREADY_EXISTS"]);
        }
        Drill { system, lists, followed: Vec::new() }
    }

    /// Lets each machine have a sound snapshot, and then grow until its fault is reported.
    fn grow(&mut self) {
        self.lists.iter_mut().for_each(|list| list.write_until(GROWTH));
        self.wait_for_snapshots(&vec![Index(1); self.lists.len()]);
        self.lists.iter_mut().for_each(|list| list.write_until(u64::MAX));
        for list in &mut self.lists {
            wait_for_reports(self.system, list);
        }
        let expected =
            if self.lists.iter().all(|list| list.fault.is_harmless) { "warning" } else { "failed" };
        WAIT.until_ok(&format!("the verdict of `doctor` on snapshots is {expected:?}"), || {
            let problems = self.snapshot_problems()?;
            let is_reported = !problems.is_empty() && problems.iter().all(|it| it["verdict"] == expected);
            if is_reported { Ok(()) } else { Err(format!("{problems:?}")) }
        });
    }

    pub fn names(&self) -> Vec<String> {
        self.lists.iter().map(|list| list.name.clone()).collect()
    }

    fn snapshot_problems(&mut self) -> Result<Vec<Value>, String> {
        let done = self.system.operator.attempt("--timeout 5s doctor");
        let report: Value = serde_json::from_slice(&done.stdout).map_err(|_| done.stderr.clone())?;
        let problems = report["problems"].as_array().ok_or_else(|| report.to_string())?;
        Ok(problems.iter().filter(|it| CHECKS.iter().any(|check| it["check"] == *check)).cloned().collect())
    }

    /// Waits until each machine's replicas have dropped its entry in `indexes` from their logs. They do so
    /// only after a snapshot that counts.
    fn wait_for_snapshots(&mut self, indexes: &[Index]) {
        for (name, index) in self.names().iter().zip(indexes) {
            WAIT.until_ok(&format!("{name} has a snapshot after index {index}"), || {
                self.has_snapshot(name, *index)
            });
        }
    }

    fn has_snapshot(&mut self, name: &str, index: Index) -> Result<(), String> {
        self.lists.iter_mut().for_each(|list| _ = list.progress());
        let shown = self.system.operator.run(&format!("machine show {name}"));
        let is_short = |log: &&Value| log["log_start"].as_u64() > Some(index.0);
        let short = items(&shown["replica_logs"]).iter().filter(is_short).count();
        if short == ZONES { Ok(()) } else { Err(shown.to_string()) }
    }

    fn go_through(&mut self, ordeals: &[Ordeal]) {
        for ordeal in ordeals {
            ordeal(self);
            self.wait_for_commands();
            outages::repair(self.system);
            self.check_replicas();
        }
    }

    /// Waits until each machine has acknowledged three more commands.
    pub fn wait_for_commands(&mut self) {
        let before = Vec::from_iter(self.lists.iter_mut().map(|list| list.progress().commands));
        for (list, before) in self.lists.iter_mut().zip(before) {
            WAIT.every_ms(20)
                .until(&format!("{} goes on", list.name), || list.progress().commands >= before + 3);
        }
    }

    fn check_replicas(&mut self) {
        let cluster = &self.system.cluster;
        for node in cluster.running() {
            let client = cluster.client_of(node);
            for list in &mut self.lists {
                WAIT.until_ok(&format!("{} answers on {}", list.name, cluster.name(node)), || {
                    list.check(&client)
                });
            }
        }
    }

    /// Follows the advice of `doctor` until all machines have snapshots that count.
    fn follow_doctor(&mut self) {
        let indexes = Vec::from_iter(self.lists.iter_mut().map(|list| list.progress().index));
        for (name, index) in self.names().iter().zip(indexes) {
            WAIT.until_ok(&format!("the advice of `doctor` gives {name} a snapshot"), || {
                while let Some(problem) = self.snapshot_failure()? {
                    self.follow_problem(&problem);
                }
                self.has_snapshot(name, index)
            });
        }
        for list in &self.lists {
            let version = self.system.operator.run(&format!("query {} version", list.name));
            let expected = if list.fault.is_harmless { "fragile" } else { "mended" };
            assert_eq!(version["ok"], expected, "the module of {}", list.name);
        }
    }

    /// The first failure about a machine that the operator has not mended yet. Fails if only others are left.
    fn snapshot_failure(&mut self) -> Result<Option<Value>, String> {
        let mut failures = self.snapshot_problems()?;
        failures.retain(|problem| problem["verdict"] == "failed");
        let is_new = |problem: &&Value| {
            advice::commands(problem, &[]).iter().any(|command| !self.followed.contains(command))
        };
        match failures.iter().find(is_new) {
            None if !failures.is_empty() => Err(format!("`doctor` has no more advice: {failures:?}")),
            problem => Ok(problem.cloned()),
        }
    }

    /// Checks that a problem gives the reason for its advice, and follows that.
    fn follow_problem(&mut self, problem: &Value) {
        for command in advice::commands(problem, &[]) {
            let list = self.lists.iter().find(|list| command.split(' ').any(|word| word == list.name));
            let symptom = list.expect("the advice names a machine").fault.symptom;
            assert_has(problem["problem"].as_str().expect("a text"), &[symptom]);
            self.follow(command);
        }
    }

    /// Runs an advised command, perhaps during an outage.
    fn follow(&mut self, command: String) {
        outages::perhaps(self.system);
        self.system.operator.change(&command);
        outages::repair(self.system);
        self.system.counts.add("resident: advised commands", 1);
        self.followed.push(command);
    }

    /// Runs a command until it succeeds, and follows the advice in its errors.
    pub fn insist(&mut self, line: &str) -> Done {
        WAIT.until_ok(line, || {
            let done = self.system.operator.attempt(line);
            if done.code == 0 {
                return Ok(done);
            }
            advice::in_error(&done.stderr).into_iter().for_each(|command| self.follow(command));
            Err(done.stderr)
        })
    }

    /// Tries to upgrade one machine to a module whose `restore` drops the state.
    fn refuse_hasty_module(&mut self) {
        let name = &self.lists[self.system.random.below(self.lists.len() as u64) as usize].name;
        let upgrade = format!("machine upgrade {name} --module hasty.wasm");
        let done = self.system.operator.run_unless(&upgrade, &["--accept-data-loss"]);
        assert_eq!(done.code, 1, "{name} was upgraded to a module that drops its state");
    }

    /// Restarts the nodes with their usual settings, checks the machines for the last time, and deletes them.
    fn end(mut self) {
        (0..NODES_MAX).for_each(|node| self.system.cluster.configure(node, ""));
        self.go_through(&[ordeals::kill_all]);
        self.lists.iter_mut().for_each(List::stop);
        for list in &mut self.lists {
            self.system.operator.run(&format!("machine verify {} --quick", list.name));
            self.system.operator.run_unless(&format!("machine delete {} --yes", list.name), &["NOT_FOUND"]);
            self.system.counts.add("resident: acknowledged commands", list.progress().commands as i64);
        }
    }
}

/// Waits until `machine logs` explains the fault, and checks the metric of its alert.
fn wait_for_reports(system: &mut System, list: &mut List) {
    let System { cluster, operator, .. } = system;
    let name = list.name.clone();
    WAIT.until_ok(&format!("`machine logs` explains the snapshots of {name}"), || {
        list.progress();
        let logs = operator.attempt(&format!("machine logs {name}"));
        let is_explained = |line: &str| line.contains("the snapshot") && line.contains(list.fault.symptom);
        if logs.text().lines().any(is_explained) {
            Ok(())
        } else {
            Err(format!("{}{}", logs.text(), logs.stderr))
        }
    });
    let alert = format!("machine_save_failed{{machine=\"{name}\"}} 1\n");
    let has_alert = |node: usize| page(&cluster.http_address(node), "/metrics").1.contains(&alert);
    assert_eq!(cluster.running().into_iter().any(has_alert), !list.fault.is_harmless, "{alert}");
}

//! The course of a step: it prepares the vault, supervises the nodes during a fault, lets the operator follow
//! `doctor`, and checks conservation.

use std::time::{Duration, Instant};

use serde_json::Value;
use statehouse::Client;
use tokio::task::JoinSet;

use super::vault::{VAULT, Vault};
use crate::harness::process::{component, write_file};
use crate::system::customers::Mark;
use crate::system::operator::items;
use crate::system::trial::{finish, pause_bound};
use crate::system::{MACHINES, System, WAIT, ZONES, advice, membership};

/// The steps run on three nodes, so that two of them are a majority, and one against one is a tie.
pub const NODES: usize = ZONES;

/// The time after which the vault forgets keys, events and its kept state.
const RETENTION: &str = "1h";

/// The operator waits this long before following the advice.
const GRACE: Duration = Duration::from_secs(5);
/// The same, after a fault that should need no operator.
const GRACE_FOR_HEALING: Duration = Duration::from_secs(40);
/// The operator consults `doctor` this often, and then gives the advice this long to work.
const ROUNDS: usize = 4;
const ROUND: Duration = Duration::from_secs(20);

/// The pause between two looks at the nodes.
const LOOK: Duration = Duration::from_millis(500);

/// The nodes that a fault strikes.
#[derive(Clone, Copy, PartialEq)]
pub enum Nodes {
    One,
    Most,
    All,
    /// The two that run, while the third is stopped.
    BesideStopped,
}

/// The way in which the cluster must recover.
#[derive(Clone, Copy, PartialEq)]
pub enum Recovery {
    /// Without a command, and without a long pause of the vault.
    WhileServing,
    /// Without a command.
    ByItself,
    ByAdvice,
}

pub struct Drill<'s> {
    pub system: &'s mut System,
    pub vault: Vault,
    /// The three nodes in random order. The last one is the node that a step may stop.
    pub nodes: [usize; NODES],
    /// The teller, and the deposits that wait for their answers.
    tasks: JoinSet<()>,
    mark: Mark,
    /// The commands that the operator has taken from `doctor`.
    pub followed: Vec<String>,
    /// The problem that is left after the recovery.
    problem: Option<String>,
    /// Violations that a step has found before its end.
    pub violations: Vec<String>,
}

impl Drill<'_> {
    /// Creates and fills the vault. Then upgrades it, so that it keeps a state.
    pub fn begin(system: &mut System, replicas: usize) -> Drill<'_> {
        while system.cluster.running().len() > NODES {
            membership::remove(system);
        }
        let mut nodes: [usize; NODES] = system.cluster.running().try_into().expect("each zone has a node");
        system.random.shuffle(&mut nodes);
        let module = component("plain-bank");
        let create = format!("machine create {VAULT} --module {module} --replicas {replicas}");
        system.operator.run_unless(&create, &["ALREADY_EXISTS"]);
        system
            .operator
            .run(&format!("machine set {VAULT} idempotency_ttl={RETENTION} history_age={RETENTION}"));
        let client = Client::new(nodes.map(|node| system.cluster.address(node))).expect("addresses");
        let vault = Vault::open(client, &mut system.random.fork());
        // An empty custom section makes another module of it.
        let bytes = [&std::fs::read(module).expect("it is committed"), &[0, 2, 1, b'2'][..]].concat();
        let module = write_file(&system.directory, "vault.wasm", bytes);
        system.operator.run(&format!("machine upgrade {VAULT} --module {module} --keep {RETENTION}"));
        system.operator.run(&format!("machine verify {VAULT} --quick"));
        system.customers.wait_for_orders(1);
        let mark = system.customers.mark();
        let (followed, violations) = Default::default();
        Drill { system, vault, nodes, tasks: JoinSet::new(), mark, followed, problem: None, violations }
    }

    /// Returns the nodes for a fault, and stops the third if the fault asks for that.
    pub fn strike(&mut self, nodes: Nodes) -> Vec<usize> {
        if nodes == Nodes::BesideStopped {
            self.system.cluster.stop(self.nodes[2]);
            self.system.avoid(&[]);
        }
        let struck = self.struck(nodes);
        self.system.operator.note(&format!("the fault strikes the nodes {struck:?}, counted from 0"));
        struck
    }

    pub fn struck(&self, nodes: Nodes) -> Vec<usize> {
        let count = match nodes {
            Nodes::One => 1,
            Nodes::Most | Nodes::BesideStopped => 2,
            Nodes::All => NODES,
        };
        self.nodes[..count].to_vec()
    }

    /// Stops all running nodes, changes something, and starts them with these `settings`.
    pub fn restart<T>(&mut self, settings: &str, change: impl FnOnce(&mut Self) -> T) -> T {
        let running = self.system.cluster.running();
        self.system.cluster.stop_together(&running);
        let changed = change(self);
        self.nodes.iter().for_each(|&node| self.system.cluster.configure(node, settings));
        self.system.cluster.begin(&running);
        changed
    }

    /// Has the nodes shorten each log to this size, so that the vault's log can no longer rebuild its state.
    /// After the next [restart](Self::restart), its rows are in table files, and in no cache.
    pub fn shorten_logs(&mut self, bytes: u64) {
        self.restart(&format!("[storage]\nlog_keep_bytes = {bytes}\nflush_interval_ms = 1000"), |_| ());
        WAIT.until_ok("the vault's logs are shortened", || {
            self.vault.deposit(0);
            let shown = self.system.operator.run(&format!("machine show {VAULT}"));
            let is_short = |log: &Value| log["log_start"].as_u64() > Some(1);
            if items(&shown["replica_logs"]).iter().all(is_short) { Ok(()) } else { Err(shown.to_string()) }
        });
    }

    pub fn start_teller(&mut self) {
        self.tasks.spawn(self.vault.clone().run_teller());
    }

    /// Sends a command that reads the account's row on each replica. Does not wait for the answer.
    pub fn touch(&mut self, account: usize) {
        self.vault.begin_deposit(account, &mut self.tasks);
    }

    /// Supervises the nodes until a condition holds, or the time is over. Returns whether it holds.
    pub fn supervise(&mut self, time: Duration, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let begun = Instant::now();
        loop {
            self.system.cluster.supervise();
            if holds(self) {
                return true;
            }
            let Some(left) = time.checked_sub(begun.elapsed()) else { return false };
            std::thread::sleep(LOOK.min(left));
        }
    }

    /// Lets a fault last for this time.
    pub fn hold(&mut self, time: Duration) {
        self.supervise(time, |_| false);
    }

    /// The problems that `doctor` finds, unless no node answers.
    pub fn problems(&mut self) -> Result<Vec<Value>, String> {
        let done = self.system.operator.attempt("--timeout 5s doctor");
        let report: Value = serde_json::from_slice(&done.stdout).map_err(|_| done.stderr.clone())?;
        let problems = report["problems"].as_array().ok_or_else(|| report.to_string())?;
        // The provider fails in every step. The audit follows the advice about that.
        Ok(problems.iter().filter(|it| it["check"] != "outbox_failed").cloned().collect())
    }

    /// Runs the commands that `doctor` advises against its failures. Its warnings are about the small shifts
    /// of the clocks, which every step has.
    pub fn follow_doctor(&mut self) {
        let machines = [&MACHINES[..], &[VAULT]].concat();
        for problem in self.problems().unwrap_or_default().iter().filter(|it| it["verdict"] == "failed") {
            for command in advice::commands(problem, &machines) {
                self.system.cluster.supervise();
                self.system.operator.attempt(&command);
                self.followed.push(command);
            }
        }
    }

    /// Succeeds once all nodes answer, no check fails, and the vault's replicas are intact.
    fn examine(&mut self) -> Result<(), String> {
        let is_open =
            |it: &&Value| it["verdict"] == "failed" || it["check"] == "report" || it["check"] == "peers";
        if let Some(problem) = self.problems()?.iter().find(is_open) {
            return Err(problem.to_string());
        }
        let verified = self.system.operator.attempt(&format!("machine verify {VAULT}"));
        // No advice brings a deleted machine back.
        match verified.code == 0 || verified.stderr.contains("NOT_FOUND") {
            true => Ok(()),
            false => Err(format!("{}{}", verified.text(), verified.stderr)),
        }
    }

    /// Starts the stopped node, gives the cluster time to heal, and then follows `doctor`.
    pub fn recover(&mut self, recovery: Recovery) {
        if !self.system.cluster.running().contains(&self.nodes[2]) {
            self.system.cluster.begin(&[self.nodes[2]]);
            self.system.avoid(&[]);
        }
        self.system.operator.note("the fault has ended");
        let before = self.followed.len();
        let mut time = if recovery == Recovery::ByAdvice { GRACE } else { GRACE_FOR_HEALING };
        for round in 0..=ROUNDS {
            let is_healthy = self.supervise(time, |drill| {
                drill.problem = drill.examine().err();
                drill.problem.is_none()
            });
            if is_healthy || round == ROUNDS {
                break;
            }
            self.follow_doctor();
            time = ROUND;
        }
        if recovery != Recovery::ByAdvice && self.followed.len() > before {
            self.violations.push("the cluster has needed an operator".into());
        }
        let pause = self.vault.longest_pause();
        if recovery == Recovery::WhileServing && pause > pause_bound() {
            self.violations.push(format!("the vault has not served for {pause:.0?}"));
        }
        let System { counts, step, .. } = &self.system;
        counts.raise(&format!("longest pause in ms: {step}"), pause.as_millis() as i64);
        counts.add("doctor's advice: commands after a fault", self.followed.len() as i64);
    }

    /// Checks the invariant, after [`recover`](Self::recover).
    pub fn check(&mut self) {
        // The deposits without an answer stay in the ledger, and are repeated.
        self.tasks.abort_all();
        while let Some(ended) = finish(self.tasks.join_next()) {
            assert!(!ended.is_err_and(|why| why.is_panic()), "a deposit has failed");
        }
        let mut violations = self.check_vault();
        violations.extend(self.problem.take().map(|it| format!("the cluster has not recovered: {it}")));
        violations.append(&mut self.violations);
        assert!(
            violations.is_empty(),
            "conservation is violated:\n{}\nthe operator has run: {:?}",
            violations.join("\n"),
            self.followed
        );
    }

    fn check_vault(&mut self) -> Vec<String> {
        // A repetition would apply a lost write again, so the balances are read before.
        let mut violations =
            self.check_replicas("acknowledged writes are lost or wrong", Vault::check_balances);
        if !violations.is_empty() {
            return violations;
        }
        violations.extend(self.check_replicas("the history is incomplete", Vault::check_history));
        self.vault.repeat_all();
        violations.extend(self.check_replicas("keys have applied twice", Vault::check_balances));
        let rollback = format!("machine rollback {VAULT} --state --yes");
        let done = self.system.operator.run_unless(&rollback, &["FAILED_PRECONDITION"]);
        let kept = if done.code == 0 { self.vault.check_first_coins() } else { Err(done.stderr) };
        violations.extend(kept.err().map(|why| format!("the kept state is gone: {}", why.trim_end())));
        violations
    }

    fn check_replicas(
        &self,
        violation: &str,
        check: fn(&Vault, &Client) -> Result<(), String>,
    ) -> Vec<String> {
        let cluster = &self.system.cluster;
        let check = |&node: &usize| {
            let why = check(&self.vault, &cluster.client_of(node)).err()?;
            Some(format!("{}: {violation}: {why}", cluster.name(node)))
        };
        self.nodes.iter().filter_map(check).collect()
    }

    /// Recovers from the fault, checks the invariant, and ends the drill.
    pub fn conclude(mut self, recovery: Recovery) {
        self.recover(recovery);
        self.check();
        self.end();
    }

    /// Deletes the vault, and audits the customers' machines. The customers then repeat their orders, so that
    /// the next audit finds each key that these machines have forgotten.
    pub fn end(self) {
        let Drill { system, mark, .. } = self;
        system.operator.run_unless(&format!("machine delete {VAULT} --yes"), &["NOT_FOUND"]);
        system.audit();
        MACHINES.iter().for_each(|machine| system.customers.repeat_since(&mark, machine));
    }
}

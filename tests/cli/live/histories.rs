//! Seeded histories of writes, upgrades, rollbacks, snapshots, moves and kills, on four nodes with three
//! replicas. Each live answer must equal its user's fresh query at its index, and the last must be current.
//!
//! `LIVE_SEEDS=5,6` plays other seeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use statehouse::{Client, Consistency, Outcome};
use tempfile::TempDir;

use super::stream::{Subscriber, text_of};
use super::{MY_NOTE, NOTES};
use crate::harness::cluster::{Ports, ports, serve};
use crate::harness::process::{Done, Node, component, directory, write_file};
use crate::harness::random::Random;
use crate::harness::wait::SOON;
use crate::users::{add, enable, run_as};

const USERS: [&str; 3] = ["ann", "bob", "eve"];
/// The last call reads no row, and its error differs between the two modules.
const CALLS: [&str; 4] = [MY_NOTE, NOTES, r#"{"whoami":{}}"#, r#"{"crash-query":{}}"#];
/// The last node joins in place of a removed one.
const NODES: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Step {
    RollBackCode,
    RollBackState,
    Snapshot,
    Move,
    KillLeader,
    KillAny,
}

/// The fresh answers of each user after a change, which is at an index from `earliest` to `latest`.
struct Truth {
    earliest: u64,
    latest: u64,
    answers: Vec<Vec<String>>,
}

/// The index and all answers of a stream after each of its updates.
type Updates = Arc<Mutex<Vec<(u64, Vec<String>)>>>;

struct History {
    nodes: BTreeMap<usize, Node>,
    directory: TempDir,
    ports: Vec<Ports>,
    random: Random,
    root: String,
    clients: Vec<Client>,
    truths: Vec<Truth>,
}

impl History {
    fn start(&mut self, number: usize) {
        let mut command = serve(self.directory.path(), number, &self.ports);
        command.envs((!self.root.is_empty()).then_some(("STATEHOUSE_TOKEN", &self.root)));
        self.nodes.insert(number, Node::start(&mut command));
    }

    fn run(&self, line: &str) -> Done {
        run_as(&self.nodes[&0], &self.root, &Vec::from_iter(line.split(' ')))
    }

    /// Waits for three voting replicas, and returns their nodes, the leader's first.
    fn replicas(&self) -> Vec<usize> {
        SOON.every_ms(200).until_some("three replicas vote", || {
            let shown = Some(self.run("machine show m --json")).filter(|done| done.code == 0)?.json();
            let logs = shown["replica_logs"].as_array()?;
            let with_role = |role: &'static str| logs.iter().filter(move |log| log["role"] == role);
            let voters = with_role("leader").chain(with_role("follower").take(2));
            let numbers = Vec::from_iter(voters.filter_map(|log| log["name"].as_str()?[1..].parse().ok()));
            (logs.len() == 3 && numbers.len() == 3).then_some(numbers)
        })
    }

    /// Queries all answers after a change, whose index may be known.
    async fn record(&mut self, index: Option<u64>) {
        let (mut answers, mut read_at) = (Vec::new(), u64::MAX);
        for client in &self.clients {
            let mut of_user = Vec::new();
            for call in CALLS {
                let response = client.query_with_retries("m", call, Consistency::Linearizable).await;
                read_at = response.as_ref().map_or(read_at, |response| read_at.min(response.index.0));
                of_user.push(text_of(&response.map(|response| response.outcome)));
            }
            answers.push(of_user);
        }
        let earliest = index.unwrap_or(self.truths.last().map_or(0, |last| last.latest + 1));
        self.truths.push(Truth { earliest, latest: index.unwrap_or(read_at), answers });
    }

    async fn write(&mut self) {
        for _ in 0..=self.random.below(4) {
            let (user, key) = (self.random.pick(&[0, 1, 2]), self.truths.len().to_string());
            let command = format!(r#"{{"note":{{"text":"{} {key}"}}}}"#, USERS[user]);
            let applied = self.clients[user].apply_idempotent("m", command, &key).await.unwrap();
            assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
            self.record(Some(applied.index.0)).await;
        }
    }

    async fn upgrade_and_roll_back(&mut self, options: &str) {
        let (mut bytes, word) = (std::fs::read(component("visitors")).unwrap(), b"query crashes");
        let at = bytes.windows(word.len()).position(|window| window == word).unwrap();
        bytes[at..at + word.len()].make_ascii_uppercase();
        let module = write_file(self.directory.path(), "second.wasm", bytes);
        self.run(&format!("machine upgrade m --module {module} --timeout 600")).ok();
        self.record(None).await;
        assert!(self.truths.last().unwrap().answers[0][3].contains("QUERY CRASHES"));
        self.write().await;
        self.run(&format!("machine rollback m {options}")).ok();
        self.record(None).await;
    }

    async fn take(&mut self, step: Step) {
        let replicas = self.replicas();
        match step {
            Step::RollBackCode => self.upgrade_and_roll_back("--timeout 600").await,
            Step::RollBackState => self.upgrade_and_roll_back("--timeout 600 --state --yes").await,
            Step::Snapshot => {
                let reseed = || self.run(&format!("machine reseed m --node n{}", self.replicas()[1]));
                SOON.until("a follower gets a snapshot", || reseed().code == 0);
            }
            Step::Move => {
                let leaving = replicas.into_iter().find(|number| *number != 0).unwrap();
                self.run(&format!("member remove n{leaving}")).ok();
                self.write().await;
                self.nodes.remove(&leaving).unwrap().end();
                self.start(NODES - 1);
            }
            Step::KillLeader | Step::KillAny => {
                let any = self.random.pick(&Vec::from_iter(self.nodes.keys().copied()));
                let number = if matches!(step, Step::KillAny) { any } else { replicas[0] };
                self.nodes.remove(&number).unwrap().kill();
                self.write().await;
                self.start(number);
            }
        }
    }

    /// Waits until a stream is current, and checks all its updates.
    fn check(&self, user: usize, updates: &Updates) {
        let current = &self.truths.last().unwrap().answers[user];
        SOON.until_ok("the last answers are current", || match updates.lock().last() {
            Some((_, answers)) if answers == current => Ok(()),
            last => Err(format!("{last:?} instead of {current:?}")),
        });
        let updates = updates.lock();
        assert!(updates.is_sorted_by_key(|(index, _)| *index), "{updates:?}");
        for (index, answers) in updates.iter() {
            let first = self.truths.iter().rposition(|truth| truth.latest <= *index).unwrap();
            let possible = self.truths[first..].iter().take_while(|truth| truth.earliest <= *index);
            let fresh = Vec::from_iter(possible.map(|truth| &truth.answers[user]));
            assert!(fresh.contains(&answers), "at {index}: {answers:?} instead of {fresh:?}");
            let mut others = USERS.iter().filter(|name| **name != USERS[user]);
            assert!(others.all(|name| !answers[..3].concat().contains(name)), "{answers:?}");
        }
    }
}

/// Follows a stream, and resumes it at the next node whenever it ends.
async fn follow(mut subscriber: Subscriber, addresses: Vec<String>, first: usize, updates: Updates) {
    for address in addresses.iter().cycle().skip(first) {
        let mut result = subscriber.open(address).await;
        while let Ok(update) = result {
            assert!(!update.is_reset);
            updates.lock().push((update.index.0, subscriber.answers.clone()));
            result = subscriber.next().await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn play(seed: u64) {
    let ports = Vec::from_iter((0..NODES).map(|_| ports()));
    let addresses = Vec::from_iter(ports.iter().map(|ports| ports.client.to_string()));
    let (nodes, root, clients, truths) = Default::default();
    let mut history =
        History { nodes, directory: directory(), ports, random: Random::new(seed), root, clients, truths };
    (0..NODES - 1).for_each(|number| history.start(number));
    history.root = enable(&history.nodes[&0]);
    history.run(&format!("machine create m --module {} --timeout 600", component("visitors"))).ok();
    let rights: &[&str] = &["command", "query", "--machine", "m"];
    let tokens = USERS.map(|name| add(&history.nodes[&0], &history.root, name, &[rights]));
    history.clients.extend(tokens.iter().map(|it| Client::new(&addresses).unwrap().with_token(it).unwrap()));
    history.record(None).await;
    let (mut streams, mut tasks) = (Vec::new(), tokio::task::JoinSet::new());
    let mut steps = [
        Step::RollBackCode,
        Step::RollBackState,
        Step::Snapshot,
        Step::Move,
        Step::KillLeader,
        Step::KillAny,
    ];
    history.random.shuffle(&mut steps);
    for step in steps {
        println!("LIVE_SEEDS={seed}: {step:?}");
        // Each node gets a new subscriber, because a restart has sent its former ones away.
        for node in history.nodes.keys() {
            let (user, updates) = (streams.len() % USERS.len(), Updates::default());
            let subscriber = Subscriber::new("m", &CALLS).with_token(&tokens[user]);
            tasks.spawn(follow(subscriber, addresses.clone(), *node, updates.clone()));
            streams.push((user, updates));
        }
        history.write().await;
        history.take(step).await;
        history.write().await;
        streams.iter().for_each(|(user, updates)| history.check(*user, updates));
    }
    assert!(tasks.try_join_next().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_live_answer_equals_a_fresh_query_at_its_index() {
    for seed in std::env::var("LIVE_SEEDS").as_deref().unwrap_or("1").split(',') {
        play(seed.parse().expect("LIVE_SEEDS is a list of numbers")).await;
    }
}

//! Seeded histories of writes, upgrades, rollbacks, changes of rights, snapshots, moves and kills, on four
//! nodes with three replicas. Each live answer, whole or patched, must equal its user's fresh query at its
//! index, and the last must be current.
//!
//! `LIVE_SEEDS=5,6` plays other seeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use statehouse::{Client, Consistency, Error, Outcome};
use tempfile::TempDir;

use super::patches::RowList;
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
/// The user who loses a right for a while.
const SUSPENDED: usize = 2;

/// The patches that all streams have applied.
static PATCHES: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug)]
enum Step {
    RollBackCode,
    RollBackState,
    Suspend,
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
    rows: RowList,
    streams: Vec<(usize, Updates)>,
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
            let user = self.random.pick(&[0, 1, 2]);
            let index = self.write_note(user).await;
            self.record(Some(index)).await;
        }
    }

    /// Most notes are large, and resemble each other.
    async fn write_note(&mut self, user: usize) -> u64 {
        self.rows.edit(&mut self.random);
        let rows = if self.random.below(8) == 0 { String::new() } else { self.rows.text() };
        let key = self.truths.len().to_string();
        let command = format!(r#"{{"note":{{"text":"{} {key} {rows}"}}}}"#, USERS[user]);
        let applied = self.clients[user].apply_idempotent("m", command, &key).await.unwrap();
        assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
        applied.index.0
    }

    /// Changes a user's note while that user may not read it.
    async fn suspend(&mut self) {
        let change = |verb: &str| format!("role {verb} {} query --machine m", USERS[SUSPENDED]);
        self.run(&change("revoke")).ok();
        for (_, updates) in self.streams.iter().filter(|(user, _)| *user == SUSPENDED) {
            SOON.until("the stream is denied", || {
                updates.lock().last().is_some_and(|last| is_denied(&last.1[0]))
            });
        }
        let index = self.write_note(SUSPENDED).await;
        self.run(&change("grant")).ok();
        let client = &self.clients[SUSPENDED];
        let may_query = async || client.query("m", NOTES, Consistency::Linearizable).await.is_ok();
        SOON.until_async("the right is back", may_query).await;
        self.record(Some(index)).await;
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
            Step::Suspend => self.suspend().await,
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
            if user == SUSPENDED && answers.iter().any(|answer| is_denied(answer)) {
                continue;
            }
            let first = self.truths.iter().rposition(|truth| truth.latest <= *index).unwrap();
            let possible = self.truths[first..].iter().take_while(|truth| truth.earliest <= *index);
            let fresh = Vec::from_iter(possible.map(|truth| &truth.answers[user]));
            assert!(fresh.contains(&answers), "at {index}: {answers:?} instead of {fresh:?}");
            let mut others = USERS.iter().filter(|name| **name != USERS[user]);
            assert!(others.all(|name| !answers[..3].concat().contains(name)), "{answers:?}");
        }
    }
}

fn is_denied(answer: &str) -> bool {
    answer.starts_with(Error::Denied(String::new()).kind().1)
}

/// Follows a stream, and resumes it at the next node whenever it ends.
async fn follow(mut subscriber: Subscriber, addresses: Vec<String>, first: usize, updates: Updates) {
    for address in addresses.iter().cycle().skip(first) {
        let mut result = subscriber.open(address).await;
        while let Ok(update) = result {
            assert!(!update.is_reset);
            PATCHES.fetch_add(subscriber.patches, Ordering::Relaxed);
            updates.lock().push((update.index.0, subscriber.answers.clone()));
            result = subscriber.next().await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn play(seed: u64) {
    let ports = Vec::from_iter((0..NODES).map(|_| ports()));
    let addresses = Vec::from_iter(ports.iter().map(|ports| ports.client.to_string()));
    let (nodes, root, clients, truths, streams) = Default::default();
    let (random, rows) = (Random::new(seed), RowList::new(100, 20));
    let mut history =
        History { nodes, directory: directory(), ports, random, rows, streams, root, clients, truths };
    (0..NODES - 1).for_each(|number| history.start(number));
    history.root = enable(&history.nodes[&0]);
    history.run(&format!("machine create m --module {} --timeout 600", component("visitors"))).ok();
    let rights: &[&str] = &["command", "query", "--machine", "m"];
    let tokens = USERS.map(|name| add(&history.nodes[&0], &history.root, name, &[rights]));
    history.clients.extend(tokens.iter().map(|it| Client::new(&addresses).unwrap().with_token(it).unwrap()));
    history.record(None).await;
    let mut tasks = tokio::task::JoinSet::new();
    let mut steps = [
        Step::RollBackCode,
        Step::RollBackState,
        Step::Suspend,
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
            let (user, updates) = (history.streams.len() % USERS.len(), Updates::default());
            let subscriber = Subscriber::new("m", &CALLS).with_token(&tokens[user]);
            let subscriber =
                if history.random.below(4) == 0 { subscriber } else { subscriber.with_patches() };
            tasks.spawn(follow(subscriber, addresses.clone(), *node, updates.clone()));
            history.streams.push((user, updates));
        }
        history.write().await;
        history.take(step).await;
        history.write().await;
        history.streams.iter().for_each(|(user, updates)| history.check(*user, updates));
    }
    assert!(tasks.try_join_next().is_none());
    let patches = PATCHES.swap(0, Ordering::Relaxed);
    assert!(patches >= 20, "only {patches} answers were patches");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_live_answer_equals_a_fresh_query_at_its_index() {
    for seed in std::env::var("LIVE_SEEDS").as_deref().unwrap_or("1").split(',') {
        play(seed.parse().expect("LIVE_SEEDS is a list of numbers")).await;
    }
}

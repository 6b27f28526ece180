//! Seeded histories of writes, upgrades, rollbacks, changes of rights, snapshots and failovers, on three
//! nodes. Each repeated query and each live answer must equal a run of the whole query on the same rows.
//!
//! `LIVE_SEEDS=5,6` plays other seeds.

use std::collections::BTreeMap;

use statehouse::{Client, Consistency, Error, Outcome};
use tempfile::TempDir;

use super::{Subscriber, ask, bare, client_of, counter, membership, page, post, unique};
use crate::harness::cluster::{Ports, ports, serve};
use crate::harness::process::{Done, Node, component, directory, write_file};
use crate::harness::random::Random;
use crate::harness::wait::SOON;
use crate::users::{add, enable, run_as};

const USERS: [&str; 2] = ["ann", "bob"];
const NODES: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Step {
    RollBackCode,
    RollBackState,
    ChangeRoles,
    RevokeRight,
    Snapshot,
    KillLeader,
}

fn calls() -> Vec<String> {
    let pages = [page("private", 0, 2), page("private", 1, 9), page("public", 1, 1)];
    let plain = ["memberships", "remembered", "whoami", "edition"].map(bare);
    let others = [page("checked", 0, 2), page("tiered", 1, 2)];
    pages.into_iter().chain(plain).chain(others).collect()
}

/// A user at one node.
struct Reader {
    node: usize,
    user: usize,
    client: Client,
    subscriber: Subscriber,
}

struct History {
    nodes: BTreeMap<usize, Node>,
    directory: TempDir,
    ports: Vec<Ports>,
    random: Random,
    root: String,
    readers: Vec<Reader>,
    /// Makes requests and idempotency keys unique.
    requests: u64,
}

impl History {
    fn start(&mut self, number: usize) {
        let mut command = serve(self.directory.path(), number, &self.ports);
        command.args(["--http", "127.0.0.1:0"]);
        command.envs((!self.root.is_empty()).then_some(("STATEHOUSE_TOKEN", &self.root)));
        self.nodes.insert(number, Node::start(&mut command));
    }

    fn run(&self, line: &str) -> Done {
        run_as(&self.nodes[&0], &self.root, &Vec::from_iter(line.split(' ')))
    }

    /// Waits for three voting replicas, and returns the leader's node.
    fn leader(&self) -> usize {
        SOON.every_ms(200).until_some("three replicas vote", || {
            let shown = Some(self.run("machine show m --json")).filter(|done| done.code == 0)?.json();
            let logs = shown["replica_logs"].as_array()?;
            logs.iter().filter(|log| log["role"] == "follower").nth(1)?;
            logs.iter().find(|log| log["role"] == "leader")?["name"].as_str()?[1..].parse().ok()
        })
    }

    /// Nothing is written meanwhile, so all indexes from that of the first fresh run have equal answers.
    async fn compare(&mut self) {
        for reader in &mut self.readers {
            let Some(node) = self.nodes.get(&reader.node) else { continue };
            let (mut index, mut fresh) = (u64::MAX, Vec::new());
            for call in calls() {
                self.requests += 1;
                let (read_at, answer) = ask(&reader.client, &unique(&call, self.requests)).await;
                for _ in 0..2 {
                    let (at, repeated) = ask(&reader.client, &call).await;
                    assert!(at >= read_at && repeated == answer, "{call}: {repeated} instead of {answer}");
                }
                index = index.min(read_at);
                fresh.push(answer);
            }
            let subscriber = &mut reader.subscriber;
            SOON.every_ms(1)
                .until_async("the live answers equal the fresh ones", async || {
                    if subscriber.answers != fresh {
                        let update = match subscriber.next().await {
                            Err(_) => subscriber.open(&node.client).await,
                            update => update,
                        };
                        // Roles change without an index, and show in `whoami`.
                        if update.is_ok_and(|update| update.index.0 >= index)
                            && subscriber.answers[5] == fresh[5]
                        {
                            assert_eq!(subscriber.answers, fresh);
                        }
                    }
                    subscriber.answers == fresh
                })
                .await;
        }
    }

    async fn write(&mut self) {
        let client = client_of(self.nodes.values().next().unwrap(), &self.root);
        for _ in 0..2 {
            for _ in 0..=self.random.below(3) {
                self.requests += 1;
                let (room, number, key) =
                    (self.random.below(2), self.random.below(3), self.requests.to_string());
                let command = match self.random.below(6) {
                    0 | 1 => post(room, number, &key),
                    2 => format!(r#"{{"retract":{{"room":{room},"number":{number}}}}}"#),
                    3 => membership("leave", room, self.random.pick(&USERS)),
                    _ => membership("join", room, self.random.pick(&USERS)),
                };
                let applied = client.apply_idempotent("m", command, &key).await.unwrap();
                assert!(matches!(applied.outcome, Outcome::Ok(_)), "{applied:?}");
            }
            self.compare().await;
        }
    }

    async fn upgrade_and_roll_back(&mut self, options: &str) {
        let (mut bytes, word) = (std::fs::read(component("rooms")).unwrap(), b"first edition");
        let at = bytes.windows(word.len()).position(|window| window == word).unwrap();
        bytes[at..at + word.len()].copy_from_slice(b"later edition");
        let module = write_file(self.directory.path(), "later.wasm", bytes);
        self.run(&format!("machine upgrade m --module {module} --timeout 600")).ok();
        self.write().await;
        assert_eq!(ask(&self.readers[0].client, &bare("edition")).await.1, r#""later edition""#);
        self.run(&format!("machine rollback m --timeout 600{options}")).ok();
    }

    /// Changes the rights of a user, and waits until the outcome of `whoami` shows that at each node.
    async fn change_rights(
        &mut self,
        user: usize,
        line: &str,
        shows: impl Fn(Result<String, Error>) -> bool,
    ) {
        self.run(line).ok();
        for reader in self.readers.iter().filter(|reader| reader.user == user) {
            SOON.until_async(line, async || {
                self.requests += 1;
                let request = unique(&bare("whoami"), self.requests);
                let response = reader.client.query("m", request, Consistency::Linearizable).await;
                shows(response.map(|response| format!("{:?}", response.outcome)))
            })
            .await;
        }
    }

    async fn take(&mut self, step: Step) {
        let (leader, user) = (self.leader(), self.random.pick(&[0, 1]));
        match step {
            Step::RollBackCode => self.upgrade_and_roll_back("").await,
            Step::RollBackState => self.upgrade_and_roll_back(" --state --yes").await,
            Step::ChangeRoles => {
                for (verb, has_role) in [("grant", true), ("revoke", false)] {
                    let line = format!("user {verb} {} moderator", USERS[user]);
                    self.change_rights(user, &line, |it| {
                        it.is_ok_and(|it| it.contains("moderator") == has_role)
                    })
                    .await;
                    self.compare().await;
                }
            }
            Step::RevokeRight => {
                let line = format!("role revoke {} query --machine m", USERS[user]);
                self.change_rights(user, &line, |it| matches!(it, Err(Error::Denied(_)))).await;
                for reader in self.readers.iter().filter(|reader| reader.user == user) {
                    let cached = reader.client.query("m", bare("edition"), Consistency::Linearizable).await;
                    assert!(matches!(cached, Err(Error::Denied(_))), "{cached:?}");
                }
                self.change_rights(user, &line.replace("revoke", "grant"), |it| it.is_ok()).await;
            }
            Step::Snapshot => {
                let reseed =
                    || self.run(&format!("machine reseed m --node n{}", (self.leader() + 1) % NODES));
                SOON.until("a follower gets a snapshot", || reseed().code == 0);
            }
            Step::KillLeader => {
                self.nodes.remove(&leader).unwrap().kill();
                self.write().await;
                self.start(leader);
            }
        }
    }
}

async fn play(seed: u64) {
    let (ports, random) = (Vec::from_iter((0..NODES).map(|_| ports())), Random::new(seed));
    let (nodes, root, readers) = Default::default();
    let mut history = History { nodes, directory: directory(), ports, random, root, readers, requests: 0 };
    (0..NODES).for_each(|number| history.start(number));
    history.root = enable(&history.nodes[&0]);
    history.run(&format!("machine create m --module {} --timeout 600", component("rooms"))).ok();
    history.run("role add moderator").ok();
    for (user, name) in USERS.into_iter().enumerate() {
        let token = add(&history.nodes[&0], &history.root, name, &[&["query", "--machine", "m"]]);
        for (number, node) in &history.nodes {
            let mut subscriber = Subscriber::new("m", &calls()).with_token(&token);
            SOON.until_async("the stream opens", async || subscriber.open(&node.client).await.is_ok()).await;
            history.readers.push(Reader { node: *number, user, client: client_of(node, &token), subscriber });
        }
    }
    let mut steps = [
        Step::RollBackCode,
        Step::RollBackState,
        Step::ChangeRoles,
        Step::RevokeRight,
        Step::Snapshot,
        Step::KillLeader,
    ];
    history.random.shuffle(&mut steps);
    history.write().await;
    for step in steps {
        println!("LIVE_SEEDS={seed}: {step:?}");
        history.take(step).await;
        history.compare().await;
        history.write().await;
    }
    let hits: u64 = history.nodes.values().map(|node| counter(node, &history.root, "query_cache_hits")).sum();
    assert!(hits > history.requests / 2, "only {hits} answers were reused");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_reused_or_shared_answer_equals_a_fresh_run() {
    for seed in std::env::var("LIVE_SEEDS").as_deref().unwrap_or("1").split(',') {
        play(seed.parse().expect("LIVE_SEEDS is a list of numbers")).await;
    }
}

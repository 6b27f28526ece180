//! A generated history of deployments, rollbacks and imports on a busy table, while its leader is killed. No
//! call may be refused, and the rows, the entries of the indexes and the count must equal a model.
//!
//! `SYSTEM_ROWS` sets the size of the table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use statehouse::{Client, Consistency, Error, Outcome};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::operator::items;
use super::{Counts, System, WAIT, outages};
use crate::from_environment;
use crate::harness::process::{Process, component, program, wait_or_kill, write_file};
use crate::harness::random::Random;
use crate::harness::wait::Wait;

const MACHINE: &str = "auction";
const WRITERS: u64 = 2;
const FILL_ROWS: u64 = 500;
const ENDS: &str = "1970-01-01T00:00:00Z";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The seller and the code of each lot.
type Lots = BTreeMap<u64, (String, String)>;

/// The state that the clients share with the operator.
struct Traffic {
    client: Client,
    lots: Mutex<Lots>,
    /// The seller of the first lot, as a subscriber has last seen it.
    shown: Mutex<Value>,
    is_over: AtomicBool,
    rows: u64,
    counts: Counts,
}

impl Traffic {
    /// Repeats a call while the machine has no leader.
    async fn patiently<T, F: Future<Output = Result<T, Error>>>(&self, call: impl Fn() -> F) -> T {
        let begun = Instant::now();
        loop {
            match call().await {
                Ok(answer) => {
                    self.counts.add("schemas: calls", 1);
                    self.counts.raise("schemas: longest call in ms", begun.elapsed().as_millis() as i64);
                    return answer;
                }
                Err(Error::Unavailable(_) | Error::Unknown(_)) if begun.elapsed().as_secs() < 120 => {}
                Err(why) => panic!("a call has failed: {why}"),
            }
        }
    }

    async fn apply(&self, command: Value, key: &str) -> Value {
        let applied =
            self.patiently(|| self.client.apply_idempotent(MACHINE, command.to_string(), key)).await;
        let Outcome::Ok(answer) = applied.outcome else { panic!("{command} has ended as {applied:?}") };
        serde_json::from_slice(&answer).expect("JSON")
    }

    async fn query(&self, query: Value) -> Value {
        let call = || self.client.query(MACHINE, query.to_string(), Consistency::Linearizable);
        serde_json::from_slice(&self.patiently(call).await.outcome.expect("an answer")).expect("JSON")
    }

    /// Adds lots, and changes and removes those of the first half whose ids are this writer's.
    async fn write(self: Arc<Self>, writer: u64, mut random: Random) {
        while !self.is_over.load(Ordering::SeqCst) {
            let (name, choice) = (format!("w{}", random.below(u64::MAX)), random.below(4));
            let id = 1
                + writer
                + WRITERS * if choice == 0 { 0 } else { 1 + random.below(self.rows / 2 / WRITERS - 1) };
            if choice == 3 {
                let lot = json!({
                    "title": "new", "seller": "s1", "code": name, "price": "1", "ends": ENDS, "open": true,
                });
                let id = number(&self.apply(json!({ "add": { "lot": lot } }), &name).await);
                assert_eq!(self.lots.lock().insert(id, ("s1".into(), name)), None, "the id {id} was in use");
            } else if choice == 2 {
                self.apply(json!({ "remove": { "id": id.to_string() } }), &name).await;
                self.lots.lock().remove(&id);
            } else {
                self.apply(json!({ "resell": { "id": id.to_string(), "seller": name } }), &name).await;
                self.lots.lock().entry(id).and_modify(|lot| lot.0.clone_from(&name));
                // Without the index, only the first lots are quick to find.
                if choice == 0 {
                    assert_eq!(
                        self.query(json!({ "by-code": { "code": format!("c{id}") } })).await["seller"],
                        name
                    );
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn subscribe(self: Arc<Self>) {
        let queries = self.client.live(MACHINE);
        let mut query = queries.subscribe(r#"{"by-code":{"code":"c1"}}"#, None);
        while let Some(response) = query.next().await {
            let Ok(response) = response else { continue };
            let lot: Value = serde_json::from_slice(&response.outcome.expect("an answer")).expect("JSON");
            assert!(lot.is_object(), "a live query has lost the first lot");
            *self.shown.lock() = lot["seller"].clone();
        }
    }
}

fn number(json: &Value) -> u64 {
    json.as_str().and_then(|digits| digits.parse().ok()).expect("an integer of 64 bits")
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| Handle::current().block_on(future))
}

pub fn change_schemas(system: &mut System) {
    let rows = from_environment("SYSTEM_ROWS").unwrap_or(3 * FILL_ROWS).next_multiple_of(FILL_ROWS);
    let mut modules = vec![system.random.pick(&["plain-lots", "lots"])];
    system.operator.run(&deployment(system, modules[0]));
    let traffic = Arc::new(Traffic {
        client: Client::new(system.operator.endpoints.clone()).expect("addresses"),
        lots: Mutex::new((1..=rows).map(|id| (id, (format!("s{}", id % 10), format!("c{id}")))).collect()),
        shown: Mutex::default(),
        is_over: AtomicBool::new(false),
        rows,
        counts: system.counts.clone(),
    });
    for part in 0..rows / FILL_ROWS {
        block_on(traffic.apply(json!({ "fill": { "count": FILL_ROWS } }), &format!("fill {part}")));
    }
    let (mut subscriber, mut changes) =
        (JoinSet::new(), ["deploy", "deploy", "roll back", "import", "convert"]);
    subscriber.spawn(traffic.clone().subscribe());
    system.random.shuffle(&mut changes[1..4]);
    let fatal = [system.random.below(4) as usize, 4];
    for (at, change) in changes.into_iter().enumerate() {
        match change {
            "deploy" => modules.push(if modules.last() == Some(&"lots") { "plain-lots" } else { "lots" }),
            "convert" => modules.push("later-lots"),
            "roll back" => drop(modules.pop()),
            _ => {}
        }
        let module = modules[modules.len() - 1];
        let line = match change {
            "roll back" => {
                format!("machine rollback {MACHINE} --index {}", super::remedies::last_index(system, MACHINE))
            }
            "import" => import(system, &traffic),
            _ => deployment(system, module),
        };
        let begun = Instant::now();
        under_traffic(system, &traffic, &line, fatal.contains(&at));
        system.counts.raise(&format!("schemas: seconds to {change}"), begun.elapsed().as_secs() as i64);
        WAIT.until("the subscriber has the last answer", || {
            assert!(subscriber.try_join_next().is_none(), "the subscriber has failed");
            *traffic.shown.lock() == traffic.lots.lock()[&1].0
        });
        // Former entries are deleted in the background, and each comparison exports all rows.
        let wait = Wait::up_to(Duration::from_secs(300 + rows / 1_000));
        wait.every_ms(200 + rows / 50)
            .until_ok("the store equals the model", || compare(system, &traffic.lots.lock(), module));
    }
    drop(subscriber);
    system.operator.run_unless(&format!("machine delete {MACHINE} --yes"), &["NOT_FOUND"]);
}

/// Writes an application with this guest, and returns the command that deploys it.
fn deployment(system: &System, guest: &str) -> String {
    let folder = system.directory.join(MACHINE);
    std::fs::create_dir_all(&folder).expect("writable");
    std::fs::copy(component(guest), folder.join("lots.wasm")).expect("writable");
    write_file(&folder, "statehouse.toml", format!("[machines.{MACHINE}]\nmodule = \"lots.wasm\"\n"));
    // The conversion changes rows, and without indexes the queries take more fuel, or all.
    let option = if guest == "plain-lots" { "--no-rehearsal" } else { "--accept-differences" };
    format!("deploy {MACHINE} --redeploy {option}")
}

/// Writes a file that changes lots of the second half, and adds others beyond the writers' ids.
fn import(system: &mut System, traffic: &Traffic) -> String {
    let (mut text, rows) = ("key,title,seller,code,price,ends\n".to_owned(), traffic.rows);
    for id in (rows - rows / 10..rows).chain(100 * rows..100 * rows + rows / 10) {
        text += &format!("{id},imported,s2,i{id},1,{ENDS}\n");
        traffic.lots.lock().insert(id, ("s2".into(), format!("i{id}")));
    }
    format!("table import {MACHINE} lots --update {}", write_file(&system.directory, "lots.csv", text))
}

/// Runs a command beside the writers. It may fail only if the leader is killed meanwhile.
fn under_traffic(system: &mut System, traffic: &Arc<Traffic>, line: &str, kills_leader: bool) {
    traffic.is_over.store(false, Ordering::SeqCst);
    let writers =
        JoinSet::from_iter((0..WRITERS).map(|writer| traffic.clone().write(writer, system.random.fork())));
    let mut command = system.operator.spawn(line);
    if kills_leader {
        std::thread::sleep(Duration::from_micros(system.random.below(1_000_000 + 30 * traffic.rows)));
        let leader = WAIT.until_some("the machine has a leader", || {
            let shown = system.operator.run(&format!("machine show {MACHINE}"));
            let log = items(&shown["replica_logs"]).iter().find(|log| log["role"] == "leader")?;
            system.cluster.running().into_iter().find(|node| log["name"] == system.cluster.name(*node))
        });
        system.avoid(&[leader]);
        system.cluster.kill(&[leader]);
    }
    let mut repetitions = 0..if kills_leader { 3 } else { 0 };
    while !wait_or_kill(&mut command.0, COMMAND_TIMEOUT).is_some_and(|status| status.success()) {
        assert!(repetitions.next().is_some(), "`{line}` has failed: see operator.log");
        command = system.operator.spawn(line);
    }
    traffic.is_over.store(true, Ordering::SeqCst);
    block_on(writers.join_all());
    outages::repair(system);
}

/// Compares the machine's store with the model. Only entries that are still being deleted give an error.
fn compare(system: &mut System, lots: &Lots, guest: &str) -> Result<(), String> {
    let path = system.directory.join("store.jsonl");
    let mut export = program();
    export.args(["--endpoints", &system.operator.endpoints.join(","), "machine", "export", MACHINE]);
    let mut export = Process::spawn(export.stdout(std::fs::File::create(&path).expect("writable")));
    wait_or_kill(&mut export.0, COMMAND_TIMEOUT).filter(|status| status.success()).ok_or("no export")?;
    let (version, tag) = if guest == "later-lots" { (2, "v2:") } else { (1, "") };
    let (mut rows, mut entries, mut expected, mut count) =
        (Lots::new(), BTreeSet::new(), BTreeSet::new(), None);
    for (key, value) in std::fs::read_to_string(path).expect("readable").lines().filter_map(exported_row) {
        if let Some(id) = key.strip_prefix(b"lots\0") {
            let lot: Value = serde_json::from_slice(&value[tag.len()..]).expect("the present version");
            let [seller, code, title] =
                ["seller", "code", "title"].map(|name| lot[name].as_str().expect("a text"));
            let second = title.strip_prefix("lot ").map_or(0, |id| id.parse::<u64>().expect("an id"));
            let ends = (1 << 63) + 1_000_000 * if version == 2 { second - second % 60 } else { second };
            let by_seller = format!("\0i\0lots\0{version},seller:s,ends:t\0{seller}\0\x01");
            expected.insert([by_seller.as_bytes(), &ends.to_be_bytes(), id].concat());
            expected
                .insert([format!("\0i\0lots\0{version},code:?s\0\x01{code}\0\x01").as_bytes(), id].concat());
            rows.insert(u64::from_be_bytes(id.try_into().expect("an id")), (seller.into(), code.into()));
        } else if key.starts_with(b"\0i\0") {
            entries.insert(key);
        } else if key == b"\0count\0lots" {
            count = Some(value);
        }
    }
    let difference = rows.iter().zip(lots).find(|(found, expected)| found != expected);
    assert_eq!((difference, rows.len()), (None, lots.len()), "the rows differ from the model");
    let is_indexed = guest != "plain-lots";
    assert_eq!(count, is_indexed.then(|| lots.len().to_string().into_bytes()), "the count is wrong");
    expected.retain(|_| is_indexed);
    assert_eq!(expected.difference(&entries).next(), None, "an entry is missing");
    let surplus = entries.difference(&expected).next();
    surplus.map_or(Ok(()), |entry| Err(format!("the entry {} has no row", entry.escape_ascii())))
}

fn exported_row(line: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let row: Value = serde_json::from_str(line).expect("a line of JSON");
    let bytes =
        |json: &Value| json.as_str().map(Vec::from).or_else(|| hex::decode(json["hex"].as_str()?).ok());
    bytes(&row["key"]).zip(bytes(&row["value"]))
}

//! Steps in which a node must give back memory and disk, and stay quick, while its clients go on.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::json;
use statehouse::Consistency;
use statehouse::id::Index;

use super::trial::{Trial, finish};
use super::{System, WAIT};
use crate::harness::damage::bytes_of_files;
use crate::harness::process::{component, memory_bytes, write_file};
use crate::harness::queries::filling;
use crate::harness::random::Random;
use crate::harness::small_disk::SmallDisk;

const LOCAL: Consistency = Consistency::Local { min_index: Index(0) };

/// The instances of these machines hold 360 MiB after a query each.
const HUNGRY: [&str; 6] = ["hungry-1", "hungry-2", "hungry-3", "hungry-4", "hungry-5", "hungry-6"];

/// The node's other work needs less memory than this.
const SLACK_BYTES: u64 = 100 << 20;

fn process(trial: &Trial) -> u32 {
    trial.system.cluster.process(trial.node).process.0.id()
}

fn private_bytes(trial: &Trial) -> u64 {
    memory_bytes(process(trial), "RssAnon")
}

fn mapped_modules(trial: &Trial) -> BTreeSet<String> {
    let maps = fs::read_to_string(format!("/proc/{}/maps", process(trial))).expect("the node runs");
    maps.split_whitespace().filter(|word| word.ends_with(".cwasm")).map(String::from).collect()
}

fn query_hungry_machines(trial: &Trial) {
    let client = trial.system.cluster.client_of(trial.node);
    WAIT.until("the machines answer", || {
        let answers = finish(join_all(HUNGRY.map(|machine| client.query(machine, "", LOCAL))));
        answers.iter().all(|answer| answer.as_ref().is_ok_and(|answer| answer.outcome.is_ok()))
    });
}

pub fn free_memory(system: &mut System) {
    let mut trial = Trial::begin(system);
    let module = |trial: &Trial, byte| trial.module_with(&format!("hungry-{byte}.wasm"), &filling(byte));
    HUNGRY.iter().for_each(|machine| trial.create(machine, &module(&trial, 1)));
    let (node, before) = (trial.node, private_bytes(&trial));
    query_hungry_machines(&trial);
    WAIT.until("the idle instances are freed", || private_bytes(&trial) < before + SLACK_BYTES);

    let mapped = mapped_modules(&trial);
    for byte in 2..6 {
        trial.call(&["machine", "upgrade", HUNGRY[0], "--module", &module(&trial, byte)]);
    }
    WAIT.until("only the last upgrade is mapped", || mapped_modules(&trial).difference(&mapped).count() == 1);

    trial.restart(|cluster| cluster.hardware().set_memory(node, Some(256 << 20)));
    trial.witnesses.wait_for_progress();
    let before = private_bytes(&trial);
    query_hungry_machines(&trial);
    assert!(private_bytes(&trial) < before + SLACK_BYTES, "the instances exceed the container's limit");
    trial.restart(|cluster| cluster.hardware().set_memory(node, None));
    trial.end();
}

/// Writes a file of rows for `guests/lots`, each with 4 kB that do not compress.
fn large_lots(trial: &Trial, keys: std::ops::Range<u64>) -> String {
    let mut random = Random::new(keys.start);
    let rows = keys.map(|key| {
        let title = String::from_iter((0..1_000).map(|_| format!("{:08x}", random.below(1 << 32))));
        format!("{key},{title},s,c{key},1,2030-01-01T00:00:00Z,true,,,\n")
    });
    let csv = format!("key,title,seller,code,price,ends,open,listed,token,tags\n{}", String::from_iter(rows));
    write_file(&trial.system.directory, "lots.csv", csv)
}

/// The median times of a scan of each machine's rows, in turn.
fn scan_times(trial: &Trial, machines: [&str; 2]) -> [Duration; 2] {
    let (client, mut times) = (trial.system.cluster.client_of(trial.node), [const { Vec::new() }; 2]);
    // With equal arguments, the node would reuse the first answer.
    for seller in 0..201 {
        for (machine, times) in machines.iter().zip(&mut times) {
            let query = json!({ "by-seller": { "seller": seller.to_string() } }).to_string();
            let begun = Instant::now();
            finish(client.query(machine, query, LOCAL)).expect("it is served").outcome.expect("an answer");
            times.push(begun.elapsed());
        }
    }
    times.map(|mut times| *times.select_nth_unstable(100).1)
}

pub fn delete_rows(system: &mut System) {
    let mut trial = Trial::begin(system);
    ["young", "aged"].iter().for_each(|machine| trial.create(machine, &component("plain-lots")));
    (0..50).for_each(|_| drop(trial.call(&["call", "aged", "fill", "2000"])));
    trial.call(&["table", "import", "aged", "lots", &large_lots(&trial, 200_000..202_000)]);
    // A node flushes its state as it stops.
    trial.restart(|_| ());
    let state = trial.system.cluster.data(trial.node).join("state");
    let bytes = || bytes_of_files(&state, "sst");
    let before = bytes();

    trial.call(&["table", "clear", "aged", "lots", "--yes"]);
    let [young, aged] = scan_times(&trial, ["young", "aged"]);
    assert!(aged <= 2 * young, "a scan takes {aged:?} after the deletions, and {young:?} without them");
    let took = WAIT.until("the rows' space is free", || bytes() + (6 << 20) < before);
    // The first flush comes within a minute. RocksDB alone compacts after several.
    assert!(took < Duration::from_secs(110), "the space has returned only after {took:?}");
    trial.end();
}

/// The other clients pause, because a full disk refuses their commands too.
pub fn fill_disk(system: &mut System) {
    let mut trial = Trial::begin(system);
    trial.create("shop", &component("lots"));
    trial.call(&["table", "import", "shop", "lots", &large_lots(&trial, 0..20_000)]);
    trial.system.customers.stop();
    let node = trial.node;
    let disk = trial.restart(|cluster| SmallDisk::mount_full(cluster.data(node)));
    trial.consult("doctor names the full disk", |problems| {
        problems
            .iter()
            .any(|problem| problem["check"] == "disk" && problem.to_string().contains("table delete"))
    });
    let mut add = || trial.system.operator.attempt("call shop fill 1");
    WAIT.until("commands are refused", || add().stderr.contains("is full"));
    // `table clear` waits for room, and after a while the node frees enough of its log by itself.
    let deleted = trial.system.operator.run_unless("table delete shop lots 0", &["is full"]);
    assert_eq!(deleted.code, 0, "{}", deleted.stderr);
    trial.call(&["table", "clear", "shop", "lots", "--yes"]);
    trial.call(&["call", "shop", "fill", "1"]);
    trial.witnesses.excuse_pauses();
    trial.restart(|_| disk.keep_files());
    trial.end();
}

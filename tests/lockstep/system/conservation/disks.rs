//! Faults of disks: read errors, flipped bits, and flipped bits on a disk that is nearly full.

use std::time::Duration;

use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;

use super::drill::{Drill, NODES, Nodes, Recovery};
use super::vault::{COLD, random_bytes};
use crate::cluster::WAIT_TIMEOUT;
use crate::hardware::Unreadable;
use crate::harness::damage::{FlippedBit, bytes_of_files};
use crate::harness::small_disk::SmallDisk;
use crate::system::trial::{create, finish};
use crate::system::{System, WAIT};

/// The time for which a passing fault lasts, once the nodes have met it.
const PASSING: Duration = Duration::from_secs(3);

/// The time for which a node stays stopped beside damaged ones.
const ABSENCE: Duration = Duration::from_secs(10);

/// A log of this size has lost the vault's first entries. The young catalog's log is still whole.
const LOG_BYTES: u64 = 64 << 10;

/// A node may start this often in order to heal.
const STARTS_MAX: i64 = 3;

/// A machine whose rows make the state too large for a second copy on the small disk.
const BALLAST: &str = "ballast";
/// With half as much, the few files that a salvage keeps twice would sometimes exceed a fifth of the disk.
const BALLAST_MIB: usize = 48;

/// The limits on free space, which are made for large disks, and on the log, at the scale of the small one.
const SMALL_DISK_SETTINGS: &str =
    "[storage]\ndisk_free_bytes_min = 2097152\ndisk_reserve_bytes = 0\nlog_keep_bytes = 1048576";

/// The files that fill four fifths of a small disk.
#[derive(Clone, Copy, PartialEq)]
pub enum Content {
    /// The node has written them there.
    OwnFiles,
    /// They come from a large disk. One is larger than the free space, so the node waits until the disk
    /// grows.
    LargeFiles,
}

/// The rows that are damaged on the nodes.
#[derive(Clone, Copy)]
pub enum Rows {
    Same,
    Different,
}

impl Rows {
    fn account(self, position: usize) -> usize {
        match self {
            Rows::Same => COLD[0],
            Rows::Different => COLD[position],
        }
    }
}

/// Begins a drill whose rows are only in table files, and in no cache.
fn begin_cold(system: &mut System, replicas: usize, log_bytes: u64) -> Drill<'_> {
    let mut drill = Drill::begin(system, replicas);
    drill.shorten_logs(log_bytes);
    drill.restart("", |_| ());
    drill.vault.deposit(0);
    drill.start_teller();
    drill
}

fn recovery_of(nodes: Nodes) -> Recovery {
    if nodes == Nodes::One { Recovery::WhileServing } else { Recovery::ByItself }
}

/// Reads fail for three seconds, as when shared storage falters. No file is damaged.
pub fn fail_reads(system: &mut System, nodes: Nodes, files: Unreadable) {
    // The other forms also shorten the catalog's log.
    let log_bytes =
        if matches!((nodes, files), (Nodes::All, Unreadable::StateTables)) { LOG_BYTES } else { 0 };
    let mut drill = begin_cold(system, NODES, log_bytes);
    let struck = drill.strike(nodes);
    fail_reads_briefly(&mut drill, &struck, files);
    drill.conclude(recovery_of(nodes));
}

pub fn fail_reads_of_only_replica(system: &mut System) {
    let mut drill = begin_cold(system, 1, LOG_BYTES);
    let struck = drill.strike(Nodes::All);
    fail_reads_briefly(&mut drill, &struck, Unreadable::StateTables);
    drill.conclude(Recovery::ByItself);
}

fn fail_reads_briefly(drill: &mut Drill, nodes: &[usize], files: Unreadable) {
    let failed = |drill: &Drill| -> i64 {
        nodes.iter().map(|&node| drill.system.cluster.hardware().failed_reads(node)).sum()
    };
    let before = failed(drill);
    nodes.iter().for_each(|&node| drill.system.cluster.hardware().set_unreadable(node, files));
    drill.touch(COLD[0]);
    assert!(drill.supervise(WAIT_TIMEOUT, |drill| failed(drill) > before), "no node has read a file");
    drill.hold(PASSING);
    nodes.iter().for_each(|&node| drill.system.cluster.hardware().set_unreadable(node, Unreadable::Nothing));
    drill.system.counts.add("reads that failed", failed(drill) - before);
}

/// Flips a bit in an account's row and in its event, on each of the nodes.
fn flip(drill: &Drill, nodes: &[usize], rows: Rows) -> Vec<FlippedBit> {
    let flip_on = |(position, &node): (usize, &usize)| {
        let middle = &drill.vault.name(rows.account(position))[600..632];
        let bits = FlippedBit::in_tables(drill.system.cluster.data(node), middle);
        assert!(!bits.is_empty(), "no table file of {} has the row", drill.system.cluster.name(node));
        bits
    };
    nodes.iter().enumerate().flat_map(flip_on).collect()
}

/// Each node has a bad block, in rows that only the scrubs read. So each row has two good copies.
pub fn flip_unread_rows(system: &mut System) {
    let mut drill = Drill::begin(system, NODES);
    drill.shorten_logs(LOG_BYTES);
    let nodes = drill.strike(Nodes::All);
    let reports = |drill: &Drill, node: usize| drill.system.cluster.log_text(node).matches("damage").count();
    let before = drill.restart("", |drill| {
        flip(drill, &nodes, Rows::Different);
        drill.nodes.map(|node| (node, reports(drill, node)))
    });
    drill.start_teller();
    let is_found = |drill: &mut Drill| before.iter().all(|&(node, before)| reports(drill, node) > before);
    assert!(drill.supervise(WAIT_TIMEOUT, is_found), "a scrub has not found the damage");
    drill.conclude(Recovery::WhileServing);
}

/// Commands read the bad blocks. If they are in the same row, only the stopped node has a good copy.
pub fn flip_read_rows(system: &mut System, nodes: Nodes, rows: Rows) {
    let mut drill = begin_cold(system, NODES, LOG_BYTES);
    damage_and_read(&mut drill, nodes, rows);
    drill.conclude(Recovery::ByItself);
}

fn damage_and_read(drill: &mut Drill, nodes: Nodes, rows: Rows) {
    let struck = drill.strike(nodes);
    flip(drill, &struck, rows);
    (0..struck.len()).for_each(|position| drill.touch(rows.account(position)));
    if nodes == Nodes::BesideStopped {
        drill.hold(ABSENCE);
        drill.follow_doctor();
    } else {
        drill.hold(PASSING);
    }
}

/// All disks return a wrong bit of the same row for three seconds.
pub fn flip_briefly(system: &mut System) {
    let mut drill = begin_cold(system, NODES, LOG_BYTES);
    let struck = drill.strike(Nodes::All);
    let bits = flip(&drill, &struck, Rows::Same);
    drill.touch(COLD[0]);
    drill.hold(PASSING);
    bits.into_iter().for_each(FlippedBit::flip_back);
    drill.conclude(Recovery::ByItself);
}

/// The damaged nodes have disks that are 80 % full, with no room for a second copy of the state.
pub fn flip_on_small_disks(system: &mut System, nodes: Nodes, content: Content) {
    let mut drill = Drill::begin(system, NODES);
    create(drill.system, BALLAST, "builtin:kv");
    if content == Content::LargeFiles {
        (0..BALLAST_MIB).for_each(|row| add_ballast(&mut drill, row));
    }
    drill.shorten_logs(LOG_BYTES);
    let struck = drill.struck(nodes);
    let disks = drill.restart(SMALL_DISK_SETTINGS, |drill| {
        let mount = |&node: &usize| {
            let data = drill.system.cluster.data(node);
            std::fs::remove_file(data.join("reserve")).expect("the node has a reserve");
            SmallDisk::mount_over(data, "256m")
        };
        Vec::from_iter(struck.iter().map(mount))
    });
    if content == Content::OwnFiles {
        (0..BALLAST_MIB).for_each(|row| add_ballast(&mut drill, row));
    }
    // After this write, the log preallocates its files.
    add_ballast(&mut drill, BALLAST_MIB);
    struck.iter().zip(&disks).for_each(|(&node, disk)| fill(&drill, node, disk));
    let starts = |drill: &Drill, node| drill.system.cluster.hardware().starts(node);
    let before = Vec::from_iter(struck.iter().map(|&node| starts(&drill, node)));
    drill.start_teller();
    damage_and_read(&mut drill, nodes, Rows::Different);
    if content == Content::LargeFiles {
        WAIT.until("`doctor` names the missing space", || {
            drill.system.operator.attempt("doctor").text().contains("more are free on its disk")
        });
        std::thread::sleep(ABSENCE);
        disks.iter().for_each(|disk| disk.resize("256m"));
    }
    drill.recover(recovery_of(nodes));
    for (&node, before) in struck.iter().zip(before) {
        let (name, starts) = (drill.system.cluster.name(node), starts(&drill, node) - before);
        drill.violations.extend((starts > STARTS_MAX).then(|| format!("{name} has started {starts} times")));
    }
    drill.check();
    drill.system.operator.run(&format!("machine verify {BALLAST}"));
    drill.system.operator.run_unless(&format!("machine delete {BALLAST} --yes"), &["NOT_FOUND"]);
    drill.restart("", |_| disks.into_iter().for_each(SmallDisk::keep_files));
    drill.end();
}

/// Writes a row of 1 MiB, which its event repeats.
fn add_ballast(drill: &mut Drill, row: usize) {
    let put = PutRequest::new(row.to_string(), random_bytes(1 << 20, &mut drill.system.random.fork()));
    let client = drill.system.cluster.client_of(drill.nodes[0]);
    WAIT.until_ok("the ballast is written", || {
        finish(client.apply(BALLAST, put.to_envelope())).map_err(|why| why.to_string())
    });
}

/// Waits until a disk's files have stopped growing, and then leaves a fifth of it free.
fn fill(drill: &Drill, node: usize, disk: &SmallDisk) {
    let mut used_bytes = 0;
    WAIT.every_ms(1_500).until("the disk is at rest", || {
        std::mem::replace(&mut used_bytes, disk.used_bytes()).abs_diff(used_bytes) < 1 << 20
    });
    let data = drill.system.cluster.data(node);
    let state_bytes = bytes_of_files(&data.join("state"), "sst");
    let free_bytes = used_bytes / 4;
    disk.resize(&(5 * free_bytes).to_string());
    drill.system.operator.note(&format!("{free_bytes} bytes are free, and the state has {state_bytes}"));
    assert!(state_bytes > free_bytes, "a copy of {state_bytes} bytes fits into {free_bytes}");
}

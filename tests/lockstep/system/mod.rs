//! The test of the whole system: machines of `guests/branch` move coins by commands, hooks, timers, messages,
//! webhooks and requests, while nodes fail and an operator applies the manual's remedies. The total must be
//! exact, or differ by exactly the amount that a command has announced. No schedule may skip or repeat, no
//! order may be charged under two keys, and no mail may arrive twice.
//!
//! A round takes each of the [`STEPS`], [`conservation::STEPS`] and [`resident::STEPS`] once, and the
//! [`PROMOTION`]. `make test` runs one round, and
//!
//!     make test-system SYSTEM_MINUTES=60 SYSTEM_SEED=7
//!
//! continues for that time, with the [`FURTHER_STEPS`] and by default a new seed. `SYSTEM_STEPS=restore,kill`
//! selects steps by parts of their names. The seed determines the steps and their choices; the timing is up
//! to the operating system.
//!
//! To add a feature, write a function like those in `remedies`, and list it in [`STEPS`].
//!
//! # Layout
//! - `customers` send orders, `provider` receives payments, `operator` runs the command line, and `advice`
//!   reads the commands that its messages name
//! - `outages`, `bad_nodes`, `aging`, `freshness`, `membership`, `remedies`, `tables` and `schemas` have
//!   steps
//! - `trial` checks during a fault that `doctor` tells the truth, and `service` that all clients go on
//! - `conservation` has steps that check that no remedy gives up good data
//! - `resident` has steps in which a machine's own `save` or `restore` is faulty
//! - `way_back` takes the system from the former release to this one, and back
//! - `audit` compares the machines' books with the records of the customers and the provider

mod advice;
mod aging;
mod audit;
mod bad_nodes;
mod conservation;
mod customers;
mod freshness;
mod membership;
mod operator;
mod outages;
mod provider;
mod remedies;
mod resident;
mod schemas;
mod service;
mod tables;
mod trial;
mod way_back;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::audit::Books;
use self::customers::Customers;
use self::operator::Operator;
use self::provider::Provider;
use crate::cluster::Cluster;
use crate::hardware::Hardware;
use crate::harness::process::{component, directory, write_file};
use crate::harness::random::Random;
use crate::harness::small_disk::SmallDisk;
use crate::harness::wait::Wait;
use crate::{alone, from_environment};

/// A name and an action. The action may leave an outage behind: the customers must be served in spite of it,
/// and then it is repaired.
type Step = (&'static str, fn(&mut System));

const STEPS: &[Step] = &[
    ("kill a node", outages::kill),
    ("kill all nodes", outages::kill_all),
    ("freeze a node", outages::freeze),
    ("partition", outages::partition),
    ("set a clock", outages::set_clock),
    ("add a node", membership::add),
    ("remove a node", membership::remove),
    ("edit a row", tables::edit_row),
    ("change schemas", schemas::change_schemas),
    ("roll back code", remedies::roll_back_code),
    ("roll back state", remedies::roll_back_state),
    ("restore a machine", remedies::restore_machine),
    ("restore a backup", remedies::restore_backup),
    ("restore an archive", remedies::restore_archive),
    ("bad node: stalled disk", bad_nodes::stall_disk),
    ("bad node: slow disk", bad_nodes::slow_disk),
    ("bad node: all disks slow", bad_nodes::slow_all_disks),
    ("bad node: I/O errors", bad_nodes::fail_syncs),
    ("bad node: flipped bits", bad_nodes::flip_bits),
    ("bad node: wrong state", bad_nodes::diverge_leader),
    ("bad node: stale copy", bad_nodes::start_stale_copy),
    ("bad node: wrong clock", bad_nodes::wrong_clock),
    ("bad node: all clocks step", bad_nodes::step_all_clocks),
    ("bad node: one link cut", bad_nodes::cut_one_link),
    ("bad node: one-way cut", bad_nodes::cut_one_way),
    ("bad node: lost packets", bad_nodes::lose_packets),
    ("bad node: frozen", bad_nodes::freeze_leader),
];

const PROMOTION: Step = ("promote a standby", remedies::promote_standby);

/// Steps that `make test` leaves out, because they compare times or wait for long.
const FURTHER_STEPS: &[Step] = &[
    ("bad node: damage while running", bad_nodes::verify_damage),
    ("bad node: short stalls", bad_nodes::stall_disk_at_times),
    ("bad node: revoked right", bad_nodes::revoke_right),
    ("fresh answers", freshness::check_answers),
    ("aging: idle instances", aging::free_memory),
    ("aging: deleted rows", aging::delete_rows),
];

/// It mounts a file system, so it is taken only by its whole name: `make test-disks`.
const FULL_DISK: Step = ("full disk", aging::fill_disk);

/// The seed of `make test`. It found an archive that ended where a former leader had applied the log.
const SEED: u64 = 197_103;

const MACHINES: [&str; 4] = ["north", "east", "south", "west"];
/// The coins with which each machine begins.
const COINS: i64 = 1_000_000;
/// The versions of the guest, which behave alike.
const VERSIONS: u8 = 3;
/// The interval of each machine's schedule, which the guest also knows.
const BEAT_SECONDS: i64 = 10;
/// It signs the events of all hooks, and the provider's webhooks.
const HOOK_SECRET: &str = "whsec_b25seSBmb3IgdGhlIHRlc3Qgb2YgdGhlIHN5c3RlbQ==";

/// Node `n` is in zone `n % ZONES`. Each zone has one or two members.
const ZONES: usize = 3;
const NODES_MAX: usize = 2 * ZONES;

/// Some waits include compilations, and most checks start a process.
const WAIT: Wait = Wait::up_to(Duration::from_secs(300)).every_ms(200);

/// The pause between steps after the first round, which leaves the computer usable during a long run.
const PAUSE: Duration = Duration::from_secs(3);

/// Counts events for the report.
#[derive(Clone, Default)]
struct Counts(Arc<Mutex<BTreeMap<String, i64>>>);

impl Counts {
    fn add(&self, event: &str, count: i64) {
        *self.0.lock().entry(event.into()).or_default() += count;
    }

    fn raise(&self, event: &str, to: i64) {
        self.0.lock().entry(event.into()).and_modify(|most| *most = to.max(*most)).or_insert(to);
    }
}

struct System {
    customers: Customers,
    cluster: Cluster,
    provider: Provider,
    operator: Operator,
    /// The effects of the operator's commands on the books.
    expected: Books,
    /// The messages that commands have announced as lost or repeated, by their receivers.
    announced: Books,
    /// Only for choices that do not depend on timing, so that a seed repeats them.
    random: Random,
    counts: Counts,
    /// False if the system has begun on the former release, which repeats effects.
    has_once_only_effects: bool,
    directory: PathBuf,
    /// The name of the present step.
    step: &'static str,
}

impl System {
    async fn start(mut random: Random, counts: Counts, release: Option<&Path>) -> System {
        let temporary = directory();
        let directory = temporary.path().to_owned();
        let shifts_s = (0..NODES_MAX).map(|_| outages::clock_shift_s(&mut random)).collect();
        let mut cluster =
            Cluster::new(temporary, NODES_MAX, Some(Hardware::shifted(&directory, shifts_s))).await;
        cluster.release = release.map(Path::to_owned);
        (0..NODES_MAX).for_each(|node| cluster.set_zone(node, format!("zone-{}", node % ZONES)));
        (0..ZONES).for_each(|node| cluster.begin(&[node]));
        let addresses = (0..NODES_MAX).map(|node| cluster.http_address(node)).collect();
        let mut system = System {
            customers: Customers::new(addresses, &mut random, &counts),
            provider: Provider::start(counts.clone()).await,
            operator: Operator::new(&directory, random.fork(), counts.clone()),
            expected: Books::default(),
            announced: Books::default(),
            cluster,
            random,
            counts,
            has_once_only_effects: release.is_none(),
            directory,
            step: "",
        };
        system.operator.release = release.map(Path::to_owned);
        system.avoid(&[]);
        system.deploy();
        membership::settle(&mut system);
        system.customers.resume();
        system
    }

    fn deploy(&mut self) {
        let (url, module) = (&self.provider.url, self.module(0));
        let mut file = format!(
            "application = 'bank'\n[destinations.provider]\nurl = '{url}'\nmachines = {MACHINES:?}\n\
             secret.file = 'secret'\nallow = ['PUT /charges/*', 'POST /mails']\n"
        );
        // Backups read small machines together, and the others one after another.
        for (machine, ballast) in MACHINES.into_iter().zip([0, 0, 100, 100]) {
            file += &format!(
                r#"
                [machines.{machine}]
                module = "{module}"
                init = '{{"coins":{COINS},"ballast":{ballast}}}'
                settings.delivery_attempts = 2
                [hooks.{machine}]
                machine = "{machine}"
                command = "receive"
                scheme = "hmac"
                id = "{{body_sha256}}"
                secret.file = "secret"
                [schedules.{machine}]
                machine = "{machine}"
                command = "beat"
                cron = "*/{BEAT_SECONDS} * * * * *"
                "#
            );
        }
        write_file(&self.directory, "secret", HOOK_SECRET);
        write_file(&self.directory, "statehouse.toml", file);
        self.operator.change("deploy --without-users");
    }

    /// Writes a version of the guest to the operator's directory. Returns the file's name.
    fn module(&self, version: u8) -> String {
        const MARKER: &[u8] = b"branch-version:0";
        let mut bytes = std::fs::read(component("branch")).expect("the component is committed");
        let marker = bytes.windows(MARKER.len()).position(|window| window == MARKER).expect("a marker");
        bytes[marker + MARKER.len() - 1] += version;
        let name = format!("branch-{version}.wasm");
        write_file(&self.directory, &name, bytes);
        name
    }

    /// Lets the operator use all running nodes but these. The customers always try all nodes.
    fn avoid(&mut self, nodes: &[usize]) {
        let usable = self.cluster.running().into_iter().filter(|node| !nodes.contains(node));
        self.operator.endpoints = usable.map(|node| self.cluster.address(node)).collect();
    }

    fn one_in(&mut self, cases: u64) -> bool {
        self.random.below(cases) == 0
    }

    fn take(&mut self, (name, action): Step) {
        self.operator.note(&format!("step: {name}"));
        self.step = name;
        action(self);
        self.customers.wait_for_orders(2);
        outages::repair(self);
        self.counts.add(&format!("steps: {name}"), 1);
    }
}

/// Prints the counts at the end, and after a failure the command that repeats the run.
struct Report {
    counts: Counts,
    command: String,
}

impl Drop for Report {
    fn drop(&mut self) {
        self.counts.0.lock().iter().for_each(|(event, count)| eprintln!("{count:9} {event}"));
        if std::thread::panicking() {
            eprintln!("to repeat this: {}", self.command);
        }
    }
}

/// The steps whose names contain one of the `parts`.
fn select_steps(is_short: bool, parts: &str) -> Vec<Step> {
    let mut steps = [STEPS, conservation::STEPS, resident::STEPS, &[PROMOTION]].concat();
    if !is_short {
        steps.extend([FURTHER_STEPS, conservation::FURTHER_STEPS, resident::FURTHER_STEPS].concat());
    }
    steps.retain(|(name, _)| parts.split(',').any(|part| name.contains(part)));
    let mounts = |(name, _): &Step| name.contains(conservation::SMALL_DISK);
    if steps.iter().any(mounts) && !SmallDisk::can_mount() {
        eprintln!("the steps with a {} are left out: run as root to mount one", conservation::SMALL_DISK);
        steps.retain(|step| !mounts(step));
    }
    steps.extend(parts.split(',').any(|part| part == FULL_DISK.0).then_some(FULL_DISK));
    assert!(!steps.is_empty(), "SYSTEM_STEPS is {parts:?}, which selects no step");
    steps
}

#[tokio::test(flavor = "multi_thread")]
async fn the_total_is_exact_or_differs_as_announced() {
    let _alone = alone().await;
    let seed = from_environment("SYSTEM_SEED").unwrap_or(SEED);
    let minutes = from_environment("SYSTEM_MINUTES").unwrap_or(0);
    let parts = std::env::var("SYSTEM_STEPS").unwrap_or_default();
    let is_short = minutes == 0 && parts.is_empty();
    let mut steps = select_steps(is_short, &parts);
    let command =
        format!("make test-system SYSTEM_SEED={seed} SYSTEM_MINUTES={minutes} SYSTEM_STEPS='{parts}'");
    eprintln!("{command}");
    let (report, begun) = (Report { counts: Counts::default(), command }, Instant::now());
    let mut system = System::start(Random::new(seed), report.counts.clone(), None).await;
    for number in 0.. {
        if number >= steps.len() && begun.elapsed().as_secs() >= minutes * 60 {
            break;
        }
        if number % steps.len() == 0 {
            // The seed of `make test` keeps its meaning if only `STEPS` are shuffled.
            let shuffled = if is_short { STEPS.len() } else { steps.len() };
            system.random.shuffle(&mut steps[..shuffled]);
        }
        if number >= steps.len() {
            tokio::time::sleep(PAUSE).await;
        }
        let step = steps[number % steps.len()];
        eprintln!("{:5} s  {}", begun.elapsed().as_secs(), step.0);
        system.take(step);
    }
    system.audit();
    system.count_totals();
}

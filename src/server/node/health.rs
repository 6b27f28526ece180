//! The health checks of a node, for `/readyz`, `status`, `doctor` and the metrics.
//!
//! Must never send a request or wake a Raft group: checks run often, and must answer without a majority.

mod access;
mod bindings;
mod capacity;
mod damage;
mod guards;
mod hardware;
mod heavy_users;
mod hooks;
mod idempotency;
mod indexes;
mod lag;
mod outboxes;
mod seeds;
mod standby;
mod ties;
mod upgrade;
mod zones;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use indicatif::HumanBytes;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use super::base::Base;
use super::config::NodeConfig;
use super::disk::DiskLevel;
use super::local_catalog::LocalCatalog;
use super::module_cache::ModuleCache;
use super::peers::Peers;
use super::replica::Replica;
use super::replica::context::NodeContext;
use super::replica::machine::{Machine, NotOpen};
use super::replica::registry::Registry;
use super::replica::snapshot_findings::way_out;
use crate::error::Error;
use crate::id::NodeId;
use crate::memory;
use crate::messages::HealthCheck;
use crate::storage::directory::Directory;
use crate::storage::space::DiskSpace;
use crate::tls::{self, TlsServer, TlsStatus};

const DAY_SECONDS: i64 = 86_400;
/// A certificate that expires within this many days causes a warning.
const CERTIFICATE_DAYS_MIN: i64 = 14;
/// A lower limit on open files causes a warning.
const OPEN_FILES_MIN: u64 = 4_096;
/// An outbox, or the idempotency keys of a user, cause a warning above this share of their limit.
const USED_PERCENT_MAX: u64 = 80;
/// A problem names at most this many machines.
const NAMES_MAX: usize = 5;

/// What a check has found, with the remedy.
enum Problem {
    Warning(String),
    Failure(String),
}

/// Runs the health checks. Has no router, so it cannot send requests.
pub(in crate::node) struct Health {
    config: Arc<NodeConfig>,
    directory: Arc<Directory>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    module_cache: Arc<ModuleCache>,
    peers: Arc<Peers>,
    pub key_failures: Mutex<access::KeyFailures>,
    binding_failures: Mutex<bindings::BindingFailures>,
    hook_tallies: Mutex<hooks::HookTallies>,
    /// The ports for clients that have TLS.
    tls_ports: Mutex<Vec<Arc<TlsServer>>>,
}

impl Health {
    pub fn new(base: &Base) -> Health {
        Health {
            config: base.config.clone(),
            directory: base.directory.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            module_cache: base.module_cache.clone(),
            peers: base.peers.clone(),
            key_failures: Mutex::default(),
            binding_failures: Mutex::default(),
            hook_tallies: Mutex::default(),
            tls_ports: Mutex::default(),
        }
    }

    /// Runs all health checks.
    pub fn checks(&self) -> Vec<HealthCheck> {
        // A stalled disk can delay its end. It reaches no other node, and must not blame them.
        if let Some(fault) = self.context.failure() {
            return vec![HealthCheck {
                name: "tasks".into(),
                problem: format!("the node has stopped serving: {fault}"),
                fails: true,
            }];
        }
        let found = [
            ("majority", self.check_majority().err().map(|why| Problem::Failure(why.to_string()))),
            ("fence", self.fence_problem()),
            ("peers", self.unreachable_peers()),
            ("machines", self.unavailable_machines()),
            ("halted", self.halted_machines().or_else(|| self.unopened_machines())),
            ("tie", self.tied_machines()),
            ("lag", self.lagging_replicas()),
            ("core", self.busy_machines()),
            ("memory", capacity::short_memory()),
            ("disk", self.low_disk()),
            ("disk_speed", self.slow_disk()),
            ("damage", self.damage().or_else(|| self.kept_files())),
            ("tasks", self.dead_tasks()),
            ("certificates", self.certificate_problem()),
            ("peer_access", self.open_peer_port()),
            ("open_files", few_open_files()),
            ("backup", self.backup_problem()),
        ];
        let check = |(name, problem): (&str, Option<Problem>)| {
            let fails = matches!(problem, Some(Problem::Failure(_)));
            let problem = problem.map(|(Problem::Warning(text) | Problem::Failure(text))| text);
            HealthCheck { name: name.into(), problem: problem.unwrap_or_default(), fails }
        };
        found.into_iter().map(check).collect()
    }

    /// Adds a port for clients to those whose certificates are checked.
    pub fn monitor_tls(&self, port: Arc<TlsServer>) {
        self.tls_ports.lock().push(port);
    }

    /// Fails if this node reaches neither a majority of the cluster nor a leader.
    pub fn check_majority(&self) -> Result<(), Error> {
        let (catalog, reachable) = (self.catalog.load(), self.reachable_nodes());
        let voters = || catalog.nodes.values().filter(|node| node.voter);
        let (reached, all) =
            (voters().filter(|node| reachable.contains(&node.node())).count(), voters().count());
        if 2 * reached > all || has_leader(&self.catalog.replica, &reachable) {
            return Ok(());
        }
        Err(Error::Unavailable(format!(
            "no majority: this node reaches {reached} of {all} voting nodes. Start the others; if they are \
             lost for good, see `statehouse recover --help`"
        )))
    }

    /// Sets the metrics that the checks are based on.
    pub fn update_health_metrics(&self) {
        let (context, catalog) = (&self.context, &self.catalog.replica);
        let metrics = &context.metrics.health;
        metrics.leader_known.set(has_leader(catalog, &self.reachable_nodes()).into());
        let groups = self.machines_without_majority().len() + usize::from(self.check_majority().is_err());
        metrics.groups_without_majority.set(groups as i64);
        let standby = context.following.report(context.cluster_clock.wall_ms());
        metrics.standby_lag.set(standby.and_then(|it| it.lag_ms).map_or(0, |lag_ms| (lag_ms / 1_000) as i64));
        metrics.disk_full.set((context.disks.own() >= DiskLevel::Full).into());
        if let Some(space) = DiskSpace::of(self.directory.root()) {
            metrics.disk_used_percent.set(100 - (space.free_bytes / (space.total_bytes / 100).max(1)) as i64);
        }
        metrics.certificate_expiry.set(self.first_expiry(&self.tls_in_use()).map_or(0, |(at, _)| at));
        metrics.apply_lag.set(self.lags().first().map_or(0.0, |(_, lag_ms)| *lag_ms as f64 / 1e3));
        metrics.log_write_pending.set(context.log.disk_speed().pending_ms as f64 / 1e3);
        metrics.disk_slow.set(context.vitals.is_slow().into());
        metrics.memory_budget_bytes.set(memory::budget_bytes() as i64);
        metrics.memory_used_bytes.set(memory::used_and_usable_bytes().map_or(0, |(used, _)| used as i64));
        metrics.memory_halvings.set(memory::halvings().into());
        for (part, bytes) in memory::measure_parts() {
            metrics.memory_part_bytes.get_or_create(&[("part", part.to_owned())]).set(bytes as i64);
        }
        metrics.damage.set(self.damage().is_some().into());
        metrics
            .clock_offset
            .set((context.clock.now().wall_ms as f64 - context.cluster_clock.wall_ms() as f64) / 1e3);
        context.metrics.border.set_refusing(self.refusing_hooks().into_iter().map(|(name, _)| name));
        metrics.dead_task_count.set(metrics.dead_tasks.names().len() as i64);
    }

    fn reachable_nodes(&self) -> BTreeSet<NodeId> {
        self.peers.members().into_iter().filter(|member| member.reachable).map(|member| member.node).collect()
    }

    fn machines_without_majority(&self) -> Vec<String> {
        let reachable = self.reachable_nodes();
        if self.catalog.load().nodes.keys().all(|node| reachable.contains(node)) {
            return Vec::new();
        }
        self.machines_where(|machine| {
            let replicas = &machine.record.replicas;
            let reached = replicas.iter().filter(|replica| reachable.contains(&replica.node())).count();
            2 * reached <= replicas.len() && !machine.replica().is_some_and(|own| has_leader(own, &reachable))
        })
    }

    fn unavailable_machines(&self) -> Option<Problem> {
        let names = listed(self.machines_without_majority())?;
        Some(Problem::Failure(format!(
            "no majority of the replicas of {names} can be reached: start the nodes that `statehouse machine \
             show` lists"
        )))
    }

    fn halted_machines(&self) -> Option<Problem> {
        let unrestorable = self.machines_where(|it| it.replica().is_some_and(|own| own.is_unrestorable()));
        if let Some(first) = unrestorable.first() {
            let remedy = way_out(first);
            return Some(Problem::Failure(format!(
                "the replicas of {} are halted, because the module cannot rebuild their state: {remedy}. \
                 Only if another replica still serves, `statehouse machine reseed` may help too",
                listed(unrestorable)?
            )));
        }
        let names = listed(self.machines_where(|machine| match &machine.open {
            // The tie has its own advice.
            Ok(open) if self.context.disputes.tie(open.replica.group).is_some() => false,
            Ok(open) => open.replica.halted().is_some() && !open.replica.is_stopped_by_damage(&self.context),
            Err(NotOpen::Broken(Error::LimitReached(_))) => false,
            Err(why) => {
                matches!(why, NotOpen::Broken(_))
                    && !self.module_cache.damaged().contains_key(&machine.module)
            }
        }))?;
        Some(Problem::Failure(format!(
            "the replicas of {names} are halted: see `statehouse machine explain`, then `statehouse machine \
             reseed`"
        )))
    }

    /// Machines that this node lacks the means to open, such as the memory to compile. A reseed would not
    /// help.
    fn unopened_machines(&self) -> Option<Problem> {
        let mut reason = None;
        let mut names = Vec::new();
        for machine in self.registry.all().iter() {
            if let Err(NotOpen::Broken(why @ Error::LimitReached(_))) = &machine.open {
                reason.get_or_insert_with(|| why.to_string());
                names.push(machine.record.name.clone());
            }
        }
        Some(Problem::Failure(format!("this node cannot open {}: {}", listed(names)?, reason?)))
    }

    fn machines_where(&self, holds: impl Fn(&Machine) -> bool) -> Vec<String> {
        let machines = self.registry.all();
        machines.iter().filter(|machine| holds(machine)).map(|machine| machine.record.name.clone()).collect()
    }

    fn backup_problem(&self) -> Option<Problem> {
        let health = &self.context.metrics.health;
        let failure = health.backup_error.lock().as_ref().map(|why| format!("the last backup failed: {why}"));
        if let Some(why) = health.backup_loss.lock().as_ref() {
            let failure = failure.map(|failure| format!(". Also, {failure}")).unwrap_or_default();
            return Some(Problem::Failure(format!("no backup can be restored: {why}{failure}")));
        }
        failure.or_else(|| health.backup_damage.lock().clone()).map(Problem::Warning)
    }

    fn low_disk(&self) -> Option<Problem> {
        let space = DiskSpace::of(self.directory.root())?;
        let rest = format!(
            "{} of {} are free. Enlarge it, delete a machine, `statehouse table delete` rows, or delete \
             keys and run `statehouse kv compact`",
            HumanBytes(space.free_bytes),
            HumanBytes(space.total_bytes)
        );
        let lack = self.context.disks.lack(self.context.clock.now().monotonic_ms);
        match self.context.disks.own() {
            DiskLevel::Normal | DiskLevel::Low if lack.is_some() => lack.map(Problem::Warning),
            DiskLevel::Normal => None,
            DiskLevel::Low => Some(Problem::Warning(format!(
                "the disk is nearly full, so end users cannot add data: {rest}"
            ))),
            _ => Some(Problem::Failure(format!("the disk is full, and writes are refused: {rest}"))),
        }
    }

    fn dead_tasks(&self) -> Option<Problem> {
        let names = listed(self.context.metrics.health.dead_tasks.names())?;
        Some(Problem::Failure(format!(
            "background tasks have died ({names}): see the node's log, restart the node, and report this bug"
        )))
    }

    fn client_tls(&self) -> Vec<TlsStatus> {
        self.tls_ports.lock().iter().map(|port| port.status()).collect()
    }

    fn peer_tls(&self) -> Vec<TlsStatus> {
        self.context.net.iter().flat_map(|net| net.tls_status()).collect()
    }

    fn tls_in_use(&self) -> Vec<TlsStatus> {
        self.client_tls().into_iter().chain(self.peer_tls()).collect()
    }

    fn first_expiry(&self, in_use: &[TlsStatus]) -> Option<(i64, PathBuf)> {
        let served = in_use.iter().filter_map(|status| status.contents.first_expiry());
        let named = self.config.client_tls.iter().filter_map(tls::first_expiry);
        served.chain(named).min().map(|(at, file)| (at, file.to_owned()))
    }

    /// Examines the certificates in use, which may differ from those in the files.
    fn certificate_problem(&self) -> Option<Problem> {
        let (in_use, mut fails, mut problems) = (self.tls_in_use(), false, Vec::new());
        let remedy = "write a new one over it; no restart is needed";
        if let Some((at, file)) = self.first_expiry(&in_use) {
            let (left, file) = (at - (self.context.clock.now().wall_ms / 1_000) as i64, file.display());
            if left <= 0 {
                fails = true;
                problems.push(format!("the certificate {file} has expired: {remedy}"));
            } else if left < CERTIFICATE_DAYS_MIN * DAY_SECONDS {
                problems.push(format!("the certificate {file} expires in {} hours: {remedy}", left / 3_600));
            }
        }
        if let (Some(peer), Some(address)) = (self.peer_tls().first(), self.peers.peer_address()) {
            if let Some(file) = peer.contents.revoked_file() {
                fails = true;
                problems.push(format!("the certificate {} is revoked: {remedy}", file.display()));
            }
            let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
            if let Some(file) = peer.contents.file_not_for(host) {
                problems.push(format!(
                    "other nodes cannot connect to {address}, because the certificate {} does not name \
                     {host}: {remedy}",
                    file.display()
                ));
            }
        }
        let errors: BTreeSet<_> = in_use.iter().filter_map(|status| status.reload_error.as_ref()).collect();
        problems
            .extend(errors.iter().map(|why| format!("the former certificates stay in use, because {why}")));
        let problem = if fails { Problem::Failure } else { Problem::Warning };
        (!problems.is_empty()).then(|| problem(problems.join(". Also, ")))
    }

    /// Warns if the node is open to strangers, or its peer port gives away what the ports for clients
    /// protect.
    fn open_peer_port(&self) -> Option<Problem> {
        let net = self.context.net.as_ref()?;
        let remedy = "`statehouse cluster close --help` has the steps to close the cluster";
        let (clients, peers) = (self.client_tls(), self.peer_tls());
        let needs_certificates = self.tls_ports.lock().iter().any(|port| port.has_authorities());
        let checks_clients = self.catalog.has_rules() || needs_certificates;
        if net.is_insecure() || (peers.is_empty() && checks_clients) {
            return Some(Problem::Warning(format!(
                "any program that reaches the peer port {} can read and change all data: {remedy}",
                net.address()
            )));
        }

        let peer = peers.first()?;
        let is_shared = clients.iter().any(|client| client.contents.has_authority_of(&peer.contents));
        (is_shared && self.config.peer_names.is_empty()).then(|| {
            Problem::Warning(
                "a client's certificate also passes as that of a node, because --client-ca and --peer-ca \
                 share an authority: give nodes an authority of their own, or list them in --peer-names"
                    .into(),
            )
        })
    }
}

fn has_leader(replica: &Replica, reachable: &BTreeSet<NodeId>) -> bool {
    replica.is_leader()
        || replica.role().and_then(|role| role.leader).is_some_and(|node| reachable.contains(&node))
}

fn few_open_files() -> Option<Problem> {
    let limit = getrlimit(Resource::Nofile).current.filter(|limit| *limit < OPEN_FILES_MIN)?;
    Some(Problem::Warning(format!(
        "the process may open only {limit} files: raise `ulimit -Hn` or `LimitNOFILE=` to {OPEN_FILES_MIN} \
         or more"
    )))
}

/// Lists the first names; `None` if there are none.
fn listed(names: Vec<String>) -> Option<String> {
    match names.len() {
        0 => None,
        1..=NAMES_MAX => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::upkeep::periodic::PeriodicThread;
    use crate::{Node, NodeConfig};

    async fn faulty_task() {
        panic!("with a secret");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_task_or_a_thread_that_dies_fails_a_check_and_one_that_ends_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let config = NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "a") };
        let node = Node::open(config).await.unwrap();
        let check = || node.checks().into_iter().find(|check| check.name == "tasks").unwrap();
        node.parts.base.lifecycle.spawn(async {}).await.unwrap();
        let cancelled = node.parts.base.lifecycle.spawn(tokio::time::sleep(Duration::from_secs(3_600)));
        cancelled.abort();
        cancelled.await.unwrap_err();
        assert_eq!((check().fails, &*check().problem), (false, ""));

        node.parts.base.lifecycle.spawn(faulty_task()).await.unwrap_err();
        let context = node.parts.base.context.clone();
        PeriodicThread::start("faulty thread", context, |_| panic!("with a secret")).unwrap().stop();
        let HealthCheck { fails, problem, .. } = check();
        assert!(fails && problem.contains("(faulty thread, node::health::tests::faulty_task)"), "{problem}");
        assert!(!problem.contains("secret"), "{problem}");
        assert!(node.metrics().await.contains("statehouse_dead_tasks 2\n"));
        node.shutdown().await;
    }
}

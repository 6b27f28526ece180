//! Builds the parts of a node, each from those below it, and owns them.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::backups::Backups;
use super::balancer::Balancer;
use super::base::Base;
use super::bindings::Bindings;
use super::call_reports::CallReports;
use super::cluster::ClusterMembership;
use super::cluster::reconcile::Reconciler;
use super::cluster::replication_controller::ReplicationController;
use super::commands::Commands;
use super::consistency::ConsistencyChecker;
use super::healing::Healer;
use super::health::Health;
use super::issuers::Issuers;
use super::leases::Leases;
use super::live::LiveServer;
use super::machines::Machines;
use super::modules::Modules;
use super::outbox::delivery::Deliveries;
use super::outbox::operator::Outboxes;
use super::outbox::operator::destinations::Destinations;
use super::replica::open::StartupState;
use super::report::Reports;
use super::router::Router;
use super::supervision::Supervision;
use super::tables::Tables;
use super::threads::Threads;
use super::upgrades::rehearsals::Rehearsals;
use super::upgrades::replays::Replays;
use super::upgrades::safeguards::SafeguardTasks;
use super::upgrades::versions::Versions;
use super::upkeep::disk_space::DiskUpkeep;
use super::upkeep::machine_gc::Removal;
use super::upkeep::snapshot_transfer::SnapshotTransfers;
use super::users::Users;
use super::watches::WatchServer;
use crate::error::Error;
use crate::thread_safe::thread_safe;

/// The parts of a running node, from the bottom up. All clones of a [`Node`](super::Node) share them.
pub(in crate::node) struct NodeParts {
    pub base: Base,
    pub router: Arc<Router>,
    pub modules: Arc<Modules>,
    pub commands: Arc<Commands>,
    pub machines: Arc<Machines>,
    pub safeguards: Arc<SafeguardTasks>,
    pub leases: Arc<Leases>,
    pub deliveries: Arc<Deliveries>,
    pub watches: Arc<WatchServer>,
    pub live: Arc<LiveServer>,
    pub consistency: Arc<ConsistencyChecker>,
    pub snapshot_transfers: Arc<SnapshotTransfers>,
    pub disk_upkeep: Arc<DiskUpkeep>,
    pub health: Arc<Health>,
    pub reports: Arc<Reports>,
    pub call_reports: CallReports,
    pub users: Arc<Users>,
    pub issuers: Arc<Issuers>,
    pub bindings: Arc<Bindings>,
    pub versions: Arc<Versions>,
    pub rehearsals: Arc<Rehearsals>,
    pub outboxes: Arc<Outboxes>,
    pub replays: Replays,
    pub tables: Tables,
    pub destinations: Arc<Destinations>,
    pub membership: Arc<ClusterMembership>,
    pub reconciler: Arc<Reconciler>,
    pub controller: Arc<ReplicationController>,
    pub backups: Arc<Backups>,
    pub balancer: Arc<Balancer>,
    pub healer: Arc<Healer>,
    pub supervision: Arc<Supervision>,
    pub threads: Mutex<Option<Threads>>,
    /// The startup task, which opens the machines.
    pub startup_task: Mutex<Option<JoinHandle<Result<(), Error>>>>,
}

thread_safe!(NodeParts: base, router, modules, commands, machines, leases, deliveries, watches, consistency,
    snapshot_transfers, disk_upkeep, health, reports, users, outboxes, destinations, membership, reconciler,
    call_reports, live, bindings,
    controller, backups, safeguards, threads, versions, replays, rehearsals, balancer, tables,
    issuers, healer, supervision, startup_task);

impl NodeParts {
    /// Builds the router and the features. `found` has the logs and states of the machines to be opened.
    pub fn new(base: Base, threads: Threads, removal: Arc<Removal>, found: StartupState) -> NodeParts {
        base.context.cluster_clock.note_logged(found.last_time());
        let router = Arc::new(Router::new(&base));
        let modules = Arc::new(Modules::new(&base, &router));
        let commands = Arc::new(Commands::new(&base, &router, &modules));
        let machines = Arc::new(Machines::new(&base, &router, &modules));
        let leases = Arc::new(Leases::new(&base, &router));
        let consistency = Arc::new(ConsistencyChecker::new(&base, &router, &modules));
        let health = Arc::new(Health::new(&base));
        let deliveries = Arc::new(Deliveries::new(&base, &router));
        let reports = Arc::new(Reports::new(&base, &router, &health, &deliveries));
        let users = Arc::new(Users::new(&base, &router, &reports));
        let versions = Arc::new(Versions::new(&base, &router, &modules, &machines, &users));
        let membership = Arc::new(ClusterMembership::new(&base, &router));
        let reconciler = Arc::new(Reconciler::new(&base, &router, &modules, removal, found));
        let backups = Backups::new(
            &base,
            &router,
            &modules,
            &machines,
            &leases,
            &users,
            &reconciler,
            &consistency,
            &reports,
        );
        NodeParts {
            safeguards: Arc::new(SafeguardTasks::new(&base, &router, &modules, &machines, &versions)),
            deliveries,
            watches: Arc::new(WatchServer::new(&base, &router, &modules, &commands)),
            live: LiveServer::new(&base, &router, &commands),
            healer: Arc::new(Healer::new(&base, &router, &modules, &consistency)),
            supervision: Arc::new(Supervision::new(&base, &router)),
            consistency,
            snapshot_transfers: Arc::new(SnapshotTransfers::new(&base, &router)),
            disk_upkeep: Arc::new(DiskUpkeep::new(&base, &router, &commands)),
            versions,
            rehearsals: Arc::new(Rehearsals::new(&base, &router, &modules, &commands)),
            outboxes: Arc::new(Outboxes::new(&base, &router)),
            call_reports: CallReports::new(&base, &router),
            replays: Replays::new(&base, &router, &modules),
            tables: Tables::new(&base, &router, &modules, &commands),
            destinations: Arc::new(Destinations::new(&base, &router, &reports)),
            controller: Arc::new(ReplicationController::new(&base, &router, &machines)),
            backups: Arc::new(backups),
            bindings: Arc::new(Bindings::new(&base, &router, &modules, &commands, &health, &reports)),
            issuers: Arc::new(Issuers::new(&base, &router, &health, &reports)),
            balancer: Arc::new(Balancer::new(&base, &router)),
            base,
            router,
            modules,
            commands,
            machines,
            leases,
            health,
            reports,
            users,
            membership,
            reconciler,
            threads: Mutex::new(Some(threads)),
            startup_task: Mutex::default(),
        }
    }
}

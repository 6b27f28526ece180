//! A node: opens a data directory, serves its machines, and shuts down.
//!
//! # Layout
//! A node is made of parts. Each is a struct with its own state and handles to the parts below it, so it
//! cannot call one above. `tests/tidy` checks the imports against the same order.
//!
//! At the top:
//! - `facade`: [`Node`], whose methods pass each call to a part
//! - `dispatch`: does the same for the requests of other nodes, and for the tasks that threads queue
//! - `parts`: owns the parts; `startup`: opens databases and starts threads; `threads`: ends them
//!
//! The features, each of which may use those in later lines:
//! - `backups`: backups, restores, recoveries and standbys; `balancer`: moves leaders and replicas between
//!   nodes
//! - `cluster`: adds and removes nodes, and moves replicas to where the catalog wants them
//! - `upgrades`: rehearsals, guards, rollbacks and replay files
//! - `users`: users, roles and their limits; `outbox::operator`: operators' changes of outboxes and
//!   destinations; `issuers`: end users' providers; `bindings`: hooks, schedules and sites
//! - `report`: the status of nodes and replicas; `call_reports`: the logs and figures of machines
//! - `live`: live queries; `healing`: finds and heals damage; `supervision`: bad disks, clocks and links
//! - `machines`: creates, upgrades and deletes machines; [`leases`], with sessions; [`watches`];
//!   `consistency`: compares and repairs replicas; `health`: health checks;
//!   `outbox::delivery`: fires timers, and delivers messages and webhooks
//! - `tables`: operators' access to rows
//! - `modules`: uploads and deletes modules, and copies them between nodes
//! - `upkeep`: work in the background
//! - `commands`: clients' commands and queries
//!
//! Below the features:
//! - `router`: proposes operations, finds machines, waits for replicas and asks other nodes
//! - `base`: the handles to all of the following, from which the router and the features are built
//! - `peers`: the other nodes, and which can be reached
//! - `local_catalog`: this node's copy of the catalog; `lifecycle`: starting, serving, stopping or failed
//! - `replica`: the raft loop, and how committed entries are applied
//! - `module_cache`: checks, stores, compiles and loads modules
//!
//! All may use the shared files:
//! - [`config`]: the settings; `requester`: a request's user; `allowance`: the limits of strangers
//! - `work`: the accounts by which strangers take turns; `following`: the record of a standby
//! - `rpc`: the requests between nodes; `vitals`: the results of probes; `cluster_clock`: the agreed time
//! - `background`: low-priority threads; `request_tracker`: requests in flight; `metrics`; `disk`: full disks

mod allowance;
mod background;
mod backups;
mod balancer;
mod base;
mod bindings;
mod call_reports;
mod cluster;
mod cluster_clock;
mod commands;
pub mod config;
mod consistency;
mod disk;
mod dispatch;
mod facade;
mod following;
mod healing;
mod health;
mod issuers;
pub mod leases;
mod lifecycle;
mod live;
mod local_catalog;
mod machines;
mod metrics;
mod module_cache;
mod modules;
mod outbox;
mod parts;
mod peers;
mod replica;
mod report;
mod request_tracker;
mod requester;
mod router;
mod rpc;
#[cfg(test)]
mod simulation;
mod startup;
mod supervision;
mod tables;
mod threads;
mod upgrades;
mod upkeep;
mod users;
mod vitals;
pub mod watches;
mod work;

pub(crate) use self::allowance::Stranger;
pub(crate) use self::backups::PromotionRequest;
pub use self::backups::recover::{Recovery, SurvivingMachine};
pub(crate) use self::balancer::{BalanceReport, MoveReport};
pub use self::cluster::founding;
pub use self::cluster::join::retry_until_available;
pub(crate) use self::cluster_clock::ClusterClock;
pub(crate) use self::commands::{Command, Once};
pub use self::facade::Node;
pub(crate) use self::following::StandbyReport;
pub(crate) use self::live::{
    AcceptedEncodings, AnswerSyntax, EncodedAnswer, EncodedUpdate, LiveFeed, LivePermit, UpdateEncoder,
    json_line,
};
pub(crate) use self::machines::UpgradeOptions;
pub use self::module_cache::builtin::KV as KV_COMPONENT;
pub(crate) use self::modules::Deletion;
pub use self::outbox::operator::Repair;
pub use self::outbox::operator::destinations::origin;
pub(crate) use self::router::disk_full::FULL_DISK;
pub(crate) use self::router::stream_order::StreamOrder;
pub(crate) use self::rpc::{LiveCall, ReplayAnswer, ReplayQuery, TablesAnswer, TablesQuery};
pub(crate) use self::tables::TableWrite;
pub(crate) use self::work::WorkAccount;

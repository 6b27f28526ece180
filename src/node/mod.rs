//! A node: opens a data directory, serves its machines, and shuts down.
//!
//! # Layout
//! A node is made of parts. Each is a struct with its own state and handles to the parts below it, so it
//! cannot call one above. `tests/tidy` checks the imports against the same order.
//!
//! At the top:
//! - `facade`: [`Node`], whose methods pass each call to a part
//! - `dispatch`: does the same for the requests of other nodes, and for the tasks that threads queue
//! - `parts`: builds and owns the parts; `startup`: opens the databases; `threads`: stops the threads
//!
//! The features, each of which may use those in later lines:
//! - `backups`: backups, restores and recoveries; `balancer`: moves leaders and replicas between nodes
//! - `cluster`: adds and removes nodes, and moves replicas to where the catalog wants them
//! - `replays`: records replay files
//! - `users`: users, roles and their limits; `outboxes`: operators' changes of outboxes and destinations
//! - `safeguards`: the leader's steps after an upgrade: guards, rollbacks, the deletion of kept states
//! - `versions`: operators' histories, rollbacks and confirmations of upgrades
//! - `rehearsals`: tries upgrades on copies of machines
//! - `report`: the status of nodes and replicas
//! - `machines`: creates, upgrades and deletes machines; [`leases`], with sessions; [`watches`];
//!   `consistency`: compares and repairs replicas; `health`: health checks;
//!   `delivery`: fires timers, and delivers messages and webhooks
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
//! - [`types`]: requests, responses and status types; [`config`]: the settings; `requester`: a request's user
//! - `rpc`: the requests between nodes; `divergence`: reports on replicas that differ
//! - `background`: low-priority threads; `request_tracker`: requests in flight; `metrics`; `disk`: full disks

mod background;
mod backups;
mod balancer;
mod base;
mod cluster;
mod commands;
pub mod config;
mod consistency;
mod delivery;
mod disk;
mod dispatch;
mod divergence;
mod facade;
mod health;
pub mod leases;
mod lifecycle;
mod local_catalog;
mod machines;
mod metrics;
mod module_cache;
mod modules;
mod outboxes;
mod parts;
mod peers;
mod rehearsals;
mod replays;
mod replica;
mod report;
mod request_tracker;
mod requester;
mod router;
mod rpc;
mod safeguards;
#[cfg(test)]
mod simulation;
mod startup;
mod threads;
pub mod types;
mod upkeep;
mod users;
mod versions;
pub mod watches;

// The former names of modules, for programs that use them.
#[doc(hidden)]
pub use self::types as request;

#[doc(hidden)]
pub use self::leases::recent_renewals as renewed;

pub use self::backups::recover::{Recovery, SurvivingMachine};
pub(crate) use self::balancer::{BalanceReport, MoveReport};
pub use self::facade::Node;
pub(crate) use self::machines::UpgradeOptions;
pub(crate) use self::modules::Deletion;
pub(crate) use self::outboxes::Repair;
pub(crate) use self::outboxes::destinations::origin;
pub(crate) use self::router::stream_order::StreamOrder;
pub(crate) use self::rpc::{ReplayAnswer, ReplayQuery};

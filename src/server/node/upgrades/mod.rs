//! A node's work before and after the upgrade of a machine. `machine::versions` has the rules.
//!
//! # Layout
//! - `rehearsals`: tries upgrades on copies of machines; `replays`: records replay files
//! - `safeguards`: the leader's steps after an upgrade: guards, rollbacks, the deletion of kept states
//! - `versions`: operators' upgrades, histories, rollbacks and confirmations
//! - `schemas`: compares the tables and tasks of two modules

pub(super) mod rehearsals;
pub(super) mod replays;
pub(super) mod safeguards;
mod schemas;
pub(super) mod versions;

//! A node's work before and after the upgrade of a machine. `machine::versions` has the rules.
//!
//! # Layout
//! - `rehearsals`: tries upgrades on copies of machines; `replays`: records replay files
//! - `safeguards`: the leader's steps after an upgrade: guards, rollbacks, the deletion of kept states
//! - `versions`: operators' histories, rollbacks and confirmations of upgrades

pub(super) mod rehearsals;
pub(super) mod replays;
pub(super) mod safeguards;
pub(super) mod versions;

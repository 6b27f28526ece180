//! Requests of clients: finding the machine, forwarding to its leader, and the errors that they get.
//!
//! # Layout
//! - `commands`: commands and queries; `sessions`, `idempotency`: exactly-once commands
//! - `machines`: creates, upgrades, finds and deletes machines; `settings`: their settings
//! - `users`: changes users and roles; `usage`: the limits of users
//! - `route`: forwards requests to the leader; `disk_full`: refuses those that a full disk has no room for
//! - `compiling`: adds to errors that a machine's module is still being compiled

pub(in crate::node) mod commands;
mod compiling;
mod disk_full;
mod idempotency;
pub(in crate::node) mod machines;
pub(in crate::node) mod route;
pub(in crate::node) mod sessions;
pub(in crate::node) mod settings;
pub(in crate::node) mod usage;
pub(in crate::node) mod users;

//! A node's work on the timers, messages and webhooks of its machines. `machine::outbox` has their rules.
//!
//! # Layout
//! - `delivery`: fires timers, and delivers messages and webhooks
//! - `operator`: operators' changes of outboxes and destinations

pub(super) mod delivery;
pub(super) mod operator;

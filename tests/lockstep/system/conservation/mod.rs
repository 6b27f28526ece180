//! The invariant of conservation: after a fault has ended and the advice of `doctor` has been followed word
//! for word, each replica has every acknowledged write that had one intact copy, and no key has applied
//! twice. The event history and the state that is kept for a rollback are still there too.
//!
//! Each fault is played as a passing one, on all nodes at once, and beside a node that is down, as long as an
//! intact copy remains. The customers go on meanwhile, and their books are audited after each step.
//!
//! The second invariant, that at no time two clusters acknowledge commands of one history, needs several
//! clusters. `tests/cli/operations/fences/drill.rs` checks both together.
//!
//! # Layout
//! - `disks`, `states` and `clocks` have the faults
//! - `drill` has the course of a step, and `vault` the writes and their check

mod clocks;
mod disks;
mod drill;
mod states;
mod vault;

use self::disks::{Content, Rows};
use self::drill::Nodes;
use self::states::Comparison;
use super::Step;
use crate::hardware::Unreadable;

/// Steps with these words in their names mount a file system. The preloaded library cannot imitate one,
/// because a node asks the kernel for its free space without the C library.
pub const SMALL_DISK: &str = "small disk";

/// One step for each kind of fault. Release 0.5.0 fails all five.
pub const STEPS: &[Step] = &[
    ("conservation: read errors in all tables", |system| {
        disks::fail_reads(system, Nodes::All, Unreadable::StateTables)
    }),
    ("conservation: wrong leader beside a stopped node", |system| {
        states::mislead(system, Nodes::BesideStopped, Comparison::ByVolume)
    }),
    ("conservation: bad blocks on all nodes", disks::flip_unread_rows),
    ("conservation: small disk on one node", |system| {
        disks::flip_on_small_disks(system, Nodes::One, Content::OwnFiles)
    }),
    ("conservation: most clocks briefly wrong", |system| clocks::jump_briefly(system, Nodes::Most)),
];

/// The other forms, which `make test` leaves out.
pub const FURTHER_STEPS: &[Step] = &[
    ("conservation: read errors in all files", |system| {
        disks::fail_reads(system, Nodes::All, Unreadable::AllFiles)
    }),
    ("conservation: read errors on one node", |system| {
        disks::fail_reads(system, Nodes::One, Unreadable::StateTables)
    }),
    ("conservation: read errors beside a stopped node", |system| {
        disks::fail_reads(system, Nodes::BesideStopped, Unreadable::StateTables)
    }),
    ("conservation: read errors of the only replica", disks::fail_reads_of_only_replica),
    ("conservation: bad blocks that pass", disks::flip_briefly),
    ("conservation: bad blocks that commands read", |system| {
        disks::flip_read_rows(system, Nodes::All, Rows::Different)
    }),
    ("conservation: bad blocks beside a stopped node", |system| {
        disks::flip_read_rows(system, Nodes::BesideStopped, Rows::Same)
    }),
    ("conservation: small disk on all nodes", |system| {
        disks::flip_on_small_disks(system, Nodes::All, Content::OwnFiles)
    }),
    ("conservation: small disk beside a stopped node", |system| {
        disks::flip_on_small_disks(system, Nodes::BesideStopped, Content::OwnFiles)
    }),
    ("conservation: small disk with large files", |system| {
        disks::flip_on_small_disks(system, Nodes::One, Content::LargeFiles)
    }),
    ("conservation: wrong leader of a quiet machine", |system| {
        states::mislead(system, Nodes::One, Comparison::ByTime)
    }),
    ("conservation: wrong leader through restarts", states::mislead_through_restarts),
    ("conservation: wrong leader with short logs", states::mislead_with_short_logs),
    ("conservation: all clocks briefly wrong", |system| clocks::jump_briefly(system, Nodes::All)),
    ("conservation: clocks briefly wrong beside a stopped node", |system| {
        clocks::jump_briefly(system, Nodes::BesideStopped)
    }),
    ("conservation: all clocks wrong for long", clocks::jump_for_long),
    ("conservation: clocks tied beside a stopped node", clocks::tie),
];

//! The invariant of resident machines: whatever is wrong with its `save` or `restore`, a machine ends with
//! each acknowledged command exactly once, and the operator needs nothing but the program's messages and a
//! corrected module.
//!
//! A step creates a machine of `guests/fragile` for each of its faults, and lets the states grow until the
//! faults show. The machines go through the step's ordeals, are mended, and go through them again. Commands
//! arrive all the time, and some of them crash.
//!
//! # Layout
//! - `drill` has the course of a step, `ordeals` the kills, moves and restores, and `list` the commands and
//!   their check

mod drill;
mod list;
mod ordeals;

use self::drill::play;
use self::ordeals::{kill_all, kill_one, move_replicas, restore_backup};
use super::Step;

/// A fault of `guests/fragile`.
#[derive(Clone, Copy)]
pub struct Fault {
    /// Its name in the guest's configuration.
    name: &'static str,
    /// Words of the guest or of the node that explain the fault to the operator.
    symptom: &'static str,
    /// Whether the snapshots count all the same, so that the machine needs no other module.
    is_harmless: bool,
}

const fn fault(name: &'static str, symptom: &'static str) -> Fault {
    Fault { name, symptom, is_harmless: false }
}

const SAVE_FAILS: Fault = fault("save-fails", "the list is too long to save");
const SAVE_CRASHES: Fault = fault("save-crashes", "the list is too long to save");
const SAVE_STOPS: Fault = fault("save-stops", "another result after a restore");
const RESTORE_FAILS: Fault = fault("restore-fails", "the list is too long to restore");
const RESTORE_CRASHES: Fault = fault("restore-crashes", "the list is too long to restore");
const RESTORE_STOPS: Fault = fault("restore-stops", "`restore` stops early");
const RESTORE_DROPS: Fault = fault("restore-drops", "`restore` drops a part of the state");

/// The faults that show at once.
const PROMPT: &[Fault] =
    &[SAVE_FAILS, SAVE_CRASHES, SAVE_STOPS, RESTORE_FAILS, RESTORE_CRASHES, RESTORE_STOPS, RESTORE_DROPS];

/// Each attempt at a snapshot takes a minute with these.
const SAVE_LOOPS: Fault = fault("save-loops", "time");
const RESTORE_LOOPS: Fault = fault("restore-loops", "time");

const ODDITIES: &[Fault] = &[
    Fault { is_harmless: true, ..fault("unstable", "other bytes after a restore") },
    Fault { is_harmless: true, ..fault("trailer", "unread") },
];

pub const STEPS: &[Step] =
    &[("resident: two faults", |system| play(system, &[SAVE_STOPS, RESTORE_CRASHES], &[kill_all]))];

/// The other forms, which `make test` leaves out.
pub const FURTHER_STEPS: &[Step] = &[
    ("resident: kills", |system| play(system, PROMPT, &[kill_one, kill_all])),
    ("resident: moves", |system| play(system, PROMPT, &[move_replicas])),
    ("resident: backups", |system| play(system, PROMPT, &[restore_backup, kill_all])),
    ("resident: oddities", |system| play(system, ODDITIES, &[kill_all, move_replicas, restore_backup])),
    ("resident: endless save", |system| {
        play(system, &[SAVE_LOOPS], &[kill_all, move_replicas, restore_backup])
    }),
    ("resident: endless restore", |system| {
        play(system, &[RESTORE_LOOPS], &[kill_all, move_replicas, restore_backup])
    }),
];

//! Tests of `machine` as a whole: scripts with their expected output, and properties.
//!
//! The scripts are in `tests/scripts/`. `UPDATE=1 cargo test --workspace --lib machine::tests` rewrites their
//! expected output: review the difference before you commit it.

mod aging;
mod idempotency;
mod leases;
mod outbox;
mod outbox_script;
mod properties;
mod script;
mod strangers;
mod triggers;
mod versions_script;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/scripts")
}

macro_rules! scripts {
    ($($name:ident)*) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];

        $(#[test]
        fn $name() {
            script::check(&scripts().join(concat!(stringify!($name), ".txt")));
        })*
    };
}

scripts! {
    savepoints
    clock_steps
    traps
    exhaustion
    creation
    events
    leases
    lease_ends
    client_leases
    lease_extensions
    sessions
    session_owners
    idempotency
    idempotency_expiry
    idempotency_limits
    resident_idempotency
    limits
    input_limits
    reads
    clock
    queries
    resident
    resident_verdicts
    resident_snapshots
    resident_undo
    unknown_operations
    upgrades
    resident_upgrades
    users
    profiles
    stranger_guards
    stranger_shares
    state_size
    quota_leases
    quota_state
    undone_inputs
    isolation
    leaks
    separation
    pristine
    random_seeds
    fork
    timers
    timer_failures
    refused_ticks
    tripwires
    guard_retries
    unready_indexes
    table_edits
    deferred_work
    quota_deferred
    outbox_control
    outbox_limits
    messages_sent
    messages_received
    message_accounts
    webhooks
    crashes
    resident_outbox
    rollbacks
    guards
    guarded_failures
    resident_rollbacks
    repeated_upgrades
    rollback_effects
}

#[test]
fn every_script_is_run() {
    let files = std::fs::read_dir(scripts()).expect("the scripts are in tests/scripts");
    let names = files.map(|file| file.expect("the directory can be listed").file_name());
    let found: BTreeSet<String> =
        names.map(|name| name.to_string_lossy().trim_end_matches(".txt").to_owned()).collect();
    assert_eq!(found, NAMES.iter().map(|name| (*name).to_owned()).collect());
}

//! Keeps what a replica has last found about the snapshots of its resident machine, and reports it.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::Replica;
use super::calls::readable;
use super::context::NodeContext;
use crate::error::Error;
use crate::id::Digest;
use crate::machine::batch::AppliedState;

/// The first words of the reason for a halt that a corrected module ends.
pub const UNRESTORABLE: &str = "its instance cannot be rebuilt";

/// The remedy for a module that cannot save or restore the state of the machine `name`.
pub fn way_out(name: &str) -> String {
    format!(
        "correct `save` and `restore` in its module, and run `statehouse machine upgrade {name} --module \
         CORRECTED.wasm`"
    )
}

/// A guest's message on one short line, without its backtrace.
pub fn brief(reason: &str) -> String {
    const CHARACTERS_MAX: usize = 400;
    let reason = readable(reason);
    let lines = reason.lines().take_while(|line| !line.starts_with(char::is_whitespace));
    Vec::from_iter(lines).join(" ").chars().take(CHARACTERS_MAX).collect()
}

/// The result of the last save or restore, with the guest's message.
#[derive(Clone, PartialEq, Eq)]
pub enum Finding {
    /// The snapshot counts nevertheless.
    Oddity(String),
    /// The new snapshot does not count. The former one and the log still give the state.
    Failure(String),
    /// The last snapshot and the log do not give the state.
    Unrestorable(String),
}

/// A finding, with the module that it is about.
type LastFinding = (Option<Digest>, Finding);

#[derive(Default)]
pub struct SnapshotFindings {
    last: Mutex<Option<Box<LastFinding>>>,
    is_log_too_long: AtomicBool,
}

impl SnapshotFindings {
    /// Records a finding about the state `applied`. Logs it unless it says nothing new.
    pub fn note(&self, replica: &Replica, applied: &AppliedState, finding: Finding, context: &NodeContext) {
        let is_failure = !matches!(finding, Finding::Oddity(_));
        self.set_failed(replica, is_failure);
        let former = self.last.lock().replace(Box::new((applied.module, finding.clone())));
        let former = former.filter(|former| former.0 == applied.module).map(|former| former.1);
        let machine = replica.calls.machine();
        let text = match (&finding, former) {
            (Finding::Oddity(_), Some(Finding::Oddity(_))) => return,
            (finding, Some(former)) if *finding == former => return,
            (Finding::Oddity(warning), _) => format!("the snapshot counts, but {warning}"),
            (Finding::Failure(why), _) => format!(
                "cannot save the machine: the snapshot does not count, so the former one stays and the log \
                 grows ({}): {why}",
                way_out(machine)
            ),
            (Finding::Unrestorable(why), _) => format!("{UNRESTORABLE} ({}): {why}", way_out(machine)),
        };
        match is_failure {
            true => tracing::error!(machine, index = %applied.index, "{text}"),
            false => tracing::warn!(machine, index = %applied.index, "{text}"),
        }
        replica.calls.record_snapshot(applied.index, is_failure, &text, context);
    }

    pub fn clear(&self, replica: &Replica) {
        *self.last.lock() = None;
        self.set_failed(replica, false);
    }

    fn set_failed(&self, replica: &Replica, has_failed: bool) {
        replica.usage.lock().has_failed_save = has_failed;
        self.is_log_too_long.fetch_and(has_failed, Ordering::Relaxed);
    }

    /// The last finding, unless it is about another module.
    pub fn about(&self, module: Digest) -> Option<Finding> {
        self.last.lock().as_ref().filter(|last| last.0 == Some(module)).map(|last| last.1.clone())
    }

    /// Has no effect unless snapshots fail.
    pub fn set_log_too_long(&self, is_too_long: bool) {
        let last = self.last.lock();
        let has_failed = last.as_ref().is_some_and(|last| !matches!(last.1, Finding::Oddity(_)));
        self.is_log_too_long.store(is_too_long && has_failed, Ordering::Relaxed);
    }

    pub fn is_log_too_long(&self) -> bool {
        self.is_log_too_long.load(Ordering::Relaxed)
    }

    /// Fails if the machine `name` must not add commands to its log.
    pub fn check_log(&self, name: &str) -> Result<(), Error> {
        if !self.is_log_too_long() {
            return Ok(());
        }
        Err(Error::LimitReached(format!(
            "the machine {name:?} gets no new snapshot, and its log is now larger than the free space of the \
             disk: {}, or enlarge the disk",
            way_out(name)
        )))
    }
}

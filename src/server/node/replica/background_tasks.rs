//! The queue through which threads that must not block start background tasks.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::consistency_check::HashAt;
use crate::error::Error;
use crate::id::{Digest, GroupId, Index, Term};
use crate::raft::SnapshotWanted;

/// A background task for threads that must not block.
#[derive(Debug)]
pub enum BackgroundTask {
    /// Send a snapshot to a replica.
    Send(SnapshotWanted),
    /// Send a snapshot to a replica whose state it is to replace, and report the result.
    Seed(SnapshotWanted, oneshot::Sender<Result<(), Error>>),
    /// Put this hash of a group that this node leads to the vote, and propose its check.
    CheckHash(GroupId, HashAt),
    /// Find out where a replica that has just halted diverged from its leader.
    Explain(GroupId),
    /// Fetch a module that a machine waits for, and resume the machine.
    Fetch(GroupId, Digest),
    /// Have a machine try again, after this pause, to apply an entry at which this computer failed.
    Resume(GroupId, Duration),
    /// Ask the group's leader for a hash check until this node has applied the batch at this index, in which
    /// an input ran out of budget here.
    AwaitDecision(GroupId, Index),
    /// Serve the outbox of a machine that this node leads in this term.
    Deliver(GroupId, Term),
    /// Propose the next step of a rollback, a guard or a kept state of a machine that this node leads.
    VersionStep(GroupId),
    /// Delete a received snapshot that is not needed.
    DropStaged(GroupId, Index),
}

/// The queue of background tasks. Never blocks.
pub struct BackgroundTasks {
    sender: mpsc::UnboundedSender<BackgroundTask>,
}

impl BackgroundTasks {
    /// Creates the queue, and the receiver for the task that runs them.
    pub fn new() -> (BackgroundTasks, mpsc::UnboundedReceiver<BackgroundTask>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (BackgroundTasks { sender }, receiver)
    }

    /// Queues a task.
    pub fn submit(&self, task: BackgroundTask) {
        // Fails only when the node stops.
        let _ = self.sender.send(task);
    }
}

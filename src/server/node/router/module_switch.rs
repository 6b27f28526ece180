//! Admits upgrades and rollbacks to the log, so that their modules cannot be deleted meanwhile.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::Router;
use crate::catalog::{RemovalStep, RemoveModule};
use crate::error::Error;
use crate::id::{Digest, GroupId, Index};
use crate::machine::batch::Operation;
use crate::node::module_cache::ModuleUse;
use crate::node::requester::Requester;

/// How often a switch takes the mark of a deletion away before it gives up.
const ATTEMPTS_MAX: u32 = 5;

impl Router {
    /// Admits an operation that switches a machine to `module`, and ends a deletion that has marked it. A
    /// deletion that marks it later finds the returned use, or the operation in the log.
    ///
    /// # Errors
    /// `NotFound` if the module was deleted.
    pub(super) async fn admit_switch(&self, group: GroupId, module: Digest) -> Result<Arc<ModuleUse>, Error> {
        // Before the catalog is read: a deletion updates the catalog first, and then looks for uses.
        let used = self.module_cache.begin_use(module, Some(group));
        for attempt in 0..ATTEMPTS_MAX {
            let catalog = self.catalog.load_full();
            if catalog.marked_modules.contains(&module) {
                let command = RemoveModule::step_command(RemovalStep::Unmark, [module], Index(0));
                self.propose_boxed(Operation::command(command)).await.map_err(not_switched)?;
            } else if catalog.modules.contains_key(&module) {
                return Ok(used);
            } else if attempt > 0 {
                return Err(Error::NotFound(format!("the module {module} was deleted: push it again")));
            }
            self.confirm_catalog().await.map_err(not_switched)?;
        }
        Err(Error::Unavailable(format!("the module {module} is being deleted: try again")))
    }

    /// Proposes a change of the catalog from within another proposal.
    fn propose_boxed(&self, operation: Operation) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.propose(Requester::NONE, GroupId::CATALOG, operation).await.map(drop) })
    }
}

/// Holds the use of a module until the raft loop replies, also if the caller goes away.
pub(super) fn hold_until<T: Send + 'static>(
    used: Arc<ModuleUse>,
    reply: oneshot::Receiver<T>,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let reply = reply.await;
        drop(used);
        // The caller may have gone away.
        let _ = reply.map(|reply| sender.send(reply));
    });
    receiver
}

fn not_switched(why: Error) -> Error {
    match why {
        Error::Fault(_) => why,
        _ => Error::Unavailable(format!("the machine keeps its module: the catalog cannot be asked: {why}")),
    }
}

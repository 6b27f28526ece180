//! Tests upgrades of resident machines in separate instances, before they go into the log.
//!
//! In an upgrade, the present component saves the state and the new one restores it, and no command is
//! applied meanwhile. A component that loops there would block the machine until its time is up. So both
//! calls are tried before, and the caller learns what failed.

use super::Router;
use crate::error::Error;
use crate::id::{Digest, GroupId};
use crate::machine::resident::Halt;
use crate::node::background;
use crate::node::replica::machine::QueryExecutor;
use crate::node::rpc::{HandoverQuery, HandoverWay};

impl Router {
    /// Tests an upgrade or a rollback of a machine that this node leads. For other machines, their leader
    /// does it. An operator's change has had a fuller test already; a guard's gets it here.
    ///
    /// # Errors
    /// `Guest` if the state cannot be saved or restored, with the reason.
    pub(super) async fn rehearse_upgrade(
        &self,
        group: GroupId,
        module: Digest,
        by_guard: bool,
    ) -> Result<(), Error> {
        let Some(machine) = self.registry.by_group(group) else { return Ok(()) };
        if !machine.replica().is_some_and(|replica| replica.is_leader()) {
            return Ok(());
        }
        let _of_node = self.long_queries.acquire_many(super::long_query_permits(&machine)).await;
        let (name, context) = (machine.record.name.clone(), self.context.clone());
        let rehearse = move || -> Result<Result<(), Halt>, Error> {
            let parts = machine.serving()?;
            Ok(match &parts.queries {
                QueryExecutor::Resident(_) if by_guard => {
                    let query = HandoverQuery::new(module, HandoverWay::BytesFirst);
                    let answer = parts.try_handover(&context, &query)?;
                    match [answer.refusal, answer.loss, answer.flaw].into_iter().flatten().next() {
                        // After this error, the guard tries again.
                        Some(why) => return Err(Error::FailedPrecondition(why)),
                        None => Ok(()),
                    }
                }
                QueryExecutor::Resident(resident) => {
                    resident.rehearse_upgrade(&parts.replica, &context, module)
                }
                QueryExecutor::Stored(_) => Ok(()),
            })
        };
        let rehearsed = background::blocking("testing an upgrade", rehearse).await?;
        let failed = |why| {
            Error::Guest(format!(
                "the machine {name:?} was not upgraded and keeps its present component: {why}"
            ))
        };
        match rehearsed? {
            Ok(()) => Ok(()),
            Err(Halt::CannotSave(why)) => {
                Err(failed(format!("the present component cannot save its state: {why}")))
            }
            Err(Halt::CannotRestore(why)) => Err(failed(why)),
            Err(Halt::Fault(_)) if self.context.is_interrupted() => {
                Err(Error::Unavailable("the node is stopping; the machine was not upgraded".into()))
            }
            Err(why) => {
                // The log may have been truncated after a new snapshot meanwhile. The upgrade does not depend
                // on the test.
                tracing::warn!(machine = name, ?why, "cannot test an upgrade in advance");
                Ok(())
            }
        }
    }
}

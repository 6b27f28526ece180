//! Keeps the states and hashes of a replica that differs from its majority out of backups.
//!
//! A hash covers the effects of commands, so a wrong row that no command has read yet wins the vote. When
//! such a replica halts later, the archivers that read from its node save the machine again.

use std::time::Duration;

use bytes::Bytes;

use super::Backups;
use crate::backup::ExportStep;
use crate::error::Error;
use crate::id::GroupId;
use crate::machine::batch::AppliedState;
use crate::node::replica::consistency_check::HashAt;

/// How long the entries of a log wait for the vote on their hash. They are committed, and can go without it.
const LOG_VOTE_TIMEOUT: Duration = Duration::from_secs(1);

impl Backups {
    /// Fails unless a majority has the hash of a state of this node's replica.
    pub(super) async fn confirm_state(
        &self,
        group: GroupId,
        applied_state: &AppliedState,
    ) -> Result<(), Error> {
        let timeout = Duration::from_millis(self.config.read_wait_ms);
        self.consistency.confirm_majority(group, HashAt::of(applied_state), timeout).await
    }

    /// The same for the catalog's present state. Archivers ask in each round, and it seldom changes.
    pub(super) async fn confirm_catalog_state(&self) -> Result<(), Error> {
        let applied_state = self.catalog.replica.read_state().applied;
        if *self.confirmed_catalog.lock() != Some(applied_state.hash) {
            self.confirm_state(GroupId::CATALOG, &applied_state).await?;
            *self.confirmed_catalog.lock() = Some(applied_state.hash);
        }
        Ok(())
    }

    /// The encoded applied state that goes with the entries of a log. Empty without a majority for its hash.
    pub(super) async fn confirmed_head(&self, group: GroupId, applied_state: &AppliedState) -> Bytes {
        match self.consistency.confirm_majority(group, HashAt::of(applied_state), LOG_VOTE_TIMEOUT).await {
            Ok(()) => applied_state.encode().into(),
            Err(why) => {
                tracing::debug!(%group, %why, "entries are archived without their hash");
                Bytes::new()
            }
        }
    }

    /// Refuses to continue an archiver's log from a state that may be wrong, until it asks for a new one.
    pub(super) fn check_saved_state(&self, step: &ExportStep) -> Result<(), Error> {
        let disputes = &self.context.disputes;
        match step {
            ExportStep::Machine(request) if request.hold_log => {
                disputes.note_new_state(GroupId(request.group), request.archiver);
            }
            ExportStep::Log(request)
                if !request.standby
                    && !request.hold_only
                    && disputes.doubts_saved_state(GroupId(request.group), request.archiver) =>
            {
                return Err(Error::FailedPrecondition(format!(
                    "the replica on {} has differed from the others: save the machine again",
                    self.context.name
                )));
            }
            _ => {}
        }
        Ok(())
    }
}

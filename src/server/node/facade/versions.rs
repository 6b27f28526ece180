//! The methods of [`Node`] for the history of a machine's modules, rollbacks and confirmations.

use super::Node;
use crate::error::Error;
use crate::id::{Digest, Index};
use crate::messages::{ExternalEffects, HistoryEntry, RollbackPreview, VersionStatus};
use crate::node::upgrades::versions::{RolledBack, TableComparison};
use crate::tables::compare::Switch;

/// Histories and rollbacks.
impl Node {
    /// The ways back from a machine's last upgrade, at `index` or later. `None` if it has no history, or no
    /// replica answers at once.
    pub(crate) async fn describe_versions(&self, machine: &str, index: Index) -> Option<VersionStatus> {
        self.parts.versions.describe(machine, index).await
    }

    /// The same after all that was acknowledged, with the machine's creation and the changes of its module.
    pub(crate) async fn machine_history(
        &self,
        machine: &str,
    ) -> Result<(VersionStatus, Vec<HistoryEntry>), Error> {
        self.parts.versions.history(machine).await
    }

    /// Describes a rollback without doing it. With the state, it lists up to `keys_max` keys.
    pub(crate) async fn preview_rollback(
        &self,
        machine: &str,
        with_state: bool,
        keys_max: u32,
    ) -> Result<RollbackPreview, Error> {
        self.parts.versions.preview(machine, with_state, keys_max).await
    }

    /// Rolls a machine back whose last change is at `last_index`. A repetition succeeds without an effect.
    pub(crate) async fn roll_back_machine(
        &self,
        machine: &str,
        with_state: bool,
        last_index: u64,
        accepts_data_loss: bool,
    ) -> Result<RolledBack, Error> {
        self.parts
            .versions
            .roll_back(&self.requester, machine, with_state, last_index, accepts_data_loss)
            .await
    }

    /// Describes the effects that a change to `module` would have on a machine's tables.
    pub(crate) async fn compare_tables(
        &self,
        machine: &str,
        module: Digest,
        switch: Switch,
        searches_data: bool,
    ) -> Result<TableComparison, Error> {
        self.parts.versions.compare_tables(machine, module, switch, searches_data).await
    }

    /// The indexes that an upgrade builds first, those that it builds afterwards, and the rows so far.
    pub(crate) async fn describe_index_build(
        &self,
        machine: &str,
        module: Digest,
        checks_rows: bool,
    ) -> Result<(Vec<String>, Vec<String>, Option<u64>), Error> {
        let answer = self.parts.versions.describe_build(machine, module, checks_rows).await?;
        Ok((answer.ahead, answer.afterwards, answer.visited_rows))
    }

    /// The effects that the rollback of a machine's state has had.
    pub(crate) async fn describe_rollback(&self, machine: &str) -> Result<ExternalEffects, Error> {
        self.parts.versions.describe_rollback(machine).await
    }

    /// The effects that the deletion of a machine would have.
    pub(crate) async fn preview_deletion(&self, machine: &str) -> Result<ExternalEffects, Error> {
        self.parts.versions.preview_deletion(machine).await
    }

    /// Refuses an upgrade that would undo the work of the last one's safeguards.
    pub(crate) async fn check_upgrade(&self, machine: &str, module: Digest) -> Result<(), Error> {
        self.parts.versions.check_upgrade(machine, module).await
    }

    /// Ends a machine's guard, clears its alarm, and discards its kept state.
    pub(crate) async fn confirm_upgrade(&self, machine: &str) -> Result<(), Error> {
        self.parts.versions.confirm(&self.requester, machine).await
    }
}

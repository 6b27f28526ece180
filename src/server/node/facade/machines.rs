//! The methods of [`Node`] for machines.

use std::collections::HashMap;

use bytes::Bytes;

use super::Node;
use crate::error::Error;
use crate::id::{Digest, Index, Term};
use crate::machine::settings::Settings;
use crate::messages::divergence::Explanation;
use crate::messages::{MachineInfo, ReplicaInfo, ReplicaReport, Verified};
use crate::node::machines::{AppliedUpgrade, UpgradeOptions};
use crate::node::rpc::RewindEffects;

/// Machines.
impl Node {
    /// Gives a machine a new secret seed for its random numbers. Returns the index of that change.
    pub(crate) async fn seed_random(&self, machine: &str) -> Result<Index, Error> {
        self.parts.machines.seed_random(&self.requester, machine).await
    }

    /// Lets a machine of `builtin:kv` continue at a revision that the clock decides, and compacts it there.
    pub(crate) async fn skip_revisions(&self, machine: &str) -> Result<(), Error> {
        self.parts.machines.skip_revisions(&self.requester, machine).await
    }

    /// Sets whether the inputs of a batch share an instance. Returns the index of that change.
    pub(crate) async fn share_instances(&self, machine: &str, is_on: bool) -> Result<Index, Error> {
        self.parts.machines.share_instances(&self.requester, machine, is_on).await
    }

    /// Creates a machine from a module. Its first input is `created`; if the machine refuses it, the machine
    /// is deleted again.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), statehouse::Error> {
    /// let module = node.builtin("kv").await?;
    /// node.create_machine("kv", module, "".into()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn create_machine(
        &self,
        name: &str,
        module: Digest,
        configuration: Bytes,
    ) -> Result<MachineInfo, Error> {
        self.create_replicated(name, module, configuration, crate::catalog::REPLICAS_DEFAULT).await
    }

    /// Creates a machine with `replicas` replicas instead of three; with fewer, as long as there are fewer
    /// nodes.
    pub async fn create_replicated(
        &self,
        name: &str,
        module: Digest,
        configuration: Bytes,
        replicas: u32,
    ) -> Result<MachineInfo, Error> {
        self.create_settled(name, module, configuration, replicas, None).await
    }

    /// Creates a machine with settings other than the defaults.
    pub async fn create_settled(
        &self,
        name: &str,
        module: Digest,
        configuration: Bytes,
        replicas: u32,
        settings: Option<Settings>,
    ) -> Result<MachineInfo, Error> {
        self.parts
            .machines
            .create_settled(&self.requester, name, module, configuration, replicas, settings)
            .await
    }

    /// Changes the settings of a machine that `change` names; zero resets a setting to its default.
    ///
    /// # Errors
    /// `Invalid` names the setting and its range; otherwise see [`apply`](Node::apply).
    pub async fn configure_machine(&self, name: &str, change: Settings) -> Result<MachineInfo, Error> {
        self.parts.machines.configure_machine(&self.requester, name, change).await
    }

    /// Upgrades a machine to another module, on every replica from the same log index on. The new component
    /// receives `argument`, and its answer is returned. If it refuses or fails, the machine keeps its present
    /// component, and nothing has changed. The former state is kept for 24 hours, for `statehouse machine
    /// rollback --state`. A repetition of the last upgrade returns its answer, and changes nothing.
    ///
    /// # Errors
    /// `NotFound` for the machine or the module; `Invalid` if the module has another world, if a replica
    /// cannot compile it, or if it refuses; `Guest` if it traps or uses up its budget; `Unknown` if the
    /// upgrade may have been applied: the machine's module shows whether it was. `FailedPrecondition` if the
    /// module describes its tables and tasks, and would lose or hide rows, timers or replies.
    pub async fn upgrade_machine(
        &self,
        name: &str,
        module: Digest,
        argument: Bytes,
    ) -> Result<(MachineInfo, Bytes), Error> {
        let upgraded = self.upgrade_with(name, module, argument, UpgradeOptions::default()).await?;
        Ok((upgraded.machine, upgraded.answer))
    }

    /// Like [`upgrade_machine`](Node::upgrade_machine), also if the module would lose or hide data.
    pub async fn upgrade_machine_with_data_loss(
        &self,
        name: &str,
        module: Digest,
        argument: Bytes,
    ) -> Result<(MachineInfo, Bytes), Error> {
        let options = UpgradeOptions { accepts_data_loss: true, ..UpgradeOptions::default() };
        let upgraded = self.upgrade_with(name, module, argument, options).await?;
        Ok((upgraded.machine, upgraded.answer))
    }

    /// Upgrades a machine with other safeguards than the default.
    pub(crate) async fn upgrade_with(
        &self,
        name: &str,
        module: Digest,
        argument: Bytes,
        options: UpgradeOptions,
    ) -> Result<AppliedUpgrade, Error> {
        Box::pin(self.parts.versions.upgrade(&self.requester, name, module, argument, options)).await
    }

    /// Deletes a machine with all its state.
    pub async fn delete_machine(&self, name: &str) -> Result<(), Error> {
        let group = self.parts.router.find_in_catalog(name).await?.record.group();
        self.parts.backups.await_archive(group).await;
        self.parts.machines.remove(&self.requester, group).await
    }

    /// Waits for a moment until this node knows the first `count` machines that were created before the call.
    pub(crate) async fn catch_up_on_machines(&self, count: usize) {
        self.parts.router.catch_up_on_machines(count).await
    }

    /// All machines, by name.
    pub fn machines(&self) -> Vec<MachineInfo> {
        self.parts.machines.machines()
    }

    /// Up to `count` machines, by name, that follow the name `after` and are `listed`.
    pub(crate) fn machine_page(
        &self,
        after: &str,
        count: usize,
        listed: impl Fn(&str) -> bool,
    ) -> Vec<MachineInfo> {
        self.parts.machines.page(after, count, listed)
    }

    /// One machine, with its settings. Updates the catalog first if the machine is not known here.
    pub async fn find_machine(&self, name: &str) -> Result<MachineInfo, Error> {
        self.parts.machines.find_machine(name).await
    }

    /// One machine, as this node knows it.
    #[doc(hidden)]
    pub fn machine(&self, name: &str) -> Result<MachineInfo, Error> {
        self.parts.machines.machine(name)
    }

    /// Whether a machine runs `builtin:kv`, of any release.
    #[doc(hidden)]
    pub fn is_kv(&self, machine: &str) -> bool {
        self.parts.base.catalog.is_kv(machine)
    }

    /// State of this node's replica of a machine; `None` if it has none.
    ///
    /// # Errors
    /// `NotFound`.
    #[doc(hidden)]
    pub fn replica(&self, name: &str) -> Result<Option<ReplicaInfo>, Error> {
        self.parts.machines.replica(name)
    }

    /// All replicas of a machine, each with the state of its log as its node reports it.
    ///
    /// # Errors
    /// `NotFound`.
    #[doc(hidden)]
    pub async fn replicas(&self, machine: &str) -> Result<Vec<ReplicaReport>, Error> {
        self.parts.reports.replicas(machine).await
    }

    /// Has the leader write its hash to the machine's log, waits until every replica has applied that entry,
    /// and returns the state of each. A replica that differs has halted. Replicas that still compile the
    /// module are waited for.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` without a leader.
    pub async fn verify_machine(&self, name: &str) -> Result<Verified, Error> {
        self.parts.consistency.verify_machine(name).await
    }

    /// Explains why the replica of a machine on a node has halted, and where it diverged from its leader.
    /// `node` is the node's name or id.
    ///
    /// # Errors
    /// `NotFound` for the machine or the node; `FailedPrecondition` if the node has no replica, or it is not
    /// halted; `Unavailable` if the node or the leader cannot be asked now.
    pub async fn explain_machine(&self, name: &str, node: &str) -> Result<Explanation, Error> {
        self.parts.consistency.explain_machine(name, node).await
    }

    /// Replaces the state of a machine's replica on a node with the leader's. `node` is the node's name or
    /// id. Returns the index of the new state.
    ///
    /// # Errors
    /// `NotFound` for the machine or the node; `FailedPrecondition` if the node has no replica, leads the
    /// machine's group or has its only replica, or if the vote on the leader's hash is tied; `Unavailable` if
    /// it failed and can be tried again. The replica then stays halted.
    pub async fn reseed_machine(&self, name: &str, node: &str) -> Result<Index, Error> {
        self.parts.consistency.reseed_machine(name, node).await
    }

    /// Decides a tie against a machine's replica on a node, and reseeds that replica.
    #[doc(hidden)]
    pub async fn break_tie(&self, name: &str, node: &str) -> Result<Index, Error> {
        Box::pin(self.parts.consistency.break_tie(name, node)).await
    }

    /// Has all replicas of a machine check their files. Returns the problems by the ids of their nodes.
    pub(crate) async fn scrub_machine(&self, name: &str) -> Result<HashMap<u64, String>, Error> {
        self.parts.healer.scrub_machine(name).await
    }

    /// Sets a machine's time back to the cluster's, or only describes that.
    pub(crate) async fn rewind_machine(&self, name: &str, is_preview: bool) -> Result<RewindEffects, Error> {
        self.parts.supervision.rewind(&self.requester, name, is_preview).await
    }

    /// The Raft term of this node's replica of a machine. Cheaper than [`replica`](Node::replica).
    pub(crate) fn term(&self, name: &str) -> Option<Term> {
        self.parts.machines.term(name)
    }
}

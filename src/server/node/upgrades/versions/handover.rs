//! Hands the state of a resident machine to its next module, also if the present one cannot save or restore.
//!
//! Promises: a corrected module stands in only after every replica that answers has rebuilt its own state
//! with it. A machine that is halted for lack of such a module can still be asked, and take the entry.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Versions, digest};
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, NodeId};
use crate::machine::outcome::Outcome;
use crate::messages::World;
use crate::node::background;
use crate::node::machines::UpgradeOptions;
use crate::node::replica::machine::Machine;
use crate::node::requester::Requester;
use crate::node::rpc::{
    HandoverAnswer, HandoverQuery, HandoverWay, RpcMethod, VersionsAnswer, VersionsQuery,
};

/// A trial saves and restores several times, each within the guest's time limit, and replays the log.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(1_800);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

impl Versions {
    /// Fails if an upgrade of a resident machine would lose its state. Lets `module` stand in if the present
    /// one is faulty, and returns whether it has done so.
    pub(super) async fn prepare_handover(
        &self,
        requester: &Requester,
        machine: &Machine,
        module: Digest,
        options: UpgradeOptions,
    ) -> Result<bool, Error> {
        let name = &machine.record.name;
        let refusal = |why: &str| {
            Error::Guest(format!(
                "the machine {name:?} was not upgraded and keeps its present component: {why}"
            ))
        };
        let has_stand_ins = self.catalog.load().version() >= ClusterVersion::STAND_INS;
        let way = if has_stand_ins { HandoverWay::StandInFirst } else { HandoverWay::BytesFirst };
        let (asked, answer) = self.try_handover(machine, module, way).await?;
        if let Some(why) = answer.refusal {
            return Err(refusal(&why));
        }
        if let Some(loss) = answer.loss.filter(|_| !options.accepts_data_loss) {
            return Err(Error::FailedPrecondition(format!(
                "the machine {name:?} was not upgraded, because that would lose data: {loss}. \
                 `--accept-data-loss` upgrades nevertheless"
            )));
        }
        let Some(replacement) = answer.replacement else { return Ok(false) };
        if options.expected_module.is_some_and(|expected| !replacement.replaces(expected)) {
            // The upgrade names the module that has come in between.
            return Ok(false);
        }
        self.catalog
            .check_version(ClusterVersion::STAND_INS, "corrected modules for faulty snapshots")
            .await?;
        if let Some(why) = self.try_stand_in_elsewhere(machine, module, asked).await {
            return Err(refusal(&why));
        }
        let group = machine.record.group();
        match self.router.propose(requester, group, replacement.operation()).await?.outcome {
            Outcome::Ok(_) => self.machines.publish_module(requester, group, module).await,
            _ => return Err(refusal("another change of its module came in between: try again")),
        }
        let flaw = answer.flaw.unwrap_or_default();
        tracing::warn!(machine = name, %module, flaw, "a corrected module has replaced a faulty one");
        Ok(true)
    }

    /// Fails if a rollback of a resident machine's code would lose its state.
    pub(super) async fn check_rollback_handover(
        &self,
        machine: &Machine,
        module: Digest,
        accepts_data_loss: bool,
    ) -> Result<(), Error> {
        let name = &machine.record.name;
        let why = match self.try_handover(machine, module, HandoverWay::BytesFirst).await?.1 {
            HandoverAnswer { refusal: Some(why), .. } => why,
            HandoverAnswer { loss: Some(loss), .. } if !accepts_data_loss => {
                format!("{loss}. `--accept-data-loss` rolls back anyway")
            }
            HandoverAnswer { flaw: Some(flaw), .. } => format!(
                "the present component cannot save its state and restore it, but `statehouse machine upgrade \
                 {name} --module {module}` returns without that: {flaw}"
            ),
            _ => return Ok(()),
        };
        Err(Error::Guest(format!("the machine {name:?} was not rolled back: {why}")))
    }

    /// Returns the answer of one replica, with its node.
    async fn try_handover(
        &self,
        machine: &Machine,
        module: Digest,
        way: HandoverWay,
    ) -> Result<(NodeId, HandoverAnswer), Error> {
        if machine.world == World::Stored || self.catalog.load().version() < ClusterVersion::ROLLBACKS {
            return Ok((self.router.id(), HandoverAnswer::default()));
        }
        let (node, answer) = self.ask_best(machine, handover_query(module, way)).await?;
        Ok((node, answer.handover.map(|answer| *answer).unwrap_or_default()))
    }

    /// Has the other replicas try a stand-in: their snapshots and their applied indexes differ. Returns the
    /// first refusal. A replica that cannot be asked checks the module when it reaches the entry.
    async fn try_stand_in_elsewhere(
        &self,
        machine: &Machine,
        module: Digest,
        asked: NodeId,
    ) -> Option<String> {
        let query = VersionsQuery { allows_halted: true, ..handover_query(module, HandoverWay::OnlyStandIn) };
        let others = machine.record.replicas.iter().map(|it| it.node()).filter(|node| *node != asked);
        let answers = join_all(others.map(|node| self.ask_at(node, machine, query.clone()))).await;
        answers.into_iter().find_map(|answer| answer.ok()?.handover?.refusal)
    }

    /// Like [`read`](Self::read), but a resident machine answers also while it waits for a corrected module.
    pub(super) async fn read_even_halted(
        &self,
        machine: &Machine,
        query: VersionsQuery,
    ) -> Result<VersionsAnswer, Error> {
        match machine.world {
            World::Stored => self.read(machine, query).await,
            World::Resident => Ok(self.ask_best(machine, query).await?.1),
        }
    }

    /// Asks a replica that serves, or else one that waits for a corrected module.
    async fn ask_best(
        &self,
        machine: &Machine,
        query: VersionsQuery,
    ) -> Result<(NodeId, VersionsAnswer), Error> {
        let _inside = self.lifecycle.enter()?;
        let mut nodes = Vec::from_iter(machine.record.replicas.iter().map(|replica| replica.node()));
        nodes.sort_by_key(|node| *node != self.router.id());
        let mut failure = None;
        for allows_halted in [false, true] {
            for &node in &nodes {
                match self.ask_at(node, machine, VersionsQuery { allows_halted, ..query.clone() }).await {
                    Ok(answer) => return Ok((node, answer)),
                    Err(Error::NotLeader { .. }) => {}
                    Err(why) => failure = Some(why),
                }
            }
        }
        let name = &machine.record.name;
        let failure =
            failure.or(machine.serving().err().filter(|why| !matches!(why, Error::NotLeader { .. })));
        Err(failure
            .unwrap_or_else(|| Error::Unavailable(format!("no replica of {name:?} answers: try again"))))
    }

    async fn ask_at(
        &self,
        node: NodeId,
        machine: &Machine,
        query: VersionsQuery,
    ) -> Result<VersionsAnswer, Error> {
        let query = VersionsQuery { group: machine.record.group, ..query };
        if node == self.router.id() {
            return Box::pin(self.read_here(query)).await;
        }
        let timeout = if query.handover.is_some() { TRIAL_TIMEOUT } else { ANSWER_TIMEOUT };
        self.router.ask(node, RpcMethod::Versions(query), timeout).await?.versions()
    }

    /// Answers a query from the replica on this node.
    pub(super) async fn try_handover_here(
        &self,
        machine: Arc<Machine>,
        query: &HandoverQuery,
    ) -> Result<HandoverAnswer, Error> {
        let module = digest(&query.module)?;
        let way = query.way();
        self.modules.compile_module(self.router.id(), module).await?;
        let context = self.context.clone();
        let open = machine.open.clone().map_err(|_| Error::NotLeader { leader: None })?;
        let trial = move || open.try_handover(&context, module, way);
        match background::run_at_normal_priority("handover", trial).await? {
            Err(Error::Fault(_)) if self.context.is_interrupted() => {
                Err(Error::Unavailable("the node is stopping; the machine was not upgraded".into()))
            }
            answer => answer,
        }
    }
}

fn handover_query(module: Digest, way: HandoverWay) -> VersionsQuery {
    let handover = HandoverQuery { module: module.to_string(), way: way as i32 };
    VersionsQuery { handover: Some(Box::new(handover)), ..VersionsQuery::default() }
}

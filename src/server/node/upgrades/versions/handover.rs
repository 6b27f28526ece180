//! Hands the state of a resident machine to its next module, also if the present one cannot save or restore.
//!
//! Promises: a corrected module stands in only after every replica that answers has rebuilt its own state
//! with it, and all have reached the same one. A machine that is halted for lack of such a module can still
//! be asked, and take the entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::{Versions, digest};
use crate::error::Error;
use crate::id::{Digest, NodeId};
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
        argument: Bytes,
        options: UpgradeOptions,
    ) -> Result<bool, Error> {
        let name = &machine.record.name;
        let refusal = |why: &str| {
            Error::Guest(format!(
                "the machine {name:?} was not upgraded and keeps its present component: {why}"
            ))
        };
        let check = |answer: &HandoverAnswer| match (&answer.refusal, &answer.loss) {
            (Some(why), _) => Err(refusal(why)),
            (None, Some(loss)) if !options.accepts_data_loss => Err(Error::FailedPrecondition(format!(
                "the machine {name:?} was not upgraded, because that would lose data: {loss}. \
                 `--accept-data-loss` upgrades nevertheless"
            ))),
            (None, _) => Ok(()),
        };
        let query = HandoverQuery {
            argument: Some(argument),
            shows_data: !options.hides_rows,
            ..HandoverQuery::new(module, HandoverWay::StandInFirst)
        };
        let (asked, answer) = self.try_handover(machine, query).await?;
        check(&answer)?;
        let Some(replacement) = answer.replacement else { return Ok(false) };
        if options.expected_module.is_some_and(|expected| !replacement.replaces(expected)) {
            // The upgrade names the module that has come in between.
            return Ok(false);
        }
        // The other replicas have other snapshots and applied indexes.
        let query = HandoverQuery::new(module, HandoverWay::OnlyStandIn);
        let others = self.ask_replicas(machine, query.clone(), Some(asked)).await;
        others.iter().try_for_each(check)?;
        let saved = others.iter().map(|other| other.saved_index).chain([answer.saved_index]).max();
        let query = HandoverQuery { state_at: saved, ..query };
        let states = self.ask_replicas(machine, query, None).await;
        if BTreeSet::from_iter(states.iter().filter_map(|it| it.state_hash.as_ref())).len() > 1 {
            return Err(refusal(
                "the present component cannot save its state and restore it, and the other one would give \
                 the replicas different states, because it stores something else for past commands: correct \
                 only `save` and `restore` first, and change the rest in a second upgrade",
            ));
        }
        self.revoke_later_grants(machine, module, options).await?;
        let group = machine.record.group();
        match self.router.propose(requester, group, replacement.operation()).await?.outcome {
            Outcome::Ok(_) => self.machines.publish_module(requester, group, module).await,
            _ => return Err(refusal("another change of its module came in between: try again")),
        }
        let flaw = answer.flaw.unwrap_or_default();
        tracing::warn!(machine = name, %module, flaw, "a corrected module has replaced a faulty one");
        Ok(true)
    }

    /// Fails if a rollback of a resident machine's code is impossible. Returns what it would lose.
    pub(super) async fn rollback_loss(
        &self,
        machine: &Machine,
        module: Digest,
    ) -> Result<Option<String>, Error> {
        let name = &machine.record.name;
        let query = HandoverQuery::new(module, HandoverWay::BytesFirst);
        let why = match self.try_handover(machine, query).await?.1 {
            HandoverAnswer { refusal: Some(why), .. } => why,
            HandoverAnswer { flaw: Some(flaw), .. } => format!(
                "the present component cannot save its state and restore it, but `statehouse machine upgrade \
                 {name} --module {module}` returns without that: {flaw}"
            ),
            answer => return Ok(answer.loss),
        };
        Err(Error::Guest(format!("the machine {name:?} was not rolled back: {why}")))
    }

    /// Returns the answer of one replica, with its node.
    async fn try_handover(
        &self,
        machine: &Machine,
        query: HandoverQuery,
    ) -> Result<(NodeId, HandoverAnswer), Error> {
        if machine.world == World::Stored {
            return Ok((self.router.id(), HandoverAnswer::default()));
        }
        let query = VersionsQuery { handover: Some(Box::new(query)), ..VersionsQuery::default() };
        let (node, answer) = self.ask_best(machine, query).await?;
        Ok((node, answer.handover.map(|answer| *answer).unwrap_or_default()))
    }

    /// Returns the answers of all replicas that can be asked, `except` one. The others check a stand-in when
    /// they reach its entry.
    async fn ask_replicas(
        &self,
        machine: &Machine,
        query: HandoverQuery,
        except: Option<NodeId>,
    ) -> Vec<HandoverAnswer> {
        let query = VersionsQuery {
            allows_halted: true,
            handover: Some(Box::new(query)),
            ..VersionsQuery::default()
        };
        let nodes = machine.record.replicas.iter().map(|it| it.node()).filter(|node| Some(*node) != except);
        let answers = join_all(nodes.map(|node| self.ask_at(node, machine, query.clone()))).await;
        answers.into_iter().filter_map(|answer| Some(*answer.ok()?.handover?)).collect()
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
        query: HandoverQuery,
    ) -> Result<HandoverAnswer, Error> {
        self.modules.compile_module(self.router.id(), digest(&query.module)?).await?;
        let context = self.context.clone();
        let open = machine.open.clone().map_err(|_| Error::NotLeader { leader: None })?;
        let trial = move || open.try_handover(&context, &query);
        match background::run_at_normal_priority("handover", trial).await? {
            Err(Error::Fault(_)) if self.context.is_interrupted() => {
                Err(Error::Unavailable("the node is stopping; the machine was not upgraded".into()))
            }
            answer => answer,
        }
    }
}

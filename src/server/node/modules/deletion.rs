//! Deletes modules that nothing needs, and removes their files.
//!
//! # Stages
//! 1. Every node with a replica reports what it needs ([`needs`](super::needs)). A dry run ends here.
//! 2. The catalog marks the other modules. A creation, an upgrade or a push takes a mark away again.
//! 3. Every such node learns of the marks, and reports the upgrades that it has admitted before. All others
//!    are in the logs by now.
//! 4. Every replica applies its whole log, and makes its state durable. Nodes report what they still need.
//! 5. The catalog removes the modules that still have their marks, and each node removes their files.
//!
//! Must never remove a module without an answer from every node that has a replica. A mark that a crash
//! leaves behind does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Modules;
use crate::catalog::{Catalog, RemovalStep, RemoveModule};
use crate::error::{Error, Fault};
use crate::id::{Digest, Index, NodeId};
use crate::node::module_cache::builtin;
use crate::node::requester::Requester;
use crate::node::rpc::{ModuleFindings, ModuleSurvey, RpcMethod, RpcResult, SurveyStage};

/// Timeout for a node's answer.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(60);

/// The same if the node may have to save resident machines.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);

/// A request to delete modules.
pub(crate) struct Deletion {
    pub modules: BTreeSet<Digest>,
    /// Modules that were first pushed less than this long ago stay.
    pub age_min_ms: u64,
    pub is_dry_run: bool,
}

/// The result of a deletion.
#[derive(Default)]
pub(crate) struct DeletionReport {
    /// The modules that are deleted, with the size of their files on the nodes that answered.
    pub deleted: BTreeMap<Digest, u64>,
    /// The modules that stay, with the reasons.
    pub kept: BTreeMap<Digest, String>,
    /// The nodes without replicas that did not answer. They remove their files when they are back.
    pub absent_nodes: BTreeSet<String>,
}

impl DeletionReport {
    fn candidates(&self) -> BTreeSet<Digest> {
        self.deleted.keys().copied().collect()
    }

    fn keep(&mut self, module: Digest, reason: String) {
        self.deleted.remove(&module);
        self.kept.entry(module).or_insert(reason);
    }
}

impl Modules {
    /// Deletes those of the modules that nothing needs.
    ///
    /// # Errors
    /// `Unavailable` if it is unknown what a replica needs. No module is deleted then.
    pub async fn delete_modules(
        self: &Arc<Self>,
        requester: &Requester,
        deletion: Deletion,
    ) -> Result<DeletionReport, Error> {
        self.lifecycle.check_alive()?;
        self.router.confirm_catalog().await?;
        let mut report = self.look_in_catalog(&deletion);
        self.survey(SurveyStage::Look, &mut report).await?;
        if deletion.is_dry_run || report.deleted.is_empty() {
            return Ok(report);
        }
        let (modules, requester) = (self.clone(), requester.clone());
        // In a task of its own, so that it finishes even if the caller is dropped.
        let deleted = tokio::spawn(async move { modules.mark_and_remove(&requester, report).await });
        deleted.await.map_err(|e| Fault::new(format!("deleting modules panicked: {e}")))?
    }

    /// Keeps the modules for which the catalog alone has a reason.
    fn look_in_catalog(&self, deletion: &Deletion) -> DeletionReport {
        let (catalog, replica) = (self.catalog.load(), &self.catalog.replica);
        let now_ms = replica.time_ms(&replica.read_state(), &self.context.clock);
        let machines = catalog.machines.values().rev();
        let running: BTreeMap<&[u8], &str> = machines.map(|it| (&it.module[..], it.name.as_str())).collect();
        let mut report = DeletionReport::default();
        for &module in &deletion.modules {
            let age_ms = catalog.modules.get(&module).map(|record| now_ms.saturating_sub(record.pushed_ms));
            let reason = match (age_ms, running.get(&module.0[..])) {
                (None, _) => "there is no such module; `statehouse module list` shows those there are".into(),
                _ if builtin::is_kv(&catalog, module) => "it is built in".into(),
                (_, Some(machine)) => format!("the machine {machine:?} runs it"),
                (Some(age_ms), None) if age_ms < deletion.age_min_ms => {
                    format!("it was pushed only {} s ago", age_ms / 1_000)
                }
                (Some(_), None) => {
                    report.deleted.insert(module, 0);
                    continue;
                }
            };
            report.keep(module, reason);
        }
        report
    }

    async fn mark_and_remove(
        self: &Arc<Self>,
        requester: &Requester,
        mut report: DeletionReport,
    ) -> Result<DeletionReport, Error> {
        let marked = report.candidates();
        let command = |step, modules, marked_at| {
            self.router.command_catalog(requester, RemoveModule::step_command(step, modules, marked_at))
        };
        let (_, marked_at) = command(RemovalStep::Mark, marked.clone(), Index(0)).await?;
        let finished = match self.settle_everywhere(&mut report).await {
            Ok(()) if report.deleted.is_empty() => Ok(Default::default()),
            Ok(()) => command(RemovalStep::Finish, report.candidates(), marked_at).await,
            Err(why) => Err(why),
        };
        if finished.as_ref().is_ok_and(|(removed, _)| removed.len() == marked.len() * size_of::<Digest>()) {
            tracing::info!(modules = marked.len(), "modules were deleted");
        } else if let Err(why) = command(RemovalStep::Unmark, marked, marked_at).await {
            tracing::debug!(%why, "modules stay marked until they are used or deleted");
        }
        let (removed, _) = finished?;
        for module in report.candidates() {
            if !removed.chunks(size_of::<Digest>()).any(|digest| digest == module.0) {
                report.keep(module, "another request has used or deleted it meanwhile".into());
            }
        }
        self.survey(SurveyStage::Release, &mut report).await?;
        Ok(report)
    }

    /// Has all replicas give up the marked modules, and keeps those that they cannot.
    async fn settle_everywhere(self: &Arc<Self>, report: &mut DeletionReport) -> Result<(), Error> {
        self.router.confirm_catalog().await?;
        let before = self.catalog.load_full();
        self.survey(SurveyStage::Fence, report).await?;
        self.survey(SurveyStage::Settle, report).await?;
        self.router.confirm_catalog().await?;
        match with_new_replica(&before, &self.catalog.load()) {
            // It may have received entries before they were truncated.
            Some(machine) => Err(Error::Unavailable(format!(
                "no module was deleted, because the machine {machine:?} is getting a new replica: try again"
            ))),
            None => Ok(()),
        }
    }

    /// Has all nodes carry out a stage for the modules that are still to be deleted, and keeps those that
    /// they need.
    async fn survey(self: &Arc<Self>, stage: SurveyStage, report: &mut DeletionReport) -> Result<(), Error> {
        let candidates = report.candidates();
        if candidates.is_empty() {
            return Ok(());
        }
        let (catalog, members) = (self.catalog.load_full(), self.peers.members());
        let mut asked = Vec::new();
        for member in &members {
            let machine = catalog.machines.values().find(|it| it.replica_on(member.node).is_some());
            let machine = machine.filter(|_| stage != SurveyStage::Release);
            if machine.is_some() || member.reachable {
                asked.push((member, machine));
            } else {
                report.absent_nodes.insert(member.name.clone());
            }
        }
        let asking = asked.iter().map(|(member, _)| self.survey_at(member.node, stage, &candidates));
        let answers = join_all(Vec::from_iter(asking)).await;
        for ((member, machine), answer) in asked.into_iter().zip(answers) {
            let findings = match (answer, machine) {
                (Ok(findings), _) => findings,
                (Err(why), Some(machine)) => return Err(unanswered(&member.name, &machine.name, why)),
                (Err(why), None) => {
                    tracing::debug!(node = member.name, %why, "a node takes no part in deleting modules");
                    report.absent_nodes.insert(member.name.clone());
                    continue;
                }
            };
            for (&module, finding) in candidates.iter().zip(findings.modules) {
                match (finding.need, report.deleted.get_mut(&module)) {
                    (Some(reason), _) => report.keep(module, reason),
                    (None, Some(bytes)) if stage == SurveyStage::Look => *bytes += finding.file_bytes,
                    (None, _) => {}
                }
            }
        }
        Ok(())
    }

    async fn survey_at(
        self: &Arc<Self>,
        node: NodeId,
        stage: SurveyStage,
        modules: &BTreeSet<Digest>,
    ) -> Result<ModuleFindings, Error> {
        let survey = ModuleSurvey::new(stage, modules);
        if node == self.id {
            return self.survey_here(survey).await;
        }
        let timeout = if stage == SurveyStage::Settle { SETTLE_TIMEOUT } else { SURVEY_TIMEOUT };
        match self.router.ask(node, RpcMethod::SurveyModules(survey), timeout).await? {
            RpcResult::ModuleFindings(findings) if findings.modules.len() == modules.len() => Ok(findings),
            _ => Err(Error::Unknown("its answer is not understood".into())),
        }
    }
}

/// The name of a machine of `before` that has another replica in `after`.
fn with_new_replica(before: &Catalog, after: &Catalog) -> Option<String> {
    let grown = before.machines.values().find(|former| {
        let replicas = after.machine_of(former.group()).into_iter().flat_map(|record| &record.replicas);
        replicas.into_iter().any(|new| former.replicas.iter().all(|known| known.replica != new.replica))
    });
    grown.map(|record| record.name.clone())
}

fn unanswered(node: &str, machine: &str, why: Error) -> Error {
    Error::Unavailable(match why {
        Error::NotLeader { .. } | Error::Unknown(_) => format!(
            "no module was deleted, because the node {node:?} does not answer, and its replica of the \
             machine {machine:?} may need any: start the node, or remove it with `statehouse member remove`"
        ),
        why => format!("no module was deleted: on the node {node:?}, {why}"),
    })
}

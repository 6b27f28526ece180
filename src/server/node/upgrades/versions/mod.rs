//! Lets operators see the history of a machine's modules, roll the machine back, and confirm an upgrade.
//!
//! Promises: a rollback names the last change that its sender has seen. So it never undoes a later one, and
//! its repetition does not go further back.
//!
//! # Layout
//! - `reading`: describes the history, the safeguards and the changed keys from a replica's state
//! - `data`: upgrades a machine, and refuses the changes that would lose its data
//! - `indexes`: builds the next module's indexes before the change
//! - `handover`: hands the state of a resident machine to the next module, also past a faulty one
//! - `effects`: the effects of a rollback or a deletion outside the machine

mod data;
mod effects;
mod handover;
mod indexes;
mod reading;

use std::sync::Arc;
use std::time::Duration;

use prost::Message;

pub(super) use self::data::CHECKS_MAX;
pub(crate) use self::data::TableComparison;
use self::reading::Reading;
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index};
use crate::interface::breaking_changes;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::versions::{self, Cause, History, KeptState, Rollback, VersionAct};
use crate::messages::{Consistency, HistoryEntry, ModuleInfo, RollbackPreview, VersionStatus, World};
use crate::node::background;
use crate::node::base::Base;
use crate::node::config::NodeConfig;
use crate::node::lifecycle::Lifecycle;
use crate::node::local_catalog::LocalCatalog;
use crate::node::machines::{Machines, ended};
use crate::node::module_cache::builtin;
use crate::node::modules::{Modules, Quorum};
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::Machine;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::node::rpc::{EffectsOf, RpcMethod, VersionsAnswer, VersionsQuery};
use crate::node::users::Users;
use crate::tables::compare::Switch;
use crate::thread_safe::thread_safe;

/// How long the description of a machine waits for a replica. Operators also describe machines without one.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most keys that a preview lists.
const LISTED_KEYS_MAX: u32 = 1_000;

/// Reads the history of machines, rolls them back, and confirms their upgrades.
pub(in crate::node) struct Versions {
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    machines: Arc<Machines>,
    users: Arc<Users>,
}

thread_safe!(Versions: config, context, registry, catalog, lifecycle, router, modules, machines, users);

impl Versions {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        machines: &Arc<Machines>,
        users: &Arc<Users>,
    ) -> Self {
        Versions {
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            modules: modules.clone(),
            machines: machines.clone(),
            users: users.clone(),
        }
    }

    /// A machine's status at `index` or later; `None` if it has neither a history nor a rule for instances,
    /// or if no replica answers at once. Wakes no Raft group.
    pub async fn describe(&self, name: &str, index: Index) -> Option<VersionStatus> {
        let found = self.registry.get(name).filter(|found| found.record.ready)?;
        let query = VersionsQuery { min_index: Some(index.0), ..VersionsQuery::default() };
        let answer = tokio::time::timeout(DESCRIBE_TIMEOUT, self.read(&found, query)).await.ok()?.ok()?;
        Some(answer.status).filter(|status| status.last_index > 0 || status.shares_instances)
    }

    /// A machine's status, and its creation and the changes of its module, oldest first.
    pub async fn history(&self, name: &str) -> Result<(VersionStatus, Vec<HistoryEntry>), Error> {
        let VersionsAnswer { status, mut history, .. } = self.read_history(&*self.find(name).await?).await?;
        for entry in &mut history {
            if let Ok(module) = self.modules.module(digest(&entry.module)?) {
                entry.label = module.label;
            }
        }
        Ok((status, history))
    }

    /// Refuses an upgrade that would undo the work of the last one's safeguards, or make rows unreadable.
    pub async fn check_upgrade(&self, name: &str, module: Digest) -> Result<(), Error> {
        let found = self.find(name).await?;
        let VersionsAnswer { status, has_table_versions, .. } =
            self.read_even_halted(&found, VersionsQuery::default()).await?;
        // The upgrade itself refuses a module of another world, and checks the tables of described ones.
        if has_table_versions
            && self.modules.find_module(module).await?.world == found.world
            && self.modules.description(module).await?.is_none()
            && self.modules.description(digest(&status.module)?).await?.is_none()
        {
            self.modules.wait_replicas_compiled(module, &found.record, Quorum::Reachable).await?;
            let next_module = Some(module.to_string());
            self.read(&found, VersionsQuery { next_module, ..VersionsQuery::default() }).await?;
        }
        let Some(alarm) = status.alarm.filter(|alarm| alarm.module == module.to_string()) else {
            return Ok(());
        };
        Err(Error::FailedPrecondition(format!(
            "the machine {name:?} was not upgraded, because this module fired its guard at index {}: see \
             `statehouse machine history {name}`, and give --force to upgrade anyway",
            alarm.index
        )))
    }

    /// Describes a rollback without doing it. With the state, it lists up to `keys_max` keys.
    pub async fn preview(
        &self,
        name: &str,
        with_state: bool,
        keys_max: u32,
    ) -> Result<RollbackPreview, Error> {
        if keys_max > LISTED_KEYS_MAX {
            return Err(Error::Invalid(format!(
                "a preview lists at most {LISTED_KEYS_MAX} keys, not {keys_max}: ask for fewer"
            )));
        }
        let found = self.find(name).await?;
        let keys_max = (with_state && found.world == World::Stored).then_some(keys_max);
        let step = if with_state { EffectsOf::NextRollback } else { EffectsOf::Nothing };
        let query = VersionsQuery { keys_max, effects_of: step as i32, ..VersionsQuery::default() };
        let answer = self.read(&found, query).await?;
        let target = self.target(name, &answer.status, with_state).await?;
        let present = self.modules.module_interface(digest(&answer.status.module)?).await?;
        let former = self.modules.module_interface(target.digest).await?;
        let changes = present.map(|present| breaking_changes(&present, former.as_deref()));
        let effects = self.compare(answer.effects).await;
        Ok(RollbackPreview {
            versions: answer.status,
            module: target.digest.to_string(),
            label: target.label,
            breaking_changes: changes.unwrap_or_default(),
            lost_keys: answer.lost_keys,
            keys_withheld: false,
            effects,
        })
    }

    /// Rolls a machine back whose last change is at `last_index`. Returns the module and the index of the
    /// rollback, and the number of lost commands if this call has rolled back the state. The leader may still
    /// be restoring rows then.
    pub async fn roll_back(
        self: &Arc<Self>,
        requester: &Requester,
        name: &str,
        with_state: bool,
        last_index: u64,
        accepts_data_loss: bool,
    ) -> Result<RolledBack, Error> {
        let found = self.find(name).await?;
        let seen = self.read_history(&found).await?;
        if seen.status.last_index != last_index {
            return self.find_earlier_attempt(requester, &found, with_state, last_index).await;
        }
        let module = self.target(name, &seen.status, with_state).await?.digest;
        // The machine keeps serving meanwhile. A replica that compiled at the rollback's index would not.
        self.modules.wait_replicas_compiled(module, &found.record, Quorum::Reachable).await?;
        let present = Some(digest(&seen.status.module)?);
        if !with_state {
            self.check_kv_format(present, module)?;
        }
        let check = self.data_check(&found, present, module, Switch::Rollback).await?;
        if !with_state && !accepts_data_loss && !check.change.is_described() {
            self.read(&found, VersionsQuery { checks_rows: true, ..VersionsQuery::default() }).await?;
        }
        if !with_state
            && let Some(loss) = self.rollback_loss(&found, module).await?.filter(|_| !accepts_data_loss)
        {
            return Err(Error::FailedPrecondition(format!(
                "the machine {name:?} was not rolled back, because that would lose data: {loss}. \
                 `--accept-data-loss` rolls back anyway"
            )));
        }
        let is_kv = builtin::is_kv(&self.catalog.load(), module);
        for _ in 0..CHECKS_MAX {
            let tripwire = if with_state { 0 } else { self.run_check(&check, accepts_data_loss).await? };
            let build =
                if with_state { 0 } else { self.build_indexes(&check, accepts_data_loss, false).await? };
            let rollback = Rollback {
                module: module.0.to_vec(),
                last_index,
                with_state,
                is_kv,
                by_guard: false,
                build,
                tripwire,
                retries: false,
            };
            let (versions, sender, machine) = (self.clone(), requester.clone(), found.clone());
            // In a task of its own, so that the catalog learns of it even if the caller is dropped.
            let task =
                tokio::spawn(async move { versions.propose(&sender, &machine, module, rollback).await });
            let ended =
                task.await.map_err(|e| Fault::new(format!("rolling a machine back panicked: {e}")))?;
            if let Some(done) = ended? {
                return Ok(done);
            }
            if (tripwire, build) == (0, 0) || self.read_history(&found).await?.status.last_index != last_index
            {
                return self.find_earlier_attempt(requester, &found, with_state, last_index).await;
            }
        }
        Err(check.outdated())
    }

    /// Fails if `module` is an earlier `builtin:kv`, which would misread the rows of the present one.
    pub(super) fn check_kv_format(&self, present: Option<Digest>, module: Digest) -> Result<(), Error> {
        if present.is_some_and(builtin::is_newest_kv)
            && !builtin::is_newest_kv(module)
            && builtin::is_kv(&self.catalog.load(), module)
        {
            return Err(Error::Invalid(
                "the builtin:kv of an earlier release cannot read the rows of this one: only `machine \
                 rollback --state` returns to it"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Precedes every return to `module`, whose code may lack the checks on which later grants rely.
    pub(super) async fn revoke_new_grants(&self, machine: &Machine, module: Digest) -> Result<(), Error> {
        self.users.revoke_new_grants(&machine.record, module).await
    }

    /// Returns `None` if the rollback no longer fits the machine.
    async fn propose(
        &self,
        requester: &Requester,
        machine: &Arc<Machine>,
        module: Digest,
        rollback: Rollback,
    ) -> Result<Option<RolledBack>, Error> {
        let (name, group) = (&machine.record.name, machine.record.group());
        let with_state = rollback.with_state;
        let operation = VersionAct::Rollback(rollback).into();
        self.revoke_new_grants(machine, module).await?;
        let proposed = self.router.propose_explained(requester, group, operation).await?;
        match proposed.applied.outcome {
            Outcome::Ok(answer) => {
                self.machines.publish_module(requester, group, module).await;
                let kept = KeptState::decode(answer)
                    .map_err(|why| Error::Unknown(format!("cannot decode the rollback's answer: {why}")))?;
                let lost_commands = with_state.then_some(kept.commands);
                Ok(Some(RolledBack { module, index: proposed.applied.index, lost_commands }))
            }
            Outcome::Host(HostCode::Invalid) => Ok(None),
            Outcome::Host(code) => Err(Error::Guest(format!(
                "the machine {name:?} keeps its present module and state, because the rollback {}. Grants \
                 that followed its upgrade are revoked even so, until the next `deploy`",
                ended(code, proposed.reason)
            ))),
            outcome => Err(Error::FailedPrecondition(format!("the rollback ended as {outcome:?}"))),
        }
    }

    /// Handles a rollback that no longer fits the machine. It succeeds if an earlier attempt, another
    /// operator or the guard has done the same, and nothing has followed.
    async fn find_earlier_attempt(
        &self,
        requester: &Requester,
        machine: &Arc<Machine>,
        with_state: bool,
        last_index: u64,
    ) -> Result<RolledBack, Error> {
        let name = &machine.record.name;
        let VersionsAnswer { status, history, .. } = self.read_history(machine).await?;
        let causes: &[Cause] =
            if with_state { &[Cause::StateRollback] } else { &[Cause::Rollback, Cause::Guard] };
        if let [.., undone, last] = &history[..]
            && undone.index == last_index
            && causes.iter().any(|cause| cause.name() == last.cause)
        {
            let module = digest(&last.module)?;
            self.machines.publish_module(requester, machine.record.group(), module).await;
            return Ok(RolledBack { module, index: Index(last.index), lost_commands: None });
        }
        if status.last_index == last_index {
            // The kept state has just expired, or was discarded.
            self.target(name, &status, with_state).await?;
        }
        Err(Error::FailedPrecondition(format!(
            "the machine {name:?} was not rolled back, because the last change of its module is at index {}, \
             and the request expects it at {last_index}: see `statehouse machine history {name}`",
            status.last_index
        )))
    }

    /// The module to which a rollback returns.
    async fn target(
        &self,
        name: &str,
        status: &VersionStatus,
        with_state: bool,
    ) -> Result<ModuleInfo, Error> {
        if status.rolling_back {
            return Err(versions::rolling_back());
        }
        let module = match (with_state, &status.kept_state) {
            (true, Some(kept)) => &kept.module,
            (true, None) => {
                return Err(Error::FailedPrecondition(format!(
                    "the machine {name:?} has no kept state: one exists from an upgrade until its time \
                     `--keep` is over, it is confirmed, or it is rolled back with `--state`. Restore a \
                     backup, or change only the code: `statehouse machine history {name}` lists the modules \
                     for `statehouse machine upgrade`"
                )));
            }
            (false, _) if status.previous_module.is_empty() => {
                let remedy = match status.kept_state {
                    Some(_) => "`--state` returns to the state before its last upgrade",
                    None => "`statehouse machine upgrade` switches to any module",
                };
                return Err(Error::FailedPrecondition(format!(
                    "the machine {name:?} has no previous module: see `statehouse machine history {name}`; \
                     {remedy}"
                )));
            }
            (false, _) => &status.previous_module,
        };
        self.modules.find_module(digest(module)?).await.map_err(|why| match why {
            Error::NotFound(_) => Error::FailedPrecondition(format!(
                "the machine {name:?} cannot return to the module {module}, because the cluster no longer \
                 has it: upload it again with `statehouse module push`"
            )),
            why => why,
        })
    }

    /// Ends a machine's guard, clears its alarm, and discards its kept state.
    pub async fn confirm(&self, requester: &Requester, name: &str) -> Result<(), Error> {
        let group = self.find(name).await?.record.group();
        match self.router.propose(requester, group, VersionAct::Confirm(()).into()).await?.outcome {
            Outcome::Ok(_) => Ok(()),
            outcome => Err(Error::FailedPrecondition(format!("the confirmation ended as {outcome:?}"))),
        }
    }

    async fn find(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.router.find_ready(name).await
    }

    async fn read_history(&self, machine: &Machine) -> Result<VersionsAnswer, Error> {
        self.read(machine, VersionsQuery { with_history: true, ..VersionsQuery::default() }).await
    }

    /// Asks the replica here, or else one on another node.
    async fn read(&self, machine: &Machine, query: VersionsQuery) -> Result<VersionsAnswer, Error> {
        let _inside = self.lifecycle.enter()?;
        let query = VersionsQuery { group: machine.record.group, ..query };
        match machine.serving() {
            Ok(_) if !machine.is_read_elsewhere() => self.read_here(query).await,
            Err(why) if machine.record.replicas.iter().all(|it| it.node() == self.router.id()) => Err(why),
            Ok(_) | Err(_) => {
                self.router.ask_any(&machine.record, RpcMethod::Versions(query)).await?.versions()
            }
        }
    }

    /// Answers a query from the replica on this node.
    pub async fn read_here(&self, query: VersionsQuery) -> Result<VersionsAnswer, Error> {
        let elsewhere = || Error::NotLeader { leader: None };
        let machine = self.registry.by_group(GroupId(query.group));
        let machine = machine.filter(|machine| !machine.is_read_elsewhere()).ok_or_else(elsewhere)?;
        let replica = machine.replica().ok_or_else(elsewhere)?;
        if !(query.allows_halted && replica.is_unrestorable()) {
            machine.serving().map_err(|_| elsewhere())?;
            let local = |index| Consistency::Local { min_index: Index(index) };
            let consistency = query.min_index.map_or(Consistency::Linearizable, local);
            self.router.wait_consistent(replica, consistency).await?;
        }
        if let Some(handover) = &query.handover {
            let handover = Box::pin(self.try_handover_here(machine.clone(), (**handover).clone())).await?;
            return Ok(VersionsAnswer { handover: Some(Box::new(handover)), ..VersionsAnswer::default() });
        }
        if let Some(build) = &query.build {
            let build = Box::pin(self.build_here(machine.clone(), (**build).clone())).await?;
            return Ok(VersionsAnswer { build: Some(Box::new(build)), ..VersionsAnswer::default() });
        }
        if let Some(data) = &query.data {
            let data = Box::pin(self.read_data_here(machine.clone(), (**data).clone())).await?;
            return Ok(VersionsAnswer { data: Some(Box::new(data)), ..VersionsAnswer::default() });
        }
        if query.checks_rows {
            let machine = machine.clone();
            background::blocking("examining the versions of tables", move || check_rows(&machine)).await??;
        }
        if let Some(module) = &query.next_module {
            let (machine, module) = (machine.clone(), digest(module)?);
            let check = move || check_next_module(&machine, module);
            background::blocking("examining the versions of tables", check).await??;
        }
        let state = replica.read_state();
        let now_ms = replica.time_ms(&state, &self.context.clock);
        let is_kv = state.applied.module.is_some_and(|module| builtin::is_kv(&self.catalog.load(), module));
        let read = move || Reading { record: &machine.record, state: &state, now_ms, is_kv }.answer(&query);
        let answer = background::blocking("reading a machine's history", read).await?;
        answer.map_err(|fault| self.lifecycle.stop_after_fault(fault.into()))
    }
}

/// A rollback that is in the machine's log.
pub(crate) struct RolledBack {
    pub module: Digest,
    pub index: Index,
    /// The commands whose effects it discards; `None` without the state, or if an earlier call did it.
    pub lost_commands: Option<u64>,
}

/// Fails if the previous module cannot read a machine's rows. Blocks.
fn check_rows(machine: &Machine) -> Result<(), Error> {
    let (name, open) = (&machine.record.name, machine.serving()?);
    let Some(module) = History::read(&*open.replica.read_state().view)?.previous() else { return Ok(()) };
    let Some(rows) = open.rows_too_new_for(module)? else { return Ok(()) };
    Err(Error::FailedPrecondition(format!(
        "the machine {name:?} was not rolled back, because its previous module cannot read {rows}: add \
         --state, or upgrade to a corrected module. `statehouse machine upgrade {name} --module {module} \
         --force` returns to that code anyway"
    )))
}

/// Fails if an upgrade to `module` would make a machine's rows unreadable. Blocks.
fn check_next_module(machine: &Machine, module: Digest) -> Result<(), Error> {
    let Some(rows) = machine.serving()?.rows_lost_with(module)? else { return Ok(()) };
    let name = &machine.record.name;
    Err(Error::FailedPrecondition(format!(
        "the machine {name:?} was not upgraded, because the module cannot read {rows}: use one that has this \
         version, or see `statehouse machine rollback {name} --state --dry-run`. If the module does not use \
         the table, give --force"
    )))
}

fn digest(text: &str) -> Result<Digest, Error> {
    text.parse().map_err(|_| Error::Unavailable(format!("a replica names the module {text:?}: try again")))
}

//! Proposes the steps that follow an upgrade, for the machines that this node leads: a guard's rollback, the
//! steps of a rollback of the state, and the deletion of a state that is no longer kept.
//!
//! The machine decides whether a step has an effect, so one that is late or repeated does no harm. A task
//! that ends early is started again by `upkeep::deadlines`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::versions::{CHECKS_MAX, Versions};
use crate::error::Error;
use crate::id::{Digest, GroupId};
use crate::machine::outcome::Outcome;
use crate::machine::versions::{History, Rollback, Safeguards, VersionAct, progress_row};
use crate::messages::Consistency;
use crate::node::background;
use crate::node::base::Base;
use crate::node::local_catalog::LocalCatalog;
use crate::node::machines::Machines;
use crate::node::modules::{Modules, Quorum};
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::Machine;
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::node::router::Router;
use crate::tables::compare::Switch;
use crate::thread_safe::thread_safe;
use crate::time::Clock;

/// The longest pause between two steps of a deletion. A guard that fires meanwhile waits as long.
const DELETION_PAUSE_MAX: Duration = Duration::from_millis(20);

/// A guard that cannot return pauses for this long, and for this multiple of the time of its last attempt.
const RETRY_PAUSE_MS: u64 = 2_000;
const RETRY_PAUSE_FACTOR: u64 = 10;

/// Runs at most one task for each machine.
pub(in crate::node) struct SafeguardTasks {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    machines: Arc<Machines>,
    versions: Arc<Versions>,
    running: Mutex<HashSet<GroupId>>,
    /// The ends of those pauses, on the monotonic clock.
    pauses: Mutex<HashMap<GroupId, u64>>,
}

thread_safe!(
    SafeguardTasks: context, registry, catalog, router, modules, machines, versions, running, pauses
);

impl SafeguardTasks {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        machines: &Arc<Machines>,
        versions: &Arc<Versions>,
    ) -> SafeguardTasks {
        SafeguardTasks {
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            router: router.clone(),
            modules: modules.clone(),
            machines: machines.clone(),
            versions: versions.clone(),
            running: Mutex::default(),
            pauses: Mutex::default(),
        }
    }

    /// Proposes steps until the machine needs none, unless another task does so already.
    pub async fn serve(self: Arc<Self>, group: GroupId) {
        if !self.running.lock().insert(group) {
            return;
        }
        match self.take_steps(group).await {
            Ok(()) => {}
            Err(Error::Fault(fault)) if !self.context.is_interrupted() => self.context.fail(fault),
            Err(why) => tracing::debug!(%group, %why, "a step after an upgrade is delayed"),
        }
        self.running.lock().remove(&group);
    }

    async fn take_steps(&self, group: GroupId) -> Result<(), Error> {
        while let Some(machine) = self.registry.by_group(group) {
            let replica = &machine.serving()?.replica;
            let state = replica.read_state();
            let safeguards = Safeguards::read(&*state.view)?;
            let now_ms = replica.time_ms(&state, &self.context.clock);
            let is_step_due = safeguards.next_step_ms().is_some_and(|step_ms| step_ms <= now_ms);
            let is_retry_due = safeguards.may_guard_retry(now_ms) && !self.is_pausing(group);
            if !replica.is_leader() || !(is_step_due || is_retry_due) {
                break;
            }
            let history = History::read(&*state.view)?;
            drop(state);
            if safeguards.has_guard_fired() || is_retry_due {
                let began_ms = self.now_ms();
                let ended = match safeguards.has_guard_fired() {
                    true => self.roll_back(&machine, &history).await,
                    false => self.retry(&machine, &history).await,
                };
                let pause_ms = RETRY_PAUSE_MS + (self.now_ms() - began_ms) * RETRY_PAUSE_FACTOR;
                self.pauses.lock().insert(group, self.now_ms() + pause_ms);
                ended?;
                continue;
            }
            let clock = Clock::start();
            self.router.propose_here(group, &VersionAct::Continue(()).into()).await?;
            if !safeguards.is_rolling_back() {
                // A deletion is not urgent: it leaves the machine to its clients half of the time.
                drop(machine);
                tokio::time::sleep(Duration::from_nanos(clock.elapsed_ns()).min(DELETION_PAUSE_MAX)).await;
            }
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.context.clock.now().monotonic_ms
    }

    fn is_pausing(&self, group: GroupId) -> bool {
        let (mut pauses, now_ms) = (self.pauses.lock(), self.now_ms());
        pauses.retain(|_, end_ms| now_ms < *end_ms);
        pauses.contains_key(&group)
    }

    /// Carries out the rollback of a guard that has failed, if its obstacle is gone.
    async fn retry(&self, machine: &Arc<Machine>, history: &History) -> Result<(), Error> {
        let Some(module) = history.previous() else { return Ok(()) };
        let present = machine.serving()?.replica.read_state().applied.module;
        let check = self.versions.data_check(machine, present, module, Switch::Guard).await?;
        // A tripwire would replace that of an operator's corrected upgrade.
        if self.versions.is_obstructed(&check).await? {
            return Ok(());
        }
        let rollback = Rollback { last_index: history.last_index(), by_guard: true, ..Rollback::default() };
        self.switch(machine, module, rollback).await
    }

    /// Carries out the rollback of a guard that has fired, or records that it is impossible.
    async fn roll_back(&self, machine: &Arc<Machine>, history: &History) -> Result<(), Error> {
        let (group, name) = (machine.record.group(), &machine.record.name);
        let failure = Rollback { last_index: history.last_index(), by_guard: true, ..Rollback::default() };
        let switched = match history.previous() {
            Some(module) => self.switch(machine, module, failure.clone()).await,
            None => Err(Error::NotFound("the machine has no previous module".into())),
        };
        match switched {
            Err(
                why @ (Error::NotFound(_)
                | Error::Invalid(_)
                | Error::Guest(_)
                | Error::FailedPrecondition(_)),
            ) => {
                tracing::error!(machine = name, %why, "the guard cannot return to the previous module");
                // Only the data is likely to change.
                let retries = matches!(why, Error::FailedPrecondition(_));
                let failure = Rollback { retries, ..failure };
                self.router.propose_here(group, &VersionAct::Rollback(failure).into()).await.map(drop)
            }
            switched => switched,
        }
    }

    async fn switch(&self, machine: &Arc<Machine>, module: Digest, rollback: Rollback) -> Result<(), Error> {
        let (group, name) = (machine.record.group(), &machine.record.name);
        self.modules.find_module(module).await?;
        self.modules.wait_replicas_compiled(module, &machine.record, Quorum::Majority).await?;
        let replica = &machine.serving()?.replica;
        let present = replica.read_state().applied.module;
        self.versions.check_kv_format(present, module)?;
        let check = self.versions.data_check(machine, present, module, Switch::Guard).await?;
        if !check.change.is_described() {
            self.check_readable(machine.clone(), module).await?;
        }
        for _ in 0..CHECKS_MAX {
            let tripwire = self.versions.run_check(&check, false).await?;
            let build = self.versions.build_indexes(&check, false, false).await?;
            let operation =
                VersionAct::Rollback(Rollback { module: module.0.to_vec(), tripwire, build, ..rollback });
            if !self.is_still_due(replica, rollback.last_index).await? {
                return Ok(());
            }
            self.versions.revoke_new_grants(machine, module).await?;
            let applied = self.router.propose_here(group, &operation.into()).await?.applied;
            if let Outcome::Ok(_) = applied.outcome {
                tracing::warn!(machine = name, %module, index = %applied.index, "the guard has returned to \
                    the previous module, because the new one crashed");
                // The deployment that brought the faulty module may have been adding its grants meanwhile.
                self.versions.revoke_new_grants(machine, module).await?;
                return self.machines.note_upgraded(Requester::NONE, group, module).await;
            }
            if (tripwire, build) == (0, 0)
                || !Safeguards::read(&*replica.read_state().view)?.has_guard_fired()
            {
                // An operator was faster, or the machine has recorded the failure.
                let outcome = applied.outcome;
                tracing::warn!(machine = name, ?outcome, "the guard's rollback had no effect");
                return Ok(());
            }
        }
        Err(check.outdated())
    }

    /// Whether the guard of the upgrade at `last_index` wants a rollback in the machine's present state. A
    /// leader that replays its log also passes the guards of the past, which must revoke no grant.
    async fn is_still_due(&self, replica: &Arc<Replica>, last_index: u64) -> Result<bool, Error> {
        self.router.wait_consistent(replica, Consistency::Linearizable).await?;
        let state = replica.read_state();
        let safeguards = Safeguards::read(&*state.view)?;
        let may_retry = safeguards.may_guard_retry(replica.time_ms(&state, &self.context.clock));
        Ok(History::read(&*state.view)?.last_index() == last_index
            && (safeguards.has_guard_fired() || may_retry))
    }

    /// Fails if a module without a description cannot read the machine's rows.
    async fn check_readable(&self, machine: Arc<Machine>, module: Digest) -> Result<(), Error> {
        if progress_row(&*machine.serving()?.replica.read_state().view)?.is_none() {
            return Ok(());
        }
        self.modules.compile_module(self.router.id(), module).await?;
        let search = move || machine.serving()?.rows_too_new_for(module);
        let found = background::blocking("examining the versions of tables", search).await??;
        found.map_or(Ok(()), |rows| Err(Error::Invalid(format!("it cannot read {rows}"))))
    }
}

//! Builds the indexes and counts of a machine's next module, while the present one serves.
//!
//! The node that changes the module asks the machine's leader for one slice of the work after another. The
//! progress is in the machine, so a new leader or a repeated request goes on from there. For the last changed
//! rows, the leader holds back the machine's commands until the change of module is in its log.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Versions, digest};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::versions::{IndexBuild, Safeguards, VersionAct, rolling_back};
use crate::node::background;
use crate::node::module_cache::components::Pools;
use crate::node::replica::machine::Machine;
use crate::node::rpc::{BuildAnswer, BuildQuery, RpcMethod, VersionsQuery};
use crate::node::tables::TableState;
use crate::priority::lengthen_slice;
use crate::tables::Description;
use crate::tables::build::{BuildProgress, BuildSurvey, IndexBuilder};
use crate::tables::compare::{LOSSES_MAX, Switch};
use crate::time::Clock;

/// The leader answers after the step that ends this time.
const SLICE: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(600);
/// A request fails after this time without a leader that works on it.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Commands are held back once this few rows remain.
const HELD_ROWS_MAX: u64 = 200;
/// After this many rounds, rows change faster than they are indexed. Commands then run only between slices.
const FREE_ROUNDS_MAX: u32 = 8;
/// A slice of a survey ends at this many hashes, and a whole survey keeps at most that many: 128 MiB.
const SLICE_HASHES: usize = 100_000;
const HASHES_MAX: usize = 16 << 20;
/// No build has this id, so a change of module that names it is refused.
const OUTDATED: u64 = u64::MAX;

/// A request, with the modules that it names.
struct BuildJob {
    machine: Arc<Machine>,
    query: BuildQuery,
    present: Digest,
    description: Arc<Description>,
    /// The next module, on the latest state.
    next: Mutex<TableState>,
}

/// The next thing that a build needs.
enum BuildMove {
    /// With whether commands must wait for it.
    Propose(VersionAct, bool),
    /// The module can change, with this build or with 0 for none.
    Switch(u64),
}

impl BuildJob {
    /// Runs `work` on the latest state, with its module.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&BuildJob, &IndexBuilder, Option<Digest>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let job = self.clone();
        let run = move || {
            // Calls interrupt the thread at once. A low priority would prolong the holding of commands.
            lengthen_slice();
            let (state, mut next) = (job.machine.serving()?.replica.read_state(), job.next.lock());
            if state.applied.is_rolling_back {
                return Err(rolling_back());
            }
            (next.applied, next.view) = (state.applied, state.view.clone());
            let (description, next) = (next.description.clone(), RefCell::new(next));
            let builder = IndexBuilder {
                machine: &job.machine.record.name,
                view: &*state.view,
                present: &job.description,
                next: &description,
                is_upgrade: job.query.switch() == Switch::Upgrade,
                accepts_data_loss: job.query.accepts_data_loss,
                names_rows: job.query.names_rows,
                read_rows: &|table, rows, is_isolated| next.borrow_mut().read_rows(table, rows, is_isolated),
            };
            work(&job, &builder, state.applied.module)
        };
        background::run_at_normal_priority("index-build", run).await?
    }

    fn request(&self) -> String {
        format!("{} {} {}", self.query.next, self.query.switch, self.query.accepts_data_loss)
    }

    /// Returns the id of the request's build, with its next move. `known` is that id so far, or 0.
    fn next_move(
        &self,
        builder: &IndexBuilder,
        known: u64,
        is_held: bool,
    ) -> Result<(u64, BuildMove), Error> {
        let safeguards = Safeguards::read(builder.view)?;
        let work = safeguards.indexes.clone().unwrap_or_default();
        let Some(build) = work.build.as_ref().filter(|it| BuildProgress::of(it).request == self.request())
        else {
            // The later request wins, except for the repeated attempts of a guard.
            let is_later =
                known == 0 && (self.query.switch() != Switch::Guard || safeguards.has_guard_fired());
            if work.build.is_some() && !is_later {
                return Err(Error::FailedPrecondition(
                    "another change of its module has begun: try again".into(),
                ));
            }
            let Some(build) = builder.plan(&self.request())? else { return Ok((0, BuildMove::Switch(0))) };
            let build = Box::new(IndexBuild { present: self.present.0.to_vec(), ..build });
            return Ok((0, BuildMove::Propose(VersionAct::BeginBuild(build), false)));
        };
        if work.swept_prefixes().any(|prefix| build.added.contains(prefix)) {
            return Ok((build.id, BuildMove::Propose(VersionAct::Continue(()), false)));
        }
        if is_held && build.is_complete() {
            return Ok((build.id, BuildMove::Switch(build.id)));
        }
        let step = builder.step(build)?;
        let is_near =
            build.changed_rows <= HELD_ROWS_MAX || BuildProgress::of(build).rounds >= FREE_ROUNDS_MAX;
        let holds = is_near && !step.completion.is_empty() || builder.end_library_sweep(build)?.is_some();
        Ok((build.id, BuildMove::Propose(VersionAct::Build(Box::new(step)), holds)))
    }
}

impl Versions {
    /// Has the leader work on a request until it is done. The change of module should follow at once.
    pub(super) async fn ask_for_build(
        &self,
        machine: &Machine,
        mut query: BuildQuery,
    ) -> Result<BuildAnswer, Error> {
        let mut since_answer = Clock::start();
        loop {
            let _inside = self.lifecycle.enter()?;
            match self.ask_leader(machine, &query).await {
                Ok(answer) if answer.is_done => return Ok(answer),
                Ok(answer) => (query.id, since_answer) = (answer.id, Clock::start()),
                Err(
                    why @ (Error::NotLeader { .. }
                    | Error::Unavailable(_)
                    | Error::Unknown(_)
                    | Error::Overloaded(_)),
                ) => {
                    if Duration::from_nanos(since_answer.elapsed_ns()) > STALL_TIMEOUT {
                        let text =
                            format!("the machine keeps its module, because no indexes were built: {why}");
                        return Err(Error::Unavailable(text));
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(why) => return Err(why),
            }
        }
    }

    /// Has the leader survey all rows. Returns its last answer, and whether a rollback would meet duplicates.
    pub(super) async fn survey_build(
        &self,
        machine: &Machine,
        query: BuildQuery,
    ) -> Result<(BuildAnswer, bool), Error> {
        let (mut query, mut hashes) = (BuildQuery { only_describes: true, ..query }, Vec::new());
        loop {
            let mut answer = self.ask_for_build(machine, query.clone()).await?;
            hashes.append(&mut answer.survey.get_or_insert_default().unique_hashes);
            if hashes.len() > HASHES_MAX {
                return Err(Error::TooLarge(format!(
                    "a preview compares at most {HASHES_MAX} unique values: `statehouse machine rehearse` \
                     tries the previous module on any number"
                )));
            }
            query.survey = answer.survey.take_if(|survey| !survey.is_done());
            if query.survey.is_none() {
                let search = move || {
                    hashes.sort_unstable();
                    hashes.windows(2).any(|pair| pair[0] == pair[1])
                };
                return Ok((answer, background::blocking("searching for duplicates", search).await?));
            }
        }
    }

    async fn ask_leader(&self, machine: &Machine, query: &BuildQuery) -> Result<BuildAnswer, Error> {
        let (group, build) = (machine.record.group, Some(Box::new(query.clone())));
        let query = VersionsQuery { group, build, ..VersionsQuery::default() };
        let answer = match self.router.leader_node(machine.record.group()).await? {
            node if node == self.router.id() => self.read_here(query).await?,
            node => self.router.ask(node, RpcMethod::Versions(query), ANSWER_TIMEOUT).await?.versions()?,
        };
        Ok(*answer.build.ok_or_else(|| Error::Unavailable("the leader does not build indexes".into()))?)
    }

    /// Answers a query at the machine's leader.
    pub(super) async fn build_here(
        &self,
        machine: Arc<Machine>,
        query: BuildQuery,
    ) -> Result<BuildAnswer, Error> {
        let job = Arc::new(self.build_job(machine, query).await?);
        if job.query.only_describes {
            return job.run(|job, builder, _| describe(builder, job.query.survey.clone())).await;
        }
        let (group, mut id) = (job.machine.record.group(), job.query.id);
        let ended = self.take_slice(&job, &mut id).await;
        if !matches!(ended, Ok(true)) || id == OUTDATED {
            self.router.release(group);
        }
        if matches!(ended, Err(Error::FailedPrecondition(_))) {
            self.router.propose_here(group, &VersionAct::AbandonBuild(id).into()).await?;
        }
        Ok(BuildAnswer { id, is_done: ended?, ..BuildAnswer::default() })
    }

    async fn build_job(&self, machine: Arc<Machine>, query: BuildQuery) -> Result<BuildJob, Error> {
        let (present, module) = (digest(&query.present)?, digest(&query.next)?);
        self.modules.compile_module(self.router.id(), module).await?;
        let description = self.modules.description(module).await?.unwrap_or_default();
        let (open, budget) = (machine.serving()?, self.config.query_budget());
        let (state, pools) = (open.replica.read_state(), Pools::new(open.components.clone()));
        let (applied, view) = (state.applied, state.view.clone());
        let next = Mutex::new(TableState { applied, view, module, description, pools, budget });
        let description = self.modules.description(present).await?.unwrap_or_default();
        Ok(BuildJob { machine, query, present, description, next })
    }

    /// Takes steps for a while. Returns whether the module can change.
    async fn take_slice(&self, job: &Arc<BuildJob>, id: &mut u64) -> Result<bool, Error> {
        let (group, mut clock, mut held_steps) = (job.machine.record.group(), Clock::start(), 0);
        // The first step of a hold may only show the writes that were on their way.
        while Duration::from_nanos(clock.elapsed_ns()) < SLICE || (1..4).contains(&held_steps) {
            let known = *id;
            let next = job.run(move |job, builder, module| match module == Some(job.present) {
                true => job.next_move(builder, known, held_steps > 0),
                false => Ok((0, BuildMove::Switch(OUTDATED))),
            });
            let (act, holds) = match next.await? {
                (_, BuildMove::Switch(build)) => {
                    *id = build;
                    return Ok(true);
                }
                (build, BuildMove::Propose(act, holds)) => {
                    *id = build;
                    (act, holds)
                }
            };
            let is_ending = matches!(&act, VersionAct::Build(step) if !step.completion.is_empty());
            held_steps = if holds || is_ending && held_steps > 0 { held_steps + 1 } else { 0 };
            match held_steps {
                0 => self.router.release(group),
                1 => {
                    clock = Clock::start();
                    self.router.hold(group);
                }
                _ => {}
            }
            let begins = matches!(act, VersionAct::BeginBuild(_));
            let applied = match self.router.propose_here(group, &act.into()).await {
                Err(Error::LimitReached(why)) => return Err(no_room(&why)),
                proposed => proposed?.applied,
            };
            *id = if begins { applied.index.0 } else { *id };
        }
        Ok(false)
    }
}

/// Begins a survey, or continues one for a while.
fn describe(builder: &IndexBuilder, survey: Option<BuildSurvey>) -> Result<BuildAnswer, Error> {
    let (clock, is_begun) = (Clock::start(), survey.is_some());
    let mut survey = survey.map_or_else(|| builder.begin_survey(), Ok)?;
    while is_begun && !survey.is_done() {
        builder.continue_survey(&mut survey)?;
        if Duration::from_nanos(clock.elapsed_ns()) >= SLICE || survey.unique_hashes.len() >= SLICE_HASHES {
            break;
        }
    }
    let (mut ahead, mut afterwards) = builder.describe(&survey)?;
    ahead.truncate(LOSSES_MAX);
    afterwards.truncate(LOSSES_MAX);
    let safeguards = Safeguards::read(builder.view)?;
    let visited_rows = safeguards.build().map(|build| BuildProgress::of(build).visited_rows());
    Ok(BuildAnswer { id: 0, is_done: true, ahead, afterwards, visited_rows, survey: Some(survey) })
}

/// The refusal after a step has met a full disk, or the limit on the state.
fn no_room(why: &str) -> Error {
    let why = if why.contains("`state_bytes_max`") { "raise its setting `state_bytes_max`" } else { why };
    Error::FailedPrecondition(format!("it has no room for the new indexes: {why}"))
}

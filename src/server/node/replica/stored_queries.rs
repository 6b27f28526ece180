//! Queries of stored machines: in parallel, on the published view.

mod reuse;

use std::sync::Arc;

use bytes::Bytes;

use super::calls::{CallKind, QueryRun};
use super::long_functions::LongFunctions;
use super::machine::{answered, exhausted};
use super::query_cache::CacheScope;
use super::read_set::{ReadSet, RecordingView};
use super::{ReadState, Replica};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::access;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView};
use crate::machine::observation::Observation;
use crate::machine::versions;
use crate::machine::view::View;
use crate::messages::QueryResponse;
use crate::messages::live::LiveOutcome;
use crate::native_kv::{self, KeyCounts};
use crate::node::config::SHORT_QUERY_FUEL;
use crate::node::module_cache::builtin::is_builtin_kv;
use crate::node::module_cache::components::{MachineComponents, Pools};
use crate::node::replica::context::NodeContext;
use crate::wasm::Budget;
use crate::wasm::instance::last_query_fuel;

/// Runs the queries of one stored machine: in warm instances of its component, or without it if that is the
/// `builtin:kv` of this release.
pub struct StoredQueries {
    pub(super) pools: Pools,
    /// For `builtin:kv`.
    key_counts: KeyCounts,
    long: LongFunctions,
    /// The same for recorded runs, each of which is only one part of a query.
    long_parts: LongFunctions,
    scope: CacheScope,
}

/// A live or repeated query, with the state that it reads.
pub struct RecordedQuery {
    pub state: Arc<ReadState>,
    pub user: Arc<str>,
    pub request: Bytes,
    /// For the second part of a query with an access function.
    pub verdict: Option<Bytes>,
    /// For a time check, which is neither logged nor counted: how far its clock is ahead.
    pub check_ahead_ms: Option<u64>,
}

/// The outcome of one part of a recorded query, and what it depends on.
pub struct RecordedOutcome {
    /// An empty answer, if there is a `grant`.
    pub outcome: LiveOutcome,
    /// The verdict with which the query continues.
    pub grant: Option<Bytes>,
    /// Whether it has asked for its user.
    pub is_personal: bool,
    pub reads: ReadSet,
    /// Whether the node has observed that only its reads, its user and `end_ms` can change the outcome.
    pub is_reusable: bool,
    /// The machine's time in this run, if the guest can learn it.
    pub time_ms: u64,
    /// The machine's time from which the outcome may differ.
    pub end_ms: Option<u64>,
}

impl RecordedOutcome {
    /// The outcome of a run that has received its position.
    pub fn unobserved(outcome: LiveOutcome, is_personal: bool, reads: ReadSet) -> RecordedOutcome {
        RecordedOutcome {
            outcome,
            grant: None,
            is_personal,
            reads,
            is_reusable: false,
            time_ms: 0,
            end_ms: None,
        }
    }
}

/// The budget of a recorded query. Only the full one may block.
#[derive(Clone, Copy)]
pub enum LiveBudget {
    Short(Budget),
    Full(Budget),
}

impl StoredQueries {
    /// Queries of a machine with these components.
    pub fn new(components: MachineComponents) -> StoredQueries {
        let (key_counts, long, long_parts, scope) = Default::default();
        StoredQueries { pools: Pools::new(components), key_counts, long, long_parts, scope }
    }

    /// Runs a query of a user within `budget`. The name is empty if there is none. Returns `None` if the
    /// component has no instance pool yet, or if the budget was too small, now or at the last call.
    pub fn query(
        &self,
        replica: &Replica,
        read_state: &ReadState,
        context: &NodeContext,
        (user, request): (&str, &[u8]),
        budget: Budget,
        now_ns: u64,
    ) -> Result<Option<QueryResponse>, Error> {
        let (module, seen) = (module_of(read_state)?, seen(read_state, replica, context));
        if is_builtin_kv(module) {
            return finished(read_state, self.query_natively(read_state, seen, request, budget));
        }
        let (key, admission) = (self.key_of((user, request)), &context.query_cache.admission);
        if key.as_ref().is_some_and(|key| admission.is_due(key)) {
            return self.query_and_keep(replica, context, (user, request), LiveBudget::Short(budget));
        }
        let Some(pool) = self.pools.present(module).filter(|_| !self.long.contains(request)) else {
            return Ok(None);
        };
        let run = QueryRun::begin_at(now_ns, replica, context);
        let (mut call_state, ending) =
            pool.1.query(call_state(read_state, seen, user), seen, request, budget);
        if !is_exhausted(&ending) {
            if let Some(key) = &key {
                admission.note_miss(key, call_state.was_user_asked());
            }
            run.end(&read_state.applied, (user, request), call_state.take_log_lines(), &ending);
        }
        finished(read_state, ending)
    }

    /// Runs a query, and loads the component first if needed. Blocks.
    pub fn query_long(
        &self,
        replica: &Replica,
        context: &NodeContext,
        (user, request): (&str, &[u8]),
        budget: Budget,
    ) -> Result<QueryResponse, Error> {
        let read_state = replica.read_state();
        let module = module_of(&read_state)?;
        let pool = (!is_builtin_kv(module)).then(|| self.pools.ready(module)).transpose()?;
        let seen = seen(&read_state, replica, context);
        let Some(pool) = pool else {
            let ending = self.query_natively(&read_state, seen, request, budget);
            return finished(&read_state, ending)?.ok_or_else(exhausted);
        };
        // An equal query may have run while this one has waited.
        if let Some(reused) = self.reused(replica, context, (user, request)) {
            return Ok(reused);
        }
        let (key, admission) = (self.key_of((user, request)), &context.query_cache.admission);
        if key.as_ref().is_some_and(|key| admission.is_due(key)) {
            let full = LiveBudget::Full(budget);
            return self.query_and_keep(replica, context, (user, request), full)?.ok_or_else(exhausted);
        }
        let run = QueryRun::begin(CallKind::Query, replica, context);
        let (mut call_state, ending) =
            pool.1.query(call_state(&read_state, seen, user), seen, request, budget);
        if let Some(key) = &key {
            admission.note_miss(key, call_state.was_user_asked());
        }
        self.long.set(request, !is_exhausted(&ending) && last_query_fuel() >= SHORT_QUERY_FUEL);
        run.end(&read_state.applied, (user, request), call_state.take_log_lines(), &ending);
        answered(&read_state.applied, ending)
    }

    /// Runs one part of a live query, and records its reads. Returns `None` if a short attempt does not
    /// suffice.
    pub fn query_recorded(
        &self,
        replica: &Replica,
        context: &NodeContext,
        query: &RecordedQuery,
        attempt: LiveBudget,
    ) -> Result<Option<RecordedOutcome>, Error> {
        self.record(CallKind::Live, replica, context, query, attempt)
    }

    /// A guest's cache would hide reads and the user, so the query gets a pristine instance, or no remembered
    /// counts.
    fn record(
        &self,
        kind: CallKind,
        replica: &Replica,
        context: &NodeContext,
        RecordedQuery { state, user, request, verdict, check_ahead_ms }: &RecordedQuery,
        attempt: LiveBudget,
    ) -> Result<Option<RecordedOutcome>, Error> {
        let (LiveBudget::Short(budget) | LiveBudget::Full(budget)) = attempt;
        let (module, is_short) = (module_of(state)?, matches!(attempt, LiveBudget::Short(_)));
        let recorder = Arc::new(RecordingView::new(state.view.clone()));
        let view: Arc<dyn View> = recorder.clone();
        let mut seen = seen(state, replica, context);
        seen.time += check_ahead_ms.unwrap_or(0);
        let is_final = |ending: &Ending| !is_short || !is_exhausted(ending);
        let recorded = |ending: Ending, is_personal: bool| {
            let outcome = answered(&state.applied, ending).map(|response| response.outcome);
            RecordedOutcome::unobserved(outcome, is_personal, recorder.finish())
        };
        if is_builtin_kv(module) {
            let counts = KeyCounts::default();
            let ending = native_kv::query(&view, seen, &state.applied, request, budget.time(), &counts);
            return Ok(is_final(&ending).then(|| recorded(ending, false)));
        }
        if is_short && (self.pools.present(module).is_none() || self.long_parts.contains(request)) {
            return Ok(None);
        }
        let (pool, run) = (self.pools.ready(module)?, QueryRun::begin(kind, replica, context));
        let mut begun = CallState::for_query(view, seen, &state.applied).with_user(user);
        if let Some(verdict) = verdict {
            begun = begun.with_verdict(verdict.clone());
        }
        if pool.1.is_observable() {
            begun = begun.with_observation(Observation::default());
        }
        let (mut call_state, ending) = pool.1.query_once(begun, seen, request, budget);
        self.long_parts.set(request, last_query_fuel() >= SHORT_QUERY_FUEL);
        if !is_final(&ending) {
            return Ok(None);
        }
        let (is_personal, lines) = (call_state.was_user_asked(), call_state.take_log_lines());
        // An author who prints expects a line for each call.
        let is_reusable = matches!(ending, Ending::Answer(_) | Ending::Refused(_))
            && call_state.observation().is_some_and(|observation| !observation.is_volatile())
            && lines.is_empty();
        let grant = access::granted(&mut call_state, &ending);
        if check_ahead_ms.is_none() {
            let asked = (if is_personal || kind != CallKind::Live { &**user } else { "" }, &request[..]);
            match grant {
                Some(_) => run.end_first_part(&state.applied, asked, lines),
                None => run.end(&state.applied, asked, lines, &ending),
            }
        }
        let ending = if grant.is_some() { Ending::Answer(Bytes::new()) } else { ending };
        let (time_ms, end_ms) = (seen.time, call_state.observation().and_then(Observation::end_ms));
        Ok(Some(RecordedOutcome { grant, is_reusable, time_ms, end_ms, ..recorded(ending, is_personal) }))
    }

    fn query_natively(
        &self,
        read_state: &ReadState,
        seen: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> Ending {
        native_kv::query(
            &read_state.view,
            seen,
            &read_state.applied,
            request,
            budget.time(),
            &self.key_counts,
        )
    }
}

/// The module that answers queries of a state. Fails if the state is partly rolled back.
fn module_of(read_state: &ReadState) -> Result<Digest, Error> {
    if read_state.applied.is_rolling_back {
        return Err(versions::rolling_back());
    }
    read_state.applied.module.ok_or_else(|| Error::Unavailable("the machine is being created".into()))
}

fn seen(read_state: &ReadState, replica: &Replica, context: &NodeContext) -> QueryView {
    let (applied_state, time) = (&read_state.applied, replica.time_ms(read_state, &context.clock));
    QueryView { index: applied_state.index.0, time, revision: applied_state.revision.0 }
}

fn call_state(read_state: &ReadState, seen: QueryView, user: &str) -> CallState {
    CallState::for_query(read_state.view.clone(), seen, &read_state.applied).with_user(user)
}

fn is_exhausted(ending: &Ending) -> bool {
    matches!(ending, Ending::Exhausted(_))
}

/// The response to a query; `None` if its budget was too small.
fn finished(read_state: &ReadState, ending: Ending) -> Result<Option<QueryResponse>, Error> {
    match ending {
        Ending::Exhausted(_) => Ok(None),
        ending => answered(&read_state.applied, ending).map(Some),
    }
}

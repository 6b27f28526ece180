//! Answers plain queries from the node's cache, and records the runs that fill it.

use super::{LiveBudget, RecordedOutcome, RecordedQuery, StoredQueries};
use crate::error::Error;
use crate::machine::batch::AppliedState;
use crate::messages::QueryResponse;
use crate::node::replica::Replica;
use crate::node::replica::calls::{CallKind, QueryRun};
use crate::node::replica::context::NodeContext;
use crate::node::replica::query_cache::{CachedOutcome, QueryKey};
use crate::node::replica::read_tracker::PinnedState;
use crate::time;

impl StoredQueries {
    /// Answers a query of the published state without running it, if the cache can.
    pub fn reused(
        &self,
        replica: &Replica,
        context: &NodeContext,
        asked: (&str, &[u8]),
    ) -> Option<QueryResponse> {
        let mut key = self.key_of(asked)?;
        let state = replica.read_state();
        let AppliedState { index, revision, .. } = state.applied;
        let outcome = loop {
            match context.query_cache.get(&key, index, || replica.time_ms(&state, &context.clock))? {
                CachedOutcome::Granted(verdict) => key = key.second_part(&verdict),
                CachedOutcome::Ended(outcome) => break outcome,
            }
        };
        QueryRun::count_reused(replica, context, &state.applied, asked.1, outcome.is_ok());
        Some(QueryResponse { index, revision, outcome })
    }

    /// The key of a query, if the machine's component lets the node reuse its runs.
    pub(super) fn key_of(&self, asked: (&str, &[u8])) -> Option<QueryKey> {
        self.pools.is_observable().then(|| QueryKey::new(&self.scope, asked))
    }

    /// Runs the parts of a query that the cache lacks, and keeps their outcomes. Returns `None` if a short
    /// attempt does not suffice.
    pub(super) fn query_and_keep(
        &self,
        replica: &Replica,
        context: &NodeContext,
        asked @ (user, request): (&str, &[u8]),
        attempt: LiveBudget,
    ) -> Result<Option<QueryResponse>, Error> {
        let pinned = replica.tracker.get_or_start(time::seed).pin(|| replica.read_state());
        let AppliedState { index, revision, .. } = pinned.state.applied;
        let (cache, mut key) = (&context.query_cache, QueryKey::new(&self.scope, asked));
        let mut query = RecordedQuery {
            state: pinned.state.clone(),
            user: user.into(),
            request: request.to_vec().into(),
            verdict: None,
            check_ahead_ms: None,
        };
        loop {
            // An equal query may have run while this one has waited.
            let kept = cache.get(&key, index, || replica.time_ms(&pinned.state, &context.clock));
            if let Some(CachedOutcome::Ended(outcome)) = &kept {
                QueryRun::count_reused(replica, context, &pinned.state.applied, request, outcome.is_ok());
            }
            let outcome = match kept {
                Some(outcome) => outcome,
                None => {
                    let Some(run) = self.record(CallKind::Query, replica, context, &query, attempt)? else {
                        return Ok(None);
                    };
                    keep(context, &key, run, &pinned)?
                }
            };
            match outcome {
                CachedOutcome::Granted(verdict) => {
                    key = key.second_part(&verdict);
                    query.verdict = Some(verdict);
                }
                CachedOutcome::Ended(outcome) => return Ok(Some(QueryResponse { index, revision, outcome })),
            }
        }
    }
}

/// Keeps the outcome of a run if it is reusable, and returns it.
fn keep(
    context: &NodeContext,
    key: &QueryKey,
    run: RecordedOutcome,
    pinned: &PinnedState,
) -> Result<CachedOutcome, Error> {
    context.metrics.query_cache.recordings.inc();
    context.query_cache.admission.note_miss(key, run.is_personal);
    let outcome = match run.grant {
        Some(verdict) => CachedOutcome::Granted(verdict),
        None => CachedOutcome::Ended(run.outcome?),
    };
    if run.is_reusable {
        let reads = pinned.track_silently(run.reads);
        context.query_cache.insert(key, run.is_personal, outcome.clone(), reads, run.end_ms);
    }
    Ok(outcome)
}

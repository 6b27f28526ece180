//! Answers plain queries from the node's cache, and records the runs that fill it.

use super::{LiveBudget, RecordedQuery, StoredQueries};
use crate::error::Error;
use crate::machine::batch::AppliedState;
use crate::messages::QueryResponse;
use crate::node::replica::Replica;
use crate::node::replica::calls::{CallKind, QueryRun};
use crate::node::replica::context::NodeContext;
use crate::node::replica::query_cache::QueryKey;
use crate::time;

impl StoredQueries {
    /// Answers a query of the published state without running it, if the cache can.
    pub fn reused(
        &self,
        replica: &Replica,
        context: &NodeContext,
        asked: (&str, &[u8]),
    ) -> Option<QueryResponse> {
        let key = self.key_of(asked)?;
        let state = replica.read_state();
        let AppliedState { index, revision, .. } = state.applied;
        let outcome = context.query_cache.get(&key, index)?;
        QueryRun::count_reused(replica, context, &state.applied, asked.1, outcome.is_ok());
        Some(QueryResponse { index, revision, outcome })
    }

    /// The key of a query, if the machine's component lets the node reuse its runs.
    pub(super) fn key_of(&self, asked: (&str, &[u8])) -> Option<QueryKey> {
        self.pools.is_observable().then(|| QueryKey::new(&self.scope, asked))
    }

    /// Runs a query, and keeps its outcome. Returns `None` if a short attempt does not suffice.
    pub(super) fn query_and_keep(
        &self,
        replica: &Replica,
        context: &NodeContext,
        asked @ (user, request): (&str, &[u8]),
        attempt: LiveBudget,
    ) -> Result<Option<QueryResponse>, Error> {
        let pinned = replica.tracker.get_or_start(time::seed).pin(|| replica.read_state());
        let AppliedState { index, revision, .. } = pinned.state.applied;
        let (cache, key) = (&context.query_cache, QueryKey::new(&self.scope, asked));
        // An equal query may have run while this one has waited.
        if let Some(outcome) = cache.get(&key, index) {
            QueryRun::count_reused(replica, context, &pinned.state.applied, request, outcome.is_ok());
            return Ok(Some(QueryResponse { index, revision, outcome }));
        }
        let query = RecordedQuery {
            state: pinned.state.clone(),
            user: user.into(),
            request: request.to_vec().into(),
            check_ahead_ms: None,
        };
        let Some(run) = self.record(CallKind::Query, replica, context, &query, attempt)? else {
            return Ok(None);
        };
        context.metrics.query_cache.recordings.inc();
        cache.admission.note_miss(&key, run.is_personal);
        let outcome = run.outcome?;
        if run.is_reusable {
            cache.insert(&key, run.is_personal, outcome.clone(), pinned.track_silently(run.reads));
        }
        Ok(Some(QueryResponse { index, revision, outcome }))
    }
}

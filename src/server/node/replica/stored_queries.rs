//! Queries of stored machines: in parallel, on the published view.

use super::machine::{answered, exhausted};
use super::{ReadState, Replica, query_log};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView};
use crate::machine::versions;
use crate::messages::QueryResponse;
use crate::native_kv::{self, KeyCounts};
use crate::node::module_cache::builtin::is_builtin_kv;
use crate::node::module_cache::components::{MachineComponents, Pools};
use crate::node::replica::context::NodeContext;
use crate::wasm::Budget;

/// Runs the queries of one stored machine: in warm instances of its component, or without it if that is the
/// `builtin:kv` of this release.
pub struct StoredQueries {
    pools: Pools,
    /// For `builtin:kv`.
    key_counts: KeyCounts,
}

impl StoredQueries {
    /// Queries of a machine with these components.
    pub fn new(components: MachineComponents) -> StoredQueries {
        StoredQueries { pools: Pools::new(components), key_counts: KeyCounts::default() }
    }

    /// Runs a query of a user within `budget`. The name is empty if there is none. Returns `None` if the
    /// component has no instance pool yet, or if the budget was too small.
    pub fn query(
        &self,
        replica: &Replica,
        read_state: &ReadState,
        context: &NodeContext,
        (user, request): (&str, &[u8]),
        budget: Budget,
    ) -> Result<Option<QueryResponse>, Error> {
        check_whole(read_state)?;
        let seen = seen(read_state, replica, context);
        let ending = match read_state.applied.module {
            Some(module) if is_builtin_kv(module) => self.query_natively(read_state, seen, request, budget),
            module => match module.and_then(|module| self.pools.present(module)) {
                Some(pool) => {
                    logged(replica, pool.1.query(call_state(read_state, seen, user), seen, request, budget))
                }
                None => return Ok(None),
            },
        };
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
        check_whole(&read_state)?;
        let module: Digest = read_state
            .applied
            .module
            .ok_or_else(|| Error::Unavailable("the machine is being created".into()))?;
        let ending = if is_builtin_kv(module) {
            self.query_natively(&read_state, seen(&read_state, replica, context), request, budget)
        } else {
            let pool = self.pools.ready(module)?;
            let seen = seen(&read_state, replica, context);
            logged(replica, pool.1.query_fresh(call_state(&read_state, seen, user), seen, request, budget))
        };
        finished(&read_state, ending)?.ok_or_else(exhausted)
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

/// Fails if the state is partly rolled back.
fn check_whole(read_state: &ReadState) -> Result<(), Error> {
    if read_state.applied.is_rolling_back { Err(versions::rolling_back()) } else { Ok(()) }
}

fn seen(read_state: &ReadState, replica: &Replica, context: &NodeContext) -> QueryView {
    let (applied_state, time) = (&read_state.applied, replica.time_ms(read_state, &context.clock));
    QueryView { index: applied_state.index.0, time, revision: applied_state.revision.0 }
}

fn call_state(read_state: &ReadState, seen: QueryView, user: &str) -> CallState {
    CallState::for_query(read_state.view.clone(), seen, &read_state.applied).with_user(user)
}

/// Logs the lines of a query, unless it ran out of budget: it may run again with a larger one.
fn logged(replica: &Replica, (mut call_state, ending): (CallState, Ending)) -> Ending {
    if !matches!(ending, Ending::Exhausted(_)) {
        query_log::write(replica.group, call_state.take_log_lines());
    }
    ending
}

/// The response to a query; `None` if its budget was too small.
fn finished(read_state: &ReadState, ending: Ending) -> Result<Option<QueryResponse>, Error> {
    match ending {
        Ending::Exhausted(_) => Ok(None),
        ending => answered(&read_state.applied, ending).map(Some),
    }
}

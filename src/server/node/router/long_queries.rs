//! Runs the queries that need the full budget.

use std::sync::Arc;

use super::Router;
use crate::error::Error;
use crate::messages::World;
use crate::node::background;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, OpenMachine};
use crate::node::work::{WorkKind, WorkTurn};

impl Router {
    /// Waits for a permit of the node, and runs a query on a thread that may block. The caller has the
    /// machine's permits. A stranger's query has a `turn`.
    pub(in crate::node) async fn run_long_query<T: Send + 'static>(
        &self,
        (machine, of_machine): (&Arc<Machine>, impl Send + 'static),
        (turn, kind): (Option<WorkTurn>, WorkKind),
        query: impl FnOnce(&OpenMachine, &NodeContext) -> Result<T, Error> + Send + 'static,
    ) -> Result<Result<T, Error>, Error> {
        let of_node = self.long_queries.clone().acquire_many_owned(super::long_query_permits(machine)).await;
        let (machine, context) = (machine.clone(), self.context.clone());
        let now_ms = context.clock.elapsed_ns() / 1_000_000;
        // All queries of a resident machine run here, also the light ones.
        let gives_way = machine.world == World::Stored
            && (context.fairness.has_light_neighbour(machine.record.group(), now_ms)
                || turn.as_ref().is_some_and(WorkTurn::gives_way));
        let run = move || {
            // The query goes on if its caller leaves, so it keeps the permits.
            let (open, _permits) = (machine.serving()?, (of_machine, of_node));
            WorkTurn::measure(turn.as_ref(), kind, || query(open, &context))
        };
        Ok(match gives_way {
            true => background::run("query", run).await?,
            false => background::blocking("a query", run).await?,
        })
    }
}

//! Counts the calls of each function at one replica.

use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use super::{CallKind, EndedCall};
use crate::node::metrics::functions::CallCounters;
use crate::node::replica::context::NodeContext;
use crate::node::rpc::{CallsAnswer, FunctionCounts};

/// Beyond this many combinations of function and kind, calls count as those without a name.
const ROWS_MAX: usize = 256;

pub struct Figures {
    machine: Box<str>,
    rows: RwLock<Vec<Row>>,
}

struct Row {
    kind: CallKind,
    function: Box<str>,
    since_ms: u64,
    /// The calls that `exported` lacks, or has only in a sum with other functions.
    rest: CallCounters,
    /// The calls that this node reports in its metrics, and no other node does.
    exported: OnceLock<Arc<CallCounters>>,
}

impl Figures {
    pub(super) fn new(machine: &str) -> Figures {
        Figures { machine: machine.into(), rows: RwLock::default() }
    }

    pub(super) fn count(
        &self,
        call: &EndedCall,
        is_exported: bool,
        time_ms: impl FnOnce() -> u64,
        context: &NodeContext,
    ) {
        let count_in = |row: &Row| {
            if is_exported {
                let counters = || context.metrics.functions.counters(&self.machine, &row.function, row.kind);
                let exported = row.exported.get_or_init(counters);
                exported.count(call.result, call.cost);
                if exported.is_labelled {
                    return;
                }
            }
            row.rest.count(call.result, call.cost);
        };
        // The position of the call's row, or else the function for a new row.
        let find = |rows: &[Row]| {
            let position =
                |name: &str| rows.iter().position(|it| it.kind == call.kind && *it.function == *name);
            if let Some(at) = position(call.name) {
                return Ok(at);
            }
            let function = if rows.len() < ROWS_MAX { call.function(context) } else { "" };
            position(function).ok_or(function)
        };
        let rows = self.rows.read();
        if let Ok(at) = find(&rows) {
            return count_in(&rows[at]);
        }
        drop(rows);
        let mut rows = self.rows.write();
        let at = find(&rows).unwrap_or_else(|function| {
            let (rest, exported) = (CallCounters::default(), OnceLock::new());
            rows.reserve_exact(1);
            rows.push(Row {
                kind: call.kind,
                function: function.into(),
                since_ms: time_ms(),
                rest,
                exported,
            });
            rows.len() - 1
        });
        count_in(&rows[at]);
    }

    pub fn read(&self) -> CallsAnswer {
        let mut answer = CallsAnswer::default();
        for row in self.rows.read().iter() {
            let (function, kind) = (row.function.to_string(), row.kind.name().into());
            let labelled = row.exported.get().map(Arc::as_ref).filter(|exported| exported.is_labelled);
            let counts = FunctionCounts { function, kind, since_ms: row.since_ms, ..row.rest.read(labelled) };
            match row.kind {
                CallKind::Query | CallKind::Live => answer.queries.push(counts),
                _ => answer.inputs.push(counts),
            }
        }
        answer
    }
}

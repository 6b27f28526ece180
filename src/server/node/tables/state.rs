//! One state of a machine, with the module and the description that belong to it.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::{Error, Fault};
use crate::id::Digest;
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView};
use crate::machine::table_editor;
use crate::machine::view::{Direction, Span, Table, View, Visitor};
use crate::node::module_cache::components::Pools;
use crate::node::replica::machine::exhausted;
use crate::tables::Description;
use crate::wasm::Budget;

/// Later writes and upgrades do not change it. Its methods block.
pub(in crate::node) struct TableState {
    pub applied: AppliedState,
    pub view: Arc<dyn View>,
    pub module: Digest,
    pub description: Arc<Description>,
    pub pools: Pools,
    pub budget: Budget,
}

impl TableState {
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.view.get(Table::Store, key)
    }

    /// Visits the keys that begin with `prefix`.
    pub fn scan_prefix(&self, prefix: &[u8], visit: &mut Visitor) -> Result<(), Fault> {
        let end = prefix_end(prefix);
        self.view.scan(Table::Store, Span { start: prefix, end: Some(&end) }, Direction::Forward, visit)
    }

    /// Runs a query of the library. Fails with `Guest` if that gives no answer.
    pub fn query(&self, request: &str) -> Result<Bytes, Error> {
        let applied = &self.applied;
        let seen = QueryView { index: applied.index.0, time: applied.time.0, revision: applied.revision.0 };
        let call_state = CallState::for_query(self.view.clone(), seen, applied).with_user(table_editor::USER);
        let pool = self.pools.ready(self.module)?;
        match pool.1.query_pristine(call_state, seen, request.as_bytes(), self.budget).1 {
            Ending::Answer(answer) => Ok(answer),
            Ending::Refused(refusal) => Err(Error::Guest(refusal.message)),
            Ending::Trapped(why) => Err(Error::Guest(format!("the guest trapped: {why}"))),
            Ending::Exhausted(_) => Err(exhausted()),
            Ending::Fault(fault) => Err(Error::Fault(fault)),
        }
    }
}

/// The first key after all that begin with `prefix`. The prefixes of tables all have a byte below `ff`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX).expect("a zero follows a table's name");
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

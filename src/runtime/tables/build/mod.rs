//! Computes the indexes and counts of a machine's next module, so that they are complete before it runs.
//!
//! Each step is a function of one state of the machine, which has the progress too. The steps first visit all
//! rows, and then those that have changed meanwhile. `machine::versions` applies them.
//!
//! # Layout
//! - `plan`: decides which indexes need work; `step`: computes the next step
//! - `entries`: the entries of rows, and the search for duplicates
//! - `completion`: the marks, the counts and the row of progress that the library finds
//! - `survey`: predicts the course of a build, without a write

mod completion;
mod entries;
mod plan;
mod step;
mod survey;

use std::ops::ControlFlow;

pub use self::plan::{BuildProgress, can_build_ahead};
pub use self::survey::BuildSurvey;
use super::{Description, TableDescription};
use crate::error::{Error, Fault};
use crate::machine::view::{Span, Table, View};

/// The store's key of a row, and its value.
pub type RawRow = (Vec<u8>, Vec<u8>);

/// Has the next module read rows, and returns the canonical JSON of each, or the reason for its failure.
/// With `true`, the module sees only these rows, and another time.
pub type ReadRows<'a> =
    dyn Fn(&TableDescription, &[RawRow], bool) -> Result<Vec<Result<String, String>>, Error> + 'a;

/// A change of module, on one state of the machine. Its methods block.
pub struct IndexBuilder<'a> {
    /// The machine's name, for messages.
    pub machine: &'a str,
    pub view: &'a dyn View,
    pub present: &'a Description,
    pub next: &'a Description,
    /// Whether the next module gets the input `upgraded`, with which its library can start a pass.
    pub is_upgrade: bool,
    /// Whether to go on if the next module cannot read a row.
    pub accepts_data_loss: bool,
    /// Whether a refusal may show keys and values.
    pub names_rows: bool,
    pub read_rows: &'a ReadRows<'a>,
}

impl IndexBuilder<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.view.get(Table::Store, key)
    }

    /// Visits the keys with a prefix from `start` on, as long as the visitor returns true.
    fn visit(
        &self,
        table: Table,
        (prefix, start): (&[u8], &[u8]),
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        // Without an end, the scan would also pass over the deleted keys that follow.
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
        self.view.try_scan(table, Span { start: start.max(prefix), end: end.as_deref() }, |key, value| {
            Ok(if visit(key, value)? { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })
    }

    fn table(&self, stored_name: &str) -> &TableDescription {
        self.next.stored_table(stored_name).expect("a build is planned from the next module's tables")
    }
}

//! Makes the next copy of the catalog from a former one, so that a change does not copy all machines.
//!
//! Readers share the present copy. Once they have released a former one, it only needs the machines that have
//! changed since.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Catalog;
use crate::error::Fault;
use crate::id::GroupId;
use crate::machine::overlay::Write;

/// The most former copies that are kept.
const SPARES_MAX: usize = 3;

/// Former copies, the oldest first, each with the groups that have changed since.
#[derive(Default)]
pub(crate) struct SpareCopies(VecDeque<(Arc<Catalog>, Vec<GroupId>)>);

impl SpareCopies {
    /// Returns the catalog after the writes of a batch, and the groups whose machines they change. `present`
    /// must be the last result.
    pub fn next(
        &mut self,
        present: Arc<Catalog>,
        writes: &[Write],
    ) -> Result<(Catalog, Vec<GroupId>), Fault> {
        let free = self.0.iter().position(|(spare, _)| Arc::strong_count(spare) == 1);
        let mut next = match free.and_then(|at| self.0.remove(at)) {
            Some((spare, missed)) => Arc::unwrap_or_clone(spare).catch_up(&present, &missed),
            None => Catalog::clone(&present),
        };
        next.absorb(writes)?;
        let changed = Vec::from_iter(present.groups_in(writes).chain(next.groups_in(writes)));
        if self.0.len() == SPARES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((present, Vec::new()));
        self.0.iter_mut().for_each(|(_, missed)| missed.extend(&changed));
        Ok((next, changed))
    }
}

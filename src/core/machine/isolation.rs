//! Isolation: a fresh instance for every input and query of a stored machine, so that no global outlives a
//! call.
//!
//! An isolated machine has the row `Vi` of `Table::Leases`, which a rollback of the state keeps.

use bytes::Bytes;

use super::apply::{BatchRun, done};
use super::outcome::{HostCode, Outcome};
use super::prefixes;
use super::view::{Table, View};
use crate::error::Fault;

/// The key of the row.
pub const ISOLATION_ROW: &[u8] = prefixes::ISOLATION;

pub fn is_isolated(view: &dyn View) -> Result<bool, Fault> {
    Ok(view.get(Table::Leases, ISOLATION_ROW)?.is_some())
}

impl BatchRun<'_> {
    /// Applies [`VersionAct::Isolate`](super::versions::VersionAct::Isolate).
    pub(super) fn isolate(&mut self, is_on: bool) -> Outcome {
        if self.is_resident() {
            return Outcome::Host(HostCode::Invalid);
        }
        let row = is_on.then_some(Bytes::from_static(&[1]));
        self.host_rows().0.put(Table::Leases, ISOLATION_ROW.to_vec(), row);
        self.isolation = Some(is_on);
        done()
    }

    /// Whether the machine is isolated. Reads the row once in a batch.
    pub(super) fn is_isolated(&mut self) -> Result<bool, Fault> {
        if self.isolation.is_none() {
            self.isolation = Some(self.call_state().is_isolated()?);
        }
        Ok(self.isolation == Some(true))
    }
}

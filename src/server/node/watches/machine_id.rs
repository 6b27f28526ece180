//! Tells apart machines that have had the same name, so that a watch never resumes on another one.

use std::fmt;

use crate::catalog::MachineRecord;
use crate::error::Error;

/// Identifies a machine. Clients treat its text as opaque.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MachineId {
    /// The group in which it was created.
    group: u64,
    /// Differs between clusters, which all count their groups alike.
    created_ms: u64,
}

impl MachineId {
    pub(in crate::node) fn of(record: &MachineRecord) -> MachineId {
        MachineId { group: record.seed_group().0, created_ms: record.created_ms }
    }

    pub fn parse(text: &str) -> Option<MachineId> {
        let (group, created_ms) = text.split_once('-')?;
        Some(MachineId { group: group.parse().ok()?, created_ms: u64::from_str_radix(created_ms, 16).ok()? })
    }

    /// Checks that `record` is of this machine, or was restored from it. A restore discards all events, so
    /// the watch then ends with `Compacted`.
    pub(super) fn check(self, record: &MachineRecord) -> Result<(), Error> {
        if self == MachineId::of(record) || record.original_group != 0 && record.original_group == self.group
        {
            return Ok(());
        }
        Err(Error::NotFound(format!(
            "the machine {:?} of this watch was deleted, and another one has its name now: read that \
             machine's state, and begin a new watch",
            record.name
        )))
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}", self.group, self.created_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_fits_only_its_machine_and_the_restored_one() {
        let record = |group, created_ms, original_group| MachineRecord {
            group,
            created_ms,
            original_group,
            ..MachineRecord::default()
        };
        let id = MachineId::parse(&MachineId::of(&record(12, 500, 0)).to_string()).unwrap();
        let records = [record(12, 500, 0), record(13, 900, 12), record(13, 500, 0), record(12, 900, 0)];
        assert_eq!(records.map(|record| id.check(&record).is_ok()), [true, true, false, false]);
    }
}

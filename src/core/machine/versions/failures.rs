//! Counts the failures for a guard that are not crashes of inputs: crashes of queries, and rows that a
//! migration could not convert. From cluster version 9 on.

use prost::Message;

use super::culprits::{CULPRITS_MAX, Culprit};
use super::history::History;
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::apply::{BatchRun, done};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::view::{Table, View};

/// The keys under which guest libraries record the progress of their migrations, as `docs/encoding.md`
/// defines them: the present one, and that of Python and JavaScript in release 0.3.0.
pub const PROGRESS_KEYS: [&[u8]; 2] = [b"\0migrations", b"\0$migrations"];

/// A replica's report that queries have crashed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CrashedQueries {
    /// The index of the change to the module that crashed. A report counts only until the next change.
    #[prost(uint64, tag = "1")]
    pub last_index: u64,
    /// The crashes of callers that are no strangers.
    #[prost(uint32, tag = "2")]
    pub count: u32,
    /// The end users whose queries have crashed.
    #[prost(fixed64, repeated, tag = "3")]
    pub culprits: Vec<u64>,
}

impl CrashedQueries {
    /// The report of one crash.
    pub fn of(last_index: u64, user: &str) -> CrashedQueries {
        let (count, culprits) = match Culprit::of(user) {
            Culprit::TRUSTED => (1, Vec::new()),
            Culprit::ANONYMOUS => (0, Vec::new()),
            Culprit(id) => (0, vec![id]),
        };
        CrashedQueries { last_index, count, culprits }
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0 && self.culprits.is_empty()
    }

    /// Adds a report about the same module.
    pub fn include(&mut self, other: CrashedQueries) {
        self.count = self.count.saturating_add(other.count);
        self.culprits.extend(other.culprits);
        self.culprits.sort_unstable();
        self.culprits.dedup();
        self.culprits.truncate(CULPRITS_MAX);
    }
}

impl BatchRun<'_> {
    /// Applies [`VersionAct::CrashedQueries`](super::VersionAct::CrashedQueries).
    pub(super) fn count_crashed_queries(&mut self, crashed: &CrashedQueries) -> Result<Outcome, Fault> {
        if self.version < ClusterVersion::GUARDED_QUERIES {
            return Ok(Outcome::Host(HostCode::Invalid));
        }
        if History::of_batch(self.host_rows().0)?.last_index() == crashed.last_index {
            let new = crashed.culprits.iter().filter(|id| self.safeguards.admit_crash(Culprit(**id))).count();
            self.add_to_guard(crashed.count.saturating_add(new as u32));
        }
        Ok(done())
    }

    /// Counts the rows that the batch has failed to convert. Each upgrade tries the rows again that failed
    /// before it, and as many as those are not held against it.
    pub(in crate::machine) fn count_unconverted_rows(&mut self, is_switch: bool) -> Result<(), Fault> {
        if self.version < ClusterVersion::GUARDED_QUERIES || self.safeguards.guard.is_none() {
            self.safeguards.unconverted_rows = 0;
            return Ok(());
        }
        let (overlay, _) = self.host_rows();
        let mut reserved = overlay.written(Table::Store).take_while(|(key, _)| *key <= PROGRESS_KEYS[0]);
        let written = reserved.find_map(|(key, row)| row.filter(|_| PROGRESS_KEYS.contains(&key)));
        let Some(after) = written.map(|row| failed_rows(row)) else { return Ok(()) };
        drop(reserved);
        let before = unconverted_rows(overlay.base())?;
        let known = before.max(if is_switch { after } else { self.safeguards.unconverted_rows });
        self.add_to_guard(after.saturating_sub(known));
        self.safeguards.unconverted_rows = known.max(after);
        Ok(())
    }

    fn add_to_guard(&mut self, crashes: u32) {
        if let Some(guard) = &mut self.safeguards.guard {
            guard.crashes = guard.crashes.saturating_add(crashes);
        }
    }
}

/// The row with the progress of a machine's migrations, if it has one.
pub fn progress_row(view: &dyn View) -> Result<Option<Vec<u8>>, Fault> {
    PROGRESS_KEYS.iter().find_map(|key| view.get(Table::Store, key).transpose()).transpose()
}

/// The number of rows that a machine's last migration could not convert.
pub fn unconverted_rows(view: &dyn View) -> Result<u32, Fault> {
    Ok(progress_row(view)?.map_or(0, |row| failed_rows(&row)))
}

/// Adds up the fields `failed` of a row of progress. The result is replicated, so it must not depend on the
/// version of a JSON parser. The row is canonical, and within its strings every quote is escaped.
fn failed_rows(row: &[u8]) -> u32 {
    let number = |rest: &str| {
        let digits = rest.trim_start_matches('"').split(|c: char| !c.is_ascii_digit()).next()?;
        digits.parse::<u32>().ok()
    };
    let fields = str::from_utf8(row).unwrap_or_default().split("\"failed\":").skip(1);
    fields.filter_map(number).fold(0, u32::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_rows_are_added_up_in_both_formats_and_not_within_strings() {
        let present = br#"{"tables":[{"failed":2,"failures":[{"key":"{\"failed\":9}"}]},{"failed":30}]}"#;
        assert_eq!(failed_rows(present), 32);
        assert_eq!(failed_rows(br#"{"tables":[{"migration":{"table":"failed","failed":"4"}}]}"#), 4);
        assert_eq!(failed_rows(b"\xff"), 0);
    }
}

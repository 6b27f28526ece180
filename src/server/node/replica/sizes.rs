//! Measures the sizes of machines for repeated reports, without asking the database about each idle one.

use std::collections::HashMap;

use crate::id::{GroupId, Index};

/// This many machines at the start of a report are always measured.
const FIRST_MACHINES: usize = 100;

/// The sizes of about this many other unchanged machines are measured again for each report: flushes and
/// compactions change them.
const RENEWED_SIZES: usize = 500;

/// The sizes in the reports of one kind, each with the index at which it was measured.
#[derive(Default)]
pub struct Sizes {
    reports: usize,
    last: HashMap<GroupId, (Index, u64)>,
    present: HashMap<GroupId, (Index, u64)>,
}

impl Sizes {
    /// Begins a report, and forgets the machines that the last one did not have.
    pub fn begin(&mut self) {
        std::mem::swap(&mut self.last, &mut self.present);
        self.present.clear();
        self.reports += 1;
    }

    /// The size of the report's next machine, which has applied its log up to `index`.
    pub fn of(&mut self, group: GroupId, index: Index, measure: impl FnOnce() -> u64) -> u64 {
        let (position, cycle) = (self.present.len(), 1 + self.last.len() / RENEWED_SIZES);
        let is_renewed = position < FIRST_MACHINES || (position + self.reports).is_multiple_of(cycle);
        let known = self.last.get(&group).filter(|(at, _)| *at == index && !is_renewed);
        let bytes = known.map_or_else(measure, |(_, bytes)| *bytes);
        self.present.insert(group, (index, bytes));
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_measures_the_first_and_the_changed_machines_and_the_others_in_turn() {
        let mut sizes = Sizes::default();
        let mut report = |bytes: u64| {
            sizes.begin();
            let index = |group| Index(if group == 5_000 { bytes } else { 1 });
            Vec::from_iter((0..10_000).map(|group| sizes.of(GroupId(group), index(group), || bytes)))
        };
        assert_eq!(report(1), [1; 10_000]);
        let second = report(2);
        assert!(second[..FIRST_MACHINES] == [2; FIRST_MACHINES] && second[5_000] == 2);
        assert!(second.iter().filter(|bytes| **bytes == 2).count() <= FIRST_MACHINES + RENEWED_SIZES + 1);
        assert_eq!((0..20).map(|_| report(2)).fold(second, |_, next| next), [2; 10_000]);
    }
}

//! Reports the machines whose replicas differ without a majority for one hash.

use super::{Health, NAMES_MAX, Problem};

impl Health {
    pub(super) fn tied_machines(&self) -> Option<Problem> {
        let (catalog, ties) = (self.catalog.load(), self.context.disputes.ties());
        let mut problems = Vec::from_iter(ties.iter().take(NAMES_MAX).map(|(group, tie)| {
            let machine = catalog.machine_of(*group).map(|record| record.name.as_str());
            tie.describe(machine, |node| self.catalog.node_name(node))
        }));
        if ties.len() > NAMES_MAX {
            problems.push(format!("the replicas of {} more machines are tied", ties.len() - NAMES_MAX));
        }
        (!problems.is_empty()).then(|| Problem::Failure(problems.join(". Also, ")))
    }
}

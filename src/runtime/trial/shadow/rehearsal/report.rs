//! The findings of a rehearsal. Nodes send them as JSON, and `machine rehearse --json` prints that: keep the
//! names of the fields. Texts are shortened, but not escaped.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::invariants::InvariantReport;
use super::values::Fields;
use crate::tables::{Description, row_key_text};

/// A function that takes this many times the fuel is a problem.
const COST_FACTOR_MIN: u64 = 3;
/// The most functions or tables that a report names. Further ones count as [`OTHERS`].
const GROUPS_MAX: usize = 50;
const OTHERS: &str = "(others)";
/// The groups of inputs that run no command.
pub(super) const LEASE_ENDS: &str = "(ends of leases)";
pub(super) const BAD_CALLS: &str = "(bad calls)";
const EXAMPLES_MAX: usize = 3;
/// The most fields of each sort that a finding names.
pub(super) const FIELDS_MAX: usize = 10;
/// The most bytes that a report quotes of an input, key or value.
pub(super) const QUOTED_BYTES_MAX: usize = 200;

/// All that a rehearsal has found so far.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RehearsalReport {
    pub machine: String,
    /// The name of the node that rehearses.
    pub node: String,
    pub present_module: String,
    pub module: String,
    pub stage: RehearsalStage,
    pub breaking_changes: Vec<String>,
    /// The changes of tables and tasks that would lose or hide data of the present state.
    pub data_losses: Vec<String>,
    /// Present while a copy's rows are converted and indexed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<RowProgress>,
    /// The upgrade of the present state.
    pub migration: Option<MigrationReport>,
    /// Queries of the present state. Absent if that step was not reached, and from nodes of release 0.3.0.
    pub queries: Option<TriedCalls>,
    /// The same for timers, replies and ends of leases, which were tried before their time.
    pub waiting: Option<TriedCalls>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub invariants: Vec<InvariantReport>,
    /// The commands of the new interface that none of the compared inputs has run.
    pub untried_commands: BTreeSet<String>,
    /// The number of inputs that were compared.
    pub inputs: u64,
    /// The batches of the first and the last of them.
    pub first_index: u64,
    pub last_index: u64,
    /// The number of inputs that crash with both modules.
    pub known_crashes: u64,
    pub findings: Findings,
    pub costs: Vec<FunctionCost>,
    /// The entries of the log that were left out, because the rehearsal could not keep up.
    pub skipped_entries: u64,
    /// The recent commands that were left out, because the tables were being changed at their time.
    pub outdated_commands: u64,
    /// Why the rehearsal ended early.
    pub interruption: Option<String>,
}

/// The rows that a guest library's timers have tried to convert or index.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct RowProgress {
    pub tried: u64,
    pub total: u64,
}

/// The results of calls that are not from the log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TriedCalls {
    pub tried: u64,
    /// The number of those that crash with both modules.
    pub known_crashes: u64,
    /// The number of further calls, which were left out.
    pub untried: u64,
    pub findings: Findings,
}

/// How far a rehearsal is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RehearsalStage {
    #[default]
    Migration,
    Recent,
    Following,
    Done,
}

/// What an upgrade and its timers did.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MigrationReport {
    /// The index of the state that was migrated.
    pub index: u64,
    /// Why the upgrade or one of its timers was refused or crashed.
    pub failure: Option<String>,
    pub fuel: u64,
    /// The number of timers that ran.
    pub timers: u64,
    /// Whether further timers were due, which did not run.
    pub is_partial: bool,
    pub rows: RowProgress,
    pub changed_keys: u64,
    /// Grouped by table.
    pub findings: Findings,
}

impl MigrationReport {
    /// Whether the upgrade, a timer or a row has failed.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some() || self.findings.0.iter().any(|own| own.kind == FindingKind::Unreadable)
    }
}

/// The kinds of [`RehearsalFinding`], the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// An input crashes only with the new module.
    Crash,
    /// The new module's library cannot convert a row.
    Unreadable,
    Outcome,
    Key,
    Event,
    Outbox,
    /// The migration deletes a key.
    DeletedKey,
    /// The migration adds a key.
    AddedKey,
    /// An input crashes only with the present module.
    Mended,
}

/// The differences of one kind in one function or table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RehearsalFinding {
    pub kind: FindingKind,
    /// The function, the table, or the kind of input.
    pub group: String,
    /// False for values that only gain fields or another encoding, or change as a new version declares, for
    /// added keys and for mended crashes.
    pub is_problem: bool,
    pub count: u64,
    pub lost_fields: BTreeSet<String>,
    pub added_fields: BTreeSet<String>,
    pub changed_fields: BTreeSet<String>,
    /// The first ones.
    pub examples: Vec<FindingExample>,
}

/// One difference.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FindingExample {
    /// The input and its batch; absent for a migration.
    pub index: Option<u64>,
    pub input: Option<String>,
    pub key: Option<String>,
    /// With the present module and with the new one. Absent if there is no such value.
    pub before: Option<String>,
    pub after: Option<String>,
}

/// The fuel of all calls of a function that ended alike with both modules.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FunctionCost {
    pub function: String,
    pub calls: u64,
    pub fuel_before: u64,
    pub fuel_after: u64,
}

impl FunctionCost {
    /// Whether the new module takes much more. The built-in key-value machine takes no fuel to compare with.
    pub fn is_problem(&self) -> bool {
        self.fuel_before > 0 && self.fuel_after / self.fuel_before >= COST_FACTOR_MIN
    }
}

/// Findings, the problems first, and then by kind and group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Findings(pub Vec<RehearsalFinding>);

impl Findings {
    /// Counts a difference, and keeps it if it is among the first of its sort. Returns its finding.
    pub(super) fn add(
        &mut self,
        kind: FindingKind,
        group: &str,
        fields: Fields,
        example: impl FnOnce() -> FindingExample,
    ) -> &mut RehearsalFinding {
        let is_problem =
            !fields.is_harmless() && !matches!(kind, FindingKind::AddedKey | FindingKind::Mended);
        let find = |group: &str| {
            let wanted = (!is_problem, kind, group);
            self.0.binary_search_by(|own| (!own.is_problem, own.kind, own.group.as_str()).cmp(&wanted))
        };
        let group = if find(group).is_err() && self.0.len() >= 4 * GROUPS_MAX { OTHERS } else { group };
        let position = find(group).unwrap_or_else(|position| {
            let finding = RehearsalFinding {
                kind,
                group: group.to_owned(),
                is_problem,
                count: 0,
                lost_fields: BTreeSet::new(),
                added_fields: BTreeSet::new(),
                changed_fields: BTreeSet::new(),
                examples: Vec::new(),
            };
            self.0.insert(position, finding);
            position
        });
        let finding = &mut self.0[position];
        finding.count = finding.count.saturating_add(1);
        for (known, found) in [
            (&mut finding.lost_fields, fields.lost),
            (&mut finding.added_fields, fields.added),
            (&mut finding.changed_fields, fields.changed),
        ] {
            for field in found {
                if known.len() < FIELDS_MAX {
                    known.insert(field);
                }
            }
        }
        if finding.examples.len() < EXAMPLES_MAX {
            finding.examples.push(example());
        }
        finding
    }

    fn problems(&self) -> usize {
        self.0.iter().filter(|finding| finding.is_problem).count()
    }
}

impl RehearsalReport {
    /// The number of reasons not to upgrade.
    pub fn problems(&self) -> usize {
        let of_migration =
            |own: &MigrationReport| usize::from(own.failure.is_some()) + own.findings.problems();
        self.breaking_changes.len()
            + self.data_losses.len()
            + self.migration.as_ref().map_or(0, of_migration)
            + self.queries.iter().chain(&self.waiting).map(|calls| calls.findings.problems()).sum::<usize>()
            + self.findings.problems()
            + self.costs.iter().filter(|cost| cost.is_problem()).count()
    }

    /// Why it would mean nothing if there are no problems. `None` if enough was tried.
    pub fn why_inconclusive(&self) -> Option<&'static str> {
        let mut groups =
            self.costs.iter().map(|cost| &cost.function).chain(self.findings.0.iter().map(|own| &own.group));
        if groups.all(|group| group == LEASE_ENDS || group == BAD_CALLS) {
            Some("no command was compared. Send typical commands first, or use `--follow`")
        } else if self.migration.as_ref().is_none_or(|own| own.is_partial && own.timers == 0) {
            Some("none of the migration's timers ran")
        } else if self.queries.iter().chain(&self.waiting).any(|own| own.tried == 0 && own.untried > 0) {
            Some("the time for queries and waiting inputs ran out. Try again when the node is less busy")
        } else {
            None
        }
    }

    pub(super) fn add_cost(&mut self, function: &str, fuel_before: u64, fuel_after: u64) {
        let find = |function: &str| self.costs.binary_search_by(|own| own.function.as_str().cmp(function));
        let function =
            if find(function).is_err() && self.costs.len() >= GROUPS_MAX { OTHERS } else { function };
        let position = find(function).unwrap_or_else(|position| {
            self.costs
                .insert(position, FunctionCost { function: function.into(), ..FunctionCost::default() });
            position
        });
        let cost = &mut self.costs[position];
        cost.calls += 1;
        cost.fuel_before = cost.fuel_before.saturating_add(fuel_before);
        cost.fuel_after = cost.fuel_after.saturating_add(fuel_after);
    }
}

/// The beginning of some bytes, as text. Bytes that are not UTF-8 appear as `\xNN`.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(QUOTED_BYTES_MAX)].utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if bytes.len() > QUOTED_BYTES_MAX {
        text.push_str("...");
    }
    text
}

/// The beginning of a row's key, as text.
pub(super) fn quote_key(key: &[u8], description: Option<&Description>) -> String {
    quote(row_key_text(key, description).as_ref().map_or(key, String::as_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_stays_small_and_counts_everything() {
        let mut report = RehearsalReport::default();
        for number in 0..2_000 {
            let group = format!("f{}", number / 5);
            report.findings.add(FindingKind::Crash, &group, Fields::whole(), FindingExample::default);
            report.add_cost(&group, 10, 29);
        }
        let findings = &report.findings.0;
        assert_eq!((findings.len(), report.costs.len()), (4 * GROUPS_MAX + 1, GROUPS_MAX + 1));
        assert_eq!(findings.iter().map(|finding| finding.count).sum::<u64>(), 2_000);
        assert!(findings.iter().all(|finding| finding.examples.len() == EXAMPLES_MAX));
        assert_eq!(report.problems(), findings.len(), "less than three times the fuel is no problem");
    }
}

//! Finds the changes of a module that would lose or hide rows, or orphan waiting timers and replies.
//!
//! Comparing two descriptions gives hazards: each selects the data that one change would harm. A hazard is a
//! loss only if the machine has such data. Texts quote no data but the names of unknown members and flags.
//!
//! # Layout
//! - `hazard`: one change, with the test for its data
//! - `declarations`: compares tables and tasks; `types`: compares their types
//! - `search`: looks for the data of hazards, a page at a time; `patterns`: for the writes meanwhile
//! - `indexes`: compares indexes and counts

mod declarations;
mod hazard;
mod indexes;
mod patterns;
mod search;
#[cfg(test)]
mod tests;
mod types;

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;

use self::hazard::{DataKind, Effect, Evidence, Hazard, Test};
pub use self::indexes::{check_imported_indexes, index_builds};
use super::Description;
use crate::interface::{self, Interface};
use crate::machine::versions::WritePattern;

/// The most losses that are named.
pub const LOSSES_MAX: usize = 100;
/// Instead of larger patterns, a tripwire selects all writes. Each batch decodes them.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// All that a module declares about its data. The interface counts because a timer may name a command.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    pub description: Option<Arc<Description>>,
    pub interface: Option<Arc<Interface>>,
}

impl Schema {
    /// Reads both sections of a component.
    pub fn of(component: &[u8]) -> Result<Schema, String> {
        Ok(Schema {
            description: super::section::read(component)?.map(Arc::new),
            interface: interface::section::read(component)?.map(Arc::new),
        })
    }

    pub fn has_indexes(&self) -> bool {
        self.description.as_ref().is_some_and(|description| description.has_indexes_or_counts())
    }
}

/// The ways in which a machine keeps its state and changes its module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Switch {
    Upgrade = 0,
    /// Values that only the previous module knows may return.
    Rollback = 1,
    /// A rollback that no operator has asked for. It has the same hazards.
    Guard = 2,
}

/// The hazards of a switch from one module to another.
pub struct SchemaChange {
    pub present: Schema,
    pub next: Schema,
    pub switch: Switch,
    /// Whether a loss names its first row. Only for those who may read the rows.
    pub names_rows: bool,
    hazards: Vec<Hazard>,
}

impl SchemaChange {
    pub fn new(present: &Schema, next: &Schema, switch: Switch) -> SchemaChange {
        let mut hazards = declarations::hazards(present, next, switch);
        hazards.retain(|hazard| match switch {
            Switch::Upgrade => true,
            Switch::Rollback | Switch::Guard => hazard.effect != Effect::Stale,
        });
        SchemaChange { present: present.clone(), next: next.clone(), switch, names_rows: false, hazards }
    }

    /// Lets the values return that a module has written before it was rolled back, if they still fit.
    pub fn allow_values_of(&mut self, undone: &Schema) {
        let others = declarations::hazards(undone, &self.next, Switch::Upgrade);
        // Other hazards test the rows of a whole table that returns.
        let is_table =
            |hazard: &Hazard| matches!(hazard.test, Test::Always) && hazard.effect == Effect::Stale;
        let stays = |own: &Hazard, other: &Hazard| match is_table(own) {
            true => is_table(other) && own.kind == other.kind,
            false => own.overlaps(other),
        };
        self.hazards
            .retain(|own| own.effect != Effect::Stale || others.iter().any(|other| stays(own, other)));
    }

    /// Lets the values of the fields return that the present module lists as removed, as a rollback does.
    pub fn allow_removed_fields(&mut self) {
        for table in self.present.description.iter().flat_map(|description| &description.tables) {
            let is_removed = |hazard: &Hazard| {
                matches!(&hazard.kind, DataKind::Rows { prefix, .. } if *prefix == table.row_prefix())
                    && hazard.place.rsplit_once(", ").is_some_and(|(_, path)| table.has_removed(path))
            };
            self.hazards.retain(|hazard| hazard.effect != Effect::Stale || !is_removed(hazard));
        }
    }

    /// Whether either module has a description.
    pub fn is_described(&self) -> bool {
        self.present.description.is_some() || self.next.description.is_some()
    }

    /// Whether only the next module has one, so that all data must be checked against it.
    pub fn is_first_description(&self) -> bool {
        self.present.description.is_none() && self.next.description.is_some()
    }

    /// The losses of a machine that has all data that the present module can read.
    pub fn possible_losses(&self) -> Vec<String> {
        self.texts(|hazard| hazard.evidence >= Evidence::Read)
    }

    /// The losses that the present module can cause with its next write.
    pub fn imminent_losses(&self) -> Vec<String> {
        self.texts(|hazard| hazard.evidence == Evidence::Written)
    }

    /// The writes that outdate a search of the data.
    pub fn write_patterns(&self) -> Vec<WritePattern> {
        // A failed entry that is retried moves to a part of the outbox that was already searched.
        let may_appear = |hazard: &&Hazard| match hazard.kind {
            DataKind::Rows { .. } => hazard.evidence == Evidence::Written,
            DataKind::Calls(_) => !self.is_first_description(),
        };
        let mut patterns =
            Vec::from_iter(self.hazards.iter().filter(may_appear).map(Hazard::precise_pattern));
        patterns.dedup();
        if patterns.iter().map(Message::encoded_len).sum::<usize>() > PATTERN_BYTES_MAX {
            return [None, Some(Vec::new())]
                .map(|key_prefix| WritePattern { key_prefix, ..WritePattern::default() })
                .into();
        }
        patterns
    }

    /// The cases in which a guard would not undo this upgrade.
    pub fn guard_limits(&self) -> Vec<String> {
        let back = SchemaChange::new(&self.next, &self.present, Switch::Rollback);
        let mut lines = Vec::new();
        if self.is_first_description() {
            lines.push("it checks only versions and renames: the previous module has no description".into());
        }
        let losses = back.imminent_losses();
        lines
            .extend(losses.iter().map(|text| format!("it does not return while there is such data: {text}")));
        lines.truncate(LOSSES_MAX);
        lines
    }

    fn texts(&self, is_wanted: impl Fn(&Hazard) -> bool) -> Vec<String> {
        let wanted = self.hazards.iter().filter(|hazard| is_wanted(hazard));
        let texts = BTreeSet::from_iter(wanted.map(|hazard| hazard.text(self.switch, "")));
        texts.into_iter().take(LOSSES_MAX).collect()
    }
}

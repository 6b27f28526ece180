//! Describes a machine's upgrades from the state of a replica.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::catalog::MachineRecord;
use crate::error::Fault;
use crate::machine::isolation::InstanceRule;
use crate::machine::outbox::Accounts;
use crate::machine::versions::{
    self, CHANGES_MAX, Effects, History, KeptState, KeptView, KeyChange, Safeguards,
};
use crate::machine::view::View;
use crate::messages::{
    AlarmStatus, GuardStatus, HistoryEntry, KeptStateStatus, LostKey, LostKeys, VersionStatus,
};
use crate::node::replica::ReadState;
use crate::node::rpc::{EffectsOf, LocalEffects, VersionsAnswer, VersionsQuery};

/// Counting ends after this many keys.
const COUNTED_KEYS_MAX: u64 = 100_000;
/// The part of a key that a listing has.
const SHOWN_BYTES_MAX: usize = 256;
/// `builtin:kv` stores the present version of a key under this prefix. Its other rows are bookkeeping.
const KV_PREFIX: &[u8] = b"c";

/// A replica's state at one moment.
pub(super) struct Reading<'a> {
    pub record: &'a MachineRecord,
    pub state: &'a ReadState,
    pub now_ms: u64,
    pub is_kv: bool,
}

impl Reading<'_> {
    /// Answers a query, without the labels of modules. Blocks.
    pub fn answer(&self, query: &VersionsQuery) -> Result<VersionsAnswer, Fault> {
        let view = &*self.state.view;
        let (history, safeguards) = (History::read(view)?, Safeguards::read(view)?);
        let mut answer =
            VersionsAnswer { status: self.status(&history, &safeguards)?, ..VersionsAnswer::default() };
        answer.effects = self.effects(query.effects_of(), &history, &safeguards)?.map(Box::new);
        answer.has_table_versions = versions::progress_row(view)?.is_some();
        if query.with_history {
            answer.history = self.entries(history, &answer.status.module);
        }
        if let (Some(keys_max), Some(kept)) = (query.keys_max, safeguards.kept_at(self.state.applied.time.0))
        {
            let prefix = if self.is_kv { KV_PREFIX } else { &[] };
            answer.lost_keys = Some(lost_keys(view, kept, prefix, keys_max as usize)?);
        }
        Ok(answer)
    }

    fn effects(
        &self,
        step: EffectsOf,
        history: &History,
        safeguards: &Safeguards,
    ) -> Result<Option<LocalEffects>, Fault> {
        let (view, name) = (&*self.state.view, &self.record.name);
        let (counts, after) = match (step, safeguards.kept_at(self.state.applied.time.0)) {
            _ if safeguards.is_rolling_back() => return Ok(None),
            (EffectsOf::Nothing, _) | (EffectsOf::NextRollback, None) => return Ok(None),
            (EffectsOf::NextRollback, Some(kept)) => {
                (Effects::of_rollback(view, kept)?, Some(Accounts::read(&KeptView::new(view, kept), name)?))
            }
            (EffectsOf::LastRollback, _) => match Effects::of_last_change(view, history)? {
                Some(counts) => (counts, Some(Accounts::read(view, name)?)),
                None => return Ok(None),
            },
            (EffectsOf::Deletion, _) => (Effects::of_deletion(view)?, None),
        };
        Ok(Some(LocalEffects { counts, present: Accounts::read(view, name)?, after }))
    }

    fn status(&self, history: &History, safeguards: &Safeguards) -> Result<VersionStatus, Fault> {
        let applied = &self.state.applied;
        Ok(VersionStatus {
            module: applied.module.map(|module| module.to_string()).unwrap_or_default(),
            previous_module: history.previous().map(|module| module.to_string()).unwrap_or_default(),
            last_index: history.last_index(),
            kept_state: safeguards.kept_at(self.state.applied.time.0).map(|kept| KeptStateStatus {
                index: kept.index,
                time_ms: kept.time_ms,
                until_ms: kept.until_ms,
                module: hex::encode(&kept.module),
                commands: kept.commands,
                bytes: kept.bytes,
            }),
            guard: safeguards.guard_at(self.now_ms).map(|guard| GuardStatus {
                until_ms: guard.until_ms,
                crashes: guard.crashes,
                crashes_max: guard.crashes_max,
            }),
            alarm: safeguards.alarm.as_ref().map(|alarm| AlarmStatus {
                index: alarm.index,
                time_ms: alarm.time_ms,
                module: hex::encode(&alarm.module),
                crashes: alarm.crashes,
                failed: alarm.has_failed,
            }),
            rolling_back: applied.is_rolling_back,
            shares_instances: InstanceRule::read(&*self.state.view)? == InstanceRule::Shared,
        })
    }

    /// The creation and the changes. The first module is unknown once changes may have been dropped.
    fn entries(&self, history: History, present: &str) -> Vec<HistoryEntry> {
        let creation = (history.changes.len() < CHANGES_MAX).then(|| HistoryEntry {
            time_ms: self.record.created_ms,
            module: history.changes.first().map_or(present.into(), |first| hex::encode(&first.previous)),
            cause: "creation".into(),
            ..HistoryEntry::default()
        });
        let changes = history.changes.into_iter().map(|change| HistoryEntry {
            index: change.index,
            time_ms: change.time_ms,
            module: hex::encode(&change.module),
            label: String::new(),
            cause: change.cause().name().into(),
            user: change.user,
        });
        creation.into_iter().chain(changes).collect()
    }
}

/// Counts the changed keys that begin with `prefix`, and lists the first ones without it.
fn lost_keys(view: &dyn View, kept: &KeptState, prefix: &[u8], keys_max: usize) -> Result<LostKeys, Fault> {
    let mut lost = LostKeys::default();
    versions::changed_keys(view, kept, (!prefix.is_empty()).then_some(prefix), |row_key, change| {
        let Some(key) = row_key.strip_prefix(prefix) else { return ControlFlow::Break(()) };
        if lost.count() == COUNTED_KEYS_MAX {
            lost.more = true;
            return ControlFlow::Break(());
        }
        let (count, name) = match change {
            KeyChange::Added => (&mut lost.added, "added"),
            KeyChange::Changed => (&mut lost.changed, "changed"),
            KeyChange::Deleted => (&mut lost.deleted, "deleted"),
        };
        *count += 1;
        // The entries of indexes sort first, and must not hide the rows.
        let is_reserved = |key: &[u8]| key.starts_with(b"\0");
        if lost.keys.len() == keys_max
            && !is_reserved(key)
            && lost.keys.first().is_some_and(|it| is_reserved(&it.key))
        {
            lost.keys.remove(0);
        }
        if lost.keys.len() < keys_max {
            let shown = Bytes::copy_from_slice(&key[..key.len().min(SHOWN_BYTES_MAX)]);
            lost.keys.push(LostKey { key: shown, key_bytes: key.len() as u64, change: name.into() });
        }
        ControlFlow::Continue(())
    })?;
    Ok(lost)
}

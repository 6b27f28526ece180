//! Reads the entries of an outbox in pages that are bounded in number and bytes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::error::Fault;
use crate::machine::outbox::{self, Entry, Kind, Lane, STEP_ENTRIES_MAX};
use crate::machine::table_editor::shown;
use crate::machine::view::View;
use crate::messages::{OutboxChange, OutboxEntry, OutboxSweep};
use crate::node::rpc::{EntryQuery, SweepQuery};

/// The most entries in a page of a listing.
const PAGE_MAX: usize = 1_000;
/// A page ends once it has read this many bytes of entries.
const READ_BYTES_MAX: u64 = 8 << 20;
/// The part of a payload that a listing has.
const SHOWN_BYTES_MAX: usize = 256;

/// A page of a listing, and whether more entries follow.
pub(super) fn entries(
    view: &dyn View,
    query: EntryQuery,
    obstacles: &BTreeMap<Lane, String>,
) -> Result<(Vec<OutboxEntry>, bool), Fault> {
    let limit = if query.limit == 0 { PAGE_MAX } else { PAGE_MAX.min(query.limit as usize) };
    let (mut entries, mut read_bytes, mut more) = (Vec::new(), 0, false);
    outbox::list(view, query.failed, query.after, |entry| {
        more = entries.len() == limit || read_bytes >= READ_BYTES_MAX;
        if more {
            return ControlFlow::Break(());
        }
        read_bytes += entry.bytes();
        entries.push(describe(entry, obstacles));
        ControlFlow::Continue(())
    })?;
    Ok((entries, more))
}

fn describe(entry: Entry, obstacles: &BTreeMap<Lane, String>) -> OutboxEntry {
    let obstacle = obstacles.get(&entry.lane()).filter(|_| !entry.is_failed);
    let payload = entry.shown_payload();
    OutboxEntry {
        id: entry.id,
        kind: entry.kind_name().into(),
        failed: entry.is_failed,
        time_ms: entry.due_ms,
        interval_ms: entry.interval_ms,
        attempts: entry.failures(),
        reason: reason_of(&entry).to_owned(),
        obstacle: obstacle.cloned().unwrap_or_default(),
        payload: Bytes::copy_from_slice(&payload[..payload.len().min(SHOWN_BYTES_MAX)]),
        payload_bytes: payload.len() as u64,
        created_at_ms: entry.created_ms,
        owner: entry.owner.as_ref().map(|owner| shown(&owner.user).into_owned()).unwrap_or_default(),
        target: entry.target,
    }
}

/// The reason of an entry without the response of its destination, which release 0.3.0 stored with any
/// secrets that it quoted.
fn reason_of(entry: &Entry) -> &str {
    match entry.reason.split_once(':') {
        Some((refusal, _)) if entry.kind() == Kind::Webhook && refusal.starts_with("refused with code") => {
            refusal
        }
        _ => &entry.reason,
    }
}

/// The ids of a sweep's next page. Failed and waiting entries share one position, so that an entry that moves
/// between them is met exactly once.
pub(super) fn select(view: &dyn View, query: SweepQuery) -> Result<OutboxChange, Fault> {
    let SweepQuery { sweep, attempted_only } = query;
    let summary = outbox::summary(view)?.unwrap_or_default();
    let until = if sweep.until == 0 { summary.last_id } else { sweep.until };
    let skips_waiting = sweep.failed_only || (attempted_only && summary.retrying == 0);
    // The last id of this page.
    let (mut ids, mut end) = (Vec::new(), until);
    for is_failed in [true, false].into_iter().filter(|is_failed| *is_failed || !skips_waiting) {
        let (mut count, mut read_bytes) = (0, 0);
        outbox::list(view, is_failed, sweep.after, |entry| {
            if entry.id > end {
                return ControlFlow::Break(());
            }
            if entry.failures() > 0 || !attempted_only {
                ids.push(entry.id);
                count += 1;
            }
            read_bytes += entry.bytes();
            if count < STEP_ENTRIES_MAX && read_bytes < READ_BYTES_MAX {
                return ControlFlow::Continue(());
            }
            end = entry.id;
            ControlFlow::Break(())
        })?;
    }
    ids.sort_unstable();
    end = ids.get(STEP_ENTRIES_MAX - 1).map_or(end, |last| end.min(*last));
    ids.retain(|id| *id <= end);
    Ok(OutboxChange { ids, next: (end < until).then_some(OutboxSweep { after: end, until, ..sweep }) })
}

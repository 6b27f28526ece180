//! Work done by and by: removing what a compaction gave up, and deleting the keys of ended leases.
//!
//! One input may write so much and no more, so neither can be done at once when it is large. Both count as
//! done when they are asked for: a read below a compaction is refused, and a key whose lease has ended is
//! absent for queries and commands. The rows go in steps of bounded size, with the inputs that come later.
//! When a step is due depends on the revision alone, so it is the same on every replica.

use prost::Message;

use super::host::Host;
use super::messages::CompactionRequest;
use super::protocol::Refusal;
use super::rows::{self, Keys, Meta, PurgeSpan};
use super::wire::{self, Version};
use super::write::Writer;
use super::{EVENTS_MAX, WRITE_BYTES_MAX, deletions};

/// Inputs whose revision is a multiple of this do a step, after their own work.
const STEP_INTERVAL_REVISIONS: i64 = 16;

/// How much is read at once: so many rows, or bytes if they are large. Looking at a row costs its value too.
#[derive(Clone, Copy)]
pub(super) struct Effort {
    pub rows_max: usize,
    pub bytes_max: usize,
}

/// A step with another input: eight rows for every revision, of which each adds one or a few.
const STEP: Effort = Effort { rows_max: 128, bytes_max: 32 << 20 };
/// What the compaction does itself.
const COMPACTION: Effort = Effort { rows_max: 1_000, bytes_max: 32 << 20 };
/// What it does if it is to be physical.
const PHYSICAL_COMPACTION: Effort = Effort { rows_max: 10_000, bytes_max: 128 << 20 };
/// What the deletion of an ended lease's keys does each time its timer ends.
pub(super) const PURGE: Effort = Effort { rows_max: 10_000, bytes_max: 128 << 20 };
/// How long the machine waits before it deletes more keys of an ended lease.
const PURGE_DELAY_MS: u64 = 1;
/// Rows asked of the host at a time.
pub(super) const PAGE_ROWS: u32 = 128;
/// Upkeep leaves the rest to later inputs when an input has done so much.
const WRITE_BYTES_ENOUGH: usize = WRITE_BYTES_MAX / 2;
const EVENTS_ENOUGH: usize = EVENTS_MAX / 2;

/// Gives up the history before a revision, and answers with an encoded `CompactionResponse`.
pub(crate) fn compact<H: Host>(
    writer: &mut Writer<'_, H>,
    request: &CompactionRequest,
) -> Result<Vec<u8>, Refusal> {
    let mut meta = Meta::read(writer.host)?;
    if request.revision <= meta.compact_revision() {
        return Err(Refusal::COMPACTED);
    }
    if request.revision > writer.now() {
        return Err(Refusal::FUTURE_REVISION);
    }
    meta.compacted = Some(request.revision);
    if meta.removing.is_none() {
        meta.removing = meta.compacted;
    }
    let effort = if request.physical { PHYSICAL_COMPACTION } else { COMPACTION };
    remove_step(writer, &mut meta, effort)?;
    writer.set_meta(&meta)?;
    let mut answer = Vec::new();
    wire::header(&mut answer, writer.now());
    Ok(answer)
}

/// Removes more of the history that was compacted. For a machine without writes, as on a full disk.
pub(crate) fn continue_compaction<H: Host>(writer: &mut Writer<'_, H>) -> Result<(), Refusal> {
    let mut meta = Meta::read(writer.host)?;
    remove_step(writer, &mut meta, COMPACTION)?;
    writer.set_meta(&meta)
}

/// Does a step if one is due and there is something to do.
pub(crate) fn step<H: Host>(writer: &mut Writer<'_, H>) -> Result<(), Refusal> {
    if !writer.changed() || writer.revision % STEP_INTERVAL_REVISIONS != 0 || enough(writer) {
        return Ok(());
    }
    let mut meta = Meta::read(writer.host)?;
    if meta.removing.is_none() && !meta.has_rows_to_delete() {
        return Ok(());
    }
    if meta.has_rows_to_delete() {
        purge_step(writer, &mut meta, STEP)?;
    }
    remove_step(writer, &mut meta, STEP)?;
    writer.set_meta(&meta)
}

pub(super) fn enough<H: Host>(writer: &Writer<'_, H>) -> bool {
    writer.bytes >= WRITE_BYTES_ENOUGH || writer.events >= EVENTS_ENOUGH
}

/// Looks at so many history rows from where the last step ended, and removes those that ended by the last
/// compaction. A compaction that came after a pass began is in time for the rest of it, and begins another.
fn remove_step<H: Host>(writer: &mut Writer<'_, H>, meta: &mut Meta, effort: Effort) -> Result<(), Refusal> {
    let (Some(pass), Some(compacted)) = (meta.removing, meta.compacted) else { return Ok(()) };
    let mut cursor = rows::history_rows_from(&meta.remove_from).by(PAGE_ROWS);
    let mut bytes = 0;
    for _ in 0..effort.rows_max {
        let Some((row_key, row)) = cursor.next(writer.host) else {
            meta.remove_from.clear();
            meta.removing = (pass < compacted).then_some(compacted);
            return Ok(());
        };
        if rows::ended_by(&row_key).ok_or(Refusal::DAMAGED)? <= compacted {
            writer.remove(&row_key)?;
        }
        meta.remove_from.clone_from(&row_key);
        meta.remove_from.push(0);
        bytes += row.len();
        if enough(writer) || bytes >= effort.bytes_max {
            break;
        }
    }
    Ok(())
}

/// Deletes the keys of an ended lease, as many as one input can, and notes the span of the rest. A lease of
/// the machine's own, a timer, then ends for each further part, so the rest does not wait for other inputs.
pub(crate) fn lease_ended<H: Host>(
    writer: &mut Writer<'_, H>,
    lease: u64,
    keys: &[Vec<u8>],
) -> Result<(), Refusal> {
    if keys.is_empty() {
        continue_purge(writer, lease)?;
    }
    for (done, key) in keys.iter().enumerate() {
        if enough(writer) {
            return note_rest(writer, lease, &keys[done..]);
        }
        // Only what this machine attached can be here, and it attaches no key that fails this.
        if rows::check_key(key).is_ok() {
            delete_of_lease(writer, lease, &rows::current(key))?;
        }
    }
    step(writer)
}

fn note_rest<H: Host>(writer: &mut Writer<'_, H>, lease: u64, keys: &[Vec<u8>]) -> Result<(), Refusal> {
    let (Some(next), Some(last)) = (keys.first(), keys.last()) else { return Ok(()) };
    let mut span = PurgeSpan { next: next.clone(), last: last.clone(), ended_at: writer.revision };
    // The id was granted again before the keys of its first lease were all deleted.
    if let Some(before) = PurgeSpan::read(writer.host, lease)? {
        span.next = span.next.min(before.next);
        span.last = span.last.max(before.last);
    }
    writer.set(&rows::purge(lease), &span.encode_to_vec())?;
    let mut meta = Meta::read(writer.host)?;
    meta.purging = true;
    set_purge_timer(writer, &mut meta)?;
    writer.set_meta(&meta)
}

/// Deletes more keys if `lease` is the timer that was set for it.
fn continue_purge<H: Host>(writer: &mut Writer<'_, H>, lease: u64) -> Result<(), Refusal> {
    let mut meta = Meta::read(writer.host)?;
    if meta.purge_timer != lease {
        return Ok(());
    }
    meta.purge_timer = 0;
    purge_step(writer, &mut meta, PURGE)?;
    if meta.has_rows_to_delete() {
        set_purge_timer(writer, &mut meta)?;
    }
    writer.set_meta(&meta)
}

/// Sets the timer unless it is set. Where the host allows no further lease, the steps that come with other
/// inputs do the work.
pub(super) fn set_purge_timer<H: Host>(writer: &mut Writer<'_, H>, meta: &mut Meta) -> Result<(), Refusal> {
    if meta.purge_timer == 0 {
        meta.purge_timer = writer.set_timer(PURGE_DELAY_MS)?.unwrap_or(0);
    }
    Ok(())
}

fn delete_of_lease<H: Host>(writer: &mut Writer<'_, H>, lease: u64, row_key: &[u8]) -> Result<(), Refusal> {
    let Some(row) = writer.host.get(row_key) else { return Ok(()) };
    if Version::parse(&row).ok_or(Refusal::DAMAGED)?.lease as u64 == lease {
        writer.delete_unleased(row_key, &row)?;
    }
    Ok(())
}

/// Looks at some of the keys in the span of one ended lease, and deletes those that still name it. Without
/// such a lease, continues a large deletion.
fn purge_step<H: Host>(writer: &mut Writer<'_, H>, meta: &mut Meta, effort: Effort) -> Result<(), Refusal> {
    let Some((purge_row, span)) = rows::purge_rows().by(1).next(writer.host) else {
        meta.purging = false;
        return deletions::step(writer, meta, effort);
    };
    let lease = rows::purged_lease(&purge_row).ok_or(Refusal::DAMAGED)?;
    let mut span = PurgeSpan::decode(span.as_slice()).map_err(|_| Refusal::DAMAGED)?;
    let ended_at = span.ended_at(writer.host, lease);
    let mut end = span.last.clone();
    end.push(0);
    let mut cursor = Keys::Between(&span.next, &end).current_rows().by(PAGE_ROWS);
    let mut bytes = 0;
    for _ in 0..effort.rows_max {
        let Some((row_key, row)) = cursor.next(writer.host) else {
            return writer.remove(&purge_row);
        };
        let version = Version::parse(&row).ok_or(Refusal::DAMAGED)?;
        span.next = version.key.to_vec();
        span.next.push(0);
        if version.lease as u64 == lease && version.mod_revision < ended_at {
            writer.delete_unleased(&row_key, &row)?;
        }
        bytes += row.len();
        if enough(writer) || bytes >= effort.bytes_max {
            break;
        }
    }
    writer.set(&purge_row, &span.encode_to_vec())
}

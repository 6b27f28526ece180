//! Deletes more keys than one input can remove. All of them end at the deletion's revision, for reads of the
//! present and of the past. Their rows, and so their events, follow in steps.

use super::host::{Host, Read};
use super::messages::DeleteManyRequest;
use super::protocol::Refusal;
use super::rows::{Deletion, Keys, Meta};
use super::upkeep::{self, Effort, PAGE_ROWS, PURGE};
use super::wire::{self, Version};
use super::write::Writer;

/// The first format whose components know large deletions.
pub(super) const SINCE_FORMAT: u32 = 3;
/// The most large deletions with rows left. Each read of a key goes through them.
const DELETIONS_MAX: usize = 16;

/// The large deletions with rows left, once they were looked up.
#[derive(Default)]
pub(crate) struct Deletions(Option<Vec<Deletion>>);

impl Deletions {
    /// The revision at which a large deletion has ended a version that still has its current row.
    #[inline]
    pub fn end_of<R: Read>(&mut self, host: &R, version: &Version<'_>) -> Result<Option<i64>, Refusal> {
        let all = match &mut self.0 {
            Some(all) => all,
            unread => unread.insert(Meta::read(host)?.deletions),
        };
        let includes = |deletion: &&Deletion| {
            version.mod_revision < deletion.revision
                && Keys::new(&deletion.key, &deletion.range_end).contains(version.key)
        };
        Ok(all.iter().find(includes).map(|deletion| deletion.revision))
    }
}

/// Deletes a range of any size, and answers with an encoded `DeleteRangeResponse`.
pub(super) fn begin<H: Host>(
    writer: &mut Writer<'_, H>,
    request: DeleteManyRequest,
) -> Result<Vec<u8>, Refusal> {
    let mut meta = Meta::read(writer.host)?;
    let DeleteManyRequest { key, range_end, .. } = request;
    let mut deletion = Deletion { key, range_end, revision: writer.revision };
    if !remove_rows(writer, &mut deletion, PURGE)? {
        if meta.deletions.len() == DELETIONS_MAX {
            return Err(Refusal::too_many_deletions(DELETIONS_MAX));
        }
        meta.deletions.push(deletion);
        upkeep::set_purge_timer(writer, &mut meta)?;
        writer.set_meta(&meta)?;
    }
    let mut answer = Vec::new();
    wire::header(&mut answer, writer.now());
    wire::int_field(&mut answer, 2, writer.events as i64);
    Ok(answer)
}

/// Removes more rows of the oldest deletion.
pub(super) fn step<H: Host>(
    writer: &mut Writer<'_, H>,
    meta: &mut Meta,
    effort: Effort,
) -> Result<(), Refusal> {
    let Some(oldest) = meta.deletions.first_mut() else { return Ok(()) };
    if remove_rows(writer, oldest, effort)? {
        meta.deletions.remove(0);
    }
    meta.last_late_event = writer.now();
    Ok(())
}

/// Removes rows of a deletion, and moves its start past them. Returns whether none are left.
fn remove_rows<H: Host>(
    writer: &mut Writer<'_, H>,
    deletion: &mut Deletion,
    effort: Effort,
) -> Result<bool, Refusal> {
    let mut cursor = Keys::new(&deletion.key, &deletion.range_end).current_rows().by(PAGE_ROWS);
    let mut bytes = 0;
    for _ in 0..effort.rows_max {
        let Some((row_key, row)) = cursor.next(writer.host) else { return Ok(true) };
        let version = Version::parse(&row).ok_or(Refusal::DAMAGED)?;
        if version.mod_revision < deletion.revision {
            writer.delete(&row_key, &row)?;
        }
        deletion.key = [version.key, &[0]].concat();
        bytes += row.len();
        if upkeep::enough(writer) || bytes >= effort.bytes_max {
            break;
        }
    }
    Ok(false)
}

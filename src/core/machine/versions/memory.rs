//! The kept state of a resident guest: the bytes that it saved for the last upgrade, and from cluster version
//! 12 on its image.
//!
//! Replicas may save the same state as different bytes, for example if one of them was restored and has
//! another order in a hash table. So these rows are added to a batch after its hash, and nothing that is
//! replicated depends on their size.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Safeguards;
use crate::error::Fault;
use crate::id::Digest;
use crate::machine::guest::GuestMemory;
use crate::machine::overlay::Write;
use crate::machine::prefixes::{self, rows_of};
use crate::machine::resident::image::{self, Image};
use crate::machine::view::{Direction, Span, Table, View};

/// The number of a chunk follows the prefix, or else the key of a row of the image.
const ROWS: Span = rows_of!(prefixes::KEPT_MEMORY);
const CHUNK_BYTES: usize = 1 << 20;

/// Adds the writes that replace or delete the rows, if the batch has replaced or discarded the kept state.
/// `saved` and `memory` are from before an upgrade; `view` is the one before the batch.
pub(in crate::machine) fn update(
    writes: &mut Vec<Write>,
    view: &dyn View,
    saved: &Bytes,
    memory: Option<(&mut dyn GuestMemory, Digest)>,
) -> Result<(), Fault> {
    let Some(after) = Safeguards::written_by(writes).transpose()? else { return Ok(()) };
    let identity = |safeguards: &Safeguards| safeguards.kept.as_ref().map(|kept| kept.generation);
    if identity(&after) == identity(&Safeguards::read(view)?) {
        return Ok(());
    }

    let mut rows = BTreeMap::new();
    view.scan(Table::Leases, ROWS, Direction::Forward, &mut |key, _| {
        rows.insert(key.to_vec(), None);
        ControlFlow::Continue(())
    })?;
    if after.kept.is_some() {
        for (number, chunk) in (0u32..).zip(saved.chunks(CHUNK_BYTES)) {
            rows.insert([ROWS.start, &number.to_be_bytes()].concat(), Some(saved.slice_ref(chunk)));
        }
        if let Some((memory, module)) = memory {
            image::write(memory, module, &mut |_, key, part| {
                rows.insert([ROWS.start, key].concat(), Some(Bytes::copy_from_slice(part)));
                Ok(())
            })?;
        }
    }

    let rows = rows.into_iter().map(|(key, value)| Write { table: Table::Leases, key, value });
    let position = writes.partition_point(|write| (write.table, &*write.key) < (Table::Leases, ROWS.start));
    writes.splice(position..position, rows);
    Ok(())
}

/// The kept bytes, and the image, which may be empty.
pub(in crate::machine) fn read(view: &dyn View) -> Result<(Bytes, Image), Fault> {
    let (mut saved, mut kept_image) = (Vec::new(), Image::default());
    view.scan(Table::Leases, ROWS, Direction::Forward, &mut |key, value| {
        match &key[ROWS.start.len()..] {
            key if image::has_row(Table::Head, key) => kept_image.push(key, value),
            _ => saved.extend_from_slice(value),
        }
        ControlFlow::Continue(())
    })?;
    Ok((saved.into(), kept_image))
}

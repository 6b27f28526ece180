//! The kept state of a resident guest: the bytes that it saved for the last upgrade.
//!
//! Replicas may save the same state as different bytes, for example if one of them was restored and has
//! another order in a hash table. So these rows are added to a batch after its hash, and nothing that is
//! replicated depends on their size.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Safeguards;
use crate::error::Fault;
use crate::machine::overlay::Write;
use crate::machine::prefixes::{self, rows_of};
use crate::machine::view::{Direction, Span, Table, View};

const ROWS: Span = rows_of!(prefixes::KEPT_MEMORY);
const CHUNK_BYTES: usize = 1 << 20;

/// Adds the writes that replace or delete the chunks, if the batch has replaced or discarded the kept state.
/// `saved` is the state from before an upgrade; `view` is the one before the batch.
pub(in crate::machine) fn update(
    writes: &mut Vec<Write>,
    view: &dyn View,
    saved: &Bytes,
) -> Result<(), Fault> {
    let Some(after) = Safeguards::written_by(writes).transpose()? else { return Ok(()) };
    let identity = |safeguards: &Safeguards| safeguards.kept.as_ref().map(|kept| kept.generation);
    if identity(&after) == identity(&Safeguards::read(view)?) {
        return Ok(());
    }
    let mut former = 0;
    view.scan(Table::Leases, ROWS, Direction::Forward, &mut |_, _| {
        former += 1;
        ControlFlow::Continue(())
    })?;
    let chunks = saved.chunks(CHUNK_BYTES).filter(|_| after.kept.is_some());
    let mut values: Vec<Option<Bytes>> = chunks.map(|chunk| Some(saved.slice_ref(chunk))).collect();
    values.resize(values.len().max(former), None);
    let rows = (0u32..).zip(values).map(|(number, value)| Write {
        table: Table::Leases,
        key: [ROWS.start, &number.to_be_bytes()].concat(),
        value,
    });
    let position = writes.partition_point(|write| (write.table, &*write.key) < (Table::Leases, ROWS.start));
    writes.splice(position..position, rows);
    Ok(())
}

/// The kept bytes.
pub(in crate::machine) fn read(view: &dyn View) -> Result<Bytes, Fault> {
    let mut saved = Vec::new();
    view.scan(Table::Leases, ROWS, Direction::Forward, &mut |_, chunk| {
        saved.extend_from_slice(chunk);
        ControlFlow::Continue(())
    })?;
    Ok(saved.into())
}

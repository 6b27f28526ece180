//! The size of a stored machine's state: the bytes of all keys and values in its map.
//!
//! It is known only while the machine has the setting `state_bytes_max`, because counting costs a read for
//! each written row. The size is a row of `Table::Head`, written with each batch, so all replicas have the
//! same.
//!
//! A machine may have many rows when its limit is set. They are counted in steps, one with each batch, so
//! that no batch takes long. Rows that are not counted yet are missing in the size, and count once the steps
//! reach them.

use std::ops::ControlFlow;

use prost::Message;

use super::overlay::Overlay;
use super::prefixes;
use super::view::{Direction, Span, Table, View};
use crate::error::{Fault, REPAIR};

/// The key of the row in `Table::Head`.
const KEY: &[u8] = prefixes::STATE_SIZE;
/// The most rows of one step.
const STEP_ROWS: usize = 10_000;
/// A step ends with the row that reaches this many bytes.
const STEP_BYTES: u64 = 4 << 20;

/// The share of the limit by which a command may exceed it if it emits no `put`. Deletions and compactions of
/// `builtin:kv` first add rows and remove others later.
const MARGIN_SHARE: u64 = 8;

/// The size of a machine's state, as far as it is counted.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StateSize {
    /// The bytes of the counted keys and values.
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The first key that is not counted yet. `None` if all rows are counted.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub next: Option<Vec<u8>>,
}

impl StateSize {
    /// The size of a machine whose rows are not counted yet.
    pub fn uncounted() -> StateSize {
        StateSize { bytes: 0, next: Some(Vec::new()) }
    }

    /// The size in a view. `None` if the machine has no limit.
    pub fn find(view: &dyn View) -> Result<Option<StateSize>, Fault> {
        view.get(Table::Head, KEY)?.map(|row| StateSize::read(&row)).transpose()
    }

    /// The size before the inputs of a batch.
    pub(super) fn before(overlay: &Overlay) -> Result<StateSize, Fault> {
        match overlay.get(Table::Head, KEY)? {
            Some(row) => StateSize::read(&row),
            None => Ok(StateSize::uncounted()),
        }
    }

    fn read(row: &[u8]) -> Result<StateSize, Fault> {
        StateSize::decode(row).map_err(|_| Fault::new(format!("the size of a machine is damaged. {REPAIR}")))
    }

    /// Writes the row, or deletes it if the machine has no limit.
    pub(super) fn store(size: Option<&StateSize>, overlay: &mut Overlay) {
        overlay.put(Table::Head, KEY.to_vec(), size.map(|size| size.encode_to_vec().into()));
    }

    /// The size after the input at hand.
    pub(super) fn after_input(&self, overlay: &Overlay) -> Result<u64, Fault> {
        let is_counted = |key: &[u8]| self.next.as_ref().is_none_or(|next| key < next.as_slice());
        let (removed, added) = overlay.changed_bytes(Table::Store, is_counted)?;
        Ok((self.bytes + added).saturating_sub(removed))
    }

    /// Counts more of the rows that were there before the limit.
    pub(super) fn count_on(&mut self, overlay: &Overlay) -> Result<(), Fault> {
        let Some(start) = self.next.take() else { return Ok(()) };
        let (mut rows, mut bytes) = (0, 0);
        let mut next = None;
        let span = Span { start: &start, end: None };
        overlay.scan(Table::Store, span, Direction::Forward, &mut |key, value| {
            if rows == STEP_ROWS || bytes >= STEP_BYTES {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            rows += 1;
            bytes += (key.len() + value.len()) as u64;
            ControlFlow::Continue(())
        })?;
        self.bytes += bytes;
        self.next = next;
        Ok(())
    }
}

/// The size up to which a machine with this limit accepts a command. `puts`: whether the command emits a
/// `put`.
pub(super) fn allowed(limit: u64, puts: bool) -> u64 {
    if puts { limit } else { limit.saturating_add(limit / MARGIN_SHARE) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::view::MemoryView;
    use std::sync::Arc;

    #[test]
    fn many_rows_are_counted_in_steps_while_they_change() {
        let mut view = MemoryView::default();
        let key = |number: usize| format!("{number:06}").into_bytes();
        (0..25_000).for_each(|number| view.put(Table::Store, key(number), Some("1234".into())));
        let mut overlay = Overlay::over(Arc::new(view));
        let mut size = StateSize::uncounted();
        for (step, expected) in [(0, 10_000 * 10), (1, 20_000 * 10 + 4), (2, 25_000 * 10 + 2 * 4)] {
            overlay.savepoint();
            // A counted row grows by 4 bytes, and another one is deleted and written again.
            if step > 0 {
                overlay.put(Table::Store, key(step), Some("12345678".into()));
                overlay.put(Table::Store, key(5), None);
                overlay.put(Table::Store, key(5), Some("4321".into()));
            }
            size.bytes = size.after_input(&overlay).unwrap();
            size.count_on(&overlay).unwrap();
            assert_eq!(size.bytes, expected, "step {step}");
            assert_eq!(size.next.is_none(), step == 2);
        }
        overlay.savepoint();
        overlay.put(Table::Store, key(24_999), None);
        assert_eq!(size.after_input(&overlay).unwrap(), size.bytes - 10);
    }
}

//! Holes: the ranges of a machine's keys that the disk could not read.
//!
//! A salvage keeps every readable row, and lists the holes in a row of the machine. Any copy of the machine
//! at the same index can fill them.
//!
//! Promises: a hole includes all unreadable rows, and perhaps some others. [`HoleView`] never presents a hole
//! as a range without rows.

use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;

use super::{HALTED_KEY, REPLACING_KEY};
use crate::error::Fault;
use crate::machine::batch::AppliedState;
use crate::machine::prefixes;
use crate::machine::view::{Direction, Span, Table, View, Visitor};

/// The key of [`Holes`] in `Table::Head`. The row exists only beside a halt record, so earlier releases do
/// not serve the machine either.
pub(super) const HOLES_KEY: &[u8] = prefixes::HOLES;

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 256 << 10;

/// A disk that fails some reads at random must leave no holes.
const READINGS: u32 = 10;

/// The search for the end of a hole varies this many bytes of a key.
const VARIED_BYTES_MAX: usize = 128;

/// A row to write, or without a value to delete.
pub type Change = (Table, Vec<u8>, Option<Vec<u8>>);

/// Consecutive keys of one table.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyRange {
    #[prost(uint32, tag = "1")]
    table: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub start: Vec<u8>,
    /// The first key past the range; absent if the range includes the table's last key.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    pub fn whole(table: Table) -> KeyRange {
        KeyRange { table: table as u32, start: Vec::new(), end: None }
    }

    pub fn table(&self) -> Table {
        Table::ALL[self.table as usize % Table::ALL.len()]
    }

    pub(super) fn span(&self) -> Span<'_> {
        Span { start: &self.start, end: self.end.as_deref() }
    }

    /// The keys after `part`, with which this range begins. `None` if there are none.
    pub fn after(&self, part: &KeyRange) -> Option<KeyRange> {
        let start = part.end.clone().filter(|start| is_before(start, self.end.as_deref()))?;
        Some(KeyRange { start, ..self.clone() })
    }

    fn until(&self, end: Vec<u8>) -> KeyRange {
        KeyRange { end: Some(end), ..self.clone() }
    }

    fn overlaps(&self, table: Table, span: Span) -> bool {
        self.table() == table
            && is_before(&self.start, span.end)
            && is_before(span.start, self.end.as_deref())
    }
}

fn is_before(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

fn next_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Hole {
    #[prost(message, required, tag = "1")]
    pub range: KeyRange,
    /// The number of the directory `state.damaged-N` that has its files.
    #[prost(uint64, tag = "2")]
    pub set_aside: u64,
}

/// The holes of one machine.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Holes {
    #[prost(message, repeated, tag = "1")]
    pub list: Vec<Hole>,
    /// The halt record from before the salvage. It returns once the holes are filled.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub former_halt: Option<Vec<u8>>,
}

impl Holes {
    /// The holes of a machine of which no row is known.
    pub fn everything(set_aside: u64) -> Holes {
        let list = Table::ALL.map(|table| Hole { range: KeyRange::whole(table), set_aside });
        Holes { list: list.into(), former_halt: None }
    }

    /// `None` for a machine without holes.
    pub fn read(view: &dyn View) -> Result<Option<Holes>, Fault> {
        let invalid = |e| Fault::new(format!("the list of a machine's unreadable rows is invalid: {e}"));
        view.get(Table::Head, HOLES_KEY)?.map(|row| Holes::decode(&row[..]).map_err(invalid)).transpose()
    }

    /// Adds the holes and the halt record that `head` had already.
    pub fn inherit(&mut self, head: &dyn View) -> Result<(), Fault> {
        let Some(earlier) = Holes::read(head)? else {
            self.former_halt = head.get(Table::Head, HALTED_KEY)?;
            return Ok(());
        };
        self.former_halt = earlier.former_halt;
        self.list.extend(earlier.list);
        Ok(())
    }

    /// The hole in `Table::Head`. With one, nothing tells at which index the other rows are.
    pub fn of_head(&self) -> Option<&Hole> {
        self.list.iter().find(|hole| hole.range.table() == Table::Head)
    }

    pub fn add(&mut self, range: KeyRange, set_aside: u64) {
        if let Some(last) = self.list.last_mut()
            && (last.range.table, last.set_aside) == (range.table, set_aside)
            && last.range.end.as_ref() == Some(&range.start)
        {
            last.range.end = range.end;
        } else {
            self.list.push(Hole { range, set_aside });
        }
    }

    /// Removes the keys of `filled` from all holes.
    pub fn remove(&mut self, filled: &KeyRange) {
        for hole in std::mem::take(&mut self.list) {
            if !hole.range.overlaps(filled.table(), filled.span()) {
                self.list.push(hole);
                continue;
            }
            let before = (hole.range.start < filled.start).then(|| hole.range.until(filled.start.clone()));
            let parts = before.into_iter().chain(hole.range.after(filled));
            self.list.extend(parts.map(|range| Hole { range, ..hole }));
        }
    }

    /// The writes that store this list. An empty list also ends the halt of the salvage.
    pub fn changes(&self) -> Vec<Change> {
        match self.list.is_empty() {
            true => vec![
                (Table::Head, HALTED_KEY.into(), self.former_halt.clone()),
                (Table::Head, HOLES_KEY.into(), None),
            ],
            false => vec![(Table::Head, HOLES_KEY.into(), Some(self.encode_to_vec()))],
        }
    }
}

/// The applied state that belongs to the rows of `view`. `None` if there are no such rows, or if they were
/// being replaced.
pub fn applied_state(view: &dyn View) -> Result<Option<AppliedState>, Fault> {
    if view.get(Table::Head, REPLACING_KEY)?.is_some() {
        return Ok(None);
    }
    let row = view.get(Table::Head, AppliedState::KEY)?;
    Ok(row.map(|row| AppliedState::decode(&row)).transpose()?.filter(|state| state.module.is_some()))
}

/// A machine's rows. A read fails if its result depends on a hole.
pub struct HoleView<'v> {
    pub rows: Arc<dyn View + 'v>,
    pub holes: Holes,
}

impl<'v> HoleView<'v> {
    /// Adds the holes that `rows` list themselves.
    pub fn of(rows: Arc<dyn View + 'v>) -> Result<HoleView<'v>, Fault> {
        Ok(HoleView { holes: Holes::read(&*rows)?.unwrap_or_default(), rows })
    }

    fn ranges_in<'a>(&'a self, table: Table, span: Span<'a>) -> impl Iterator<Item = &'a KeyRange> {
        self.holes.list.iter().map(|hole| &hole.range).filter(move |range| range.overlaps(table, span))
    }
}

fn in_hole() -> Fault {
    Fault::new("the rows were unreadable on this node, and are not replaced yet")
}

impl View for HoleView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let value = self.rows.get(table, key)?;
        // A row inside a hole was written after the salvage.
        if value.is_none()
            && self.ranges_in(table, Span { start: key, end: Some(&next_key(key)) }).count() > 0
        {
            return Err(in_hole());
        }
        Ok(value)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        let ranges = Vec::from_iter(self.ranges_in(table, span));
        if ranges.is_empty() {
            return self.rows.scan(table, span, direction, visit);
        }
        let before_hole = match direction {
            Direction::Forward => Span { end: ranges.iter().map(|range| &range.start[..]).min(), ..span },
            Direction::Backward => {
                let ends: Option<Vec<&[u8]>> = ranges.iter().map(|range| range.end.as_deref()).collect();
                Span { start: ends.and_then(|ends| ends.into_iter().max()).ok_or_else(in_hole)?, ..span }
            }
        };
        let mut flow = ControlFlow::Continue(());
        self.rows.scan(table, before_hole, direction, &mut |key, value| {
            flow = visit(key, value);
            flow
        })?;
        if flow.is_break() { Ok(()) } else { Err(in_hole()) }
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Row {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// The beginning of a range: all of its rows, or the reason why they cannot be read.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Page {
    /// Never empty.
    #[prost(message, required, tag = "1")]
    pub range: KeyRange,
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<Row>,
    #[prost(string, optional, tag = "3")]
    pub problem: Option<String>,
}

impl Page {
    /// Reads the first page of `range`. It has a problem only if all readings have failed.
    pub fn read(view: &dyn View, range: &KeyRange) -> Page {
        (1..READINGS)
            .fold(Page::read_once(view, range), |read, _| read.or_else(|_| Page::read_once(view, range)))
            .unwrap_or_else(|fault| Page {
                range: KeyRange { end: end_of_hole(view, range), ..range.clone() },
                rows: Vec::new(),
                problem: Some(fault.to_string()),
            })
    }

    fn read_once(view: &dyn View, range: &KeyRange) -> Result<Page, Fault> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        let scanned = view.scan(range.table(), range.span(), Direction::Forward, &mut |key, value| {
            rows.push(Row { key: key.to_vec(), value: value.to_vec() });
            bytes += size_of::<Row>() + key.len() + value.len();
            if bytes < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let range = match (scanned, rows.last()) {
            (Err(fault), None) => return Err(fault),
            (Ok(()), _) if bytes < PAGE_BYTES => range.clone(),
            (_, last) => range.until(next_key(last.map_or(&range.start, |row| &row.key))),
        };
        Ok(Page { range, rows, problem: None })
    }

    /// The writes that give `own` the rows of this page. They leave out the rows that describe a replica.
    pub fn changes(&self, own: &dyn View) -> Result<Vec<Change>, Fault> {
        let table = self.range.table();
        let put = |row: &Row| (table, row.key.clone(), Some(row.value.clone()));
        let mut wanted = self.rows.iter().peekable();
        let mut changes = Vec::new();
        own.scan(table, self.range.span(), Direction::Forward, &mut |key, value| {
            changes.extend(std::iter::from_fn(|| wanted.next_if(|row| &row.key[..] < key)).map(put));
            match wanted.next_if(|row| row.key == key) {
                Some(row) if row.value == value => {}
                Some(row) => changes.push(put(row)),
                None => changes.push((table, key.to_vec(), None)),
            }
            ControlFlow::Continue(())
        })?;
        changes.extend(wanted.map(put));
        let own_keys = [AppliedState::KEY, HALTED_KEY, HOLES_KEY, REPLACING_KEY];
        changes.retain(|(table, key, _)| *table != Table::Head || !own_keys.contains(&&key[..]));
        Ok(changes)
    }
}

/// The first readable key after the start of `range`, which is unreadable. Leaps ever farther until a scan
/// can begin, and reads backward from there. A leap that is too long only makes the hole larger.
fn end_of_hole(view: &dyn View, range: &KeyRange) -> Option<Vec<u8>> {
    let table = range.table();
    let start = next_key(&range.start);
    let leaps = (0..start.len().min(VARIED_BYTES_MAX)).rev().flat_map(|at| {
        let start = &start;
        (0..u8::BITS)
            .filter_map(move |bit| Some([&start[..at], &[start[at].checked_add(1 << bit)?]].concat()))
    });
    let is_readable = |key: &Vec<u8>| {
        let span = Span { start: key, ..range.span() };
        view.scan(table, span, Direction::Forward, &mut |_, _| ControlFlow::Break(())).is_ok()
    };
    let mut leaps = leaps.take_while(|key| is_before(key, range.end.as_deref()));
    let landing = leaps.find(is_readable).or_else(|| range.end.clone());
    let mut first = None;
    let behind = Span { start: &start, end: landing.as_deref() };
    // It is expected to fail at the hole.
    let _ = view.scan(table, behind, Direction::Backward, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Continue(())
    });
    first.or(landing)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::machine::view::MemoryView;

    type Rows = BTreeMap<Vec<u8>, u8>;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0), Just(1), Just(b'k'), Just(0xff)], 0..4)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (key(), proptest::option::weighted(0.9, key()))
            .prop_map(|(start, end)| KeyRange { start, end, ..KeyRange::whole(Table::Store) })
            .prop_filter("not empty", |range| is_before(&range.start, range.end.as_deref()))
    }

    fn has(range: &KeyRange, key: &[u8]) -> bool {
        range.start[..] <= *key && is_before(key, range.end.as_deref())
    }

    fn view_of(rows: &Rows) -> MemoryView {
        let mut view = MemoryView::default();
        rows.iter().for_each(|(key, value)| view.put(Table::Store, key.clone(), Some(vec![*value].into())));
        view
    }

    fn holes_of(ranges: &[KeyRange]) -> Holes {
        let list = ranges.iter().map(|range| Hole { range: range.clone(), set_aside: 1 }).collect();
        Holes { list, former_halt: None }
    }

    proptest! {
        #[test]
        fn pages_cover_a_table_and_only_readable_ones_change_a_copy(
            rows in btree_map(key(), any::<u8>(), 0..30),
            stale in btree_map(key(), any::<u8>(), 0..30),
            ranges in vec(range(), 0..3),
        ) {
            let mut readable = rows.clone();
            readable.retain(|key, _| !ranges.iter().any(|range| has(range, key)));
            let source = HoleView { rows: Arc::new(view_of(&readable)), holes: holes_of(&ranges) };
            let mut copy = view_of(&stale);
            let mut left = holes_of(&[KeyRange::whole(Table::Store)]);
            let mut rest = Some(KeyRange::whole(Table::Store));
            while let Some(range) = rest {
                let page = Page::read(&source, &range);
                prop_assert!(page.range.start == range.start && has(&page.range, &range.start));
                if page.problem.is_none() {
                    for (table, key, value) in page.changes(&copy).unwrap() {
                        copy.put(table, key, value.map(Into::into));
                    }
                    left.remove(&page.range);
                }
                rest = range.after(&page.range);
            }
            prop_assert_eq!(left.list.is_empty(), ranges.is_empty());
            for key in rows.keys().chain(stale.keys()) {
                let is_left = left.list.iter().any(|hole| has(&hole.range, key));
                let expected = if is_left { stale.get(key) } else { rows.get(key) };
                prop_assert_eq!(copy.get(Table::Store, key).unwrap(), expected.map(|value| vec![*value]));
                // One hole is found exactly.
                if let [range] = &ranges[..] && rows.contains_key(key) {
                    prop_assert_eq!(is_left, has(range, key));
                }
            }
        }

        #[test]
        fn a_read_beside_holes_is_right_or_fails(
            rows in btree_map(key(), any::<u8>(), 0..30),
            ranges in vec(range(), 0..3),
            asked in range(),
            count in 1..5_usize,
            direction in prop_oneof![Just(Direction::Forward), Just(Direction::Backward)],
        ) {
            let mut readable = rows.clone();
            readable.retain(|key, _| !ranges.iter().any(|range| has(range, key)));
            let view = HoleView { rows: Arc::new(view_of(&readable)), holes: holes_of(&ranges) };
            let scan = |view: &dyn View| {
                let mut keys = Vec::new();
                let scanned = view.scan(Table::Store, asked.span(), direction, &mut |key, _| {
                    keys.push(key.to_vec());
                    if keys.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                });
                scanned.ok().map(|()| keys)
            };
            prop_assert!(scan(&view).is_none() || scan(&view) == scan(&view_of(&rows)));
            let is_in_hole = ranges.iter().any(|range| has(range, &asked.start));
            let expected = (!is_in_hole).then(|| rows.get(&asked.start).map(|value| vec![*value]));
            prop_assert_eq!(view.get(Table::Store, &asked.start).ok(), expected);
        }
    }
}

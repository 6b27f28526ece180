//! Lets scans jump over a machine's deleted rows in RocksDB, which keeps a tombstone for each until a
//! compaction. A queue would otherwise cross all its finished jobs to read the next one.
//!
//! A scan that meets many tombstones in a row remembers the range between the two live rows as a *gap*. Rows
//! reach RocksDB only in drains, and each drain cuts the gaps around the rows that it writes.
//!
//! Promises: a snapshot uses only gaps in which it has no row.

use std::ops::{ControlFlow, Range};

use parking_lot::Mutex;

use super::buffer::WriteBuffer;
use super::family;
use super::generation::Generation;
use crate::error::Fault;
use crate::machine::view::{Direction, Visitor};
use crate::storage::db::{DbSnapshot, FamilyName, Scan};

/// Fewer tombstones cost less than a jump.
const TOMBSTONES_MIN: u64 = 32;

/// After this many jumps, a scan walks on: its deleted rows are spread among the live ones.
const JUMPS_MAX: usize = 16;

/// The most gaps of a machine. The one that was unused for longest goes first.
const GAPS_MAX: usize = 128;

/// A key and its value.
type Row = (Vec<u8>, Vec<u8>);

#[derive(Clone)]
struct Gap {
    family: FamilyName,
    keys: Range<Vec<u8>>,
}

/// The gaps of the snapshots between two drains, which all have the same rows of the machine.
#[derive(Default)]
struct Period {
    first_sequence: u64,
    gaps: Vec<Gap>,
}

#[derive(Default)]
struct Periods {
    /// Counts the changes that bypass the drains, as for the row cache.
    epoch: u64,
    current: Period,
    /// With its last sequence number. Queries go on reading it until the next batch.
    previous: Option<(Period, u64)>,
    is_draining: bool,
}

/// The gaps of one machine.
#[derive(Default)]
pub struct Gaps(Mutex<Periods>);

impl Gaps {
    /// Begins a period. Must precede the write of `rows`, when RocksDB has `sequence` changes.
    pub fn begin_drain(&self, generation: Generation, rows: &WriteBuffer, sequence: u64) {
        let (mut periods, mut written) = (self.0.lock(), Vec::<(FamilyName, Vec<Vec<u8>>)>::new());
        if !periods.current.gaps.is_empty() {
            rows.visit_sorted(|table, row, value| match written.last_mut() {
                _ if value.is_none() => {}
                Some((last, keys)) if *last == family(table) => keys.push(generation.key(row)),
                _ => written.push((family(table), vec![generation.key(row)])),
            });
        }
        let keys_of = |gap: &Gap| written.iter().find(|it| it.0 == gap.family).map_or(&[][..], |it| &it.1);
        let mut gaps = Vec::from_iter(periods.current.gaps.iter().flat_map(|gap| gap.without(keys_of(gap))));
        gaps.drain(..gaps.len().saturating_sub(GAPS_MAX));
        let ended = std::mem::replace(&mut periods.current, Period { first_sequence: sequence + 1, gaps });
        (periods.previous, periods.is_draining) = (Some((ended, sequence)), true);
    }

    /// Must follow that write.
    pub fn end_drain(&self, sequence: u64) {
        let mut periods = self.0.lock();
        (periods.current.first_sequence, periods.is_draining) = (sequence, false);
    }
}

impl Gap {
    /// The parts before and after the sorted `keys`, and the widest between them: its ends differ earliest.
    fn without(&self, keys: &[Vec<u8>]) -> Vec<Gap> {
        let position = |bound: &Vec<u8>| keys.partition_point(|key| key < bound);
        let inside = &keys[position(&self.keys.start)..position(&self.keys.end)];
        let (Some(first), Some(last)) = (inside.first(), inside.last()) else { return vec![self.clone()] };
        let common = |pair: &&[Vec<u8>]| pair[0].iter().zip(&pair[1]).take_while(|(a, b)| a == b).count();
        let middle = inside.windows(2).min_by_key(common).map(|pair| after(&pair[0])..pair[1].clone());
        let parts = middle
            .into_iter()
            .chain([self.keys.start.clone()..first.clone(), after(last)..self.keys.end.clone()]);
        parts.filter(|keys| !keys.is_empty()).map(|keys| Gap { family: self.family, keys }).collect()
    }
}

/// The least key after `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// A scan of one snapshot that uses and finds gaps.
pub struct GapScan<'a> {
    pub gaps: &'a Gaps,
    pub epoch: u64,
    pub snapshot: &'a DbSnapshot,
    pub family: FamilyName,
    pub direction: Direction,
}

impl GapScan<'_> {
    /// Visits the rows of `keys` until the visitor breaks.
    pub fn run(&self, mut keys: Range<Vec<u8>>, visit: &mut Visitor) -> Result<(), Fault> {
        let mut last = Vec::new();
        for _ in 0..JUMPS_MAX {
            self.skip_known(&mut keys);
            last.clear();
            let mut remember = |key: &[u8], value: &[u8]| {
                key.clone_into(&mut last);
                visit(key, value)
            };
            if self.snapshot.scan_within(self.scan(&keys), TOMBSTONES_MIN, &mut remember)? {
                return Ok(());
            }
            match self.direction {
                _ if last.is_empty() => {}
                Direction::Forward => keys.start = after(&last),
                Direction::Backward => keys.end.clone_from(&last),
            }
            let Some((key, value)) = self.cross(&mut keys)? else { return Ok(()) };
            if visit(&key, &value).is_break() {
                return Ok(());
            }
        }
        self.snapshot.scan(self.scan(&keys), visit)
    }

    /// Takes the next row off `keys`, and remembers the gap before it.
    fn cross(&self, keys: &mut Range<Vec<u8>>) -> Result<Option<Row>, Fault> {
        let (mut gap, mut found) = (keys.clone(), None);
        while found.is_none() && !keys.is_empty() {
            self.skip_known(keys);
            let unknown = self.up_to_known(keys);
            self.snapshot.scan(self.scan(&unknown), &mut |key, value| {
                found = Some((key.to_vec(), value.to_vec()));
                ControlFlow::Break(())
            })?;
            match (self.direction, &found) {
                (Direction::Forward, None) => keys.start = unknown.end,
                (Direction::Backward, None) => keys.end = unknown.start,
                (Direction::Forward, Some((key, _))) => (gap.end, keys.start) = (key.clone(), after(key)),
                (Direction::Backward, Some((key, _))) => (keys.end, gap.start) = (key.clone(), after(key)),
            }
        }
        self.remember(gap);
        Ok(found)
    }

    /// Takes a known gap off the near end of `keys`.
    fn skip_known(&self, keys: &mut Range<Vec<u8>>) {
        self.with_gaps(false, |gaps| {
            let covers = |gap: &Gap| match self.direction {
                Direction::Forward => gap.keys.contains(&keys.start),
                Direction::Backward => gap.keys.start < keys.end && keys.end <= gap.keys.end,
            };
            let Some(at) = gaps.iter().rposition(|gap| gap.family == self.family && covers(gap)) else {
                return;
            };
            match self.direction {
                Direction::Forward => keys.start.clone_from(&gaps[at].keys.end),
                Direction::Backward => keys.end.clone_from(&gaps[at].keys.start),
            }
            gaps[at..].rotate_left(1);
        });
    }

    /// The part of `keys` before the next known gap.
    fn up_to_known(&self, keys: &Range<Vec<u8>>) -> Range<Vec<u8>> {
        let mut part = keys.clone();
        self.with_gaps(false, |gaps| {
            for Gap { keys: gap, .. } in gaps.iter().filter(|gap| gap.family == self.family) {
                let is_inside = |key: &Vec<u8>| part.start < *key && *key < part.end;
                match self.direction {
                    Direction::Forward if is_inside(&gap.start) => part.end.clone_from(&gap.start),
                    Direction::Backward if is_inside(&gap.end) => part.start.clone_from(&gap.end),
                    _ => {}
                }
            }
        });
        part
    }

    /// Adds a gap, joined with those that it touches.
    fn remember(&self, keys: Range<Vec<u8>>) {
        if keys.is_empty() {
            return;
        }
        self.with_gaps(true, |gaps| {
            let touches = |gap: &mut Gap| {
                gap.family == self.family && gap.keys.start <= keys.end && keys.start <= gap.keys.end
            };
            let join =
                |all: Range<Vec<u8>>, gap: Gap| all.start.min(gap.keys.start)..all.end.max(gap.keys.end);
            let keys = gaps.extract_if(.., touches).fold(keys.clone(), join);
            gaps.push(Gap { family: self.family, keys });
            gaps.drain(..gaps.len().saturating_sub(GAPS_MAX));
        });
    }

    /// Calls `work` with the gaps of the snapshot's period, if that is still known.
    fn with_gaps(&self, adds: bool, work: impl FnOnce(&mut Vec<Gap>)) {
        let (Periods { epoch, current, previous, is_draining }, sequence) =
            (&mut *self.gaps.0.lock(), self.snapshot.sequence());
        if *epoch < self.epoch {
            (*epoch, current.gaps, *previous) = (self.epoch, Vec::new(), None);
        }
        match previous {
            _ if *epoch != self.epoch => {}
            Some((period, last)) if (period.first_sequence..=*last).contains(&sequence) => {
                work(&mut period.gaps)
            }
            // During a drain, the snapshot may lack its rows.
            _ if sequence >= current.first_sequence && !(adds && *is_draining) => work(&mut current.gaps),
            _ => {}
        }
    }

    fn scan<'k>(&self, keys: &'k Range<Vec<u8>>) -> Scan<'k> {
        Scan {
            family: self.family,
            start: &keys.start,
            end: &keys.end,
            direction: self.direction,
            cache: true,
        }
    }
}

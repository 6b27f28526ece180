//! Keeps the latest log records of all replicas on a node.
//!
//! Promises: memory is bounded for each replica and for the node. The largest buffer makes room first, so a
//! machine that prints much does not displace the crash of a quiet one; nor do its queries displace its
//! inputs. A reader learns of every record that it has missed.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use super::output::CRASH;
use crate::id::Index;
use crate::memory::Share;
use crate::messages::calls::LogRecord;
use crate::node::rpc::{CallLogPart, QueryPosition};
use crate::time;

/// For the inputs of a replica, and again for its queries.
const RING_BYTES_MAX: usize = 1 << 20;
/// This many crashes of a ring outlast the lines around them.
const OLD_CRASHES_MAX: usize = 16;
/// The bytes that a record counts besides its texts.
const OVERHEAD_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum RingId {
    Inputs(u64),
    Queries(u64),
}

#[derive(Default)]
struct Ring {
    /// Shared, so that readers copy them outside the lock.
    records: VecDeque<Arc<LogRecord>>,
    /// The last crashes that have left `records`, each with the number of records before it.
    old_crashes: VecDeque<(u64, Arc<LogRecord>)>,
    bytes: usize,
    /// How many records have left `records`, and the index of the last.
    dropped: u64,
    dropped_to: u64,
}

fn bytes_of(record: &LogRecord) -> usize {
    OVERHEAD_BYTES + record.text.len() + record.function.len() + record.user.len() + record.node.len()
}

impl Ring {
    fn push(&mut self, record: LogRecord) {
        self.bytes += bytes_of(&record);
        self.records.push_back(Arc::new(record));
        while self.bytes > RING_BYTES_MAX {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let Some(oldest) = self.records.pop_front() else { return self.drop_old_crash() };
        self.dropped_to = oldest.index;
        if oldest.level == CRASH {
            self.old_crashes.push_back((self.dropped, oldest));
        } else {
            self.bytes -= bytes_of(&oldest);
        }
        self.dropped += 1;
        if self.old_crashes.len() > OLD_CRASHES_MAX {
            self.drop_old_crash();
        }
        if self.records.len() < self.records.capacity() / 4 {
            self.records.shrink_to_fit();
        }
    }

    fn drop_old_crash(&mut self) {
        self.bytes -= self.old_crashes.pop_front().map_or(0, |(_, crash)| bytes_of(&crash));
    }
}

#[derive(Default)]
struct Rings {
    by_id: HashMap<RingId, Ring>,
    by_size: BTreeSet<(usize, RingId)>,
    bytes: usize,
}

impl Rings {
    fn add(&mut self, id: RingId, records: Vec<LogRecord>) {
        self.change(id, |ring| records.into_iter().for_each(|record| ring.push(record)));
        while self.bytes > Share::Records.bytes() / 2
            && let Some(&(_, largest)) = self.by_size.last()
        {
            self.change(largest, Ring::drop_oldest);
        }
    }

    fn change(&mut self, id: RingId, change: impl FnOnce(&mut Ring)) {
        let mut ring = self.remove(id);
        change(&mut ring);
        self.bytes += ring.bytes;
        self.by_size.insert((ring.bytes, id));
        self.by_id.insert(id, ring);
    }

    fn remove(&mut self, id: RingId) -> Ring {
        let ring = self.by_id.remove(&id).unwrap_or_default();
        self.bytes -= ring.bytes;
        self.by_size.remove(&(ring.bytes, id));
        ring
    }
}

/// The buffers of a node.
#[derive(Default)]
pub struct LogBuffers(Arc<Mutex<Rings>>);

impl LogBuffers {
    pub(super) fn open(&self) -> LogBuffer {
        LogBuffer { id: time::seed().max(1), rings: self.0.clone() }
    }
}

/// The buffer of one replica. Dropping it frees its records.
pub(super) struct LogBuffer {
    /// Random, so that a reader notices a restart.
    id: u64,
    rings: Arc<Mutex<Rings>>,
}

impl LogBuffer {
    /// Adds records whose index is not below that of earlier ones.
    pub fn add_inputs(&self, records: Vec<LogRecord>) {
        self.rings.lock().add(RingId::Inputs(self.id), records);
    }

    pub fn add_queries(&self, records: Vec<LogRecord>) {
        self.rings.lock().add(RingId::Queries(self.id), records);
    }

    pub fn read(&self, (after, position): (Index, QueryPosition), applied: Index) -> CallLogPart {
        let (mut part, mut inputs, mut queries) = (CallLogPart::default(), Vec::new(), Vec::new());
        let rings = self.rings.lock();
        if let Some(ring) = rings.by_id.get(&RingId::Inputs(self.id)) {
            let later = ring.records.range(ring.records.partition_point(|it| it.index <= after.0)..);
            let crashes = ring.old_crashes.iter().map(|(_, crash)| crash).filter(|it| it.index > after.0);
            inputs.extend(crashes.chain(later).take_while(|record| record.index <= applied.0).cloned());
            part.dropped_to = ring.dropped_to;
        }
        if let Some(ring) = rings.by_id.get(&RingId::Queries(self.id)) {
            let read = if position.buffer == self.id { position.records } else { 0 };
            let crashes = ring.old_crashes.iter().filter(|(before, _)| *before >= read);
            queries.extend(crashes.map(|(_, crash)| crash.clone()));
            part.queries_dropped = ring.dropped.saturating_sub(read) - queries.len() as u64;
            queries.extend(ring.records.iter().skip(read.saturating_sub(ring.dropped) as usize).cloned());
            part.queries_end.buffer = self.id;
            part.queries_end.records = ring.dropped + ring.records.len() as u64;
        }
        drop(rings);
        let copies =
            |shared: Vec<Arc<LogRecord>>| Vec::from_iter(shared.into_iter().map(Arc::unwrap_or_clone));
        CallLogPart { inputs: copies(inputs), queries: copies(queries), ..part }
    }
}

impl Drop for LogBuffer {
    fn drop(&mut self) {
        for id in [RingId::Inputs(self.id), RingId::Queries(self.id)] {
            let _freed_outside_the_lock = self.rings.lock().remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Records of which four fill a ring.
    fn records(indexes: Range<u64>) -> Vec<LogRecord> {
        let text = "x".repeat(RING_BYTES_MAX / 4 - OVERHEAD_BYTES);
        indexes.map(|index| LogRecord { index, text: text.clone(), ..LogRecord::default() }).collect()
    }

    fn indexes(records: &[LogRecord]) -> Vec<u64> {
        records.iter().map(|record| record.index).collect()
    }

    #[test]
    fn a_reader_gets_each_record_once_or_learns_that_it_is_lost() {
        let buffer = LogBuffers::default().open();
        buffer.add_inputs(records(1..7));
        buffer.add_queries(records(1..3));
        let of_former_buffer = QueryPosition { records: 9, ..QueryPosition::default() };
        let first = buffer.read((Index(3), of_former_buffer), Index(5));
        assert_eq!((indexes(&first.inputs), first.dropped_to), (vec![4, 5], 2));
        assert_eq!((indexes(&first.queries), first.queries_dropped), (vec![1, 2], 0));
        buffer.add_queries(records(3..10));
        let second = buffer.read((Index(5), first.queries_end), Index(6));
        assert_eq!(indexes(&second.inputs), [6]);
        assert_eq!((indexes(&second.queries), second.queries_dropped), (vec![6, 7, 8, 9], 3));
        assert!(buffer.read((Index(6), second.queries_end), Index(6)).queries.is_empty());
    }

    #[test]
    fn the_last_crashes_outlast_a_flood_of_lines() {
        let buffer = LogBuffers::default().open();
        let crash = |index| LogRecord { index, level: CRASH.into(), ..LogRecord::default() };
        let all = Vec::from_iter((1..=20).map(crash).chain(records(21..31)));
        buffer.add_inputs(all.clone());
        buffer.add_queries(all);
        let (part, kept) =
            (buffer.read(Default::default(), Index(30)), Vec::from_iter((5..=20).chain(28..=30)));
        assert_eq!(
            (&indexes(&part.inputs), &indexes(&part.queries), part.queries_dropped),
            (&kept, &kept, 11)
        );
        let next = buffer.read((Index(30), part.queries_end), Index(30));
        assert!(next.inputs.is_empty() && next.queries.is_empty());
    }

    #[test]
    fn the_largest_buffers_make_room_on_a_full_node() {
        let buffers = LogBuffers::default();
        let (quiet, noisy) = (buffers.open(), [(); 40].map(|()| buffers.open()));
        quiet.add_inputs(records(1..2));
        noisy.iter().for_each(|buffer| buffer.add_inputs(records(1..5)));
        assert_eq!(buffers.0.lock().bytes, Share::Records.bytes() / 2);
        assert_eq!(indexes(&quiet.read(Default::default(), Index(9)).inputs), [1]);
        drop((quiet, noisy));
        let rings = buffers.0.lock();
        assert_eq!((rings.bytes, rings.by_id.len(), rings.by_size.len()), (0, 0, 0));
    }
}

//! The cost of reading a past revision, in scans and rows. `properties` compares such reads with the model.

use std::cell::Cell;

use statehouse_kv::memory::{Emitted, Memory};
use statehouse_kv::messages::*;
use statehouse_kv::{Call, EventKind, Input, Moment, Pair, Read, UnknownLease, apply, query};

const KEYS: usize = 300;

/// A store that counts what its queries read.
#[derive(Default)]
struct Store {
    memory: Memory,
    /// The events of each revision from 2 on.
    events: Vec<Vec<Emitted>>,
    /// Whether queries can read the events, as they can in a node but not in the component.
    offers_events: bool,
    /// A revision whose events are missing, although the host claims to have all.
    lost_revision: i64,
    scans: Cell<usize>,
    /// The history rows and the events that were read.
    rows: Cell<usize>,
}

impl Read for Store {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.memory.get(key)
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32) -> Vec<Pair> {
        let pairs = self.memory.scan(start, end, limit);
        if start.starts_with(b"h") {
            self.scans.set(self.scans.get() + 1);
            self.rows.set(self.rows.get() + pairs.len());
        }
        pairs
    }

    fn remaining_ms(&self, lease: u64) -> Result<u64, UnknownLease> {
        self.memory.remaining_ms(lease)
    }

    fn events_after(&self, revision: i64, visit: &mut dyn FnMut(EventKind, &[u8]) -> bool) -> bool {
        if !self.offers_events {
            return false;
        }
        let later = (2..).zip(&self.events).filter(|(at, _)| *at > revision && *at != self.lost_revision);
        let _ = later.flat_map(|(_, events)| events).all(|event| {
            self.rows.set(self.rows.get() + 1);
            visit(event.kind, &event.value)
        });
        true
    }
}

/// What one query has read of the history.
#[derive(Debug, PartialEq, Eq)]
struct Cost {
    scans: usize,
    rows: usize,
}

fn key(number: usize) -> Vec<u8> {
    format!("key{number:04}").into_bytes()
}

fn all_at(revision: i64) -> RangeRequest {
    RangeRequest { key: b"key".to_vec(), range_end: b"kez".to_vec(), revision, ..Default::default() }
}

impl Store {
    fn revision(&self) -> i64 {
        self.events.len() as i64 + 1
    }

    fn command(&mut self, command: &[u8]) {
        let moment = Moment { revision: self.revision() as u64 + 1, time_ms: 1 };
        apply(&mut self.memory, moment, Input::Command(command)).unwrap();
        self.events.push(self.memory.next_input());
    }

    fn put(&mut self, key: Vec<u8>) {
        self.command(&PutRequest { key, value: b"value".to_vec(), ..Default::default() }.to_envelope());
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.command(&DeleteRangeRequest { key, ..Default::default() }.to_envelope());
    }

    /// Writes each key so many times.
    fn write_versions(&mut self, versions: usize) {
        (0..versions * KEYS).for_each(|number| self.put(key(number % KEYS)));
    }

    fn read(&self, range: &RangeRequest) -> (Vec<KeyValue>, Cost) {
        let moment = Moment { revision: self.revision() as u64, time_ms: 1 };
        let answer = RangeRequest::answer(&query(self, moment, &range.to_envelope()).unwrap()).unwrap();
        (answer.kvs, Cost { scans: self.scans.take(), rows: self.rows.take() })
    }
}

#[test]
fn a_range_reads_a_few_rows_for_each_key_however_many_versions_it_has() {
    for (versions, offers_events) in [(1, false), (2, false), (5, false), (70, false), (5, true), (70, true)]
    {
        let mut store = Store { offers_events, ..Store::default() };
        store.write_versions(versions);
        let (revision, expected) = (store.revision(), store.read(&all_at(0)).0);
        store.write_versions(versions);

        let (found, cost) = store.read(&all_at(revision));
        assert_eq!(found, expected);
        let rows_per_key = if offers_events { 40 } else { 9 };
        assert!(cost.scans <= 2 * KEYS + 1 && cost.rows <= rows_per_key * KEYS, "{versions}: {cost:?}");
        assert!(versions > 1 || cost.scans < 10, "short histories are read in large pages: {cost:?}");
    }
}

#[test]
fn a_range_at_a_recent_revision_reads_only_the_history_of_the_changed_keys() {
    let mut store = Store { offers_events: true, ..Store::default() };
    store.write_versions(20);
    let (revision, expected) = (store.revision(), store.read(&all_at(0)).0);
    [key(1), key(100), key(100), key(KEYS), b"other".to_vec()].into_iter().for_each(|key| store.put(key));
    [key(200), key(201), key(KEYS - 1)].into_iter().for_each(|key| store.delete(key));
    store.put(key(201));

    let (found, cost) = store.read(&all_at(revision));
    assert_eq!(found, expected);
    assert!(cost.scans <= 12 && cost.rows <= 64, "{cost:?}");

    for lost_revision in revision + 1..=store.revision() {
        store.lost_revision = lost_revision;
        assert_eq!(store.read(&all_at(revision)).0, expected, "without the events of {lost_revision}");
    }
}

#[test]
fn a_page_reads_no_history_beyond_its_keys() {
    let mut store = Store::default();
    store.write_versions(20);
    let (revision, expected) = (store.revision(), store.read(&all_at(0)).0);
    store.put(b"other".to_vec());

    let (found, cost) = store.read(&RangeRequest { limit: 10, uncounted: true, ..all_at(revision) });
    assert_eq!(found, expected[..10]);
    assert!(cost.scans <= 12 && cost.rows <= 48, "{cost:?}");
}

/// A watch with `prev_kv` makes such a read for each event.
#[test]
fn one_key_takes_one_scan_of_one_row() {
    let mut store = Store::default();
    (0..200).for_each(|_| store.put(key(0)));
    for revision in 2..store.revision() {
        let (found, cost) = store.read(&RangeRequest { key: key(0), revision, ..Default::default() });
        assert_eq!((found[0].mod_revision, cost), (revision, Cost { scans: 1, rows: 1 }));
    }
}

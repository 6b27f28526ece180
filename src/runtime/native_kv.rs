//! Runs `builtin:kv` machines without an instance of their component: all queries, and small
//! [`commands`].
//!
//! The program contains the component's own source, and runs it for machines whose component has the same
//! rules. This saves the calls between host and component, and the copies of all rows that are only counted.
//! Queries are not replicated; `commands` says why the same commands have the same effects.

use std::cell::{Cell, RefCell};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::machine::{EventKind, Moment, Pair, Read, UnknownLease};
use crate::id::Revision;
use crate::machine::batch::AppliedState;
use crate::machine::call::{CallError, CallState};
use crate::machine::event;
use crate::machine::guest::{Ending, QueryView};
use crate::machine::outcome::Refusal;
use crate::machine::view::{Direction, Span, Table, View};
use crate::time::Clock;

pub use self::machine::KeyCounts;

#[path = "embedded/kv-machine/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the component and its tests use the rest of it")]
mod machine;

pub mod commands;

/// The module of this name in the machine's own crate.
mod protocol {
    pub use crate::kv::*;
    pub use crate::kv_requests::decode;
}

/// Rows that are read between two looks at the clock.
const ROWS_PER_CHECK: u32 = 256;

/// Answers a query from `view`, of a machine with the applied state `applied_state`, within `time`.
pub fn query(
    view: &Arc<dyn View>,
    seen: QueryView,
    applied_state: &AppliedState,
    request: &[u8],
    time: Duration,
    key_counts: &KeyCounts,
) -> Ending {
    let host = ViewHost {
        view: &**view,
        calls: CallState::for_query(view.clone(), seen, applied_state),
        history_first: applied_state.history_first,
        key_counts,
        clock: Clock::start(),
        time,
        rows: Cell::new(0),
        stopped: RefCell::new(None),
    };
    let answer = machine::query(&host, Moment { revision: seen.revision, time_ms: seen.time }, request);
    // After a failed read the answer is incomplete.
    match (host.stopped.into_inner(), answer) {
        (Some(ending), _) => ending,
        (None, Ok(answer)) => Ending::Answer(Bytes::from(answer)),
        (None, Err(refusal)) => {
            Ending::Refused(Refusal { code: refusal.code, message: refusal.message.into_owned() })
        }
    }
}

/// The host of one query. After a failure it has no more rows, so that the query ends soon.
struct ViewHost<'a> {
    view: &'a dyn View,
    calls: CallState,
    /// Events before this revision are not kept.
    history_first: Revision,
    key_counts: &'a KeyCounts,
    clock: Clock,
    time: Duration,
    /// The number of rows that were read.
    rows: Cell<u32>,
    /// Why the query has to end, if it has to.
    stopped: RefCell<Option<Ending>>,
}

impl ViewHost<'_> {
    /// Counts `rows` more. Returns whether the query may go on.
    fn goes_on(&self, rows: usize) -> bool {
        let read = self.rows.get() + u32::try_from(rows).unwrap_or(ROWS_PER_CHECK);
        self.rows.set(read);
        if read >= ROWS_PER_CHECK {
            self.rows.set(0);
            if u128::from(self.clock.elapsed_ns()) >= self.time.as_nanos() {
                self.stop(Ending::Exhausted("the query took too long".into()));
            }
        }
        self.stopped.borrow().is_none()
    }

    fn stop(&self, why: Ending) {
        self.stopped.borrow_mut().get_or_insert(why);
    }

    /// The result of a call, or an empty one after a failure.
    fn result<T: Default>(&self, result: Result<T, CallError>) -> T {
        result.unwrap_or_else(|why| {
            self.stop(match why {
                CallError::Limit(why) => Ending::Trapped(why),
                CallError::Fault(fault) => Ending::Fault(fault),
            });
            T::default()
        })
    }
}

impl Read for ViewHost<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        if !self.goes_on(1) {
            return None;
        }
        self.result(self.calls.get(key)).map(Vec::from)
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32) -> Vec<Pair> {
        let pairs = self.result(self.calls.scan(start, end, limit, Direction::Forward));
        if self.goes_on(pairs.len()) { pairs } else { Vec::new() }
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let span = Span { start, end: Some(end) };
        let scanned = self.view.scan(Table::Store, span, Direction::Forward, &mut |_, value| {
            if self.goes_on(1) && visit(value) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.result(scanned.map_err(CallError::Fault));
        true
    }

    fn remaining_ms(&self, lease: u64) -> Result<u64, UnknownLease> {
        match self.calls.remaining(lease) {
            Ok(remaining) => remaining.map_err(|_| UnknownLease),
            Err(why) => {
                self.result::<()>(Err(why));
                Err(UnknownLease)
            }
        }
    }

    fn events_after(&self, revision: i64, visit: &mut dyn FnMut(EventKind, &[u8]) -> bool) -> bool {
        let next = Revision(revision as u64 + 1);
        if next < self.history_first {
            return false;
        }
        let visited = event::visit_from(self.view, next, &mut |event| {
            let kind = match event.kind {
                event::EventKind::Put => EventKind::Put,
                event::EventKind::Delete => EventKind::Delete,
            };
            if self.goes_on(1) && visit(kind, &event.value) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        self.result(visited.map_err(CallError::Fault));
        true
    }

    fn key_counts(&self) -> Option<&KeyCounts> {
        self.stopped.borrow().is_none().then_some(self.key_counts)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use prost::Message;

    use super::*;
    use crate::error::Fault;
    use crate::kv::Call;
    use crate::kv::messages::{KeyValue, RangeRequest, RangeResponse};
    use crate::machine::event::EventRows;
    use crate::machine::outcome::Context;
    use crate::machine::view::{MemoryView, Visitor};

    const KEYS: usize = 5_000;
    const MINUTE: Duration = Duration::from_secs(60);

    /// Counts the rows that are scanned. Can fail after some of them.
    #[derive(Default)]
    struct Scanned {
        rows: MemoryView,
        number: AtomicUsize,
        fails_after: Option<usize>,
    }

    impl View for Scanned {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
            self.rows.get(table, key)
        }

        fn scan(&self, table: Table, span: Span, order: Direction, visit: &mut Visitor) -> Result<(), Fault> {
            self.rows.scan(table, span, order, &mut |key, value| {
                self.number.fetch_add(1, Ordering::Relaxed);
                visit(key, value)
            })?;
            match self.fails_after {
                Some(most) if self.number.load(Ordering::Relaxed) > most => Err(Fault::new("a bad disk")),
                _ => Ok(()),
            }
        }
    }

    fn put(view: &mut Scanned, key: String, revision: i64) -> KeyValue {
        let row = [b"c", key.as_bytes()].concat();
        let (key, version) = (key.into_bytes(), 1);
        let pair = KeyValue {
            key,
            version,
            create_revision: revision,
            mod_revision: revision,
            ..Default::default()
        };
        view.rows.put(Table::Store, row, Some(pair.encode_to_vec().into()));
        pair
    }

    fn store() -> Scanned {
        let mut view = Scanned::default();
        (0..KEYS).for_each(|number| drop(put(&mut view, format!("key{number:04}"), 2)));
        view
    }

    fn ask(
        view: &Arc<Scanned>,
        counts: &KeyCounts,
        revision: u64,
        range: &RangeRequest,
        time: Duration,
    ) -> Ending {
        let view: Arc<dyn View> = view.clone();
        let seen = QueryView { index: revision, time: 1_000, revision };
        query(&view, seen, &AppliedState::default(), &range.to_envelope(), time, counts)
    }

    fn page(from: &str) -> RangeRequest {
        RangeRequest { key: from.into(), range_end: b"kez".to_vec(), limit: 10, ..Default::default() }
    }

    /// Reads a page. Returns its count, and the number of rows that were scanned for it.
    fn read(view: &Arc<Scanned>, counts: &KeyCounts, revision: u64, from: &str) -> (i64, usize) {
        let before = view.number.load(Ordering::Relaxed);
        let Ending::Answer(answer) = ask(view, counts, revision, &page(from), MINUTE) else { panic!() };
        let answer = RangeResponse::decode(answer).unwrap();
        assert_eq!((answer.kvs.len(), answer.more), (10, true));
        (answer.count, view.number.load(Ordering::Relaxed) - before)
    }

    #[test]
    fn only_the_first_page_of_a_listing_reads_all_keys() {
        let (mut view, counts) = (Arc::new(store()), KeyCounts::default());
        assert_eq!(read(&view, &counts, 2, "key"), (5_000, 5_000));
        assert_eq!(read(&view, &counts, 2, "key0009\0"), (4_990, 11));
        assert_eq!(read(&view, &counts, 2, "key0019\0"), (4_980, 11));
        // Later only the changes are read.
        let changed = Arc::get_mut(&mut view).unwrap();
        let new = put(changed, "key9999".into(), 3);
        let mut events = EventRows::after(0);
        let input = Context { index: 3, offset: 0, time: 1_000, revision: 3 };
        events.push(&input, event::EventKind::Put, new.key.clone(), new.encode_to_vec());
        events.into_rows().for_each(|(key, row)| changed.rows.put(Table::Events, key, Some(row)));
        let (count, rows) = read(&view, &counts, 3, "key");
        assert_eq!(count, 5_001);
        assert!(rows < 20, "{rows} rows were read");
        // A query that began before has the former state.
        assert_eq!(read(&Arc::new(store()), &counts, 2, "key").0, 5_000);
    }

    #[test]
    fn a_query_ends_with_its_time_or_a_fault_and_never_with_half_an_answer() {
        let counts = KeyCounts::default();
        let late = ask(&Arc::new(store()), &counts, 2, &page("key"), Duration::ZERO);
        assert!(matches!(late, Ending::Exhausted(_)), "{late:?}");
        let broken = Scanned { fails_after: Some(100), ..store() };
        let failed = ask(&Arc::new(broken), &counts, 2, &page("key"), MINUTE);
        assert!(matches!(failed, Ending::Fault(_)), "{failed:?}");
        // Neither left a count behind.
        assert_eq!(read(&Arc::new(store()), &counts, 2, "key").0, 5_000);
    }
}

//! Follows the changes of one input, so that loops see them and an inner command can be undone.
//!
//! The host undoes only whole inputs. While an inner command runs, the journal notes how to undo each change,
//! or holds the change back.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};

use super::layout::AnyTable;
use crate::host::{EventKind, Map};
use crate::{Answer, Change, Pair, Store};

/// The most bytes of former rows that are kept to undo inner commands.
const FORMER_BYTES_MAX: usize = 8 << 20;

/// The keys that a loop has not visited yet.
pub(super) struct Unvisited {
    pub keys: RefCell<Range<Vec<u8>>>,
    /// Whether one of them was written after the loop had fetched its rows.
    pub is_stale: Cell<bool>,
}

/// A change that an inner command has made.
pub(super) enum Effect {
    /// A key with its former value.
    Wrote(Vec<u8>, Option<Vec<u8>>),
    /// A new timer or lease, with the function that deletes it. Only machines with timers link theirs.
    Started(u64, fn(&Change, u64)),
    /// A change that the host cannot take back, in words.
    Final(&'static str),
    /// An event's key and value, held back.
    Emit(Vec<u8>, Vec<u8>),
    /// A key's move to a lease or to none, held back.
    Attach(Option<u64>, Vec<u8>),
}

/// The state of the journal when an inner command began.
pub(super) struct Savepoint {
    effects: usize,
    former_bytes: usize,
    was_recording: bool,
}

/// The store of one input, with the loops and inner commands that are under way.
pub struct Journal<'a> {
    pub(super) change: Change<'a>,
    #[cfg_attr(target_family = "wasm", allow(dead_code, reason = "a component has only one store"))]
    map: &'a dyn Map,
    /// The machine's tables with an index or a count.
    pub(super) indexed: &'static [&'static dyn AnyTable],
    loops: RefCell<Vec<Weak<Unvisited>>>,
    /// Whether the caller of the next function passes its error on, so that it needs no savepoint.
    pub(super) error_propagates: Cell<bool>,
    is_recording: Cell<bool>,
    effects: RefCell<Vec<Effect>>,
    former_bytes: Cell<usize>,
    /// An inner command that has refused, and its change that remains.
    not_undone: Cell<Option<(&'static str, &'static str)>>,
}

impl<'a> Journal<'a> {
    /// Begins an input.
    #[inline(always)]
    pub fn new(
        change: &Change<'a>,
        store: &Store<'a>,
        indexed: &'static [&'static dyn AnyTable],
    ) -> Journal<'a> {
        Journal {
            change: Change { ..*change },
            map: store.map,
            indexed,
            loops: RefCell::default(),
            error_propagates: Cell::new(true),
            is_recording: Cell::new(false),
            effects: RefCell::default(),
            former_bytes: Cell::new(0),
            not_undone: Cell::new(None),
        }
    }

    /// Ends the input. Panics if it would keep a change of an inner command that has refused.
    #[inline(always)]
    pub fn finish(&self, answer: &Answer) {
        if let Some((command, change)) = self.not_undone.get().filter(|_| answer.is_ok()) {
            cannot_undo(command, change);
        }
    }

    #[inline(always)]
    pub(super) fn map(&self) -> &'a dyn Map {
        #[cfg(target_family = "wasm")]
        return &crate::component::StoreImport;
        #[cfg(not(target_family = "wasm"))]
        self.map
    }

    /// Begins to tell a loop about writes to these keys.
    pub(super) fn follow(&self, keys: Range<Vec<u8>>) -> Rc<Unvisited> {
        let unvisited = Rc::new(Unvisited { keys: RefCell::new(keys), is_stale: Cell::new(false) });
        let mut loops = self.loops.borrow_mut();
        if loops.len() == loops.capacity() {
            loops.retain(|other| other.strong_count() > 0);
        }
        loops.push(Rc::downgrade(&unvisited));
        unvisited
    }

    fn mark_stale(&self, is_written: impl Fn(&Range<Vec<u8>>) -> bool) {
        self.loops.borrow_mut().retain(|unvisited| {
            let Some(unvisited) = unvisited.upgrade() else { return false };
            if is_written(&unvisited.keys.borrow()) {
                unvisited.is_stale.set(true);
            }
            true
        });
    }

    /// Whether an inner command is running that may have to be undone.
    #[inline(always)]
    pub(super) fn is_recording(&self) -> bool {
        self.is_recording.get()
    }

    pub(super) fn record(&self, effect: Effect) {
        if self.is_recording() {
            self.effects.borrow_mut().push(effect);
        }
    }

    #[inline(always)]
    fn before_write(&self, key: &[u8]) {
        if self.is_recording() || !self.loops.borrow().is_empty() {
            self.note_write(key);
        }
    }

    #[inline(never)]
    fn note_write(&self, key: &[u8]) {
        self.mark_stale(|keys| *keys.start <= *key && *key < *keys.end);
        if self.is_recording() {
            self.keep_former(key.to_vec(), Store { map: self.map() }.peek(key));
        }
    }

    /// Keeps a key's former value, and returns whether there was room for it.
    fn keep_former(&self, key: Vec<u8>, former: Option<Vec<u8>>) -> bool {
        let bytes = self.former_bytes.get() + key.len() + former.as_ref().map_or(0, Vec::len);
        if bytes > FORMER_BYTES_MAX {
            self.record(Effect::Final("replaced or deleted more than 8 MiB of rows"));
            return false;
        }
        self.former_bytes.set(bytes);
        self.record(Effect::Wrote(key, former));
        true
    }

    fn keep_former_span(&self, start: &[u8], end: Option<&[u8]>) {
        let mut rows = self.scan(start, end, 0, false);
        while let Some(next) = rows.last().map(|(key, _)| [key, &[0][..]].concat()) {
            if !rows.into_iter().all(|(key, value)| self.keep_former(key, Some(value))) {
                return;
            }
            rows = self.scan(&next, end, 0, false);
        }
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint {
            effects: self.effects.borrow().len(),
            former_bytes: self.former_bytes.get(),
            was_recording: self.is_recording.replace(true),
        }
    }

    /// Keeps an inner command's changes. The outermost one passes on those that were held back.
    pub(super) fn release(&self, savepoint: &Savepoint) {
        if savepoint.was_recording {
            return;
        }
        self.is_recording.set(false);
        self.former_bytes.set(0);
        for effect in self.effects.take() {
            match effect {
                Effect::Emit(key, json) => self.change.host.emit(EventKind::Put, &key, &json),
                Effect::Attach(lease, key) => {
                    // If the lease was revoked meanwhile, that would have detached the key.
                    let is_attached = lease.is_some_and(|lease| self.change.attach(lease, &key).is_ok());
                    if !is_attached {
                        self.change.detach(&key);
                    }
                }
                Effect::Wrote(..) | Effect::Started(..) | Effect::Final(_) => {}
            }
        }
    }

    /// Undoes the changes of an inner command.
    pub(super) fn roll_back(&self, savepoint: &Savepoint, command: &'static str) {
        let effects = self.effects.borrow_mut().split_off(savepoint.effects);
        self.is_recording.set(false);
        for effect in effects.into_iter().rev() {
            match effect {
                Effect::Wrote(key, Some(former)) => self.set(&key, &former),
                Effect::Wrote(key, None) => self.delete(&key),
                Effect::Started(id, delete) => delete(&self.change, id),
                Effect::Final(change) => self.not_undone.set(Some((command, change))),
                Effect::Emit(..) | Effect::Attach(..) => {}
            }
        }
        self.is_recording.set(savepoint.was_recording);
        self.former_bytes.set(savepoint.former_bytes);
    }
}

#[cold]
fn cannot_undo(command: &str, change: &str) -> ! {
    panic!(
        "`{command}` {change} and then returned an error, but its caller went on. That cannot be undone: \
         return the error before this change, or pass it on with `?`"
    );
}

impl Map for Journal<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.map().get(key)
    }

    fn get_many(&self, keys: &[Vec<u8>]) -> Vec<Option<Vec<u8>>> {
        self.map().get_many(keys)
    }

    #[inline(always)]
    fn set(&self, key: &[u8], value: &[u8]) {
        self.before_write(key);
        self.map().set(key, value);
    }

    #[inline(always)]
    fn delete(&self, key: &[u8]) {
        self.before_write(key);
        self.map().delete(key);
    }

    fn delete_span(&self, start: &[u8], end: Option<&[u8]>) {
        self.mark_stale(|keys| *start < *keys.end && end.is_none_or(|end| *keys.start < *end));
        if self.is_recording() {
            self.keep_former_span(start, end);
        }
        self.map().delete_span(start, end);
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32, backward: bool) -> Vec<Pair> {
        self.map().scan(start, end, limit, backward)
    }

    #[cfg(not(target_family = "wasm"))]
    fn peek(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.map.peek(key)
    }

    #[cfg(not(target_family = "wasm"))]
    fn claim(&self, prefix: &[u8], declaration: crate::host::Declaration) {
        self.map.claim(prefix, declaration);
    }
}

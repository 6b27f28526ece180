//! Finds the watchers of a key: those of the key itself and of its prefixes by hash, those of other spans by
//! an interval tree.
//!
//! The cost depends on the watchers found, on the number of different prefix lengths, which is bounded, and
//! on the logarithm of the number of other spans; not on the number of watchers.

use std::collections::HashMap;

use foldhash::quality::FixedState;

use super::interval_tree::IntervalTree;
use crate::messages::watch_filter::{KeySpan, end_of_prefix};

/// The number of different prefix lengths that are looked up by hash. Prefixes of other lengths are in the
/// tree.
const PREFIX_LENGTHS_MAX: usize = 8;

/// The watchers of a machine, by the keys that they watch. Each has a number, assigned in ascending order.
pub struct Matcher<T> {
    keys: ByBytes<T>,
    /// One map for each length of prefixes.
    prefixes: Vec<(usize, ByBytes<T>)>,
    spans: IntervalTree<T>,
    seed: u64,
}

/// Hashed with a secret seed, so that clients cannot choose keys whose hashes collide.
type ByBytes<T> = HashMap<Box<[u8]>, Watching<T>, FixedState>;

fn insert_into<T>(all: &mut ByBytes<T>, bytes: &[u8], number: u64, watcher: T) {
    match all.get_mut(bytes) {
        Some(watching) => watching.insert(number, watcher),
        None => {
            let mut watching = Watching::default();
            watching.insert(number, watcher);
            all.insert(bytes.into(), watching);
        }
    }
}

fn remove_from<T>(all: &mut ByBytes<T>, bytes: &[u8], number: u64) -> Option<T> {
    let watching = all.get_mut(bytes)?;
    let removed = watching.remove(number);
    if watching.is_empty() {
        all.remove(bytes);
    }
    removed
}

/// The watchers of the same key or span, in the order of their numbers.
///
/// A removal leaves a gap, so that it takes logarithmic time also if all cached queries have read one key.
pub struct Watching<T> {
    slots: Vec<(u64, Option<T>)>,
    gaps: usize,
}

impl<T> Default for Watching<T> {
    fn default() -> Watching<T> {
        Watching { slots: Vec::new(), gaps: 0 }
    }
}

impl<T> Watching<T> {
    pub fn insert(&mut self, number: u64, watcher: T) {
        match self.slots.binary_search_by_key(&number, |(number, _)| *number) {
            Ok(at) => self.gaps -= usize::from(self.slots[at].1.replace(watcher).is_none()),
            Err(at) => self.slots.insert(at, (number, Some(watcher))),
        }
    }

    pub fn remove(&mut self, number: u64) -> Option<T> {
        let at = self.slots.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let watcher = self.slots[at].1.take()?;
        self.gaps += 1;
        if 2 * self.gaps > self.slots.len() {
            self.slots.retain(|(_, watcher)| watcher.is_some());
            self.gaps = 0;
        }
        Some(watcher)
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|(_, watcher)| watcher.as_ref())
    }
}

impl<T> Matcher<T> {
    /// A matcher without watchers. With a secret `seed`, clients cannot choose keys whose hashes collide.
    pub fn new(seed: u64) -> Matcher<T> {
        let keys = HashMap::with_hasher(FixedState::with_seed(seed));
        Matcher { keys, prefixes: Vec::new(), spans: IntervalTree::new(), seed }
    }

    /// Adds a watcher of `span`. Replaces the one with the same number and span.
    pub fn insert(&mut self, span: &KeySpan, number: u64, watcher: T) {
        match span {
            KeySpan::Key(key) => insert_into(&mut self.keys, key, number, watcher),
            KeySpan::Range { start, end } => match self.prefixes_of_length(start, end.as_deref()) {
                Some(prefixes) => insert_into(prefixes, start, number, watcher),
                None => self.spans.insert(start, end.as_deref(), number, watcher),
            },
        }
    }

    /// The map for a span that is a prefix; `None` if it is not, or if there are too many other lengths.
    fn prefixes_of_length(&mut self, start: &[u8], end: Option<&[u8]>) -> Option<&mut ByBytes<T>> {
        if end_of_prefix(start).as_deref() != end {
            return None;
        }
        let length = start.len();
        let at = match self.prefixes.iter().position(|(known, _)| *known == length) {
            Some(at) => at,
            None if self.prefixes.len() < PREFIX_LENGTHS_MAX => {
                self.prefixes.push((length, HashMap::with_hasher(FixedState::with_seed(self.seed))));
                self.prefixes.len() - 1
            }
            None => return None,
        };
        Some(&mut self.prefixes[at].1)
    }

    /// Removes the watcher with this number and span.
    pub fn remove(&mut self, span: &KeySpan, number: u64) -> Option<T> {
        match span {
            KeySpan::Key(key) => remove_from(&mut self.keys, key, number),
            KeySpan::Range { start, end } => {
                let is_prefix = end_of_prefix(start).as_deref() == end.as_deref();
                let removed = if is_prefix { self.remove_prefix(start, number) } else { None };
                removed.or_else(|| self.spans.remove(start, end.as_deref(), number))
            }
        }
    }

    fn remove_prefix(&mut self, prefix: &[u8], number: u64) -> Option<T> {
        let at = self.prefixes.iter().position(|(length, _)| *length == prefix.len())?;
        let removed = remove_from(&mut self.prefixes[at].1, prefix, number);
        if self.prefixes[at].1.is_empty() {
            self.prefixes.swap_remove(at);
        }
        removed
    }

    /// Visits all watchers of `key`.
    pub fn visit<'m>(&'m self, key: &[u8], visit: &mut impl FnMut(&'m T)) {
        if let Some(watching) = self.keys.get(key) {
            watching.iter().for_each(&mut *visit);
        }
        for (length, prefixes) in &self.prefixes {
            if let Some(watching) = key.get(..*length).and_then(|prefix| prefixes.get(prefix)) {
                watching.iter().for_each(&mut *visit);
            }
        }
        self.spans.visit(key, &mut |watching| watching.iter().for_each(&mut *visit));
    }

    /// Removes all watchers.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.prefixes.clear();
        self.spans.clear();
    }

    /// All watchers.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        let prefixes = self.prefixes.iter().flat_map(|(_, prefixes)| prefixes.values());
        self.keys.values().chain(prefixes).chain(self.spans.iter()).flat_map(Watching::iter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Short keys of few letters, so that spans overlap, nest, touch and are equal.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(b'a'), Just(b'b'), Just(0), Just(0xff)], 0..4)
    }

    /// Prefixes of more lengths than are looked up by hash.
    fn prefix() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![key(), (0..12_usize).prop_map(|length| vec![b'a'; length])]
    }

    fn span() -> impl Strategy<Value = KeySpan> {
        let range = (key(), key())
            .prop_filter_map("empty", |(start, end)| KeySpan::range(start, Some(end.into())).ok());
        prop_oneof![
            key().prop_map(|key| KeySpan::key(key).unwrap()),
            prefix().prop_map(|prefix| KeySpan::prefix(prefix).unwrap()),
            key().prop_map(|start| KeySpan::range(start, None).unwrap()),
            range,
        ]
    }

    proptest! {
        /// Adds and removes watchers, and looks up a key after each step.
        #[test]
        fn the_same_watchers_are_found_as_by_asking_each_of_them(
            seed in any::<u64>(),
            steps in proptest::collection::vec(
                (proptest::option::weighted(0.6, span()), any::<proptest::sample::Index>(), prefix()),
                1..120,
            ),
        ) {
            let mut matcher = Matcher::new(seed);
            let mut all: Vec<(u64, KeySpan)> = Vec::new();
            for (number, (added, removed, probe)) in steps.into_iter().enumerate() {
                match added {
                    Some(span) => {
                        matcher.insert(&span, number as u64, number as u64);
                        all.push((number as u64, span));
                    }
                    None if !all.is_empty() => {
                        let (number, span) = all.swap_remove(removed.index(all.len()));
                        prop_assert_eq!(matcher.remove(&span, number), Some(number));
                        prop_assert_eq!(matcher.remove(&span, number), None);
                    }
                    None => {}
                }
                let mut found = Vec::new();
                matcher.visit(&probe, &mut |number| found.push(*number));
                found.sort_unstable();
                let asked = all.iter().filter(|(_, span)| span.contains(&probe));
                let mut expected: Vec<u64> = asked.map(|(number, _)| *number).collect();
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
            let mut left: Vec<u64> = matcher.iter().copied().collect();
            left.sort_unstable();
            all.sort_unstable_by_key(|(number, _)| *number);
            prop_assert_eq!(left, all.iter().map(|(number, _)| *number).collect::<Vec<_>>());
        }
    }
}

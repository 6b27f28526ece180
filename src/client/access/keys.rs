//! Ranges of keys, as etcd's requests and permissions name them.

/// The end of a range that has none, in etcd's requests.
const LAST: &[u8] = &[0];
/// The smallest key.
const FIRST: &[u8] = &[0];

/// A key, or a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys<'a> {
    /// The first key.
    pub start: &'a [u8],
    /// Where they end.
    pub end: End<'a>,
}

/// The end of a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End<'a> {
    /// Only the first key.
    Single,
    /// Up to this key, without it.
    Before(&'a [u8]),
    /// To the last key.
    Last,
}

impl<'a> Keys<'a> {
    /// Every key.
    pub const ALL: Keys<'static> = Keys { start: FIRST, end: End::Last };

    /// The keys that a request names by `key` and `range_end`: only `key` if the end is empty, all keys from
    /// there on if it is a zero byte.
    pub fn named(key: &'a [u8], range_end: &'a [u8]) -> Keys<'a> {
        let end = match range_end {
            [] => End::Single,
            LAST => End::Last,
            end => End::Before(end),
        };
        Keys { start: if key.is_empty() { FIRST } else { key }, end }
    }

    /// The keys from `start` on, up to `end` if there is one.
    pub fn from(start: &'a [u8], end: Option<&'a [u8]>) -> Keys<'a> {
        let start = if start.is_empty() { FIRST } else { start };
        Keys { start, end: end.map_or(End::Last, End::Before) }
    }

    /// Whether there is no such key.
    pub fn is_empty(self) -> bool {
        matches!(self.end, End::Before(end) if end <= self.start)
    }

    fn contains(self, key: &[u8]) -> bool {
        match self.end {
            End::Single => key == self.start,
            End::Before(end) => self.start <= key && key < end,
            End::Last => self.start <= key,
        }
    }

    /// Whether `granted` together contain all of these keys. An empty range counts as its first key, so that
    /// it reveals nothing about a key that is not granted.
    pub fn are_within<'g>(self, granted: impl Iterator<Item = Keys<'g>> + Clone) -> bool {
        if !granted.clone().any(|keys| keys.contains(self.start)) {
            return false;
        }
        if self.end == End::Single || self.is_empty() {
            return true;
        }
        let mut granted: Vec<Keys<'_>> = granted.collect();
        granted.sort_by_key(|keys| keys.start);
        // The first key that is not known to be granted.
        let mut next = self.start.to_vec();
        for keys in granted {
            if keys.start > next.as_slice() {
                return false;
            }
            match keys.end {
                End::Last => return true,
                End::Before(end) if end > next.as_slice() => next = end.to_vec(),
                // The key directly after a key is that with a zero byte at its end.
                End::Single if keys.start == next => next.push(0),
                End::Before(_) | End::Single => {}
            }
            if matches!(self.end, End::Before(end) if end <= next.as_slice()) {
                return true;
            }
        }
        false
    }
}

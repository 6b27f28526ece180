//! Tracks the keys whose rows are known after a replay, so that a row that the file lacks is never taken for
//! an absent one.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The keys from a start up to an end, or to the last key.
pub type Span = (Vec<u8>, Option<Vec<u8>>);

/// The spans in which a key without a row is known to be absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// The spans of the file, in order and without overlaps.
    file: Arc<[Span]>,
    /// The spans that were deleted since, and that the file lacks.
    deleted: Vec<Span>,
}

/// The smallest key after `key`.
pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn contains((start, end): &Span, key: &[u8]) -> bool {
    **start <= *key && end.as_deref().is_none_or(|end| key < end)
}

impl Coverage {
    pub fn new(mut spans: Vec<Span>) -> Coverage {
        spans.sort();
        spans.dedup_by(|(start, end), earlier| {
            let overlaps = contains(earlier, start);
            if overlaps {
                earlier.1 = earlier.1.take().zip(end.take()).map(|(first, second)| first.max(second));
            }
            overlaps
        });
        Coverage { file: spans.into(), deleted: Vec::new() }
    }

    pub fn add_deleted(&mut self, start: &[u8], end: Option<&[u8]>) {
        if self.first_unknown(start, end, &BTreeMap::new()).is_some() {
            self.deleted.push((start.to_vec(), end.map(<[u8]>::to_vec)));
        }
    }

    /// Panics unless each key of the span has a row, or is known to be absent.
    pub fn check(&self, start: &[u8], end: Option<&[u8]>, rows: &BTreeMap<Vec<u8>, Vec<u8>>) {
        if let Some(key) = self.first_unknown(start, end, rows) {
            let what = if end == Some(&successor(start)) { "the key" } else { "the rows from" };
            panic!(
                "the machine reads {what} \"{}\", which the replay file lacks: write the file with \
                 `statehouse machine replay --all-rows`",
                key.escape_ascii()
            );
        }
    }

    fn first_unknown(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        rows: &BTreeMap<Vec<u8>, Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let mut key = start.to_vec();
        while end.is_none_or(|end| *key < *end) {
            let before = self.file[..self.file.partition_point(|(start, _)| *start <= key)].last();
            key = match before.into_iter().chain(&self.deleted).find(|span| contains(span, &key)) {
                Some((_, end)) => end.clone()?,
                None if rows.contains_key(&key) => successor(&key),
                None => return Some(key),
            };
        }
        None
    }
}

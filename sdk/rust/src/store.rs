//! The host's ordered map. A query receives a shared reference, so it cannot write.

use crate::host::Map;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The machine's own ordered map: keys of 1 byte to 64 KiB, values up to 4 MiB. Reads see the writes of the
/// current input. If the input is refused, its writes are undone.
pub struct Store<'a> {
    pub(crate) map: &'a dyn Map,
}

impl Store<'_> {
    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.map.get(key)
    }

    /// Reads a value that the machine has not asked for, so that a replay file may lack its row.
    #[cfg(feature = "typed")]
    pub(crate) fn peek(&self, key: &[u8]) -> Option<Vec<u8>> {
        #[cfg(target_family = "wasm")]
        return self.map.get(key);
        #[cfg(not(target_family = "wasm"))]
        self.map.peek(key)
    }

    /// Reads up to 1,024 keys, with up to 4 MiB of values, in one call to the host.
    pub fn get_many(&self, keys: &[Vec<u8>]) -> Vec<Option<Vec<u8>>> {
        self.map.get_many(keys)
    }

    /// Inserts or replaces a value.
    pub fn set(&mut self, key: &[u8], value: &[u8]) {
        self.map.set(key, value);
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: &[u8]) {
        self.map.delete(key);
    }

    /// Deletes the keys from `start` up to, not including, `end`; without an end, to the last.
    pub fn delete_span(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.map.delete_span(start, end);
    }

    /// The pairs of a span in key order: at most `limit` (0: no limit), and about 1 MiB. For more, scan again
    /// from after the last key.
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32) -> Vec<Pair> {
        self.map.scan(start, end, limit, false)
    }

    /// Like [`scan`](Store::scan), but in reverse order, from the end of the span.
    pub fn scan_back(&self, start: &[u8], end: Option<&[u8]>, limit: u32) -> Vec<Pair> {
        self.map.scan(start, end, limit, true)
    }
}

/// The first key after all keys that begin with `prefix`; `None` if there is no such key.
pub fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

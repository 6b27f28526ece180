//! Pages of tables and indexes. A cursor is `AFTER`, or `AFTER~THROUGH` for a page that keeps its end.

use statehouse_codec::base64;

use super::SharedView;
use super::layout::KEY_BYTES_MAX;
use super::runtime::bad_call;
use super::scan::{Scan, successor};

/// A cursor and a limit, for the store's keys with a prefix.
pub(super) struct PageRequest {
    prefix_len: usize,
    after: Option<Vec<u8>>,
    through: Option<Vec<u8>>,
    limit: u32,
}

impl PageRequest {
    /// Refuses the call if the cursor is malformed, or the limit is 0.
    pub fn new(view: &SharedView, prefix: &[u8], cursor: Option<&str>, limit: u32) -> Option<PageRequest> {
        let cursor = cursor.unwrap_or_default();
        let (after, through) = cursor.split_once('~').unwrap_or((cursor, ""));
        let key_at =
            |part: &str| if part.is_empty() { Some(None) } else { read_cursor(prefix, part).map(Some) };
        let message = match (key_at(after), key_at(through)) {
            _ if limit == 0 => "a page's limit is 0: ask for at least 1 row",
            (Some(after), Some(through)) => {
                return Some(PageRequest { prefix_len: prefix.len(), after, through, limit });
            }
            _ => "the cursor is malformed: pass that of the former page, or none",
        };
        view.refuse(bad_call(message.into()));
        None
    }

    /// The most rows of the page. Without room to grow, each new row would split one that keeps its end.
    fn room(&self) -> u32 {
        if self.through.is_some() { self.limit.saturating_mul(2) } else { self.limit }
    }

    /// Leaves out the keys that the cursor does not select.
    pub fn narrow(&self, scan: &mut Scan, is_reversed: bool) {
        if is_reversed {
            scan.narrow(self.through.clone(), self.after.clone());
        } else {
            scan.narrow(self.after.as_deref().map(successor), self.through.as_deref().map(successor));
        }
        scan.expect_rows(self.room().saturating_add(1));
    }

    /// The page and the next cursor. `next` returns a row, with its key or entry in the store.
    pub fn read<R>(&self, mut next: impl FnMut() -> Option<(R, Vec<u8>)>) -> (Vec<R>, Option<String>) {
        let (mut rows, mut last) = (Vec::new(), Vec::new());
        while let Some((row, key)) = next() {
            if rows.len() == self.room() as usize {
                rows.truncate(self.limit as usize);
                return (rows, Some(self.cursor_after(&last)));
            }
            rows.push(row);
            if rows.len() == self.limit as usize {
                last = key;
            }
        }
        (rows, None)
    }

    fn cursor_after(&self, key: &[u8]) -> String {
        let after = write_cursor(&key[self.prefix_len..]);
        match &self.through {
            Some(through) => after + "~" + &write_cursor(&through[self.prefix_len..]),
            None => after,
        }
    }
}

/// Exchanges the two characters in which base64 and base64url differ, so that each refuses the other's.
fn swap_alphabet(byte: u8) -> char {
    match byte {
        b'+' => '-',
        b'-' => '+',
        b'/' => '_',
        b'_' => '/',
        _ => byte.into(),
    }
}

fn write_cursor(position: &[u8]) -> String {
    let mut text = Vec::new();
    base64::encode(position, &mut text);
    text.into_iter().take_while(|byte| *byte != b'=').map(swap_alphabet).collect()
}

/// The store's key for one part of a cursor.
fn read_cursor(prefix: &[u8], cursor: &str) -> Option<Vec<u8>> {
    if cursor.ends_with('=') || prefix.len() + cursor.len() * 3 / 4 > KEY_BYTES_MAX {
        return None;
    }
    let padded = cursor.bytes().chain(*b"===").take(cursor.len().next_multiple_of(4));
    Some([prefix, &base64::decode(&padded.map(swap_alphabet).collect::<String>())?].concat())
}

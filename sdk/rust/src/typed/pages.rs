//! Pages of tables and indexes. A cursor is `AFTER`, or `AFTER~THROUGH` for a page that keeps its end.

#[cfg(target_family = "wasm")]
use self::bindings::{open_cursor, seal_cursor};
use super::SharedView;
use super::runtime::bad_call;
use super::scan::{Scan, successor};
#[cfg(not(target_family = "wasm"))]
use crate::testing::{open_cursor, seal_cursor};

/// Only the code that reads pages reaches these bindings, so no other component imports `cursors`.
#[cfg(target_family = "wasm")]
mod bindings {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world cursors-only { import statehouse:machine/cursors@0.1.0; }",
        world: "statehouse:rust/cursors-only",
        // The helper is a static, which would change the bytes of components that do not use this import.
        disable_custom_section_link_helpers: true,
    });

    // These two share their object file with the section that describes the import, so the linker keeps it.
    #[inline(never)]
    pub fn seal_cursor(scope: &[u8], position: &[u8]) -> String {
        statehouse::machine::cursors::seal_cursor(scope, position)
    }

    #[inline(never)]
    pub fn open_cursor(scope: &[u8], cursor: &str) -> Option<Vec<u8>> {
        statehouse::machine::cursors::open_cursor(scope, cursor)
    }
}

/// A cursor and a limit, for the store's keys with a prefix.
pub(super) struct PageRequest {
    /// The prefix, and a byte for the direction.
    scope: Vec<u8>,
    is_reversed: bool,
    after: Option<Vec<u8>>,
    through: Option<Vec<u8>>,
    limit: u32,
}

impl PageRequest {
    /// Refuses the call if the cursor is not from this list, or the limit is 0.
    pub fn new(
        view: &SharedView,
        prefix: &[u8],
        is_reversed: bool,
        cursor: Option<&str>,
        limit: u32,
    ) -> Option<PageRequest> {
        let (cursor, scope) = (cursor.unwrap_or_default(), [prefix, &[is_reversed.into()]].concat());
        let (after, through) = cursor.split_once('~').unwrap_or((cursor, ""));
        let key_at = |part: &str| match part {
            "" => Some(None),
            _ => open_cursor(&scope, part).map(|position| Some([prefix, &position].concat())),
        };
        let message = match (key_at(after), key_at(through)) {
            _ if limit == 0 => "a page's limit is 0: ask for at least 1 row".into(),
            (Some(after), Some(through)) => {
                return Some(PageRequest { scope, is_reversed, after, through, limit });
            }
            _ => format!("the cursor \"{cursor:.60}\" is not from this list: begin again without a cursor"),
        };
        view.refuse(bad_call(message));
        None
    }

    /// The most rows of the page. Without room to grow, each new row would split one that keeps its end.
    fn room(&self) -> u32 {
        if self.through.is_some() { self.limit.saturating_mul(2) } else { self.limit }
    }

    /// Leaves out the keys that the cursor does not select.
    pub fn narrow(&self, scan: &mut Scan) {
        if self.is_reversed {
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
        let seal = |key: &[u8]| seal_cursor(&self.scope, &key[self.scope.len() - 1..]);
        match &self.through {
            Some(through) => seal(key) + "~" + &seal(through),
            None => seal(key),
        }
    }
}

//! The database file, on top of the pages in the store.
//!
//! The stored header has zeros for its change counter, and readers see [`Version::commits`] there. SQLite
//! raises that counter once for each connection that holds an exclusive lock, so storing it would make the
//! rows depend on the batches. It would also cost one more page for each transaction.

use std::cell::RefCell;

use crate::catalog::{self, Catalog, Save, Version};

/// The offsets of the change counter, and of its copy that validates the header's page count.
const COUNTER_OFFSETS: [usize; 2] = [24, 92];

thread_local! {
    /// The file of the instance's only connection.
    pub static FILE: RefCell<File> = const { RefCell::new(File::CLOSED) };
}

pub struct File {
    number: u32,
    page_bytes: u32,
    /// The version in the store, with the length that the current transaction has given the file.
    version: Version,
    /// The saves that need the former content of changed pages.
    saves: Vec<Save>,
    /// Caches the first page as it is stored, because each query reads the header.
    first_page: Option<Vec<u8>>,
    /// Whether a page was written or removed since the last commit.
    is_changed: bool,
}

/// Writes a change counter into a header.
pub fn set_counter(first_page: &mut [u8], commits: u64) {
    for offset in COUNTER_OFFSETS {
        first_page[offset..offset + 4].copy_from_slice(&(commits as u32).to_be_bytes());
    }
}

impl File {
    const CLOSED: File = File {
        number: 0,
        page_bytes: 0,
        version: Version { commits: 0, epoch: 0, pages: 0 },
        saves: Vec::new(),
        first_page: None,
        is_changed: false,
    };

    pub fn open(catalog: &Catalog, version: Version) -> File {
        let saves = catalog.saves.iter().filter(|save| save.base.file == catalog.file).copied().collect();
        File { number: catalog.file, page_bytes: catalog.page_bytes, version, saves, ..File::CLOSED }
    }

    pub fn version(&self) -> Version {
        self.version
    }

    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub fn bytes(&self) -> u64 {
        u64::from(self.version.pages) * u64::from(self.page_bytes)
    }

    /// Moves a reader to another version of the same epoch. SQLite notices the new change counter.
    pub fn follow(&mut self, version: Version) {
        if version != self.version {
            (self.version, self.first_page) = (version, None);
        }
    }

    /// Whether the header asks for automatic or incremental vacuum.
    pub fn has_auto_vacuum(&self) -> bool {
        self.first_page.as_ref().is_some_and(|page| page[52..56] != [0; 4])
    }

    /// Reads within one page, or the first bytes of the file. Returns false if the file ends before them.
    pub fn read(&mut self, offset: u64, into: &mut [u8]) -> bool {
        let page_bytes = u64::from(self.page_bytes);
        let (page, start) = ((offset / page_bytes) as u32, (offset % page_bytes) as usize);
        let content = match page {
            _ if offset >= self.bytes() => None,
            0 => {
                let mut content = self.first_page().cloned();
                content.iter_mut().for_each(|content| set_counter(content, self.version.commits));
                content
            }
            _ => catalog::read_page(self.number, page),
        };
        let available = content.as_ref().map_or(&[][..], |content| &content[start..]);
        let (filled, rest) = into.split_at_mut(available.len().min(into.len()));
        filled.copy_from_slice(&available[..filled.len()]);
        rest.fill(0);
        offset + into.len() as u64 <= self.bytes()
    }

    /// Writes one page. Returns false if the bytes are not exactly one page.
    pub fn write(&mut self, offset: u64, content: &[u8]) -> bool {
        let page_bytes = u64::from(self.page_bytes);
        if content.len() as u64 != page_bytes || !offset.is_multiple_of(page_bytes) {
            return false;
        }
        let page = (offset / page_bytes) as u32;
        if page == 0 {
            let mut content = content.to_vec();
            set_counter(&mut content, 0);
            if self.first_page() != Some(&content) {
                self.replace(page, &content);
                self.first_page = Some(content);
            }
        } else {
            self.replace(page, content);
        }
        true
    }

    pub fn truncate(&mut self, bytes: u64) {
        let pages = bytes.div_ceil(u64::from(self.page_bytes)) as u32;
        if pages < self.version.pages {
            (pages..self.version.pages).for_each(|page| self.keep_original(page));
            catalog::delete_pages(self.number, pages..self.version.pages);
            (self.version.pages, self.is_changed) = (pages, true);
        }
    }

    /// Stores the next version, if the transaction has changed the file.
    pub fn commit(&mut self) {
        if std::mem::take(&mut self.is_changed) {
            self.version.commits += 1;
            self.version.write();
        }
    }

    fn first_page(&mut self) -> Option<&Vec<u8>> {
        if self.first_page.is_none() {
            self.first_page = catalog::read_page(self.number, 0);
        }
        self.first_page.as_ref()
    }

    fn replace(&mut self, page: u32, content: &[u8]) {
        self.keep_original(page);
        catalog::write_page(self.number, page, content);
        self.version.pages = self.version.pages.max(page + 1);
        self.is_changed = true;
    }

    /// Copies a page for each save that still reads it from the database. A hole becomes an empty row.
    fn keep_original(&self, page: u32) {
        for save in self.saves.iter().filter(|save| page < save.base.pages) {
            if catalog::read_page(save.originals, page).is_none() {
                let original = catalog::read_page(self.number, page).unwrap_or_default();
                catalog::write_page(save.originals, page, &original);
            }
        }
    }
}

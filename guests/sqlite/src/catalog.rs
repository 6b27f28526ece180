//! The machine's rows in the store.
//!
//! | key | value |
//! | --- | --- |
//! | `catalog` | the [`Catalog`], as JSON |
//! | `version` | the [`Version`]: three numbers, big-endian |
//! | `p`, a file's number, a page's number from 0 (4 bytes each, big-endian) | the page |
//!
//! Files other than the database are loads in progress, pages that are kept for saves, and garbage.

use std::collections::BTreeMap;
use std::ops::Range;

use statehouse_guest::typed::Type;
use statehouse_guest::typed::codec::{self, Mode};

use crate::imports::store;

const CATALOG_KEY: &[u8] = b"catalog";
const VERSION_KEY: &[u8] = b"version";
/// The layout of the rows. A module refuses an upgrade from a layout that it does not know.
const FORMAT: u32 = 1;
/// SQLite's default. A loaded file brings its own.
pub const DEFAULT_PAGE_BYTES: u32 = 4096;

/// The small row that every call reads, to find out whether its instance's caches are still valid.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Version {
    /// Counts the transactions that changed a page. It stands in for the file's change counter.
    pub commits: u64,
    /// Counts the changes of the catalog and the schema, after which connections are opened again.
    pub epoch: u32,
    /// The length of the database file.
    pub pages: u32,
}

impl Version {
    pub fn read() -> Version {
        let row = store::get(VERSION_KEY).and_then(|row| row.try_into().ok());
        let bits = u128::from_be_bytes(row.expect("the machine has a version since its creation"));
        Version { commits: (bits >> 64) as u64, epoch: (bits >> 32) as u32, pages: bits as u32 }
    }

    pub fn write(self) {
        let bits = u128::from(self.commits) << 64 | u128::from(self.epoch) << 32 | u128::from(self.pages);
        store::set(VERSION_KEY, &bits.to_be_bytes());
    }
}

/// The settings, and the files in the store.
#[derive(Clone, Type)]
pub struct Catalog {
    format: u32,
    pub foreign_keys: bool,
    /// The names of tables, or `*`, as the user gave them.
    pub events: Vec<String>,
    /// The existing tables that `events` selects. Stored, so that a new connection need not look them up.
    pub emitting: BTreeMap<String, Columns>,
    /// The number of the database file.
    pub file: u32,
    pub page_bytes: u32,
    next_file: u32,
    pub load: Option<Load>,
    pub saves: Vec<Save>,
    /// Files that are deleted in steps, from their end.
    pub garbage: Vec<Image>,
}

/// The columns of a table that events contain.
#[derive(Clone, Type)]
pub struct Columns {
    pub has_rowid: bool,
    /// Positions and names, without virtual generated columns.
    pub stored: Vec<(i32, String)>,
}

/// A file that is being loaded.
#[derive(Clone, Copy, Type)]
pub struct Load {
    pub lease: u64,
    /// The size that the client announced.
    pub bytes: u64,
    /// The pages that have arrived.
    pub received: Image,
}

/// A past state of the database that a client is reading.
#[derive(Clone, Copy, Type)]
pub struct Save {
    pub lease: u64,
    /// The database file, with its length at the beginning of the save.
    pub base: Image,
    /// The file with the former content of the pages that have changed since then.
    pub originals: u32,
}

/// A file with its dimensions.
#[derive(Clone, Copy, Type)]
pub struct Image {
    pub file: u32,
    pub page_bytes: u32,
    pub pages: u32,
}

impl Image {
    pub fn bytes(self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes)
    }
}

impl Catalog {
    pub fn new() -> Catalog {
        Catalog {
            format: FORMAT,
            foreign_keys: true,
            events: Vec::new(),
            emitting: BTreeMap::new(),
            file: 0,
            page_bytes: DEFAULT_PAGE_BYTES,
            next_file: 1,
            load: None,
            saves: Vec::new(),
            garbage: Vec::new(),
        }
    }

    /// The catalog, if the store has one of this module's format.
    pub fn find() -> Option<Catalog> {
        let catalog: Catalog = codec::decode(&store::get(CATALOG_KEY)?, Mode::Lenient).ok()?;
        (catalog.format == FORMAT).then_some(catalog)
    }

    pub fn read() -> Catalog {
        Catalog::find().expect("the hooks for creation and upgrade ensure a catalog")
    }

    /// Stores the catalog, and the version with the next epoch.
    pub fn write(&self, version: Version) {
        store::set(CATALOG_KEY, codec::encode(self).as_bytes());
        Version { epoch: version.epoch.wrapping_add(1), ..version }.write();
    }

    /// The database file.
    pub fn image(&self, version: Version) -> Image {
        Image { file: self.file, page_bytes: self.page_bytes, pages: version.pages }
    }

    /// Returns an unused number for a file.
    pub fn add_file(&mut self) -> u32 {
        self.next_file += 1;
        self.next_file - 1
    }

    /// The leases of all loads and saves.
    pub fn leases(&self) -> impl Iterator<Item = u64> {
        self.load.iter().map(|load| load.lease).chain(self.saves.iter().map(|save| save.lease))
    }
}

fn page_key(file: u32, page: u32) -> [u8; 9] {
    let mut key = [b'p'; 9];
    key[1..5].copy_from_slice(&file.to_be_bytes());
    key[5..].copy_from_slice(&page.to_be_bytes());
    key
}

/// Reads a page. SQLite never writes some free pages, so a file may have holes.
pub fn read_page(file: u32, page: u32) -> Option<Vec<u8>> {
    store::get(&page_key(file, page))
}

pub fn write_page(file: u32, page: u32, content: &[u8]) {
    store::set(&page_key(file, page), content);
}

pub fn delete_pages(file: u32, pages: Range<u32>) {
    store::delete_span(&page_key(file, pages.start), Some(&page_key(file, pages.end)));
}

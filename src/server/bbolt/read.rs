//! Reads the buckets of a file and their entries in order.
//!
//! A cursor holds one page for each level of the tree. Each page is checked when it is read, and must lie
//! within the file. A cursor that meets more pages than the file has, or keys that do not ascend, returns an
//! error.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::meta::Meta;
use super::page::{HEADER_BYTES, LeafEntry, Page, overflow};
use super::{Error, u64_at};

/// Maximum depth of a tree. With two children for each page it would have 2^48 leaves.
const DEPTH_MAX: usize = 48;
/// Maximum size of a page with its overflow pages. etcd accepts requests of 1.5 MiB by default, and of some
/// hundred MiB at most.
const EXTENT_BYTES_MAX: u64 = 1 << 30;
/// Size of a bucket's value without its inline page.
const BUCKET_BYTES: usize = 16;

/// Random access to the bytes of a file.
pub trait Source {
    /// The size of the file in bytes.
    fn size(&self) -> u64;

    /// Fills `bytes` from the file, starting at `offset`.
    ///
    /// # Errors
    /// The file cannot be read, or ends too early.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

impl Source for File {
    fn size(&self) -> u64 {
        self.metadata().map_or(0, |metadata| metadata.len())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }
}

impl Source for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let place = start.checked_add(bytes.len()).and_then(|end| self.get(start..end));
        bytes.copy_from_slice(place.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// An open file.
#[derive(Debug)]
pub struct Database<S> {
    source: S,
    meta: Meta,
    /// The size of the file when it was opened.
    size: u64,
}

/// The location of a bucket's entries.
#[derive(Clone, Debug)]
pub struct Bucket {
    root: Root,
}

#[derive(Clone, Debug)]
enum Root {
    Page(u64),
    /// A page within a value of the page with this number.
    Inline(u64, Vec<u8>),
}

impl<S: Source> Database<S> {
    /// Opens a file. Ignores everything after the last whole page: `etcdctl snapshot save` puts a checksum
    /// there.
    ///
    /// # Errors
    /// `Foreign` if the file does not have this format.
    pub fn open(source: S) -> Result<Database<S>, Error> {
        let meta = Meta::of(&source)?;
        let size = source.size();
        Ok(Database { source, meta, size })
    }

    /// The id of the last transaction.
    pub fn transaction(&self) -> u64 {
        self.meta.transaction
    }

    /// Total size of all pages, used and free.
    pub fn used_bytes(&self) -> u64 {
        self.meta.end.saturating_mul(self.meta.page_bytes)
    }

    /// Finds a bucket at the root of the file by its name.
    ///
    /// # Errors
    /// The file is damaged, or the value with this name is not a bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        let mut cursor = self.walk(&Bucket { root: Root::Page(self.meta.root) });
        cursor.seek(name)?;
        let page = cursor.frames.last().map_or(self.meta.root, |frame| frame.page.number());
        let Some(entry) = cursor.next_entry()?.filter(|entry| entry.key == name) else { return Ok(None) };
        if !entry.is_bucket || entry.value.len() < BUCKET_BYTES {
            let name = name.escape_ascii();
            return Err(Error::damaged(page, format!("its value {name} is not a bucket")));
        }
        let root = match u64_at(entry.value, 0) {
            0 => Root::Inline(page, entry.value[BUCKET_BYTES..].to_vec()),
            root => Root::Page(root),
        };
        Ok(Some(Bucket { root }))
    }

    /// Returns a cursor before the first entry of a bucket.
    pub fn walk(&self, bucket: &Bucket) -> Cursor<'_, S> {
        Cursor {
            database: self,
            root: bucket.root.clone(),
            frames: Vec::new(),
            at_start: true,
            pages_read: 0,
        }
    }

    /// Returns the value of a key in a bucket.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn get(&self, bucket: &Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut cursor = self.walk(bucket);
        cursor.seek(key)?;
        let entry = cursor.next_entry()?.filter(|entry| entry.key == key && !entry.is_bucket);
        Ok(entry.map(|entry| entry.value.to_vec()))
    }

    /// Reads a page with its overflow pages.
    fn page(&self, number: u64) -> Result<Page, Error> {
        let Meta { page_bytes, end, .. } = self.meta;
        if number < 2 || number >= end {
            let problem = format!(
                "another page refers to it, but the pages of trees are 2 to {}",
                end.saturating_sub(1)
            );
            return Err(Error::damaged(number, problem));
        }
        let io = |source| Error::Io { page: number, source };
        let fits = |offset: &u64| offset.checked_add(page_bytes).is_some_and(|end| end <= self.size);
        let Some(offset) = number.checked_mul(page_bytes).filter(fits) else {
            let problem = format!("the file ends before it, after {} bytes", self.size);
            return Err(Error::damaged(number, problem));
        };
        // Both sizes fit: a page has at most 64 KiB, with its overflow pages 1 GiB.
        let mut bytes = vec![0; page_bytes as usize];
        self.source.read_at(offset, &mut bytes).map_err(io)?;
        let more = u64::from(overflow(&bytes[..HEADER_BYTES]));
        let length = (more + 1) * page_bytes;
        if number + more >= end || offset + length > self.size || length > EXTENT_BYTES_MAX {
            let problem = format!("it claims {more} overflow pages, which is too many");
            return Err(Error::damaged(number, problem));
        }
        if more > 0 {
            bytes.resize(length as usize, 0);
            let rest = page_bytes as usize;
            self.source.read_at(offset + page_bytes, &mut bytes[rest..]).map_err(io)?;
        }
        Page::parse(number, bytes, false)
    }
}

/// Iterates over the entries of a bucket in order.
pub struct Cursor<'d, S> {
    database: &'d Database<S>,
    root: Root,
    /// The pages from the root down to a leaf. `at` is the next element of the leaf, and the current child in
    /// branches.
    frames: Vec<CursorLevel>,
    /// Whether the cursor has not read anything yet.
    at_start: bool,
    /// Number of pages read since the last seek.
    pages_read: u64,
}

struct CursorLevel {
    page: Page,
    at: usize,
}

impl<S: Source> Cursor<'_, S> {
    /// Moves before the first entry whose key is not below `key`. Pages that the cursor holds are not read
    /// again, so seeks in ascending order are cheap.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), Error> {
        self.at_start = false;
        self.pages_read = 0;
        self.descend(0, None, |page| page.place_of(key))
    }

    /// Returns the next entry; `None` after the last.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn next_entry(&mut self) -> Result<Option<LeafEntry<'_>>, Error> {
        if std::mem::take(&mut self.at_start) {
            self.descend(0, None, |_| 0)?;
        }
        while self.frames.last().is_some_and(|leaf| leaf.at >= leaf.page.count()) {
            self.next_leaf()?;
        }
        let Some(leaf) = self.frames.last_mut() else { return Ok(None) };
        leaf.at += 1;
        Ok(leaf.page.entry(leaf.at - 1))
    }

    /// Moves to the first element of the next leaf. After the last leaf no frame is left.
    fn next_leaf(&mut self) -> Result<(), Error> {
        let Some(left) = self.frames.pop() else { return Ok(()) };
        while let Some(branch) = self.frames.last_mut() {
            branch.at += 1;
            if let Some(child) = branch.page.child(branch.at) {
                let level = self.frames.len();
                self.descend(level, Some(child), |_| 0)?;
                return self.check_behind(&left.page);
            }
            self.frames.pop();
        }
        Ok(())
    }

    fn check_behind(&self, left: &Page) -> Result<(), Error> {
        let Some(leaf) = self.frames.last() else { return Ok(()) };
        if leaf.page.count() > 0 && left.count() > 0 && leaf.page.key(0) <= left.key(left.count() - 1) {
            let problem = format!("its keys are not greater than those of page {}", left.number());
            return Err(Error::damaged(leaf.page.number(), problem));
        }
        Ok(())
    }

    /// Fills the frames from `level` down to a leaf, beginning with the page `child` (`None`: the root).
    fn descend(
        &mut self,
        mut level: usize,
        mut child: Option<u64>,
        place: impl Fn(&Page) -> usize,
    ) -> Result<(), Error> {
        loop {
            self.enter(level, child)?;
            let frame = &mut self.frames[level];
            frame.at = place(&frame.page);
            if frame.page.is_leaf() {
                self.frames.truncate(level + 1);
                return Ok(());
            }
            child = frame.page.child(frame.at);
            level += 1;
        }
    }

    /// Puts the page `child` (`None`: the root) into the frame at `level`, reading it unless it is there
    /// already.
    fn enter(&mut self, level: usize, child: Option<u64>) -> Result<(), Error> {
        let number = match (&self.root, child) {
            (_, Some(child)) => child,
            (Root::Page(root), None) => *root,
            (Root::Inline(page, _), None) => *page,
        };
        if self.frames.get(level).is_some_and(|frame| frame.page.number() == number) {
            return Ok(());
        }
        self.frames.truncate(level);
        self.pages_read += 1;
        if level >= DEPTH_MAX || self.pages_read > self.database.meta.end {
            let problem = "the tree has a cycle: the path to this page is longer than the file allows";
            return Err(Error::damaged(number, problem));
        }
        let page = match (&self.root, child) {
            (Root::Inline(page, bytes), None) => Page::parse(*page, bytes.clone(), true)?,
            _ => self.database.page(number)?,
        };
        self.frames.push(CursorLevel { page, at: 0 });
        Ok(())
    }
}

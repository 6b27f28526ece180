//! Writes a file from entries in ascending order.
//!
//! Pages are written as they fill up, so a file of any size takes little memory: at most a page and two
//! entries for each level of the tree. The two meta pages at the front are written last, so the output must
//! support seeking.
//!
//! Promises: after [`Writer::finish`] succeeds, bbolt accepts the file as its own. It has no free pages. Must
//! never write entries out of order or over the format's limits: those are errors.

use std::collections::VecDeque;
use std::io::{BufWriter, Seek, SeekFrom, Write};

use super::Error;
use super::meta::Meta;
use super::page::{BUCKET, ELEMENT_BYTES, HEADER_BYTES, PageKind, header};

/// The size of a page, which bbolt uses on most computers.
const PAGE_BYTES: usize = 4_096;
/// Maximum length of a key in bbolt.
const KEY_BYTES_MAX: usize = 32 << 10;
/// Maximum length of a value in bbolt.
const VALUE_BYTES_MAX: usize = (1 << 31) - 2;
/// Size of the output buffer.
const BUFFER_BYTES: usize = 1 << 20;
/// Id of the last transaction. bbolt writes the meta page of a transaction to the page with its id modulo
/// two.
const TRANSACTION: u64 = 2;
/// Minimum number of children of a branch. With one child each, the levels would never end in a single root.
const CHILDREN_MIN: usize = 2;

/// Writes a file: buckets in the order of their names, and the entries of each in the order of their keys.
pub struct Writer<W: Write + Seek> {
    pages: PageWriter<W>,
    /// The tree of buckets.
    roots: Tree,
    /// The bucket that is being written.
    bucket: Option<(Vec<u8>, Tree)>,
}

impl<W: Write + Seek> Writer<W> {
    /// Starts a file at the beginning of `out`.
    ///
    /// # Errors
    /// `Io`.
    pub fn new(out: W) -> Result<Writer<W>, Error> {
        let mut pages = PageWriter { out: BufWriter::with_capacity(BUFFER_BYTES, out), next: 0 };
        // Space for the meta pages.
        pages.append(2 * PAGE_BYTES, &[])?;
        Ok(Writer { pages, roots: Tree::default(), bucket: None })
    }

    /// Starts a bucket, which may stay empty, and completes the one before.
    ///
    /// # Errors
    /// `Unfit` if the name is not greater than the one before; `Io`.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.end_bucket()?;
        if !self.roots.is_behind(name) {
            return Err(unfit("bucket", name, "is not greater than the one before it"));
        }
        self.bucket = Some((name.to_vec(), Tree::default()));
        Ok(())
    }

    /// Appends an entry to the current bucket.
    ///
    /// # Errors
    /// `Unfit` without a bucket, for a key that is not greater than the one before, and for a key or value
    /// over bbolt's limits; `Io`.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let Some((_, tree)) = &mut self.bucket else {
            return Err(unfit("key", key, "comes before any bucket"));
        };
        if !tree.is_behind(key) {
            return Err(unfit("key", key, "is not greater than the one before it"));
        }
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) || value.len() > VALUE_BYTES_MAX {
            let (key_bytes, bytes) = (key.len(), value.len());
            return Err(Error::Unfit(format!(
                "a key of {key_bytes} bytes with a value of {bytes} bytes: a key has 1 to {KEY_BYTES_MAX}, a \
                 value at most {VALUE_BYTES_MAX}"
            )));
        }
        let item = Item { key: key.to_vec(), content: Content::Value(value.to_vec()) };
        tree.push(&mut self.pages, item)
    }

    /// Adds a bucket whose value is written unchanged.
    #[cfg(test)]
    pub(super) fn inline_bucket(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        self.end_bucket()?;
        let item = Item { key: name.to_vec(), content: Content::Bucket(value.to_vec()) };
        self.roots.push(&mut self.pages, item)
    }

    fn end_bucket(&mut self) -> Result<(), Error> {
        let Some((name, tree)) = self.bucket.take() else { return Ok(()) };
        let root = tree.finish(&mut self.pages)?;
        // The root page, and the counter, which etcd does not use.
        let value = [root.to_le_bytes(), [0; 8]].concat();
        self.roots.push(&mut self.pages, Item { key: name, content: Content::Bucket(value) })
    }

    /// Writes the remaining pages and returns the output, flushed but not synced.
    ///
    /// # Errors
    /// `Io`.
    pub fn finish(mut self) -> Result<W, Error> {
        self.end_bucket()?;
        let root = self.roots.finish(&mut self.pages)?;
        let freelist = self.pages.next;
        self.pages.append(PAGE_BYTES, &header(freelist, PageKind::Freelist, 0, 0))?;
        let end = self.pages.next;
        let io = |source| Error::Io { page: 0, source };
        let mut out = self.pages.out.into_inner().map_err(|e| io(e.into_error()))?;
        for number in [0, 1] {
            let transaction = TRANSACTION - number;
            let meta = Meta { page_bytes: PAGE_BYTES as u64, root, freelist, end, transaction };
            out.seek(SeekFrom::Start(number * PAGE_BYTES as u64)).map_err(io)?;
            out.write_all(&meta.encode(number)).map_err(io)?;
        }
        out.seek(SeekFrom::End(0)).map_err(io)?;
        out.flush().map_err(io)?;
        Ok(out)
    }
}

fn unfit(subject: &str, name: &[u8], why: &str) -> Error {
    Error::Unfit(format!("the {subject} \"{}\" {why}", name.escape_ascii()))
}

/// Appends pages to the file and numbers them.
struct PageWriter<W: Write> {
    out: BufWriter<W>,
    /// The number of the next page.
    next: u64,
}

impl<W: Write> PageWriter<W> {
    /// Writes `content` and fills it up with zeros to `bytes`, rounded up to whole pages. Returns the number
    /// of the first page.
    fn append(&mut self, bytes: usize, content: &[u8]) -> Result<u64, Error> {
        let number = self.next;
        let io = |source| Error::Io { page: number, source };
        let count = bytes.div_ceil(PAGE_BYTES);
        self.out.write_all(content).map_err(io)?;
        self.out.write_all(&vec![0; count * PAGE_BYTES - content.len()]).map_err(io)?;
        self.next += count as u64;
        Ok(number)
    }
}

/// An element that is not yet in a page.
struct Item {
    key: Vec<u8>,
    content: Content,
}

enum Content {
    Child(u64),
    Value(Vec<u8>),
    Bucket(Vec<u8>),
}

impl Item {
    fn value(&self) -> &[u8] {
        match &self.content {
            Content::Child(_) => &[],
            Content::Value(value) | Content::Bucket(value) => value,
        }
    }

    fn bytes(&self) -> usize {
        ELEMENT_BYTES + self.key.len() + self.value().len()
    }

    /// Encodes the element. `before` is the offset of its key, from the start of the element.
    fn element(&self, before: usize) -> [[u8; 4]; 4] {
        // These fit into 32 bits: keys and values have less than 4 GiB, and only a few other entries lie
        // between an element and its key.
        let (before, key, value) = (before as u32, self.key.len() as u32, self.value().len() as u32);
        let fields = match self.content {
            Content::Child(page) => [before, key, page as u32, (page >> 32) as u32],
            Content::Value(_) => [0, before, key, value],
            Content::Bucket(_) => [BUCKET, before, key, value],
        };
        fields.map(u32::to_le_bytes)
    }
}

/// A tree that is built from its leaves up. Each level holds the items that are not yet in a page.
#[derive(Default)]
struct Tree {
    /// From the leaves up.
    levels: Vec<Level>,
    /// The last key.
    last: Option<Vec<u8>>,
}

#[derive(Default)]
struct Level {
    items: VecDeque<Item>,
    /// Number of items at the front that fit into one page.
    fitting: usize,
    bytes: usize,
}

impl Tree {
    fn is_behind(&self, key: &[u8]) -> bool {
        self.last.as_deref().is_none_or(|last| last < key)
    }

    fn push<W: Write>(&mut self, pages: &mut PageWriter<W>, item: Item) -> Result<(), Error> {
        self.last = Some(item.key.clone());
        self.push_at(pages, 0, item)
    }

    /// Appends an item to a level. A page is written only when two items are left for the next, so that the
    /// last page of a level never has a single child.
    fn push_at<W: Write>(&mut self, pages: &mut PageWriter<W>, at: usize, item: Item) -> Result<(), Error> {
        if at == self.levels.len() {
            self.levels.push(Level::default());
        }
        let level = &mut self.levels[at];
        level.items.push_back(item);
        level.fit(at);
        if level.items.len() < level.fitting + 2 {
            return Ok(());
        }
        let above = level.write(pages, at, level.fitting)?;
        self.push_at(pages, at + 1, above)
    }

    /// Writes the remaining items and returns the root page.
    fn finish<W: Write>(mut self, pages: &mut PageWriter<W>) -> Result<u64, Error> {
        if self.levels.is_empty() {
            return pages.append(PAGE_BYTES, &header(pages.next, PageKind::Leaf, 0, 0));
        }
        let mut at = 0;
        loop {
            let level = &mut self.levels[at];
            if let Some(count) = level.first_of_two_pages(at) {
                let above = level.write(pages, at, count)?;
                self.push_at(pages, at + 1, above)?;
            }
            let level = &mut self.levels[at];
            let above = level.write(pages, at, level.items.len())?;
            match (at + 1 == self.levels.len(), &above.content) {
                (true, Content::Child(root)) => return Ok(*root),
                _ => self.push_at(pages, at + 1, above)?,
            }
            at += 1;
        }
    }
}

impl Level {
    /// Counts the items at the front that fit into one page.
    fn fit(&mut self, at: usize) {
        let least = if at == 0 { 1 } else { CHILDREN_MIN };
        while let Some(item) = self.items.get(self.fitting) {
            let bytes = self.bytes + item.bytes();
            if HEADER_BYTES + bytes > PAGE_BYTES && self.fitting >= least {
                return;
            }
            self.fitting += 1;
            self.bytes = bytes;
        }
    }

    /// Returns the number of items for the second-to-last page, if the remaining items need two pages.
    fn first_of_two_pages(&self, at: usize) -> Option<usize> {
        let left = self.items.len();
        if left <= self.fitting {
            return None;
        }
        if at == 0 {
            return Some(self.fitting);
        }
        // Three children share a page with overflow; four and more make two pages of at least two.
        (left >= 2 * CHILDREN_MIN).then_some(left - CHILDREN_MIN)
    }

    /// Writes the first `count` items as a page. Returns the item that refers to it in the level above.
    fn write<W: Write>(&mut self, pages: &mut PageWriter<W>, at: usize, count: usize) -> Result<Item, Error> {
        let items: Vec<Item> = self.items.drain(..count).collect();
        let bytes = HEADER_BYTES + items.iter().map(Item::bytes).sum::<usize>();
        let overflow = bytes.div_ceil(PAGE_BYTES) - 1;
        let kind = if at == 0 { PageKind::Leaf } else { PageKind::Branch };
        let mut page = Vec::with_capacity(bytes);
        // A page has at most 255 elements, with or without overflow pages.
        page.extend_from_slice(&header(pages.next, kind, count as u16, overflow as u32));
        let mut behind = HEADER_BYTES + count * ELEMENT_BYTES;
        for item in &items {
            page.extend_from_slice(item.element(behind - page.len()).as_flattened());
            behind += item.bytes() - ELEMENT_BYTES;
        }
        for item in &items {
            page.extend_from_slice(&item.key);
            page.extend_from_slice(item.value());
        }
        let number = pages.append(bytes, &page)?;
        (self.fitting, self.bytes) = (0, 0);
        self.fit(at);
        let first = items.into_iter().next().map(|item| item.key).unwrap_or_default();
        Ok(Item { key: first, content: Content::Child(number) })
    }
}

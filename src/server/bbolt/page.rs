//! Parses and checks single pages.
//!
//! A [`Page`] is checked completely when it is parsed: all keys and values lie within it, and its keys
//! ascend. Keys in etcd's buckets are never empty, but the format allows it, and so does this module.

use std::ops::Range;

use super::{Error, u32_at, u64_at};

/// Size of a page header.
pub const HEADER_BYTES: usize = 16;
/// Size of an element, without its key and value.
pub const ELEMENT_BYTES: usize = 16;
/// The flag of an element whose value is a bucket.
pub const BUCKET: u32 = 1;

/// The kind of a page, with its number in the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum PageKind {
    /// Keys and child pages.
    Branch = 1,
    /// Keys and values.
    Leaf = 2,
    /// One of the two meta pages.
    Meta = 4,
    /// The numbers of free pages.
    Freelist = 16,
}

/// Encodes the header of a page.
pub fn header(number: u64, kind: PageKind, count: u16, overflow: u32) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    bytes[8..10].copy_from_slice(&(kind as u16).to_le_bytes());
    bytes[10..12].copy_from_slice(&count.to_le_bytes());
    bytes[12..].copy_from_slice(&overflow.to_le_bytes());
    bytes
}

/// Returns the number of overflow pages, from a page header.
pub fn overflow(header: &[u8]) -> u32 {
    u32_at(header, 12)
}

/// A branch or leaf page in memory.
#[derive(Debug)]
pub struct Page {
    number: u64,
    bytes: Vec<u8>,
    elements: Vec<Element>,
    leaf: bool,
}

#[derive(Debug)]
struct Element {
    key: Range<usize>,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Child(u64),
    Value { place: Range<usize>, is_bucket: bool },
}

/// An entry of a leaf page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafEntry<'p> {
    /// Its key.
    pub key: &'p [u8],
    /// Its value.
    pub value: &'p [u8],
    /// Whether the value is a bucket.
    pub is_bucket: bool,
}

impl Page {
    /// Parses a page with its overflow pages. `number` is its position in the file. Inline pages have no
    /// position and contain the number 0.
    pub fn parse(number: u64, bytes: Vec<u8>, inline: bool) -> Result<Page, Error> {
        let damaged = |problem: String| Error::damaged(number, problem);
        if bytes.len() < HEADER_BYTES {
            return Err(damaged(format!("it has {} bytes, fewer than a header", bytes.len())));
        }
        let named = u64_at(&bytes, 0);
        if !inline && named != number {
            return Err(damaged(format!("its header says that it is page {named}")));
        }
        let flags = u32_at(&bytes, 8) as u16;
        let leaf = match flags {
            flags if flags == PageKind::Leaf as u16 => true,
            flags if flags == PageKind::Branch as u16 && !inline => false,
            flags => return Err(damaged(format!("its kind is {flags:#x}, neither a branch nor a leaf"))),
        };
        let count = (u32_at(&bytes, 8) >> 16) as usize;
        if !leaf && count == 0 {
            return Err(damaged("it is a branch without children".into()));
        }
        let elements: Result<Vec<Element>, String> =
            (0..count).map(|index| Element::parse(&bytes, index, count, leaf)).collect();
        let page = Page { number, elements: elements.map_err(damaged)?, bytes, leaf };
        if let Some(index) = (1..count).find(|index| page.key(index - 1) >= page.key(*index)) {
            return Err(damaged(format!("the key of element {index} is not greater than the one before it")));
        }
        Ok(page)
    }

    /// The position of the page in the file.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Whether this is a leaf page.
    pub fn is_leaf(&self) -> bool {
        self.leaf
    }

    /// Number of elements.
    pub fn count(&self) -> usize {
        self.elements.len()
    }

    /// The key of an element, which must exist.
    pub fn key(&self, index: usize) -> &[u8] {
        &self.bytes[self.elements[index].key.clone()]
    }

    /// The child page of an element of a branch; `None` for a leaf, or if there is no such element.
    pub fn child(&self, index: usize) -> Option<u64> {
        match self.elements.get(index)?.content {
            Content::Child(page) => Some(page),
            Content::Value { .. } => None,
        }
    }

    /// An entry of a leaf; `None` for a branch, or if there is no such element.
    pub fn entry(&self, index: usize) -> Option<LeafEntry<'_>> {
        match &self.elements.get(index)?.content {
            Content::Child(_) => None,
            Content::Value { place, is_bucket } => {
                let value = &self.bytes[place.clone()];
                Some(LeafEntry { key: self.key(index), value, is_bucket: *is_bucket })
            }
        }
    }

    /// Finds the element for `key`: in a branch, the child that would contain it; in a leaf, the first entry
    /// that is not before it.
    pub fn place_of(&self, key: &[u8]) -> usize {
        let bytes = &self.bytes;
        if self.leaf {
            return self.elements.partition_point(|element| &bytes[element.key.clone()] < key);
        }
        let behind = self.elements.partition_point(|element| &bytes[element.key.clone()] <= key);
        behind.saturating_sub(1)
    }
}

impl Element {
    fn parse(bytes: &[u8], index: usize, count: usize, leaf: bool) -> Result<Element, String> {
        let start = HEADER_BYTES + index * ELEMENT_BYTES;
        let elements_end = HEADER_BYTES + count * ELEMENT_BYTES;
        if elements_end > bytes.len() {
            return Err(format!("its {count} elements do not fit into {} bytes", bytes.len()));
        }
        let number = |at: usize| u32_at(bytes, start + at);
        // Sums of 32-bit numbers do not overflow 64 bits.
        let within = |from: u64, length: u32| {
            let end = from + u64::from(length);
            let fits = from >= elements_end as u64 && end <= bytes.len() as u64;
            // Both are at most the length of a slice.
            fits.then_some(from as usize..end as usize)
        };
        let outside = || format!("element {index} lies outside of the page");
        if leaf {
            let (flags, from) = (number(0), start as u64 + u64::from(number(4)));
            let key = within(from, number(8)).ok_or_else(outside)?;
            let place = within(from + u64::from(number(8)), number(12)).ok_or_else(outside)?;
            if flags & !BUCKET != 0 {
                return Err(format!("element {index} has the unknown flags {flags:#x}"));
            }
            return Ok(Element { key, content: Content::Value { place, is_bucket: flags == BUCKET } });
        }
        let key = within(start as u64 + u64::from(number(0)), number(4)).ok_or_else(outside)?;
        Ok(Element { key, content: Content::Child(u64_at(bytes, start + 8)) })
    }
}

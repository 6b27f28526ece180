//! The two meta pages, from which everything else in a file is found.
//!
//! Each transaction of bbolt ends by writing one of them, in turn, so that the other is intact if the write
//! is interrupted. Only this module decides which of them is valid.

use super::page::{HEADER_BYTES, PageKind, header};
use super::{Error, Source, u32_at, u64_at};

/// The first bytes of a meta page's content.
const MAGIC: u32 = 0xED0C_DAED;
/// The version of the format, which all releases of bbolt use.
const VERSION: u32 = 2;
/// Size of a meta page's content, including the checksum.
const META_BYTES: usize = 64;
/// Offset of the checksum, which covers everything before it.
const CHECKED_BYTES: usize = 56;
/// The smallest page size that is accepted.
const PAGE_BYTES_MIN: u64 = 1 << 10;
/// The largest page size that is accepted.
pub const PAGE_BYTES_MAX: u64 = 1 << 16;

/// The content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The size of a page.
    pub page_bytes: u64,
    /// The root page of the tree of buckets.
    pub root: u64,
    /// The page with the list of free pages; all ones if there is none.
    pub freelist: u64,
    /// The first unused page number.
    pub end: u64,
    /// The id of the transaction that wrote this page.
    pub transaction: u64,
}

impl Meta {
    /// Encodes the page without its padding.
    pub fn encode(&self, number: u64) -> Vec<u8> {
        let mut page = header(number, PageKind::Meta, 0, 0).to_vec();
        page.extend_from_slice(&MAGIC.to_le_bytes());
        page.extend_from_slice(&VERSION.to_le_bytes());
        // Files written by this module have pages of 4 KiB.
        page.extend_from_slice(&(self.page_bytes as u32).to_le_bytes());
        page.extend_from_slice(&0u32.to_le_bytes());
        // The 0 is the counter of the root bucket, which is not used.
        for number in [self.root, 0, self.freelist, self.end, self.transaction] {
            page.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = fnv1a(&page[HEADER_BYTES..]);
        page.extend_from_slice(&checksum.to_le_bytes());
        page
    }

    /// Decodes the content of a meta page, which has [`META_BYTES`].
    fn decode(content: &[u8]) -> Result<Meta, &'static str> {
        if u32_at(content, 0) != MAGIC {
            return Err("does not begin like one of a database");
        }
        if u32_at(content, 4) != VERSION {
            return Err("is of another version of the format");
        }
        if fnv1a(&content[..CHECKED_BYTES]) != u64_at(content, CHECKED_BYTES) {
            return Err("has a wrong checksum");
        }
        let page_bytes = u64::from(u32_at(content, 8));
        if !page_bytes.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes) {
            return Err("has an invalid page size");
        }
        let at = |place: usize| u64_at(content, place);
        Ok(Meta { page_bytes, root: at(16), freelist: at(32), end: at(40), transaction: at(48) })
    }

    /// Returns the later of the intact meta pages of a file.
    pub fn of<S: Source>(source: &S) -> Result<Meta, Error> {
        let first = Meta::read(source, 0);
        let size = first.as_ref().ok().map(|meta| meta.page_bytes);
        // The position of the second depends on the page size. If the first is damaged, all sizes are tried.
        let sizes = (PAGE_BYTES_MIN.ilog2()..=PAGE_BYTES_MAX.ilog2()).map(|bits| 1 << bits);
        let second = sizes
            .filter(|bytes| size.is_none_or(|size| size == *bytes))
            .find_map(|bytes| Meta::read(source, bytes).ok().filter(|meta| meta.page_bytes == bytes));
        match (first, second) {
            (Ok(first), Some(second)) if second.transaction > first.transaction => Ok(second),
            (Ok(first), _) => Ok(first),
            (Err(_), Some(second)) => Ok(second),
            (Err(why), None) => {
                let text = format!("its first page {why}, and there is no intact second one");
                Err(Error::Foreign(text))
            }
        }
    }

    fn read<S: Source>(source: &S, offset: u64) -> Result<Meta, String> {
        let mut page = [0; HEADER_BYTES + META_BYTES];
        if source.size() < offset + page.len() as u64 {
            return Err("is cut off".into());
        }
        source.read_at(offset, &mut page).map_err(|e| format!("cannot be read: {e}"))?;
        Meta::decode(&page[HEADER_BYTES..]).map_err(str::to_owned)
    }
}

/// The 64-bit FNV-1a hash.
fn fnv1a(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_the_published_one() {
        // Examples from the authors' web page.
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn a_meta_page_comes_back_as_it_was_and_any_flipped_bit_shows() {
        let meta = Meta { page_bytes: 4_096, root: 7, freelist: u64::MAX, end: 9, transaction: 3 };
        let page = meta.encode(1);
        let content = &page[HEADER_BYTES..];
        assert_eq!(content.len(), META_BYTES);
        assert_eq!(Meta::decode(content), Ok(meta));
        for bit in 0..META_BYTES * 8 {
            let mut damaged = content.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Meta::decode(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn the_later_intact_page_counts() {
        let meta = |transaction| Meta { page_bytes: 1_024, root: 3, freelist: 2, end: 4, transaction };
        let file = |first: u64, second: u64| {
            let mut file = vec![0; 4 * 1_024];
            file[..HEADER_BYTES + META_BYTES].copy_from_slice(&meta(first).encode(0));
            file[1_024..1_024 + HEADER_BYTES + META_BYTES].copy_from_slice(&meta(second).encode(1));
            file
        };
        let counts = |file: Vec<u8>| Meta::of(&file).map(|meta| meta.transaction);
        assert_eq!(counts(file(4, 5)).unwrap(), 5);
        assert_eq!(counts(file(6, 5)).unwrap(), 6);
        let mut damaged = file(6, 5);
        damaged[HEADER_BYTES + 20] ^= 1;
        assert_eq!(counts(damaged.clone()).unwrap(), 5, "the second is found without the first");
        damaged[1_024 + HEADER_BYTES + 20] ^= 1;
        assert!(matches!(counts(damaged), Err(Error::Foreign(_))));
    }
}

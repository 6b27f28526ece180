//! gzip (RFC 1952) from pieces that were compressed separately, so that many streams can share a piece.
//!
//! The gzip encoder of `flate2` writes one whole stream, so it would compress a shared piece again for each.

use bytes::BufMut;
use crc32fast::Hasher;
use flate2::{Compress, Compression, FlushCompress};

/// Deflate, without a name or a time, from an unknown system.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// Compresses a whole body.
pub fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut stream = GzipStream::new();
    stream.push_deflated(&DeflatedPiece::new(bytes));
    stream.finish()
}

/// Whether the header `Accept-Encoding` allows gzip.
pub fn is_accepted(codings: &str) -> bool {
    codings.split(',').any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "1"));
        name.trim().eq_ignore_ascii_case("gzip") && weight.contains(|c| matches!(c, '1'..='9'))
    })
}

/// Deflate blocks that refer to nothing before them, and end at a byte boundary.
pub struct DeflatedPiece {
    blocks: Vec<u8>,
    checksum: Hasher,
    plain_bytes: usize,
}

impl DeflatedPiece {
    pub fn new(bytes: &[u8]) -> DeflatedPiece {
        // More than any input needs, so that one call completes the flush.
        let mut blocks = Vec::with_capacity(2 * bytes.len() + 1024);
        let mut compressor = Compress::new(Compression::fast(), false);
        compressor.compress_vec(bytes, &mut blocks, FlushCompress::Sync).expect("the compressor is new");
        blocks.shrink_to_fit();
        let mut checksum = Hasher::new();
        checksum.update(bytes);
        DeflatedPiece { blocks, checksum, plain_bytes: bytes.len() }
    }

    pub fn size_bytes(&self) -> usize {
        self.blocks.len()
    }
}

/// Writes one stream. It has no compressor, which would take 300 kB for each subscriber.
pub struct GzipStream {
    output: Vec<u8>,
    checksum: Hasher,
    plain_bytes: u64,
}

impl GzipStream {
    pub fn new() -> GzipStream {
        GzipStream { output: HEADER.into(), checksum: Hasher::new(), plain_bytes: 0 }
    }

    /// Adds bytes without compressing them.
    pub fn push_stored(&mut self, bytes: &[u8]) {
        bytes.chunks(u16::MAX.into()).for_each(|block| self.put_block(block, false));
        self.checksum.update(bytes);
        self.plain_bytes += bytes.len() as u64;
    }

    pub fn push_deflated(&mut self, piece: &DeflatedPiece) {
        self.output.extend_from_slice(&piece.blocks);
        self.checksum.combine(&piece.checksum);
        self.plain_bytes += piece.plain_bytes as u64;
    }

    /// Takes the output so far. Some decoders, such as Go's, release their text only after an empty block.
    pub fn flush(&mut self) -> Vec<u8> {
        self.put_block(&[], false);
        std::mem::take(&mut self.output)
    }

    /// Returns the rest of the output.
    pub fn finish(mut self) -> Vec<u8> {
        self.put_block(&[], true);
        self.output.put_u32_le(self.checksum.finalize());
        self.output.put_u32_le(self.plain_bytes as u32);
        self.output.shrink_to_fit();
        self.output
    }

    fn put_block(&mut self, bytes: &[u8], is_last: bool) {
        self.output.put_u8(is_last.into());
        self.output.put_u16_le(bytes.len() as u16);
        self.output.put_u16_le(!(bytes.len() as u16));
        self.output.extend_from_slice(bytes);
    }
}

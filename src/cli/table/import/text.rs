//! Decodes a file piece by piece, and counts its lines. A line ends with LF, CRLF or CR.

use std::io::Read;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The size of a read. The header of CSV must be in the first one.
const BLOCK_BYTES: usize = 256 << 10;

pub struct DecodedText {
    input: Box<dyn Read>,
    decoder: Decoder,
    block: String,
    /// The bytes of the block that were consumed.
    position: usize,
    is_last_block: bool,
    /// Whether the block is followed by bytes that are not of the encoding.
    is_malformed: bool,
    /// The line of the next byte.
    pub line: u64,
    previous: u8,
}

/// Parses the value of `--encoding`.
pub fn encoding(label: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or_else(|| "expected a name such as windows-1252, macintosh or shift_jis".into())
}

impl DecodedText {
    /// A byte-order mark overrides `encoding`.
    pub fn open(
        mut input: Box<dyn Read>,
        encoding: Option<&'static Encoding>,
    ) -> Result<DecodedText, String> {
        let bytes = read_block(&mut input)?;
        match bytes[..] {
            [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
                return Err("the file is a workbook or an archive: save the sheet as CSV".into());
            }
            [0x1f, 0x8b, ..] => return Err("the file is compressed: pipe it through `gunzip`".into()),
            [0, _, ..] | [_, 0, ..] if encoding.is_none() => {
                return Err("the file has zero bytes: for UTF-16 without a byte-order mark, add \
                            --encoding utf-16le or utf-16be"
                    .into());
            }
            _ => {}
        }

        let decoder = encoding.unwrap_or(UTF_8).new_decoder();
        let mut text = DecodedText {
            input,
            decoder,
            block: String::new(),
            position: 0,
            is_last_block: false,
            is_malformed: false,
            line: 1,
            previous: 0,
        };
        text.decode(&bytes);
        // Otherwise a header that is cut short would be blamed.
        if text.is_malformed {
            while text.next_byte()?.is_some() {}
        }
        Ok(text)
    }

    /// The first block, before anything is consumed.
    pub fn beginning(&self) -> &str {
        &self.block
    }

    /// The next byte of the text in UTF-8.
    pub fn next_byte(&mut self) -> Result<Option<u8>, String> {
        while self.position == self.block.len() {
            if self.is_malformed {
                return Err(format!(
                    "line {}: the text is not {}. Excel's plain CSV is usually Windows-1252: add --encoding \
                     windows-1252, or save the file as \"CSV UTF-8\". sqlite3 writes blobs raw: select them \
                     with hex(), and add --bytes hex",
                    self.line,
                    self.decoder.encoding().name()
                ));
            }
            if self.is_last_block {
                return Ok(None);
            }
            let bytes = read_block(&mut self.input)?;
            self.decode(&bytes);
        }
        let byte = self.block.as_bytes()[self.position];
        self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
        (self.position, self.previous) = (self.position + 1, byte);
        Ok(Some(byte))
    }

    fn decode(&mut self, bytes: &[u8]) {
        let room = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        self.block = String::with_capacity(room.expect("a block is small"));
        (self.position, self.is_last_block) = (0, bytes.len() < BLOCK_BYTES);
        let (result, _) =
            self.decoder.decode_to_string_without_replacement(bytes, &mut self.block, self.is_last_block);
        self.is_malformed = result != DecoderResult::InputEmpty;
    }
}

fn read_block(input: &mut impl Read) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    input
        .take(BLOCK_BYTES as u64)
        .read_to_end(&mut bytes)
        .map_err(|why| format!("cannot read the file: {why}"))?;
    Ok(bytes)
}

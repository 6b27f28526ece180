//! Reads and writes the sections of components and core modules, for code that rewrites them.
//!
//! Expects binaries that were validated, or that a language's tools have just built.

use wasm_encoder::Encode;
use wasmparser::types::Types;
use wasmparser::{BinaryReader, BinaryReaderError, Parser, ValidPayload, Validator};

use super::engine;

/// The length of the magic number and the version, with which a binary begins.
pub const HEADER_BYTES: usize = 8;

/// Returns the identifier and the content of each section, without those of nested binaries.
pub fn sections(binary: &[u8]) -> Result<Vec<(u8, &[u8])>, BinaryReaderError> {
    let mut reader = BinaryReader::new(binary, 0);
    reader.read_bytes(HEADER_BYTES)?;
    let mut sections = Vec::new();
    while !reader.eof() {
        let id = reader.read_u8()?;
        let length = reader.read_var_u32()?;
        sections.push((id, reader.read_bytes(length as usize)?));
    }
    Ok(sections)
}

/// Returns the content of the first section with this identifier.
pub fn section(binary: &[u8], id: impl Into<u8>) -> Result<Option<&[u8]>, BinaryReaderError> {
    let wanted = id.into();
    Ok(sections(binary)?.into_iter().find(|(id, _)| *id == wanted).map(|(_, content)| content))
}

/// Appends a section to a binary.
pub fn append(binary: &mut Vec<u8>, id: u8, content: &[u8]) {
    binary.push(id);
    content.encode(binary);
}

/// Returns the types and index spaces of a binary. Skips the bodies of functions, so it takes little time.
pub fn types(binary: &[u8]) -> Result<Types, BinaryReaderError> {
    let mut validator = Validator::new_with_features(engine::features());
    let mut outermost = None;
    for payload in Parser::new(0).parse_all(binary) {
        if let ValidPayload::End(types) = validator.payload(&payload?)? {
            outermost = Some(types);
        }
    }
    Ok(outermost.expect("the parser reports an error or the end of the binary"))
}

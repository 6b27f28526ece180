//! Reads and writes the sections of components and core modules, for code that rewrites them.
//!
//! Expects binaries that were validated, or that a language's tools have just built.

use std::borrow::Cow;

use wasm_encoder::{
    ComponentExportKind, ComponentExportSection, ComponentInstanceSection, ComponentSection, Encode,
    SectionId,
};
use wasmparser::types::Types;
use wasmparser::{
    BinaryReader, BinaryReaderError, FromReader, Parser, SectionLimited, ValidPayload, Validator,
};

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

/// Reads the entries of a section, from its content.
pub fn entries<'a, T: FromReader<'a>>(content: &'a [u8]) -> Result<Vec<T>, BinaryReaderError> {
    SectionLimited::new(BinaryReader::new(content, 0))?.into_iter().collect()
}

/// Reads the entries of a core module's section. A missing section has none.
pub fn entries_in<'a, T: FromReader<'a>>(
    module: &'a [u8],
    id: SectionId,
) -> Result<Vec<T>, BinaryReaderError> {
    section(module, id)?.map_or(Ok(Vec::new()), entries)
}

/// Appends a section to a binary.
pub fn append(binary: &mut Vec<u8>, id: u8, content: &[u8]) {
    binary.push(id);
    content.encode(binary);
}

/// Adds an empty export with this name to a component. Compiled code keeps its exports, but no custom
/// section.
pub fn with_mark<'a>(component: &'a [u8], mark: &str) -> Cow<'a, [u8]> {
    let instance = match types(component) {
        Ok(types) if types.as_ref().component_item_for_export(mark).is_none() => {
            types.as_ref().component_instance_count()
        }
        // The compiler reports an invalid component.
        _ => return Cow::Borrowed(component),
    };
    let mut marked = component.to_vec();
    let none: [(&str, ComponentExportKind, u32); 0] = [];
    ComponentInstanceSection::new().export_items(none).append_to_component(&mut marked);
    let mut exports = ComponentExportSection::new();
    exports.export(mark, ComponentExportKind::Instance, instance, None).append_to_component(&mut marked);
    Cow::Owned(marked)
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

//! The custom section `statehouse:interface`, which holds a component's interface as WIT in UTF-8.
//!
//! Only a section of the outermost component counts, so the parts of a composed component may have their own.

use std::borrow::Cow;
use std::ops::Range;

use wasm_encoder::{ComponentSection, CustomSection};

use super::Interface;

/// The name of the section.
pub(crate) const NAME: &str = "statehouse:interface";

/// The length of the magic number and the version, which precede the sections.
const HEADER_BYTES: usize = 8;

/// The end of a core module's header.
const CORE_VERSION: &[u8] = &[1, 0, 0, 0];

/// The id of custom sections.
const CUSTOM: u8 = 0;

/// Reads the interface of a component. `None` if it has none.
pub fn read(component: &[u8]) -> Result<Option<Interface>, String> {
    read_text(component, NAME, "WIT")?.map(Interface::parse).transpose()
}

/// Reads the custom section `name`, which holds text in `format`.
pub(crate) fn read_text<'a>(
    component: &'a [u8],
    name: &str,
    format: &str,
) -> Result<Option<&'a str>, String> {
    let names = [name];
    let mut sections = sections_called(component, &names);
    let Some((_, content)) = sections.next() else { return Ok(None) };
    if component.get(4..HEADER_BYTES) == Some(CORE_VERSION) {
        return Err("it is in a core module, but only a component can have it".into());
    }
    if sections.next().is_some() {
        return Err("there is more than one".into());
    }
    let text = std::str::from_utf8(content).ok().filter(|text| !text.starts_with('\0'));
    text.map(Some).ok_or_else(|| format!("it must hold {format} as text in UTF-8"))
}

/// Returns the component with `interface` instead of any that it has.
pub fn write(component: &[u8], interface: &Interface) -> Vec<u8> {
    write_text(component, NAME, &interface.to_stored_wit())
}

/// Returns the component with `text` as its only custom section `name`.
pub(crate) fn write_text(component: &[u8], name: &str, text: &str) -> Vec<u8> {
    let mut written = remove(component, &[name]).into_owned();
    append(&mut written, name, text.as_bytes());
    written
}

/// Returns the component without the custom sections of these names.
pub(crate) fn remove<'a>(component: &'a [u8], names: &[&str]) -> Cow<'a, [u8]> {
    let (mut kept, mut copied) = (Vec::new(), 0);
    for (range, _) in sections_called(component, names) {
        kept.extend_from_slice(&component[copied..range.start]);
        copied = range.end;
    }
    if copied == 0 {
        return Cow::Borrowed(component);
    }
    kept.extend_from_slice(&component[copied..]);
    Cow::Owned(kept)
}

/// Appends a section, without checking its content.
pub(super) fn append(component: &mut Vec<u8>, name: &str, content: &[u8]) {
    CustomSection { name: name.into(), data: content.into() }.append_to_component(component);
}

/// Returns the position and content of each section with one of these names. Stops at a malformed section,
/// which validation reports.
fn sections_called<'a>(
    component: &'a [u8],
    names: &[&str],
) -> impl Iterator<Item = (Range<usize>, &'a [u8])> {
    let mut start = HEADER_BYTES;
    std::iter::from_fn(move || {
        loop {
            let (id, rest) = component.get(start..)?.split_first()?;
            let (body, rest) = split_sized(rest)?;
            let range = start..component.len() - rest.len();
            start = range.end;
            if *id == CUSTOM
                && let Some((name, content)) = split_sized(body)
                && names.iter().any(|wanted| name == wanted.as_bytes())
            {
                return Some((range, content));
            }
        }
    })
}

/// Splits off bytes that are preceded by their number in LEB128.
fn split_sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let digits = 1 + bytes.iter().take(5).position(|byte| byte & 0x80 == 0)?;
    let size = bytes[..digits].iter().rev().fold(0u64, |size, byte| size << 7 | u64::from(byte & 0x7f));
    bytes[digits..].split_at_checked(usize::try_from(size).ok()?)
}

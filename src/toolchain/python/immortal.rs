//! Makes objects in a component's saved memory immortal, which no function of Python can do.
//!
//! CPython leaves an immortal object's count of references alone. So a call that only uses the object does
//! not write to its page, and a fresh instance has fewer pages to copy and to reset.

use std::path::Path;

use anyhow::Context;
use wasmparser::{DataKind, Operator, Parser, Payload};

use crate::project_build;

/// The count with which CPython 3.14 makes an object immortal, on a processor of 32 bits. To another version
/// it is at worst a count that never falls to zero.
const IMMORTAL: u32 = 5 << 28;
/// Greater counts are those of objects that are immortal already.
const MORTAL_MAX: u32 = 1 << 24;

/// Marks the objects whose addresses `statehouse_runtime/heap.py` has written to the file `lasting`.
pub(super) fn mark_file(component: &Path, lasting: &Path) -> anyhow::Result<()> {
    let listed = project_build::read(lasting)?;
    let mut addresses = Vec::from_iter(listed.as_chunks().0.iter().copied().map(u32::from_le_bytes));
    addresses.sort_unstable();
    let mut bytes = project_build::read(component)?;
    mark(&mut bytes, &addresses).context("the output of componentize-py cannot be read")?;
    project_build::write(component, &bytes)
}

/// Sets the counts of the objects at `addresses`, which ascend. A count is an object's first word.
fn mark(component: &mut [u8], addresses: &[u32]) -> wasmparser::Result<()> {
    for position in positions(component, addresses)? {
        let Some(count) = component[position..].first_chunk_mut() else { continue };
        if (1..MORTAL_MAX).contains(&u32::from_le_bytes(*count)) {
            *count = IMMORTAL.to_le_bytes();
        }
    }
    Ok(())
}

/// Returns the places of the words at `addresses` in the file. A word that no segment covers is left out.
fn positions(component: &[u8], addresses: &[u32]) -> wasmparser::Result<Vec<usize>> {
    let mut found = Vec::new();
    for payload in Parser::new(0).parse_all(component) {
        let Payload::DataSection(segments) = payload? else { continue };
        for segment in segments {
            let segment = segment?;
            let DataKind::Active { offset_expr, .. } = segment.kind else { continue };
            let Operator::I32Const { value } = offset_expr.get_operators_reader().read()? else { continue };
            let start = value.cast_unsigned();
            let first = segment.data.as_ptr().addr() - component.as_ptr().addr();
            let later = &addresses[addresses.partition_point(|&address| address < start)..];
            let offsets = later.iter().map(|address| (address - start) as usize);
            found.extend(offsets.take_while(|at| at + 4 <= segment.data.len()).map(|at| first + at));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component(first: &str, second: &str) -> Vec<u8> {
        let data = format!(r#"(data (i32.const 16) "{first}") (data (i32.const 64) "{second}")"#);
        wat::parse_str(format!("(component (core module (memory 1) {data}))")).unwrap()
    }

    #[test]
    fn only_whole_counts_of_listed_mortal_objects_change() {
        let mut bytes = component(r"\02\00\00\00\03\00\00\00\00\00\00\70", r"\01\00\00\00\01\00");
        mark(&mut bytes, &[8, 16, 24, 40, 64, 68]).unwrap();
        assert_eq!(bytes, component(r"\00\00\00\50\03\00\00\00\00\00\00\70", r"\00\00\00\50\01\00"));
    }
}

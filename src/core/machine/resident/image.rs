//! The image in a resident machine's snapshot: the memory of its instance, which has all of its state.
//!
//! The parts of an image are rows of `Table::Head`, so they travel with the snapshot to other nodes and into
//! backups. They never enter the state database. The first row has the module's digest, because only that
//! module can use the memory. Any other one restores the bytes that the guest has saved.

use bytes::Bytes;

use crate::error::Fault;
use crate::id::Digest;
use crate::machine::guest::{GuestMemory, ImagePart};
use crate::machine::prefixes;
use crate::machine::view::Table;

/// Takes the rows of a snapshot, in their order.
pub type RowSink<'a> = dyn FnMut(Table, &[u8], &[u8]) -> Result<(), Fault> + 'a;

/// Whether a row of a snapshot belongs to its image.
pub fn has_row(table: Table, key: &[u8]) -> bool {
    table == Table::Head && key.starts_with(prefixes::IMAGE)
}

pub(in crate::machine) fn write(
    memory: &mut dyn GuestMemory,
    module: Digest,
    sink: &mut RowSink,
) -> Result<(), Fault> {
    sink(Table::Head, prefixes::IMAGE, &module.0)?;
    memory.write_image(&mut |key, part| sink(Table::Head, &[prefixes::IMAGE, key].concat(), part))
}

/// The rows of an image, without their prefix.
#[derive(Clone, Default)]
pub struct Image(Vec<ImagePart>);

impl Image {
    /// Adds the next row for which [`has_row`] holds.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        self.0.push((key[prefixes::IMAGE.len()..].to_vec(), Bytes::copy_from_slice(value)));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_of(&self, module: Digest) -> bool {
        self.0.first().is_some_and(|(_, digest)| *digest == module.0[..])
    }

    /// Moves the image into the memory of a fresh instance.
    pub(super) fn load(self, memory: &mut dyn GuestMemory) -> Result<(), Fault> {
        memory.read_image(&mut self.0.into_iter().skip(1))
    }
}

//! The format of a machine's state in a backup.
//!
//! Rows come in the order of a snapshot: the table (1 byte), the lengths of key and value (4 bytes each,
//! little-endian), the key, the value. [`END_OF_ROWS`] follows, and then the state that a resident guest
//! saved.

use std::io::{self, Write};

use bytes::{Buf, BytesMut};

use crate::machine::view::Table;

/// Stands in the place of a table after the last row.
pub const END_OF_ROWS: u8 = 0xff;
/// The bytes of a row before its key.
const FRONT_BYTES: usize = 9;

/// Writes a row.
pub fn write(out: &mut dyn Write, table: Table, key: &[u8], value: &[u8]) -> io::Result<()> {
    let (key_bytes, value_bytes) = ((key.len() as u32).to_le_bytes(), (value.len() as u32).to_le_bytes());
    let parts: [&[u8]; 5] = [&[table as u8], &key_bytes, &value_bytes, key, value];
    parts.into_iter().try_for_each(|part| out.write_all(part))
}

/// Takes the table, key and value of the next row, if `received` has all of it.
pub fn take(received: &mut BytesMut) -> Option<(u8, BytesMut, BytesMut)> {
    let mut front = received.get(..FRONT_BYTES)?;
    let (table, key_bytes, value_bytes) =
        (front.get_u8(), front.get_u32_le() as usize, front.get_u32_le() as usize);
    if table == END_OF_ROWS || received.len() < FRONT_BYTES + key_bytes + value_bytes {
        return None;
    }
    received.advance(FRONT_BYTES);
    Some((table, received.split_to(key_bytes), received.split_to(value_bytes)))
}

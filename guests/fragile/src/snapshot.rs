//! Saves and restores the list, with the chosen fault.
//!
//! A snapshot begins with the fault (1 byte), its size (8) and the number of restores (4). Each item follows
//! with its kind (1), its length (4) and its bytes. There is no count, so a snapshot that ends early looks
//! valid. Numbers are little-endian.

use std::hint::black_box;
use std::io::{self, Read, Write};

#[cfg(target_family = "wasm")]
use statehouse_guest::component::resident::statehouse::machine::snapshot_stream::read as read_chunk;

use crate::fault::Fault;
use crate::{Item, List};

const HEADER_BYTES: u64 = 13;
const ITEM_HEADER_BYTES: u64 = 5;
const CHUNK_BYTES: usize = 256 << 10;

const NOISE: u8 = 0;
const TEXT: u8 = 1;
/// Takes the place of an item's kind in front of the [`TRAILER`].
const END: u8 = 2;
const TRAILER: &[u8] = b"trailer";

impl List {
    /// The fault that this guest shows for a snapshot of `size` bytes.
    fn fault_at(&self, size: u64) -> Fault {
        if cfg!(feature = "faults") && size > self.sound_bytes { self.fault } else { Fault::None }
    }
}

pub fn save(list: &List, stream: &mut dyn Write) -> io::Result<()> {
    stream.write_all(&[list.fault as u8])?;
    stream.write_all(&list.sound_bytes.to_le_bytes())?;
    stream.write_all(&list.restores.to_le_bytes())?;
    let mut size = HEADER_BYTES;
    for item in &list.items {
        size += ITEM_HEADER_BYTES + item.bytes.len() as u64;
        match list.fault_at(size) {
            Fault::SaveFails => return Err(io::Error::other("the list is too long to save")),
            Fault::SaveCrashes => panic!("the list is too long to save"),
            Fault::SaveStops => return Ok(()),
            Fault::SaveLoops => loop_forever(),
            _ => {}
        }
        stream.write_all(&[if item.is_text { TEXT } else { NOISE }])?;
        stream.write_all(&u32::try_from(item.bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
        stream.write_all(&item.bytes)?;
    }
    if list.fault_at(size) == Fault::Trailer {
        stream.write_all(&[END])?;
        stream.write_all(TRAILER)?;
    }
    Ok(())
}

pub fn restore() -> io::Result<List> {
    if cfg!(feature = "hasty") {
        read_array::<4>()?;
        return Ok(List::default());
    }
    let [fault] = read_array()?;
    let mut list = List {
        fault: Fault::numbered(fault).ok_or_else(|| io::Error::other(format!("{fault} is not a fault")))?,
        sound_bytes: u64::from_le_bytes(read_array()?),
        restores: u32::from_le_bytes(read_array()?),
        items: Vec::new(),
    };
    let mut size = HEADER_BYTES;
    while let Some(&kind) = read_chunk(1).first() {
        if kind == END {
            if !cfg!(feature = "faults") {
                read_array::<{ TRAILER.len() }>()?;
            }
            break;
        }
        let length = u32::from_le_bytes(read_array()?);
        size += ITEM_HEADER_BYTES + u64::from(length);
        match list.fault_at(size) {
            Fault::RestoreFails => return Err(io::Error::other("the list is too long to restore")),
            Fault::RestoreCrashes => panic!("the list is too long to restore"),
            Fault::RestoreStops => return Ok(list),
            Fault::RestoreLoops => loop_forever(),
            _ => {}
        }
        let mut bytes = vec![0; length as usize];
        Unbuffered.read_exact(&mut bytes)?;
        list.items.push(Item { is_text: kind == TEXT, bytes });
    }
    match list.fault_at(size) {
        _ if cfg!(feature = "careless") && list.sound_bytes < 100 => list.items.clear(),
        Fault::RestoreDrops => list.items.truncate(1),
        Fault::Unstable => list.restores += 1,
        _ => {}
    }
    Ok(list)
}

/// The host's stream. The library's reader reads ahead, which would hide unread bytes from the host.
struct Unbuffered;

impl Read for Unbuffered {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let limit = u32::try_from(into.len().min(CHUNK_BYTES)).map_err(io::Error::other)?;
        let chunk = read_chunk(limit);
        into[..chunk.len()].copy_from_slice(&chunk);
        Ok(chunk.len())
    }
}

#[cfg(not(target_family = "wasm"))]
fn read_chunk(_: u32) -> Vec<u8> {
    unreachable!("only a component has the host's stream")
}

fn read_array<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    Unbuffered.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn loop_forever() -> ! {
    loop {
        black_box(());
    }
}

//! Follows an instance's handles of WASI, so that a rewind or an image can restore them.
//!
//! A guest sees the numbers of its handles, so a restored instance must get the same as the original.
//! wasmtime counts from 1, and reuses the number that was freed last.

use prost::Message;

use crate::wasm::limits::HANDLES_MAX;

/// The resources of which the host makes handles. The numbers are part of the format of images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandleKind {
    OutputStream = 0,
    InputStream = 1,
    Pollable = 2,
}

impl HandleKind {
    pub const ALL: [HandleKind; 3] =
        [HandleKind::OutputStream, HandleKind::InputStream, HandleKind::Pollable];

    /// The name of the resource in its interface.
    pub(super) fn name(self) -> &'static str {
        ["output-stream", "input-stream", "pollable"][self as usize]
    }
}

/// A live handle: its kind, and a bit that its creator has chosen.
pub type Handle = (HandleKind, u32);

/// The handles of an instance. Two tables are equal if no guest can tell them apart.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HandleTable {
    /// For each number from 1: 0 if it is free, or else 1 + 2 × kind + bit.
    #[prost(bytes = "vec", tag = "1")]
    slots: Vec<u8>,
    /// The free numbers among those. The last one is used next.
    #[prost(uint32, repeated, tag = "2")]
    free: Vec<u32>,
}

impl HandleTable {
    /// Returns the representation of a new handle: its number, and below that the bit.
    pub fn push(&mut self, (kind, bit): Handle) -> u32 {
        let number = self.free.pop().unwrap_or(self.slots.len() as u32 + 1);
        self.slots.resize(self.slots.len().max(number as usize), 0);
        self.slots[number as usize - 1] = 1 + 2 * kind as u8 + bit as u8;
        number << 1 | bit
    }

    /// Notes that the guest has dropped the handle with this representation.
    pub fn note_drop(&mut self, representation: u32) {
        let number = representation >> 1;
        self.slots[number as usize - 1] = 0;
        self.free.push(number);

        // The highest number would come after all other free ones anyway.
        while self.free.first().is_some_and(|&last_used| last_used as usize == self.slots.len()) {
            self.free.remove(0);
            self.slots.pop();
        }
    }

    /// The numbers from 1, each with its handle unless it is free.
    pub fn slots(&self) -> impl DoubleEndedIterator<Item = (u32, Option<Handle>)> + '_ {
        let handle = |slot: u8| {
            let code = slot.checked_sub(1)?;
            Some((*HandleKind::ALL.get(usize::from(code / 2))?, u32::from(code % 2)))
        };
        self.slots.iter().enumerate().map(move |(position, &slot)| (position as u32 + 1, handle(slot)))
    }

    /// The free numbers, in the order in which they were dropped.
    pub fn free_numbers(&self) -> &[u32] {
        &self.free
    }

    /// Whether a decoded table is one that an instance can have.
    pub fn is_valid(&self) -> bool {
        let mut free = self.free.clone();
        free.sort_unstable();
        let empty = self.slots().filter(|(_, handle)| handle.is_none()).map(|(number, _)| number);
        self.slots.len() <= HANDLES_MAX && empty.eq(free)
    }

    /// The handles whose drops, in this order, lead back to `earlier`. `None` if drops cannot do that.
    pub(super) fn added_since(&self, earlier: &HandleTable) -> Option<Vec<(u32, HandleKind)>> {
        if self == earlier {
            return Some(Vec::new());
        }
        let is_longer = self.free.is_empty() && self.slots.starts_with(&earlier.slots);
        let added = self.slots().rev().take_while(|(number, _)| *number as usize > earlier.slots.len());
        is_longer.then(|| added.filter_map(|(number, handle)| Some((number, handle?.0))).collect())
    }
}

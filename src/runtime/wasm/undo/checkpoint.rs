//! A copy of all that an instance has between two calls, and its form as an image.
//!
//! # Format
//! An image is a list of parts, in the order of their keys:
//! - the key 0: the [`Registers`], a protobuf message
//! - the key 1, the number of a memory (1 byte) and that of a page (4 bytes, big-endian): a page of 64 KiB.
//!   Pages of zeros are left out.

use prost::Message;
use wasmtime::{Result, bail, ensure};

use super::failed;
use super::memory_copy::{MemoryCopy, PAGE_BYTES, is_zero};
use super::state::{InstanceState, Registers};
use crate::error::Fault;
use crate::machine::guest::{ImagePart, ImageSink};

const REGISTERS: u8 = 0;
const PAGE: u8 = 1;

pub(super) struct Checkpoint {
    registers: Registers,
    memories: Vec<MemoryCopy>,
}

impl Checkpoint {
    pub fn take(state: &mut InstanceState) -> Result<Checkpoint> {
        let mut checkpoint = Checkpoint::empty(state)?;
        checkpoint.update(state)?;
        Ok(checkpoint)
    }

    fn empty(state: &InstanceState) -> Result<Checkpoint> {
        let memories = (0..state.memory_count()).map(|_| MemoryCopy::new(state.is_mapped()));
        Ok(Checkpoint { registers: Registers::default(), memories: memories.collect::<Result<_, _>>()? })
    }

    /// The size of all memories together.
    pub fn memory_bytes(&self) -> usize {
        self.memories.iter().map(MemoryCopy::bytes).sum()
    }

    /// Follows the instance that the checkpoint was last taken from, or restored to.
    pub fn update(&mut self, state: &mut InstanceState) -> Result<()> {
        self.registers = state.registers()?;
        for (copy, memory) in self.memories.iter_mut().zip(state.memories()?) {
            // SAFETY: `state` has the store exclusively, and resident machines run outside the pool.
            unsafe { copy.update(memory) }?;
        }
        Ok(())
    }

    /// Restores the same instance, which must not have grown, or one that `is_fresh`.
    pub fn restore(&self, state: &mut InstanceState, is_fresh: bool) -> Result<()> {
        state.set_registers(&self.registers)?;
        for (copy, memory) in self.memories.iter().zip(state.memories()?) {
            // SAFETY: as in `update`.
            unsafe { copy.restore(memory, is_fresh) }?;
        }
        Ok(())
    }

    pub fn write_image(&self, sink: &mut ImageSink) -> Result<(), Fault> {
        sink(&[REGISTERS], &self.registers.encode_to_vec())?;
        let mut page = vec![0; PAGE_BYTES];
        for (memory, copy) in (0..).zip(&self.memories) {
            for number in 0..(copy.bytes() / PAGE_BYTES) as u32 {
                copy.read(number as usize * PAGE_BYTES, &mut page).map_err(|why| failed(why.into()))?;
                if !is_zero(&page) {
                    sink(&[&[PAGE, memory][..], &number.to_be_bytes()].concat(), &page)?;
                }
            }
        }
        Ok(())
    }

    /// Reads an image, and restores it in a fresh instance.
    pub fn read_image(
        state: &mut InstanceState,
        parts: &mut dyn Iterator<Item = ImagePart>,
    ) -> Result<Checkpoint> {
        let Some((_, registers)) = parts.next().filter(|(key, _)| *key == [REGISTERS]) else {
            bail!("its image lacks the first part");
        };
        let mut checkpoint =
            Checkpoint { registers: Registers::decode(registers)?, ..Checkpoint::empty(state)? };
        // This checks the sizes, before the copies take any memory.
        state.set_registers(&checkpoint.registers)?;
        for (copy, &pages) in checkpoint.memories.iter_mut().zip(&checkpoint.registers.pages) {
            copy.grow(pages as usize * PAGE_BYTES)?;
        }

        for (key, page) in parts {
            let [PAGE, memory, a, b, c, d] = key[..] else { bail!("its image has an unknown part") };
            let start = u32::from_be_bytes([a, b, c, d]) as usize * PAGE_BYTES;
            let copy = checkpoint.memories.get_mut(usize::from(memory)).filter(|copy| start < copy.bytes());
            let Some(copy) = copy else { bail!("its image has a page outside the memory") };
            ensure!(page.len() == PAGE_BYTES, "its image has a page of {} bytes", page.len());
            copy.write(start, &page)?;
        }
        checkpoint.memories.iter_mut().try_for_each(MemoryCopy::count)?;
        checkpoint.restore(state, true)?;
        Ok(checkpoint)
    }
}

//! The difference between two answers of a live query, as bytes, so that it suits any machine.
//!
//! A patch is a sequence of steps. A step has three little-endian numbers of 32 bits: the offset and the
//! length of a range to copy from the base, and the number of new bytes, which follow. Unlike VCDIFF or a
//! zstd dictionary, this needs no library in a client.

use std::collections::HashMap;
use std::ops::Range;

use bytes::{Buf, BufMut};
use foldhash::fast::RandomState;

/// The base is indexed in blocks of this size.
const BLOCK_BYTES: usize = 32;
/// A shorter copy is not worth its step.
const COPY_BYTES_MIN: usize = 16;

/// Returns a patch from `base` to `target`, in linear time. Both must be shorter than 4 GiB.
pub fn diff(base: &[u8], target: &[u8]) -> Vec<u8> {
    let prefix = equal_prefix(base, target);
    let suffix = equal_suffix(base, &target[prefix..]);
    let target = &target[..target.len() - suffix];
    // Of equal blocks, the first one stays.
    let blocks = base.chunks_exact(BLOCK_BYTES).enumerate().rev();
    let offsets: HashMap<&[u8], usize, RandomState> =
        blocks.map(|(number, block)| (block, number * BLOCK_BYTES)).collect();
    // The patch and the pending copy yield the target up to `done`.
    let (mut patch, mut copy, mut done) = (Vec::new(), 0..prefix, prefix);
    // Windows may overlap the last copy. Rows resemble each other, so that copy may be from the wrong row,
    // and may end inside the only block that identifies the right one.
    let mut end = BLOCK_BYTES.max(done + 1);
    while end <= target.len() {
        if let Some(offset) = offsets.get(&target[end - BLOCK_BYTES..end]) {
            let base_end = offset + BLOCK_BYTES;
            let before = equal_suffix(&base[..base_end], &target[done..end]);
            let after = equal_prefix(&base[base_end..], &target[end..]);
            if before + after >= COPY_BYTES_MIN {
                put_step(&mut patch, copy, &target[done..end - before]);
                end += after;
                (copy, done) = (base_end - before..base_end + after, end);
            }
        }
        end += 1;
    }
    put_step(&mut patch, copy, &target[done..]);
    put_step(&mut patch, base.len() - suffix..base.len(), &[]);
    patch
}

/// Applies a patch. Returns `None` if it does not fit the base, or yields more than `bytes_max`.
pub fn apply(base: &[u8], mut patch: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut target = Vec::with_capacity(base.len());
    while !patch.is_empty() {
        let mut number = || patch.try_get_u32_le().ok().map(|number| number as usize);
        let (offset, copied, added) = (number()?, number()?, number()?);
        target.extend_from_slice(base.get(offset..)?.get(..copied)?);
        target.extend_from_slice(patch.get(..added)?);
        patch.advance(added);
        if target.len() > bytes_max {
            return None;
        }
    }
    Some(target)
}

fn put_step(patch: &mut Vec<u8>, copy: Range<usize>, added: &[u8]) {
    for number in [copy.start, copy.len(), added.len()] {
        patch.put_u32_le(number as u32);
    }
    patch.extend_from_slice(added);
}

fn equal_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

fn equal_suffix(a: &[u8], b: &[u8]) -> usize {
    a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count()
}

//! Makes the forward jumps in Go's code direct.
//!
//! Go compiles a function as a loop around a `br_table` of its basic blocks. Every jump stores its target in
//! local 0 and returns to that table, which costs an indirect branch and the checks of fuel and time. A later
//! block can be reached by a plain `br` instead.
//!
//! Promises: the same behaviour, and the same size of every function. Functions of another shape stay the
//! same.

use std::ops::Range;

use wasmparser::{BinaryReaderError, FunctionBody, Operator, Parser, Payload};

const NOP: u8 = 0x01;
const BR: u8 = 0x0c;

/// The instructions of a jump, and the depth of the `br` that replaces them.
struct Jump {
    bytes: Range<usize>,
    depth: u32,
}

/// Returns a core module with direct jumps.
pub fn make_direct(core: &[u8]) -> Result<Vec<u8>, BinaryReaderError> {
    let mut changed = core.to_vec();
    for payload in Parser::new(0).parse_all(core) {
        let Payload::CodeSectionEntry(body) = payload? else { continue };
        for Jump { bytes, depth } in forward_jumps(&body)? {
            // A jump has at least six bytes, and a function has far fewer than 2^28 blocks.
            let digit = |at: u32| ((depth >> (7 * at)) & 0x7f) as u8;
            let (branch, rest) = changed[bytes].split_at_mut(5);
            branch.copy_from_slice(&[BR, digit(0) | 0x80, digit(1) | 0x80, digit(2) | 0x80, digit(3)]);
            rest.fill(NOP);
        }
    }
    Ok(changed)
}

fn forward_jumps(body: &FunctionBody) -> Result<Vec<Jump>, BinaryReaderError> {
    let mut reader = body.get_operators_reader()?;
    // The level of a block is the number of blocks that are open inside it, with itself.
    let (mut level, mut loop_level, mut targets) = (0u32, None, Vec::new());
    while !reader.eof() {
        match reader.read()? {
            Operator::Block { .. } => level += 1,
            Operator::Loop { .. } => {
                level += 1;
                loop_level = Some(level);
            }
            Operator::GlobalGet { .. } | Operator::LocalSet { .. } if loop_level.is_none() => {}
            Operator::LocalGet { local_index: 0 } => {
                if let Operator::BrTable { targets: table } = reader.read()? {
                    for depth in table.targets() {
                        targets.push(level.saturating_sub(depth?));
                    }
                }
                break;
            }
            _ => break,
        }
    }
    let Some(loop_level) = loop_level.filter(|_| !targets.is_empty()) else { return Ok(Vec::new()) };
    // The table's blocks above this level have ended.
    let mut lowest_level = level;
    let (mut jumps, mut constant, mut stored) = (Vec::new(), None, None);
    while !reader.eof() {
        let start = reader.original_position();
        let (last_constant, last_stored) = (constant.take(), stored.take());
        match reader.read()? {
            Operator::Block { .. } | Operator::Loop { .. } | Operator::If { .. } => level += 1,
            Operator::End => {
                level = level.saturating_sub(1);
                lowest_level = lowest_level.min(level);
            }
            Operator::I32Const { value } => {
                constant = targets.get(value as usize).map(|target| (start, *target));
            }
            Operator::LocalSet { local_index: 0 } => stored = last_constant,
            Operator::Br { relative_depth } if level.checked_sub(relative_depth) == Some(loop_level) => {
                match last_stored {
                    Some((start, target)) if loop_level < target && target <= lowest_level => {
                        jumps.push(Jump { bytes: start..reader.original_position(), depth: level - target });
                    }
                    Some(_) => {}
                    // This would read the local, which a direct jump does not set.
                    None => return Ok(Vec::new()),
                }
            }
            Operator::LocalGet { local_index: 0 } => return Ok(Vec::new()),
            _ => {}
        }
    }
    Ok(jumps)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The depths of the branches of a function with three basic blocks, of which the second has this code.
    fn depths(code: &str) -> Vec<u32> {
        let text = format!(
            "(module (func (param i32) loop block block block local.get 0 br_table 0 1 2 2 end end {code} \
             end end))"
        );
        let core = make_direct(&wat::parse_str(text).unwrap()).unwrap();
        wasmparser::validate(&core).unwrap();
        let mut depths = Vec::new();
        for payload in Parser::new(0).parse_all(&core) {
            let Payload::CodeSectionEntry(body) = payload.unwrap() else { continue };
            for operator in body.get_operators_reader().unwrap() {
                if let Operator::Br { relative_depth } = operator.unwrap() {
                    depths.push(relative_depth);
                }
            }
        }
        depths
    }

    #[test]
    fn only_jumps_to_later_blocks_become_direct() {
        assert_eq!(depths("i32.const 2 local.set 0 br 1"), [0]);
        assert_eq!(depths("i32.const 1 if i32.const 2 local.set 0 br 2 end"), [1]);
        assert_eq!(depths("i32.const 1 if i32.const 1 local.set 0 br 2 end"), [2]);
        assert_eq!(depths("i32.const 0 local.set 0 br 1"), [1]);
    }

    #[test]
    fn a_function_that_reads_the_target_elsewhere_stays_the_same() {
        assert_eq!(depths("local.get 0 if i32.const 2 local.set 0 br 2 end"), [2]);
        assert_eq!(depths("i32.const 2 local.set 0 br 1 br 1"), [1, 1]);
    }
}

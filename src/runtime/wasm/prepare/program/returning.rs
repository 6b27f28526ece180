//! Rewrites a WASI program so that a node can rewind its instance, which must neither trap nor grow.
//!
//! - `exit(0)` would end the call by a trap. It now sets a flag, after which every function returns.
//! - Allocators take their first block by growing the memory. The memory now begins with a reserve, and the
//!   program sees a size of its own, which grows into that reserve first.
//!
//! Promises: a correct program behaves as before. It needs a little more fuel, and the reserve counts toward
//! its machine's memory.

use wasm_encoder::{
    BlockType, CodeSection, Encode, Function, Instruction, InstructionSink, MemorySection, MemoryType,
    Section, SectionId, ValType,
};
use wasmparser::types::Types;
use wasmparser::{BinaryReader, FunctionBody, ImportSectionReader, Operator, TypeRef};
use wasmtime::Result;

use crate::wasm::additions::{ModuleAdditions, zero};
use crate::wasm::binary::{self, HEADER_BYTES, entries_in};
use crate::wasm::heap;
use crate::wasm::validate::Bounds;

/// The reserve, in pages of 64 KiB: 16 MiB. Go's runtime takes about half of that at its start.
const RESERVE_PAGES: u64 = 256;
/// The most pages of any memory.
const PAGES_MAX: u64 = 1 << 16;

/// Returns the rewritten program. One with a heap stays as it is, since it gets fresh instances anyway.
pub(super) fn rewritten(program: &[u8]) -> Result<Vec<u8>> {
    // A start function runs outside of any call, so it has no call to end.
    if heap::is_needed(program) || binary::section(program, SectionId::Start)?.is_some() {
        return Ok(program.to_vec());
    }
    let [memory] = entries_in::<wasmparser::MemoryType>(program, SectionId::Memory)?[..] else {
        return Ok(program.to_vec());
    };

    let types = binary::types(program)?;
    let mut additions = ModuleAdditions::new(&types);
    let rewriter = CodeRewriter::new(program, memory.initial, &mut additions)?;
    let mut bytes = program[..HEADER_BYTES].to_vec();
    for (id, content) in binary::sections(program)? {
        if id == SectionId::Memory as u8 {
            let minimum = (memory.initial + RESERVE_PAGES).min(memory.maximum.unwrap_or(PAGES_MAX));
            MemorySection::new().memory(MemoryType { minimum, ..memory.into() }).append_to(&mut bytes);
        } else if id == SectionId::Code as u8 {
            let Some(code) = rewriter.code(content, &types)? else { return Ok(program.to_vec()) };
            code.append_to(&mut bytes);
        } else {
            binary::append(&mut bytes, id, content);
        }
    }
    additions.merge_into(&bytes)
}

/// The indexes that the rewritten code uses.
struct CodeRewriter {
    imported_functions: u32,
    /// Each import of `proc_exit`, with the function that replaces it.
    exits: Vec<(u32, u32)>,
    /// The global that says whether the program has exited.
    has_exited: u32,
    /// The global with the size that the program sees, and the function that raises it.
    size: u32,
    grow: u32,
}

impl CodeRewriter {
    fn new(program: &[u8], initial_pages: u64, additions: &mut ModuleAdditions) -> Result<CodeRewriter> {
        let has_exited = additions.global(ValType::I32, zero(ValType::I32));
        let size = additions.global(ValType::I32, Instruction::I32Const(initial_pages as i32));
        let grow = additions.function(&[ValType::I32], &[ValType::I32], grow_function(size));

        let mut rewriter = CodeRewriter { imported_functions: 0, exits: Vec::new(), has_exited, size, grow };
        let section = binary::section(program, SectionId::Import)?.unwrap_or(&[0]);
        for import in ImportSectionReader::new(BinaryReader::new(section, 0))?.into_imports() {
            let import = import?;
            let TypeRef::Func(_) = import.ty else { continue };
            if import.name == "proc_exit" {
                let body = exit_function(rewriter.imported_functions, has_exited);
                rewriter
                    .exits
                    .push((rewriter.imported_functions, additions.function(&[ValType::I32], &[], body)));
            }
            rewriter.imported_functions += 1;
        }
        Ok(rewriter)
    }

    /// Returns `None` if a function would outgrow the limit of an upload.
    fn code(&self, content: &[u8], types: &Types) -> Result<Option<CodeSection>> {
        let mut code = CodeSection::new();
        for (function, body) in (self.imported_functions..).zip(binary::entries::<FunctionBody>(content)?) {
            let results = types[types.as_ref().core_function_at(function)].unwrap_func().results();
            let body = self.body(content, &body, &self.return_after_exit(results)?)?;
            if body.len() as u64 > Bounds::default().function_bytes_max {
                return Ok(None);
            }
            code.raw(&body);
        }
        Ok(Some(code))
    }

    /// The instructions that follow each call in a function with these results. Nobody reads the results.
    fn return_after_exit(&self, results: &[wasmparser::ValType]) -> Result<Vec<u8>> {
        let mut check = Vec::new();
        if self.exits.is_empty() {
            return Ok(check);
        }
        InstructionSink::new(&mut check).global_get(self.has_exited).if_(BlockType::Empty);
        for ty in results {
            zero((*ty).try_into()?).encode(&mut check);
        }
        InstructionSink::new(&mut check).return_().end();
        Ok(check)
    }

    /// Rewrites a body of the code section `content`.
    fn body(&self, content: &[u8], body: &FunctionBody, check: &[u8]) -> Result<Vec<u8>> {
        let mut operators = body.get_operators_reader()?;
        let mut bytes = content[body.range().start..operators.original_position()].to_vec();
        while !operators.eof() {
            let (operator, start) = operators.read_with_offset()?;
            let original = &content[start..operators.original_position()];
            match operator {
                Operator::MemorySize { .. } => Instruction::GlobalGet(self.size).encode(&mut bytes),
                Operator::MemoryGrow { .. } => Instruction::Call(self.grow).encode(&mut bytes),
                Operator::Call { function_index } => {
                    let exit = self.exits.iter().find(|(import, _)| *import == function_index);
                    let called = exit.map_or(function_index, |(_, replacement)| *replacement);
                    Instruction::Call(called).encode(&mut bytes);
                    if called >= self.imported_functions {
                        bytes.extend(check);
                    }
                }
                Operator::CallIndirect { .. } | Operator::CallRef { .. } => {
                    bytes.extend([original, check].concat())
                }
                _ => bytes.extend(original),
            }
        }
        Ok(bytes)
    }
}

/// Like `proc_exit`, but returns from the status 0. Any other status is a crash, which may as well trap.
fn exit_function(proc_exit: u32, has_exited: u32) -> Function {
    let mut body = Function::new([]);
    body.instructions().local_get(0).if_(BlockType::Empty).local_get(0).call(proc_exit).end();
    body.instructions().i32_const(1).global_set(has_exited);
    body
}

/// Like `memory.grow`, for the size in the global `size`. The memory itself grows only beyond its reserve.
fn grow_function(size: u32) -> Function {
    let (added, wanted) = (0, 1);
    let mut body = Function::new([(1, ValType::I32)]);
    let mut code = body.instructions();
    // The sum must not wrap.
    code.local_get(added).i32_const(PAGES_MAX as i32).i32_gt_u();
    code.if_(BlockType::Empty).i32_const(-1).return_().end();

    code.global_get(size).local_get(added).i32_add().local_tee(wanted).memory_size(0).i32_gt_u();
    code.if_(BlockType::Empty)
        .local_get(wanted)
        .memory_size(0)
        .i32_sub()
        .memory_grow(0)
        .i32_const(-1)
        .i32_eq();
    code.if_(BlockType::Empty).i32_const(-1).return_().end().end();

    code.global_get(size).local_get(wanted).global_set(size);
    body
}

#[cfg(test)]
mod tests {
    use wasmtime::{Linker, Module, Store};

    use super::*;
    use crate::wasm::testing::engine;

    /// Runs `_start`. Returns the numbers that it has noted, the status of a real exit, and the size of the
    /// memory in pages.
    fn run(memory: &str, items: &str, start: &str) -> (Vec<i32>, Option<i32>, u64) {
        let text = format!(
            r#"(module
                (import "wasi" "note" (func $note (param i32)))
                (import "wasi" "proc_exit" (func $exit (param i32)))
                (memory (export "memory") {memory}) {items} (func (export "_start") {start}))"#
        );
        let engine = engine().wasmtime();
        let module = Module::new(engine, rewritten(&wat::parse_str(text).unwrap()).unwrap()).unwrap();
        type Caller<'a> = wasmtime::Caller<'a, (Vec<i32>, Option<i32>)>;
        let mut linker = Linker::new(engine);
        linker
            .func_wrap("wasi", "note", |mut caller: Caller, number| caller.data_mut().0.push(number))
            .unwrap();
        let exit = |mut caller: Caller, status: i32| -> Result<()> {
            caller.data_mut().1 = Some(status);
            wasmtime::bail!("exited")
        };
        linker.func_wrap("wasi", "proc_exit", exit).unwrap();

        let mut store = Store::new(engine, (Vec::new(), None));
        store.set_fuel(1_000_000).unwrap();
        store.set_epoch_deadline(1 << 40);
        let instance = linker.instantiate(&mut store, &module).unwrap();
        let ended = instance.get_typed_func::<(), ()>(&mut store, "_start").unwrap().call(&mut store, ());
        assert_eq!(ended.is_err(), store.data().1.is_some(), "{ended:?}");
        let pages = instance.get_memory(&mut store, "memory").unwrap().size(&store);
        let (notes, status) = store.into_data();
        (notes, status, pages)
    }

    #[test]
    fn an_exit_with_the_status_0_returns_through_all_kinds_of_call_and_runs_nothing_more() {
        let items = "(table funcref (elem $inner))
            (func $inner (param i32) (result f64 funcref) (call $exit (local.get 0)) unreachable)
            (func $middle (param i32) (result i64 v128)
                (loop (call_indirect (param i32) (result f64 funcref) (local.get 0) (i32.const 0)) (br 0))
                unreachable)
            (func $outer (param i32) (result i64 v128) (return_call $middle (local.get 0)))";
        for (status, exited) in [(0, None), (3, Some(3))] {
            let start = format!(
                "(call $note (i32.const 1)) (call $outer (i32.const {status})) drop drop
                (call $note (i32.const 2))"
            );
            let (notes, found, _) = run("1", items, &start);
            assert_eq!((notes, found), (vec![1], exited));
        }
    }

    #[test]
    fn a_program_stays_as_it_is_if_a_function_would_become_too_long() {
        let text = format!(
            r#"(module (import "wasi" "proc_exit" (func (param i32))) (memory 1) (func $f {}))"#,
            "call $f ".repeat(140_000)
        );
        let program = wat::parse_str(text).unwrap();
        assert!(rewritten(&program).unwrap() == program);
    }

    #[test]
    fn a_program_sees_the_sizes_of_an_ordinary_memory_and_grows_it_only_beyond_the_reserve() {
        let grow = |pages: &[i32]| {
            let note = |pages| format!("(call $note (memory.grow (i32.const {pages})))");
            String::from_iter(pages.iter().map(note)) + "(call $note (memory.size))"
        };
        assert_eq!(run("2", "", &grow(&[0, 6, 250])), (vec![2, 2, 8, 258], None, 258));
        assert_eq!(run("2", "", &grow(&[200, 100, -1, 65_536])), (vec![2, 202, -1, -1, 302], None, 302));
        assert_eq!(run("2 10", "", &grow(&[9, 8, 1])), (vec![-1, 2, -1, 10], None, 10));
    }
}

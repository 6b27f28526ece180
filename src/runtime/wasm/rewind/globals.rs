//! Adds the functions that copy a core module's mutable globals, and that read and write them for images.

use wasm_encoder::{Function, InstructionSink, ValType};
use wasmtime::{Result, ensure};

use crate::wasm::additions::{ModuleAdditions, zero};

pub(super) const CORE_SAVE: &str = "statehouse:rewind-save";
pub(super) const CORE_RESET: &str = "statehouse:rewind-reset";
pub(super) const CORE_CHANGED: &str = "statehouse:rewind-changed";
pub(super) const CORE_GET: &str = "statehouse:rewind-get";
pub(super) const CORE_SET: &str = "statehouse:rewind-set";

/// The copies of more globals would take much of the room that the pool has for an instance.
const GLOBALS_MAX: usize = 10_000;

/// A mutable global, with the index of its copy.
struct CopiedGlobal {
    index: u32,
    copy: u32,
    ty: ValType,
}

/// `mutable` has the index and the type of each global that the module defines.
pub(super) fn add_functions(
    additions: &mut ModuleAdditions,
    mutable: &[(u32, wasmparser::ValType)],
    is_resident: bool,
) -> Result<()> {
    ensure!(mutable.len() <= GLOBALS_MAX, "it has too many globals");
    let mut globals = Vec::new();
    let mut save = Function::new([]);
    let mut reset = Function::new([]);
    for &(index, ty) in mutable {
        ensure!(!ty.is_reference_type(), "it has a reference in a mutable global");
        let ty = ty.try_into()?;
        ensure!(!is_resident || ty != ValType::V128, "it has a vector in a mutable global");
        let copy = additions.global(ty, zero(ty));
        save.instructions().global_get(index).global_set(copy);
        reset.instructions().global_get(copy).global_set(index);
        globals.push(CopiedGlobal { index, copy, ty });
    }

    additions.exported_function(CORE_SAVE, &[], &[], save);
    additions.exported_function(CORE_RESET, &[], &[], reset);
    if is_resident {
        add_accessors(additions, &globals);
    }
    Ok(())
}

/// The functions have no branches, because thousands of those would take long to compile.
fn add_accessors(additions: &mut ModuleAdditions, globals: &[CopiedGlobal]) {
    let [mut changed, mut get, mut set] = [(); 3].map(|()| Function::new([]));
    changed.instructions().i32_const(-1);
    get.instructions().i64_const(0);
    for (number, &CopiedGlobal { index, copy, ty }) in globals.iter().enumerate().rev() {
        let number = number as i32;
        let mut code = changed.instructions();
        to_bits(code.i32_const(number).global_get(index), ty);
        to_bits(code.global_get(copy), ty);
        code.i64_eq().local_get(0).i32_const(number).i32_gt_u().i32_or().select();

        let mut code = get.instructions();
        to_bits(code.global_get(index), ty);
        code.local_get(0).i32_const(number).i32_ne().select();

        let mut code = set.instructions();
        from_bits(code.global_get(index).local_get(1), ty);
        code.local_get(0).i32_const(number).i32_ne().select().global_set(index);
    }

    additions.exported_function(CORE_CHANGED, &[ValType::I32], &[ValType::I32], changed);
    additions.exported_function(CORE_GET, &[ValType::I32], &[ValType::I64], get);
    additions.exported_function(CORE_SET, &[ValType::I32, ValType::I64], &[], set);
}

fn to_bits(code: &mut InstructionSink, ty: ValType) {
    match ty {
        ValType::I32 => code.i64_extend_i32_u(),
        ValType::F32 => code.i32_reinterpret_f32().i64_extend_i32_u(),
        ValType::F64 => code.i64_reinterpret_f64(),
        _ => code,
    };
}

fn from_bits(code: &mut InstructionSink, ty: ValType) {
    match ty {
        ValType::I32 => code.i32_wrap_i64(),
        ValType::F32 => code.i32_wrap_i64().f32_reinterpret_i32(),
        ValType::F64 => code.f64_reinterpret_i64(),
        _ => code,
    };
}

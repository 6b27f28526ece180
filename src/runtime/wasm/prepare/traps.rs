//! Redirects imports of a core module to functions that trap, so that its component does not import them.
//!
//! An engine has bindings for the whole contract, but a component may import only the interfaces of its
//! world, and each optional one raises the cluster version that it needs.

use wasm_encoder::{
    CodeSection, EntityType, ExportKind, ExportSection, Function, FunctionSection, ImportSection, Module,
    RawSection, Section, SectionId,
};
use wasmparser::{BinaryReader, Import, ImportSectionReader, TypeRef};
use wasmtime::Result;

use crate::wasm::binary::{self, HEADER_BYTES};

/// The name under which the core module imports the traps.
pub const MODULE: &str = "traps";

/// Returns the core module with its `unused` imports redirected, and the module of the traps.
/// No index changes, so the code stays the same.
pub fn redirect(core: &[u8], unused: impl Fn(Import) -> bool) -> Result<(Vec<u8>, Vec<u8>)> {
    let (mut redirected, mut traps) = (core[..HEADER_BYTES].to_vec(), Module::new());
    let (mut functions, mut exports, mut code) = <(FunctionSection, ExportSection, CodeSection)>::default();
    let mut trap = Function::new([]);
    trap.instructions().unreachable().end();
    for (id, data) in binary::sections(core)? {
        if id == SectionId::Type as u8 {
            traps.section(&RawSection { id, data });
        }
        if id != SectionId::Import as u8 {
            binary::append(&mut redirected, id, data);
            continue;
        }
        let mut imports = ImportSection::new();
        for import in ImportSectionReader::new(BinaryReader::new(data, 0))?.into_imports() {
            let import = import?;
            match import.ty {
                TypeRef::Func(ty) if unused(import) => {
                    let name = functions.len().to_string();
                    imports.import(MODULE, &name, EntityType::Function(ty));
                    exports.export(&name, ExportKind::Func, functions.len());
                    functions.function(ty);
                    code.function(&trap);
                }
                ty => _ = imports.import(import.module, import.name, EntityType::try_from(ty)?),
            }
        }
        imports.append_to(&mut redirected);
    }
    traps.section(&functions).section(&exports).section(&code);
    Ok((redirected, traps.finish()))
}

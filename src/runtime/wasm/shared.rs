//! Compiles a component in parts, so that builds of one project share the code of their language's runtime.
//!
//! A Python component consists of large core modules that are the same in every build, such as CPython and
//! libc, and of one with the memory, which holds the program. Each large module becomes an import of the
//! component and is compiled by itself, so a cache has it from the second build on.
//!
//! Promises: the same answers and the same fuel as the component compiled whole. An instance takes longer to
//! create, because its modules are linked by name, so this is for development only.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use wasm_encoder::{
    ComponentImportSection, ComponentSection, ComponentSectionId, ComponentTypeRef, CoreTypeSection, Encode,
    ModuleType, SectionId, reencode,
};
use wasmparser::BinaryReader;
use wasmparser::types::{CoreTypeId, EntityType, Types};
use wasmtime::component::{Component, Linker};
use wasmtime::{Module, Result, bail};

use super::binary::{self, HEADER_BYTES};
use super::compile::CompileError;
use super::heap;
use super::rewind::rewindable;

/// A module with less code compiles in a few hundredths of a second, and stays in its component.
const CODE_BYTES_MIN: usize = 32 << 10;

/// The beginning of an artefact with several parts. Each follows with its length: the component, then the
/// modules that it imports.
const MAGIC: &[u8; 16] = b"statehouse parts";

/// The name of an imported module, before its number. Validation refuses such imports in an upload.
const IMPORT_PREFIX: &str = "shared-module";

/// Compiles a validated component with `compile_part`, which receives core modules and one component. The
/// result contains all parts.
pub fn compile(
    component: &[u8],
    mut compile_part: impl FnMut(&[u8]) -> Result<Vec<u8>, CompileError>,
) -> Result<Vec<u8>, CompileError> {
    // The compiler adds nothing to a component that imports its modules.
    let whole = rewindable(component);
    let (rest, modules) =
        split(&whole).map_err(|e| CompileError::Refused(format!("cannot split the component: {e:#}")))?;
    if modules.is_empty() {
        return compile_part(component);
    }
    let mut artefact = MAGIC.to_vec();
    for part in [rest.as_slice()].into_iter().chain(modules) {
        compile_part(part)?.as_slice().encode(&mut artefact);
    }
    Ok(artefact)
}

/// Returns a component with imports in place of its shared modules, and those modules.
fn split(component: &[u8]) -> Result<(Vec<u8>, Vec<&[u8]>)> {
    let sections = binary::sections(component)?;
    // The types of the new imports would change the indexes of these. No language's tools write any.
    if sections.iter().any(|(id, _)| *id == ComponentSectionId::CoreType as u8) {
        return Ok((Vec::new(), Vec::new()));
    }
    let (mut rest, mut modules) = (component[..HEADER_BYTES].to_vec(), Vec::new());
    for (id, content) in sections {
        if id == ComponentSectionId::CoreModule as u8 && is_shared(content)? {
            // An import takes the index that the module had.
            let number = modules.len();
            let (mut types, mut imports) = (CoreTypeSection::new(), ComponentImportSection::new());
            types.ty().module(&module_type(content)?);
            imports.import(import_name(number).as_str(), ComponentTypeRef::Module(number.try_into()?));
            types.append_to_component(&mut rest);
            imports.append_to_component(&mut rest);
            modules.push(content);
        } else if id != ComponentSectionId::CoreCustom as u8 {
            // Without custom sections, the rest stays the same when the build adds the interface.
            binary::append(&mut rest, id, content);
        }
    }
    Ok((rest, modules))
}

/// Whether a module is large and likely to be the same in the next build. A module with a memory has the
/// program's data, which changes. One with a heap must stay, so that its component is marked.
fn is_shared(module: &[u8]) -> Result<bool> {
    let is_large = binary::section(module, SectionId::Code)?.is_some_and(|code| code.len() >= CODE_BYTES_MIN);
    Ok(is_large && binary::section(module, SectionId::Memory)?.is_none() && !heap::is_needed(module))
}

fn import_name(number: usize) -> String {
    format!("{IMPORT_PREFIX}{number}")
}

/// Whether `name` is the import of a shared module.
pub(super) fn is_import(name: &str) -> bool {
    name.starts_with(IMPORT_PREFIX)
}

/// Returns the imports and exports of a module as a type.
fn module_type(module: &[u8]) -> Result<ModuleType> {
    let types = binary::types(module)?;
    let mut encoder = TypeEncoder { types: &types, encoded: ModuleType::new(), functions: HashMap::new() };
    for (module, name, ty) in types.as_ref().core_imports().into_iter().flatten() {
        let ty = encoder.entity(ty)?;
        encoder.encoded.import(module, name, ty);
    }
    for (name, ty) in types.as_ref().core_exports().into_iter().flatten() {
        let ty = encoder.entity(ty)?;
        encoder.encoded.export(name, ty);
    }
    Ok(encoder.encoded)
}

struct TypeEncoder<'a> {
    types: &'a Types,
    encoded: ModuleType,
    /// The index of each function type in `encoded`.
    functions: HashMap<CoreTypeId, u32>,
}

impl TypeEncoder<'_> {
    /// Converts the type of an import or export, and declares it first if it is a new function type.
    fn entity(&mut self, ty: EntityType) -> Result<wasm_encoder::EntityType> {
        let failed = |e: reencode::Error| wasmtime::format_err!("{e}");
        Ok(match ty {
            EntityType::Func(id) | EntityType::FuncExact(id) => {
                let next = self.encoded.type_count();
                let index = *self.functions.entry(id).or_insert(next);
                if index == next {
                    let function = self.types[id].unwrap_func().clone().try_into().map_err(failed)?;
                    self.encoded.ty().func_type(&function);
                }
                wasm_encoder::EntityType::Function(index)
            }
            EntityType::Table(ty) => wasm_encoder::EntityType::Table(ty.try_into().map_err(failed)?),
            EntityType::Memory(ty) => wasm_encoder::EntityType::Memory(ty.into()),
            EntityType::Global(ty) => wasm_encoder::EntityType::Global(ty.try_into().map_err(failed)?),
            EntityType::Tag(_) => bail!("a module uses exceptions"),
        })
    }
}

/// A compiled component, and the modules that it imports. One that was compiled whole imports none.
pub(super) struct Parts {
    pub component: Component,
    pub modules: Vec<Module>,
}

impl Parts {
    /// Loads an artefact from a file. Maps the file if the component was compiled whole.
    ///
    /// # Safety
    /// The file must hold the output of this program's compiler or of [`compile`], and must not change.
    pub unsafe fn load_file(engine: &wasmtime::Engine, path: &Path) -> Result<Parts> {
        let mut start = Vec::new();
        File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
        if start == MAGIC {
            // SAFETY: the caller vouches for the file.
            return unsafe { Parts::load(engine, &std::fs::read(path)?) };
        }
        // SAFETY: the caller vouches for the file.
        let component = unsafe { Component::deserialize_file(engine, path) }?;
        Ok(Parts { component, modules: Vec::new() })
    }

    /// Loads an artefact.
    ///
    /// # Safety
    /// The bytes must be the output of this program's compiler or of [`compile`].
    pub unsafe fn load(engine: &wasmtime::Engine, artefact: &[u8]) -> Result<Parts> {
        let mut parts = Vec::new();
        let mut reader = BinaryReader::new(artefact.strip_prefix(MAGIC).unwrap_or_default(), 0);
        while !reader.eof() {
            let length = reader.read_var_u32()?;
            parts.push(reader.read_bytes(length as usize)?);
        }
        let (component, modules) = parts.split_first().unwrap_or((&artefact, &[]));
        // SAFETY: the caller vouches for the bytes.
        let component = unsafe { Component::deserialize(engine, component) }?;
        // SAFETY: the caller vouches for the bytes.
        let modules = modules.iter().map(|module| unsafe { Module::deserialize(engine, module) });
        Ok(Parts { component, modules: modules.collect::<Result<_>>()? })
    }

    /// Copies the code into another engine with the same settings for compilation.
    pub fn copy_to(&self, engine: &wasmtime::Engine) -> Result<Parts> {
        // SAFETY: the bytes are those of a component that wasmtime has loaded, and nothing else changes them.
        let component = unsafe { Component::deserialize(engine, self.component.serialize()?) }?;
        // SAFETY: the same holds for each module.
        let copy = |module: &Module| unsafe { Module::deserialize(engine, module.serialize()?) };
        Ok(Parts { component, modules: self.modules.iter().map(copy).collect::<Result<_>>()? })
    }

    /// Defines the modules that the component imports.
    pub fn link<T: 'static>(&self, linker: &mut Linker<T>) -> Result<()> {
        let mut modules = self.modules.iter().enumerate();
        modules.try_for_each(|(number, module)| linker.root().module(&import_name(number), module))
    }
}

#[cfg(test)]
mod tests;

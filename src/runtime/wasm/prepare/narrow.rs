//! Removes imported interfaces from a finished component. Their functions then trap.
//!
//! Promises: its core modules stay the same, byte for byte, so their compiled code can come from a cache.

use wasm_encoder::reencode::{Reencode, ReencodeComponent};
use wasm_encoder::{
    Alias, CanonicalFunctionSection, CodeSection, ComponentAliasSection, ComponentExportKind,
    ComponentExportSection, ComponentImportSection, ComponentInstanceSection, ComponentSection,
    ComponentSectionId, ExportKind, ExportSection, FuncType, Function, FunctionSection, InstanceSection,
    Module, ModuleArg, ModuleSection, TypeSection,
};
use wasmparser::types::Types;
use wasmparser::{
    CanonicalFunction, ComponentAlias, ComponentExport, ComponentExternalKind, ComponentImport,
    ComponentTypeRef, ExternalKind,
};
use wasmtime::Result;

use super::link::graph::is_core_function;
use crate::wasm::binary::{self, HEADER_BYTES, entries};

/// The module of the traps and its instance come first, which moves all others by one.
const TRAPS: u32 = 0;

/// Returns the component without the `unused` interfaces. Fails if it also uses their types elsewhere.
pub fn narrow(component: &[u8], unused: &[String]) -> Result<Vec<u8>> {
    let types = binary::types(component)?;
    let mut narrower = Narrower::default();
    for (id, content) in binary::sections(component)? {
        narrower.section(id, content, unused, &types)?;
    }
    if !narrower.removed_instances.contains(&true) {
        return Ok(component.to_vec());
    }
    let mut bytes = component[..HEADER_BYTES].to_vec();
    ModuleSection(&traps_module(&narrower.traps)).append_to_component(&mut bytes);
    let arguments: [(&str, ModuleArg); 0] = [];
    InstanceSection::new().instantiate(TRAPS, arguments).append_to_component(&mut bytes);
    bytes.extend_from_slice(&narrower.bytes);
    binary::types(&bytes)?;
    Ok(bytes)
}

/// Copies the sections of a component, with new indexes.
#[derive(Default)]
struct Narrower {
    bytes: Vec<u8>,
    /// For each component instance and function of the original, whether it is removed.
    removed_instances: Vec<bool>,
    removed_functions: Vec<bool>,
    core_function_count: u32,
    /// The types of the core functions that traps replace.
    traps: Vec<FuncType>,
}

impl Narrower {
    fn section(&mut self, id: u8, content: &[u8], unused: &[String], types: &Types) -> Result<()> {
        let is = |section: ComponentSectionId| id == section as u8;
        if is(ComponentSectionId::Import) {
            entries(content)?.into_iter().try_for_each(|import| self.copy_import(import, unused))?;
        } else if is(ComponentSectionId::Alias) {
            entries(content)?.into_iter().try_for_each(|alias| self.copy_alias(alias))?;
        } else if is(ComponentSectionId::CanonicalFunction) {
            entries(content)?.into_iter().try_for_each(|function| self.copy_canonical(function, types))?;
        } else if is(ComponentSectionId::CoreInstance) {
            let mut section = InstanceSection::new();
            entries(content)?.into_iter().try_for_each(|it| self.parse_instance(&mut section, it))?;
            section.append_to_component(&mut self.bytes);
        } else if is(ComponentSectionId::Instance) {
            let mut section = ComponentInstanceSection::new();
            for instance in entries(content)? {
                self.parse_component_instance(&mut section, instance)?;
                self.removed_instances.push(false);
            }
            section.append_to_component(&mut self.bytes);
        } else if is(ComponentSectionId::Export) {
            let mut section = ComponentExportSection::new();
            for export in entries::<ComponentExport>(content)? {
                self.count(export.kind, false);
                self.parse_component_export(&mut section, export)?;
            }
            section.append_to_component(&mut self.bytes);
        } else if !(is(ComponentSectionId::CoreCustom) && content.starts_with(b"\x0ecomponent-name")) {
            binary::append(&mut self.bytes, id, content);
        }
        Ok(())
    }

    fn count(&mut self, kind: ComponentExternalKind, is_removed: bool) {
        match kind {
            ComponentExternalKind::Instance => self.removed_instances.push(is_removed),
            ComponentExternalKind::Func => self.removed_functions.push(is_removed),
            _ => {}
        }
    }

    fn copy_import(
        &mut self,
        ComponentImport { name, ty }: ComponentImport,
        unused: &[String],
    ) -> Result<()> {
        let is_removed = matches!(ty, ComponentTypeRef::Instance(_))
            && unused.iter().any(|interface| name.name.split('@').next() == Some(interface.as_str()));
        self.count(ty.kind(), is_removed);
        if is_removed {
            // An empty instance takes the index.
            let exports: [(&str, ComponentExportKind, u32); 0] = [];
            ComponentInstanceSection::new().export_items(exports).append_to_component(&mut self.bytes);
        } else {
            let ty = self.component_type_ref(ty)?;
            ComponentImportSection::new().import(name, ty).append_to_component(&mut self.bytes);
        }
        Ok(())
    }

    fn copy_alias(&mut self, alias: ComponentAlias) -> Result<()> {
        match alias {
            ComponentAlias::InstanceExport { kind, instance_index, .. } => {
                let is_removed =
                    kind == ComponentExternalKind::Func && self.removed_instances[instance_index as usize];
                self.count(kind, is_removed);
                if is_removed {
                    return Ok(());
                }
            }
            ComponentAlias::CoreInstanceExport { kind: ExternalKind::Func, .. } => {
                self.core_function_count += 1
            }
            _ => {}
        }
        let alias = self.component_alias(alias)?;
        ComponentAliasSection::new().alias(alias).append_to_component(&mut self.bytes);
        Ok(())
    }

    fn copy_canonical(&mut self, function: CanonicalFunction, types: &Types) -> Result<()> {
        let core_index = self.core_function_count;
        match is_core_function(&function) {
            true => self.core_function_count += 1,
            false => self.removed_functions.push(false),
        }
        if let CanonicalFunction::Lower { func_index, .. } = function
            && self.removed_functions[func_index as usize]
        {
            let name = self.traps.len().to_string();
            let ty =
                self.func_type(types[types.as_ref().core_function_at(core_index)].unwrap_func().clone())?;
            self.traps.push(ty);
            let alias = Alias::CoreInstanceExport { instance: TRAPS, kind: ExportKind::Func, name: &name };
            ComponentAliasSection::new().alias(alias).append_to_component(&mut self.bytes);
        } else {
            let mut section = CanonicalFunctionSection::new();
            self.parse_component_canonical(&mut section, function)?;
            section.append_to_component(&mut self.bytes);
        }
        Ok(())
    }
}

impl Reencode for Narrower {
    type Error = std::convert::Infallible;
}

impl ReencodeComponent for Narrower {
    fn module_index(&mut self, index: u32) -> u32 {
        index + 1
    }

    fn instance_index(&mut self, index: u32) -> u32 {
        index + 1
    }

    fn component_func_index(&mut self, index: u32) -> u32 {
        self.removed_functions[..index as usize].iter().filter(|is_removed| !**is_removed).count() as u32
    }
}

/// Returns a module that exports a trap of each type, under its position.
fn traps_module(signatures: &[FuncType]) -> Module {
    let (mut types, mut functions, mut exports, mut code) =
        <(TypeSection, FunctionSection, ExportSection, CodeSection)>::default();
    let mut trap = Function::new([]);
    trap.instructions().unreachable().end();
    for (index, signature) in (0_u32..).zip(signatures) {
        types.ty().func_type(signature);
        functions.function(index);
        exports.export(&index.to_string(), ExportKind::Func, index);
        code.function(&trap);
    }
    let mut module = Module::new();
    module.section(&types).section(&functions).section(&exports).section(&code);
    module
}

//! Adds the exports that rewinding needs to a component, before it is compiled.
//!
//! Promises: no function's body or index changes, so neither do answers, fuel and stack traces. A component
//! stays as it is if a call could change more of its instance than memories, globals and handles of WASI.

use std::borrow::Cow;

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CanonicalOption, ComponentAliasSection, ComponentExportKind,
    ComponentExportSection, ComponentSection, ComponentSectionId, ComponentTypeSection, ComponentValType,
    ExportKind, Function, MemArg, PrimitiveValType, SectionId, ValType,
};
use wasmparser::types::Types;
use wasmparser::{
    CanonicalFunction, ComponentAlias, ComponentExport, ComponentExternalKind, ComponentImport,
    ComponentInstance, ComponentTypeRef, Export, FunctionBody, Global, Instance, Operator,
};
use wasmtime::{Result, bail, ensure};

use super::handles::HandleKind;
use crate::wasm::additions::{ModuleAdditions, zero};
use crate::wasm::binary::{self, HEADER_BYTES, entries, entries_in};
use crate::wasm::heap;

/// The name of an added export has this prefix, one of the next words, and a number from 0. They are not the
/// exports of one instance, which wasmtime would compile in a random order.
pub(super) const PREFIX: &str = "statehouse:internal/";
/// `func()`: copies the mutable globals of one core instance.
pub(super) const SAVE: &str = "save";
/// `func()`: restores them from those copies.
pub(super) const RESET: &str = "reset";
/// `func() -> list<u8>`: returns a whole memory, which shows the host its address.
pub(super) const MEMORY: &str = "memory";
/// `func(handle: u32)`: drops a handle. It is numbered by its [`HandleKind`].
pub(super) const DROP: &str = "drop";

/// The added exports of core modules.
const CORE_PREFIX: &str = "statehouse:rewind-";
const CORE_SAVE: &str = "statehouse:rewind-save";
const CORE_RESET: &str = "statehouse:rewind-reset";
const CORE_MEMORY: &str = "statehouse:rewind-memory";
const CORE_SHOW: &str = "statehouse:rewind-show";
const CORE_UNDO: &str = "statehouse:rewind-undo";

/// The copies of more globals would take much of the room that the pool has for an instance.
const GLOBALS_MAX: usize = 10_000;

/// Returns a validated component with the added exports, unless it cannot be rewound or has them already.
pub fn rewindable(component: &[u8]) -> Cow<'_, [u8]> {
    // `machine show` counts the fresh instances of a component that stays as it is.
    rewritten(component).map_or(Cow::Borrowed(component), Cow::Owned)
}

fn rewritten(component: &[u8]) -> Result<Vec<u8>> {
    ensure!(!heap::is_needed(component), "it has a heap");
    let mut survey = ComponentSurvey::default();
    let mut bytes = component[..HEADER_BYTES].to_vec();
    for (id, content) in binary::sections(component)? {
        survey.add(id, content)?;
        if id == ComponentSectionId::CoreModule as u8 {
            binary::append(&mut bytes, id, &rewritten_module(content)?);
        } else {
            binary::append(&mut bytes, id, content);
        }
    }

    let types = binary::types(&bytes)?;
    let mut additions = ComponentAdditions::new(bytes, &types);
    for &instance in &survey.module_instances {
        let exports = types[types.as_ref().core_instance_at(instance)].exports(types.as_ref());
        if exports.contains_key(CORE_SAVE) {
            additions.export_globals(instance);
        }
        if exports.contains_key(CORE_MEMORY) {
            additions.export_memory(instance);
        }
    }
    for kind in HandleKind::ALL {
        let (interface, resource) = kind.definition();
        let defining = (0..).zip(&survey.instances).find(|(instance, name)| {
            let exports = &types[types.as_ref().component_instance_at(*instance)].exports;
            name.is_some_and(|name| name.starts_with(interface)) && exports.contains_key(resource)
        });
        if let Some((instance, _)) = defining {
            additions.export_drop(instance, kind);
        }
    }

    let bytes = additions.bytes;
    // The additions may exceed a limit of the validator.
    binary::types(&bytes)?;
    Ok(bytes)
}

/// The index spaces of a component, as far as they show where it keeps state.
#[derive(Default)]
struct ComponentSurvey<'a> {
    /// For each instance of a component: the name under which it is imported.
    instances: Vec<Option<&'a str>>,
    /// For each function: whether it is the host's.
    host_functions: Vec<bool>,
    core_instances: u32,
    /// The core instances that a module has made. The others only bundle exports.
    module_instances: Vec<u32>,
}

impl<'a> ComponentSurvey<'a> {
    /// Reads the next section. Fails if it has state that a rewind would miss.
    fn add(&mut self, id: u8, content: &'a [u8]) -> Result<()> {
        let is = |section: ComponentSectionId| id == section as u8;
        if is(ComponentSectionId::Component) {
            check_only_renames(content)?;
        } else if is(ComponentSectionId::Import) {
            for import in entries::<ComponentImport>(content)? {
                match import.ty {
                    ComponentTypeRef::Instance(_) => self.instances.push(Some(import.name.name)),
                    ComponentTypeRef::Type(_) => {}
                    _ => bail!("it imports more than interfaces"),
                }
            }
        } else if is(ComponentSectionId::Alias) {
            for alias in entries(content)? {
                if let ComponentAlias::InstanceExport { kind, instance_index, .. } = alias {
                    let is_imported = matches!(self.instances.get(instance_index as usize), Some(Some(_)));
                    self.add_item(kind, is_imported);
                }
            }
        } else if is(ComponentSectionId::Export) {
            entries::<ComponentExport>(content)?.iter().for_each(|export| self.add_item(export.kind, false));
        } else if is(ComponentSectionId::Instance) {
            self.instances.extend(entries::<ComponentInstance>(content)?.iter().map(|_| None));
        } else if is(ComponentSectionId::CoreInstance) {
            for instance in entries(content)? {
                if let Instance::Instantiate { .. } = instance {
                    self.module_instances.push(self.core_instances);
                }
                self.core_instances += 1;
            }
        } else if is(ComponentSectionId::CanonicalFunction) {
            entries(content)?.into_iter().try_for_each(|function| self.add_canonical(&function))?;
        }
        Ok(())
    }

    fn add_item(&mut self, kind: ComponentExternalKind, is_imported: bool) {
        match kind {
            ComponentExternalKind::Func => self.host_functions.push(is_imported),
            ComponentExternalKind::Instance => self.instances.push(None),
            _ => {}
        }
    }

    fn add_canonical(&mut self, function: &CanonicalFunction) -> Result<()> {
        match function {
            CanonicalFunction::Lift { .. } => self.host_functions.push(false),
            CanonicalFunction::Lower { func_index, .. }
                if self.host_functions.get(*func_index as usize) == Some(&true) => {}
            CanonicalFunction::ResourceDrop { .. } => {}
            _ => bail!("it can make handles that the host does not see"),
        }
        Ok(())
    }
}

/// Checks that a nested component has no code, like those in which wit-component wraps exports.
fn check_only_renames(nested: &[u8]) -> Result<()> {
    use ComponentSectionId::{Alias, CoreCustom, Export, Import, Instance, Type};
    let harmless = [Alias, CoreCustom, Export, Import, Instance, Type].map(u8::from);
    ensure!(binary::sections(nested)?.iter().all(|(id, _)| harmless.contains(id)), "it is composed");
    Ok(())
}

/// Appends exported functions to a component.
struct ComponentAdditions {
    bytes: Vec<u8>,
    /// The next index of each kind.
    next_type: u32,
    next_function: u32,
    next_core_function: u32,
    next_memory: u32,
    /// The first of the four types that `new` adds.
    first_type: u32,
    /// The exports so far, without their prefix.
    names: Vec<String>,
}

impl ComponentAdditions {
    fn new(mut bytes: Vec<u8>, types: &Types) -> ComponentAdditions {
        let types = types.as_ref();
        let first_type = types.component_type_count();
        let no_parameters: [(&str, ComponentValType); 0] = [];
        let mut added = ComponentTypeSection::new();
        added.function().params(no_parameters).result(None);
        added.function().params([("handle", PrimitiveValType::U32)]).result(None);
        added.defined_type().list(PrimitiveValType::U8);
        added.function().params(no_parameters).result(Some(ComponentValType::Type(first_type + 2)));
        added.append_to_component(&mut bytes);

        ComponentAdditions {
            bytes,
            next_type: first_type + added.len(),
            next_function: types.component_function_count(),
            next_core_function: types.function_count(),
            next_memory: types.memory_count(),

            first_type,
            names: Vec::new(),
        }
    }

    fn export_globals(&mut self, instance: u32) {
        for (word, name) in [(SAVE, CORE_SAVE), (RESET, CORE_RESET)] {
            let function = self.core_function(instance, name);
            self.lift(self.next_name(word), function, self.first_type, &[]);
        }
    }

    fn export_memory(&mut self, instance: u32) {
        self.alias(Alias::CoreInstanceExport { instance, kind: ExportKind::Memory, name: CORE_MEMORY });
        let memory = CanonicalOption::Memory(take(&mut self.next_memory));
        let show = self.core_function(instance, CORE_SHOW);
        let undo = CanonicalOption::PostReturn(self.core_function(instance, CORE_UNDO));
        self.lift(self.next_name(MEMORY), show, self.first_type + 3, &[memory, undo]);
    }

    /// `instance` is the import that defines the resource.
    fn export_drop(&mut self, instance: u32, kind: HandleKind) {
        let (_, name) = kind.definition();
        self.alias(Alias::InstanceExport { instance, kind: ComponentExportKind::Type, name });
        let resource = take(&mut self.next_type);
        CanonicalFunctionSection::new().resource_drop(resource).append_to_component(&mut self.bytes);
        let function = take(&mut self.next_core_function);
        self.lift(format!("{DROP}{}", kind as usize), function, self.first_type + 1, &[]);
    }

    fn next_name(&self, word: &str) -> String {
        format!("{word}{}", self.names.iter().filter(|name| name.starts_with(word)).count())
    }

    fn core_function(&mut self, instance: u32, name: &str) -> u32 {
        self.alias(Alias::CoreInstanceExport { instance, kind: ExportKind::Func, name });
        take(&mut self.next_core_function)
    }

    fn alias(&mut self, alias: Alias) {
        ComponentAliasSection::new().alias(alias).append_to_component(&mut self.bytes);
    }

    fn lift(&mut self, name: String, core_function: u32, ty: u32, options: &[CanonicalOption]) {
        let mut lifted = CanonicalFunctionSection::new();
        lifted.lift(core_function, ty, options.iter().copied()).append_to_component(&mut self.bytes);

        let mut exports = ComponentExportSection::new();
        exports.export(
            format!("{PREFIX}{name}").as_str(),
            ComponentExportKind::Func,
            self.next_function,
            None,
        );
        exports.append_to_component(&mut self.bytes);
        // The export has an index of its own.
        self.next_function += 2;
        self.names.push(name);
    }
}

/// Takes the next index of a space.
fn take(next: &mut u32) -> u32 {
    std::mem::replace(next, *next + 1)
}

/// Adds the functions for a core module's own globals and its own memory.
fn rewritten_module(module: &[u8]) -> Result<Vec<u8>> {
    let exports = entries_in::<Export>(module, SectionId::Export)?;
    ensure!(!exports.iter().any(|export| export.name.starts_with(CORE_PREFIX)), "it has the added names");
    check_keeps_tables_and_segments(module)?;

    let types = binary::types(module)?;
    let mut additions = ModuleAdditions::new(&types);
    let globals = entries_in::<Global>(module, SectionId::Global)?;
    let own = (types.as_ref().global_count() - globals.len() as u32..).zip(globals);
    let mutable = own.filter(|(_, global)| global.ty.mutable);
    let mutable = Vec::from_iter(mutable.map(|(index, global)| (index, global.ty.content_type)));
    if !mutable.is_empty() {
        add_for_globals(&mut additions, &mutable)?;
    }
    if !entries_in::<wasmparser::MemoryType>(module, SectionId::Memory)?.is_empty() {
        add_for_memory(&mut additions);
    }
    additions.merge_into(module)
}

fn check_keeps_tables_and_segments(module: &[u8]) -> Result<()> {
    use Operator::{DataDrop, ElemDrop, TableCopy, TableFill, TableGrow, TableInit, TableSet};
    for body in entries_in::<FunctionBody>(module, SectionId::Code)? {
        for operator in body.get_operators_reader()? {
            if let TableSet { .. }
            | TableGrow { .. }
            | TableFill { .. }
            | TableCopy { .. }
            | TableInit { .. }
            | ElemDrop { .. }
            | DataDrop { .. } = operator?
            {
                bail!("it changes a table or drops a segment");
            }
        }
    }
    Ok(())
}

fn add_for_globals(additions: &mut ModuleAdditions, mutable: &[(u32, wasmparser::ValType)]) -> Result<()> {
    ensure!(mutable.len() <= GLOBALS_MAX, "it has too many globals");
    let mut save = Function::new([]);
    let mut reset = Function::new([]);
    for &(global, ty) in mutable {
        ensure!(!ty.is_reference_type(), "it has a reference in a mutable global");
        let ty = ty.try_into()?;
        let copy = additions.global(ty, zero(ty));
        save.instructions().global_get(global).global_set(copy);
        reset.instructions().global_get(copy).global_set(global);
    }

    additions.exported_function(CORE_SAVE, &[], &[], save);
    additions.exported_function(CORE_RESET, &[], &[], reset);
    Ok(())
}

/// A list is returned through the memory, so its first 8 bytes are borrowed until the post-return.
fn add_for_memory(additions: &mut ModuleAdditions) {
    let first_bytes = MemArg { offset: 0, align: 3, memory_index: 0 };
    let borrowed = additions.global(ValType::I64, zero(ValType::I64));
    additions.export(CORE_MEMORY, ExportKind::Memory, 0);

    let mut show = Function::new([]);
    show.instructions().i32_const(0).i64_load(first_bytes).global_set(borrowed);
    // The list's address is 0. Its length is the upper half, and a page has 2^16 bytes.
    show.instructions().i32_const(0).memory_size(0).i64_extend_i32_u().i64_const(32 + 16).i64_shl();
    show.instructions().i64_store(first_bytes).i32_const(0);
    additions.exported_function(CORE_SHOW, &[], &[ValType::I32], show);

    let mut undo = Function::new([]);
    undo.instructions().i32_const(0).global_get(borrowed).i64_store(first_bytes);
    additions.exported_function(CORE_UNDO, &[ValType::I32], &[], undo);
}

//! Adds the exports that rewinding and images need to a component, before it is compiled.
//!
//! Promises: no function's body or index changes, so neither do answers, fuel and stack traces. A component
//! stays as it is if a call could change more of its instance than memories, globals and handles of WASI.
//! Replicas must agree on that for a resident one, because only the others have their refusals undone.

use std::borrow::Cow;

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CanonicalOption, ComponentAliasSection, ComponentExportKind,
    ComponentExportSection, ComponentSection, ComponentSectionId, ComponentTypeSection, ComponentValType,
    ExportKind, Function, MemArg, PrimitiveValType, SectionId, ValType,
};
use wasmparser::component_types::{ComponentAnyTypeId, ComponentEntityType};
use wasmparser::types::Types;
use wasmparser::{
    CanonicalFunction, ComponentAlias, ComponentExport, ComponentExternalKind, ComponentImport,
    ComponentInstance, ComponentTypeRef, Export, FunctionBody, Global, Instance, Operator,
};
use wasmtime::{Result, bail, ensure};

use super::globals::{self, CORE_CHANGED, CORE_GET, CORE_RESET, CORE_SAVE, CORE_SET};
use super::handles::HandleKind;
use crate::wasm::additions::{ModuleAdditions, zero};
use crate::wasm::binary::{self, HEADER_BYTES, entries, entries_in};
use crate::wasm::heap;

/// `func()`: copies the mutable globals of one core instance.
pub const SAVE: &str = "save";
/// `func()`: restores them from those copies.
pub const RESET: &str = "reset";
/// `func() -> list<u8>`: returns a whole memory, which shows the host its address.
pub const MEMORY: &str = "memory";
/// `func(handle: u32)`: drops a handle. It is numbered by its [`HandleKind`].
pub const DROP: &str = "drop";

/// `func(from: u32) -> u32`: finds the next global that differs from its copy, or returns `u32::MAX`. Only
/// resident components get this and the following exports.
pub const CHANGED: &str = "changed";
/// `func(global: u32) -> u64`: returns the bits of a global.
pub const GET: &str = "get";
/// `func(global: u32, bits: u64)`
pub const SET: &str = "set";
/// `func(pages: u32) -> u32`: grows a memory, and returns its former size.
pub const GROW: &str = "grow";
/// `func(handle: own<T>)`: leaves a handle in the instance's table. It is numbered by its [`HandleKind`].
pub const KEEP: &str = "keep";

/// The added exports of core modules.
const CORE_PREFIX: &str = "statehouse:rewind-";
const CORE_MEMORY: &str = "statehouse:rewind-memory";
const CORE_SHOW: &str = "statehouse:rewind-show";
const CORE_UNDO: &str = "statehouse:rewind-undo";
const CORE_GROW: &str = "statehouse:rewind-grow";
const CORE_IGNORE: &str = "statehouse:rewind-ignore";

/// Only resident components export this interface.
const SNAPSHOT_INTERFACE: &str = "statehouse:machine/snapshot@";

/// The name of an added export, by one of the words above and a number from 0. They are not the exports of
/// one instance, which wasmtime would compile in a random order.
pub fn export_name(word: &str, number: usize) -> String {
    format!("statehouse:internal/{word}{number}")
}

/// Returns a validated component with the added exports, unless it cannot be rewound or has them already.
pub fn rewindable(component: &[u8]) -> Cow<'_, [u8]> {
    // `machine show` counts the fresh instances of a component that stays as it is.
    rewritten(component, true).map_or(Cow::Borrowed(component), Cow::Owned)
}

/// The same for code that is never rewound. Only a resident component needs the exports there.
pub fn with_images(component: &[u8]) -> Cow<'_, [u8]> {
    rewritten(component, false).map_or(Cow::Borrowed(component), Cow::Owned)
}

fn rewritten(component: &[u8], may_rewind: bool) -> Result<Vec<u8>> {
    ensure!(!heap::is_needed(component), "it has a heap");
    let sections = binary::sections(component)?;
    let mut survey = ComponentSurvey::default();
    sections.iter().try_for_each(|(id, content)| survey.add(*id, content))?;
    ensure!(may_rewind || survey.is_resident, "it needs no additions");
    let mut bytes = component[..HEADER_BYTES].to_vec();
    for (id, content) in sections {
        if id == ComponentSectionId::CoreModule as u8 {
            binary::append(&mut bytes, id, &rewritten_module(content, survey.is_resident)?);
        } else {
            binary::append(&mut bytes, id, content);
        }
    }

    let types = binary::types(&bytes)?;
    let mut additions = ComponentAdditions::new(bytes, &types, survey.is_resident);
    let mut with_memory = None;
    for &instance in &survey.module_instances {
        let exports = types[types.as_ref().core_instance_at(instance)].exports(types.as_ref());
        if exports.contains_key(CORE_SAVE) {
            additions.export_globals(instance);
        }
        if exports.contains_key(CORE_MEMORY) {
            additions.export_memory(instance);
            with_memory = Some(instance);
        }
    }
    for kind in HandleKind::ALL {
        if let Some(defining) = survey.definition_of(kind, &types)? {
            additions.export_handles(defining, kind, with_memory);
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
    is_resident: bool,
}

impl<'a> ComponentSurvey<'a> {
    /// The first import that has the resource of a kind of handle. Fails if another declares its own.
    fn definition_of(&self, kind: HandleKind, types: &Types) -> Result<Option<u32>> {
        let imports = (0..).zip(&self.instances).filter(|(_, name)| name.is_some());
        let found = Vec::from_iter(imports.filter_map(|(instance, _)| {
            match types[types.as_ref().component_instance_at(instance)].exports.get(kind.name())?.ty {
                ComponentEntityType::Type { referenced: ComponentAnyTypeId::Resource(id), .. } => {
                    Some((instance, id.resource()))
                }
                _ => None,
            }
        }));
        ensure!(found.iter().all(|(_, id)| *id == found[0].1), "it declares a resource twice");
        Ok(found.first().map(|(instance, _)| *instance))
    }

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
            for export in entries::<ComponentExport>(content)? {
                self.is_resident |= export.name.name.starts_with(SNAPSHOT_INTERFACE);
                self.add_item(export.kind, false);
            }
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
    is_resident: bool,
    /// The words of the exports so far.
    words: Vec<&'static str>,
}

const U32: ComponentValType = ComponentValType::Primitive(PrimitiveValType::U32);
const U64: ComponentValType = ComponentValType::Primitive(PrimitiveValType::U64);

/// The types of a function's parameters and of its result.
type Signature<'a> = (&'a [ComponentValType], Option<ComponentValType>);

impl ComponentAdditions {
    fn new(bytes: Vec<u8>, types: &Types, is_resident: bool) -> ComponentAdditions {
        let types = types.as_ref();
        ComponentAdditions {
            bytes,
            next_type: types.component_type_count(),
            next_function: types.component_function_count(),
            next_core_function: types.function_count(),
            next_memory: types.memory_count(),

            is_resident,
            words: Vec::new(),
        }
    }

    fn export_globals(&mut self, instance: u32) {
        self.export_next(SAVE, (instance, CORE_SAVE), (&[], None), &[]);
        self.export_next(RESET, (instance, CORE_RESET), (&[], None), &[]);
        if self.is_resident {
            self.export_next(CHANGED, (instance, CORE_CHANGED), (&[U32], Some(U32)), &[]);
            self.export_next(GET, (instance, CORE_GET), (&[U32], Some(U64)), &[]);
            self.export_next(SET, (instance, CORE_SET), (&[U32, U64], None), &[]);
        }
    }

    fn export_memory(&mut self, instance: u32) {
        self.alias(Alias::CoreInstanceExport { instance, kind: ExportKind::Memory, name: CORE_MEMORY });
        let memory = CanonicalOption::Memory(take(&mut self.next_memory));
        let undo = CanonicalOption::PostReturn(self.core_function(instance, CORE_UNDO));
        let list = self.add_type(|types| types.defined_type().list(PrimitiveValType::U8));
        let list = Some(ComponentValType::Type(list));
        self.export_next(MEMORY, (instance, CORE_SHOW), (&[], list), &[memory, undo]);
        if self.is_resident {
            self.export_next(GROW, (instance, CORE_GROW), (&[U32], Some(U32)), &[]);
        }
    }

    /// `instance` is the import that defines the resource, and `with_memory` a core instance.
    fn export_handles(&mut self, instance: u32, kind: HandleKind, with_memory: Option<u32>) {
        self.alias(Alias::InstanceExport { instance, kind: ComponentExportKind::Type, name: kind.name() });
        let resource = take(&mut self.next_type);
        CanonicalFunctionSection::new().resource_drop(resource).append_to_component(&mut self.bytes);
        let function = take(&mut self.next_core_function);
        self.lift(&export_name(DROP, kind as usize), function, (&[U32], None), &[]);

        if let Some(core_instance) = with_memory.filter(|_| self.is_resident) {
            let handle = ComponentValType::Type(self.add_type(|types| types.defined_type().own(resource)));
            let function = self.core_function(core_instance, CORE_IGNORE);
            self.lift(&export_name(KEEP, kind as usize), function, (&[handle], None), &[]);
        }
    }

    /// Exports the function of a core instance under the next number of a word.
    fn export_next(
        &mut self,
        word: &'static str,
        (instance, name): (u32, &str),
        signature: Signature,
        options: &[CanonicalOption],
    ) {
        let number = self.words.iter().filter(|earlier| **earlier == word).count();
        self.words.push(word);
        let function = self.core_function(instance, name);
        self.lift(&export_name(word, number), function, signature, options);
    }

    fn add_type(&mut self, define: impl FnOnce(&mut ComponentTypeSection)) -> u32 {
        let mut types = ComponentTypeSection::new();
        define(&mut types);
        types.append_to_component(&mut self.bytes);
        take(&mut self.next_type)
    }

    fn core_function(&mut self, instance: u32, name: &str) -> u32 {
        self.alias(Alias::CoreInstanceExport { instance, kind: ExportKind::Func, name });
        take(&mut self.next_core_function)
    }

    fn alias(&mut self, alias: Alias) {
        ComponentAliasSection::new().alias(alias).append_to_component(&mut self.bytes);
    }

    fn lift(&mut self, name: &str, core_function: u32, signature: Signature, options: &[CanonicalOption]) {
        let parameters = ["first", "second"].into_iter().zip(signature.0.iter().copied());
        let ty = self.add_type(|types| {
            types.function().params(parameters).result(signature.1);
        });
        let mut lifted = CanonicalFunctionSection::new();
        lifted.lift(core_function, ty, options.iter().copied()).append_to_component(&mut self.bytes);

        let mut exports = ComponentExportSection::new();
        exports.export(name, ComponentExportKind::Func, self.next_function, None);
        exports.append_to_component(&mut self.bytes);
        // The export has an index of its own.
        self.next_function += 2;
    }
}

/// Takes the next index of a space.
fn take(next: &mut u32) -> u32 {
    std::mem::replace(next, *next + 1)
}

/// Adds the functions for a core module's own globals and its own memory.
fn rewritten_module(module: &[u8], is_resident: bool) -> Result<Vec<u8>> {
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
        globals::add_functions(&mut additions, &mutable, is_resident)?;
    }
    if !entries_in::<wasmparser::MemoryType>(module, SectionId::Memory)?.is_empty() {
        add_for_memory(&mut additions, is_resident);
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

/// A list is returned through the memory, so its first 8 bytes are borrowed until the post-return.
fn add_for_memory(additions: &mut ModuleAdditions, is_resident: bool) {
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

    if is_resident {
        let mut grow = Function::new([]);
        grow.instructions().local_get(0).memory_grow(0);
        additions.exported_function(CORE_GROW, &[ValType::I32], &[ValType::I32], grow);
        additions.exported_function(CORE_IGNORE, &[ValType::I32], &[], Function::new([]));
    }
}

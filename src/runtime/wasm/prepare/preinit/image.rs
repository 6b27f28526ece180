//! Rewrites a component: adds a function that reads its memory, and replaces the memory's initial content.
//!
//! Promises: every core module but the one that defines the memory stays the same, byte for byte, so that its
//! compiled code stays valid.

use wasm_encoder::{
    Alias, CanonicalFunctionSection, CanonicalOption, CodeSection, ComponentAliasSection,
    ComponentExportKind, ComponentExportSection, ComponentSection, ComponentSectionId, ComponentTypeSection,
    ComponentValType, ConstExpr, DataCountSection, DataSection, Encode, EntityType, ExportKind,
    ExportSection, Function, FunctionSection, ImportSection, InstanceSection, MemArg, MemorySection,
    MemoryType, Module, ModuleArg, ModuleSection, PrimitiveValType, Section, SectionId, TypeSection, ValType,
};
use wasmparser::{BinaryReader, MemorySectionReader};
use wasmtime::{Result, bail, format_err};

use crate::wasm::binary::{self, HEADER_BYTES};

/// The added export, of the type `func() -> list<u8>`.
pub const READER: &str = "read-memory";

const PAGE_BYTES: usize = 64 << 10;

/// Blocks of this size that hold only zeros are left out of the data segments.
const BLOCK_BYTES: usize = 4 << 10;

/// Adds the export [`READER`], which calls the core functions `resets` and returns the memory.
pub fn with_reader(component: &[u8], resets: &[&str]) -> Result<Vec<u8>> {
    let types = binary::types(component)?;
    let types = types.as_ref();
    let (instances, functions) = (types.core_instance_count(), types.function_count());

    let mut aliases = ComponentAliasSection::new();
    let mut arguments = vec![("memory", ExportKind::Memory, 0)];
    for (function, &name) in (functions..).zip(resets) {
        let has_it = |&index: &u32| types[types.core_instance_at(index)].exports(types).contains_key(name);
        let instance = (0..instances).find(has_it).ok_or_else(|| format_err!("no module exports {name}"))?;
        aliases.alias(Alias::CoreInstanceExport { instance, kind: ExportKind::Func, name });
        arguments.push((name, ExportKind::Func, function));
    }
    let mut reader = InstanceSection::new();
    reader
        .export_items(arguments)
        .instantiate(types.module_count(), [("base", ModuleArg::Instance(instances))]);

    let mut core_function = ComponentAliasSection::new();
    let (instance, kind) = (instances + 1, ExportKind::Func);
    core_function.alias(Alias::CoreInstanceExport { instance, kind, name: READER });
    let (mut signature, list) = (ComponentTypeSection::new(), types.component_type_count());
    signature.defined_type().list(PrimitiveValType::U8);
    let parameters: [(&str, ComponentValType); 0] = [];
    signature.function().params(parameters).result(Some(ComponentValType::Type(list)));
    let mut lifted = CanonicalFunctionSection::new();
    lifted.lift(functions + aliases.len(), list + 1, [CanonicalOption::Memory(0)]);
    let mut export = ComponentExportSection::new();
    export.export(READER, ComponentExportKind::Func, types.component_function_count(), None);

    let mut bytes = component.to_vec();
    ModuleSection(&reader_module(resets)).append_to_component(&mut bytes);
    aliases.append_to_component(&mut bytes);
    reader.append_to_component(&mut bytes);
    core_function.append_to_component(&mut bytes);
    signature.append_to_component(&mut bytes);
    lifted.append_to_component(&mut bytes);
    export.append_to_component(&mut bytes);
    Ok(bytes)
}

/// Creates the core module behind [`READER`]. It puts the address and length of its result into a new page.
fn reader_module(resets: &[&str]) -> Module {
    let mut types = TypeSection::new();
    types.ty().function([], []);
    types.ty().function([], [ValType::I32]);
    let mut imports = ImportSection::new();
    let memory =
        MemoryType { minimum: 0, maximum: None, memory64: false, shared: false, page_size_log2: None };
    imports.import("base", "memory", memory);
    let mut body = Function::new([(1, ValType::I32)]);
    for (function, name) in (0..).zip(resets) {
        imports.import("base", name, EntityType::Function(0));
        body.instructions().call(function);
    }
    // If the memory cannot grow, the store traps. The list's address is 0, as the new page already says.
    body.instructions().i32_const(1).memory_grow(0).i32_const(PAGE_BYTES as i32).i32_mul().local_tee(0);
    body.instructions().local_get(0).i32_store(MemArg { offset: 4, align: 2, memory_index: 0 });
    body.instructions().local_get(0).end();

    let mut module = Module::new();
    module.section(&types).section(&imports).section(FunctionSection::new().function(1));
    module.section(ExportSection::new().export(READER, ExportKind::Func, resets.len() as u32));
    module.section(CodeSection::new().function(&body));
    module
}

/// Returns the component with `memory` as the initial content of its memory. `may_restart` allows a start
/// function.
pub fn with_memory(component: &[u8], memory: &[u8], may_restart: bool) -> Result<Vec<u8>> {
    let (mut bytes, mut memories) = (component[..HEADER_BYTES].to_vec(), 0);
    for (id, content) in binary::sections(component)? {
        if id != ComponentSectionId::CoreModule as u8 {
            binary::append(&mut bytes, id, content);
        } else if !may_restart && binary::section(content, SectionId::Start)?.is_some() {
            bail!("a module has a start function, which would run again in the initialized memory");
        } else if binary::section(content, SectionId::Memory)?.is_some() {
            memories += 1;
            binary::append(&mut bytes, id, &module_with_memory(content, memory)?);
        } else if binary::section(content, SectionId::Data)?.is_some() {
            bail!("a module without a memory has data, which would overwrite the initialized memory");
        } else {
            binary::append(&mut bytes, id, content);
        }
    }
    if memories != 1 {
        bail!("the component has {memories} memories instead of one");
    }
    Ok(bytes)
}

fn module_with_memory(module: &[u8], memory: &[u8]) -> Result<Vec<u8>> {
    let data = segments(memory);
    let mut bytes = module[..HEADER_BYTES].to_vec();
    for (id, content) in binary::sections(module)? {
        if id == SectionId::Memory as u8 {
            let mut memories = MemorySection::new();
            for ty in MemorySectionReader::new(BinaryReader::new(content, 0))? {
                memories.memory(MemoryType { minimum: (memory.len() / PAGE_BYTES) as u64, ..ty?.into() });
            }
            memories.append_to(&mut bytes);
        } else if id == SectionId::DataCount as u8 {
            DataCountSection { count: data.len() }.append_to(&mut bytes);
        } else if id != SectionId::Data as u8 {
            binary::append(&mut bytes, id, content);
        }
    }
    data.append_to(&mut bytes);
    Ok(bytes)
}

/// Returns a segment for each run of blocks that are not all zeros.
fn segments(memory: &[u8]) -> DataSection {
    let is_used: Vec<bool> = memory.chunks(BLOCK_BYTES).map(|block| block != [0; BLOCK_BYTES]).collect();
    let (mut data, mut start) = (DataSection::new(), 0);
    for run in is_used.chunk_by(|a, b| a == b) {
        let end = start + run.len() * BLOCK_BYTES;
        if run[0] {
            // An active segment of memory 0. `DataSection::active` would copy it byte by byte.
            let mut segment = vec![0];
            ConstExpr::i32_const(start as i32).encode(&mut segment);
            memory[start..end].encode(&mut segment);
            data.raw(&segment);
        }
        start = end;
    }
    data
}

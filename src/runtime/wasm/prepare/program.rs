//! Joins a WASI program with the component that keeps its tables.
//!
//! The component keeps all of its parts. Three core modules are added, and its export `behavior` then leads
//! to the first of them, the runner. `guests/runner` has their sources.
//!
//! # Layout
//! - `returning`: rewrites the program so that its instance can be rewound

mod returning;

use std::collections::HashMap;

use wasm_encoder::reencode::{Reencode, ReencodeComponent, RoundtripReencoder};
use wasm_encoder::{
    Alias, CanonicalFunctionSection, CanonicalOption, ComponentAliasSection, ComponentExportKind,
    ComponentExportSection, ComponentImportSection, ComponentInstanceSection, ComponentSection,
    ComponentSectionId, ComponentTypeRef, ComponentTypeSection, ComponentValType, ExportKind, ImportSection,
    InstanceSection, InstanceType, ModuleArg, PrimitiveValType, Section, SectionId,
};
use wasmparser::types::TypesRef;
use wasmparser::{BinaryReader, CanonicalFunction, ComponentInstance, ImportSectionReader};
use wasmtime::{Result, bail, format_err};

use crate::wasm::binary::{self, HEADER_BYTES, entries};

/// The name under which a program imports its system calls.
pub const WASI: &str = "wasi_snapshot_preview1";

const BEHAVIOR: &str = "statehouse:machine/behavior@0.1.0";
const PROCESS: &str = "statehouse:machine/process@0.1.0";
const PROCESS_FUNCTIONS: [&str; 3] = ["answer", "refuse", "write-error"];

/// The functions of `behavior`, in the order in which a component lifts them.
const FUNCTIONS: [&str; 2] = ["apply", "query"];

/// The core modules that are added.
pub struct ProgramParts<'a> {
    pub runner: &'a [u8],
    pub program: &'a [u8],
    /// Gives the runner the program's memory.
    pub memory: &'a [u8],
}

/// Returns the joined component. The caller must validate it.
pub fn join(tables: &[u8], parts: &ProgramParts) -> Result<Vec<u8>> {
    let mut bytes = tables[..HEADER_BYTES].to_vec();
    let (mut lifts, mut behavior) = (Vec::new(), None);
    for (id, content) in binary::sections(tables)? {
        if id == ComponentSectionId::CanonicalFunction as u8 {
            lifts.extend(entries(content)?.into_iter().filter_map(Lift::of));
        } else if id == ComponentSectionId::Instance as u8 {
            behavior = entries::<ComponentInstance>(content)?.pop();
        }
        if id != ComponentSectionId::Export as u8 && id != ComponentSectionId::CoreCustom as u8 {
            binary::append(&mut bytes, id, content);
        }
    }
    let (Ok(lifts), Some(behavior)) = (<[Lift; 2]>::try_from(lifts), behavior) else {
        bail!("the component of the tables exports more or less than `behavior`");
    };
    import_process(&mut bytes)?;
    let runner = instantiate(&mut bytes, &lifts, parts)?;
    export_behavior(&mut bytes, runner, &lifts, behavior)?;
    Ok(bytes)
}

/// A core function that a component offers as one of its own.
struct Lift {
    core_function: u32,
    ty: u32,
    options: Vec<CanonicalOption>,
}

impl Lift {
    fn of(function: CanonicalFunction) -> Option<Lift> {
        let CanonicalFunction::Lift { core_func_index, type_index, options } = function else { return None };
        let options = options.iter().filter_map(|option| RoundtripReencoder.canonical_option(*option).ok());
        Some(Lift { core_function: core_func_index, ty: type_index, options: options.collect() })
    }

    fn option(&self, index_of: impl Fn(&CanonicalOption) -> Option<u32>) -> Result<u32> {
        self.options.iter().find_map(index_of).ok_or_else(|| format_err!("`behavior` lacks an option"))
    }
}

/// Imports `process`. Its functions become the last ones of the component.
fn import_process(bytes: &mut Vec<u8>) -> Result<()> {
    let types = binary::types(bytes)?;
    let (ty, instance) = (types.as_ref().component_type_count(), types.as_ref().component_instance_count());
    let mut process = InstanceType::new();
    process.ty().defined_type().list(PrimitiveValType::U8);
    process.ty().function().params([("answer", ComponentValType::Type(0))]).result(None);
    let refusal = [("code", PrimitiveValType::U32), ("message", PrimitiveValType::String)];
    process.ty().function().params(refusal).result(None);
    process.export("answer", ComponentTypeRef::Func(1)).export("refuse", ComponentTypeRef::Func(2));
    process.ty().function().params([("bytes", ComponentValType::Type(0))]).result(None);
    process.export("write-error", ComponentTypeRef::Func(3));
    ComponentTypeSection::new().instance(&process).append_to_component(bytes);
    ComponentImportSection::new().import(PROCESS, ComponentTypeRef::Instance(ty)).append_to_component(bytes);
    for name in PROCESS_FUNCTIONS {
        let alias = Alias::InstanceExport { instance, kind: ComponentExportKind::Func, name };
        ComponentAliasSection::new().alias(alias).append_to_component(bytes);
    }
    Ok(())
}

/// Adds and instantiates the core modules. Returns the runner's instance.
fn instantiate(bytes: &mut Vec<u8>, [apply, query]: &[Lift; 2], parts: &ProgramParts) -> Result<u32> {
    use CanonicalOption::{Memory, PostReturn, Realloc};
    let types = binary::types(bytes)?;
    let types: TypesRef = types.as_ref();
    let memory = query.option(|it| if let Memory(index) = it { Some(*index) } else { None })?;
    let realloc = query.option(|it| if let Realloc(index) = it { Some(*index) } else { None })?;
    let free_result = query.option(|it| if let PostReturn(index) = it { Some(*index) } else { None })?;

    let (count, mut lowered) = (types.component_function_count(), CanonicalFunctionSection::new());
    for function in count - PROCESS_FUNCTIONS.len() as u32..count {
        lowered.lower(function, [Memory(memory)]);
    }
    lowered.append_to_component(bytes);
    let process = PROCESS_FUNCTIONS.into_iter().zip(types.function_count()..);

    let (program, imported) = with_distinct_imports(&returning::rewritten(parts.program)?)?;
    for module in [parts.runner, &program, parts.memory] {
        binary::append(bytes, ComponentSectionId::CoreModule.into(), module);
    }
    let (module, host) = (types.module_count(), types.core_instance_count());
    let (runner, program) = (ModuleArg::Instance(host + 1), ModuleArg::Instance(host + 2));
    let mut instances = InstanceSection::new();
    let of_tables = [
        ("memory", ExportKind::Memory, memory),
        ("realloc", ExportKind::Func, realloc),
        ("apply", ExportKind::Func, apply.core_function),
        ("query", ExportKind::Func, query.core_function),
        ("free-result", ExportKind::Func, free_result),
    ];
    let process = process.map(|(name, function)| (name, ExportKind::Func, function));
    instances.export_items(Vec::from_iter(of_tables.into_iter().chain(process)));
    instances.instantiate(module, [("host", ModuleArg::Instance(host))]);
    instances.instantiate(module + 1, imported.iter().map(|name| (name, runner)));
    instances.instantiate(module + 2, [("runner", runner), ("program", program)]).append_to_component(bytes);
    Ok(host + 1)
}

/// Exports an instance like `behavior`, with the functions of the runner.
fn export_behavior(
    bytes: &mut Vec<u8>,
    runner: u32,
    lifts: &[Lift; 2],
    behavior: ComponentInstance,
) -> Result<()> {
    let ComponentInstance::Instantiate { component_index, args } = behavior else {
        bail!("`behavior` is not the instance of a component");
    };
    let types = binary::types(bytes)?;
    let types = types.as_ref();
    for ((name, lift), core_function) in FUNCTIONS.into_iter().zip(lifts).zip(types.function_count()..) {
        let alias = Alias::CoreInstanceExport { instance: runner, kind: ExportKind::Func, name };
        ComponentAliasSection::new().alias(alias).append_to_component(bytes);
        CanonicalFunctionSection::new()
            .lift(core_function, lift.ty, lift.options.clone())
            .append_to_component(bytes);
    }
    let arguments = args.iter().map(|argument| {
        let function =
            FUNCTIONS.iter().position(|name| argument.name.strip_prefix("import-func-") == Some(name));
        let index = function.map_or(argument.index, |at| types.component_function_count() + at as u32);
        (argument.name, argument.kind.into(), index)
    });
    ComponentInstanceSection::new().instantiate(component_index, arguments).append_to_component(bytes);
    let mut exports = ComponentExportSection::new();
    exports.export(BEHAVIOR, ComponentExportKind::Instance, types.component_instance_count(), None);
    exports.append_to_component(bytes);
    Ok(())
}

/// Moves each repetition of an import, as Go has them, to a module name of its own: a component refuses
/// repetitions. Also returns the module names.
fn with_distinct_imports(program: &[u8]) -> Result<(Vec<u8>, Vec<String>)> {
    let (mut renamed, mut modules) = (program[..HEADER_BYTES].to_vec(), vec![WASI.to_owned()]);
    for (id, content) in binary::sections(program)? {
        if id != SectionId::Import as u8 {
            binary::append(&mut renamed, id, content);
            continue;
        }
        let (mut section, mut counts) = (ImportSection::new(), HashMap::new());
        for import in ImportSectionReader::new(BinaryReader::new(content, 0))?.into_imports() {
            let import = import?;
            let earlier = *counts.entry(import.name).and_modify(|count| *count += 1).or_insert(0);
            if earlier == modules.len() {
                modules.push(format!("{WASI}#{earlier}"));
            }
            section.import(&modules[earlier], import.name, RoundtripReencoder.entity_type(import.ty)?);
        }
        section.append_to(&mut renamed);
    }
    Ok((renamed, modules))
}

//! Reads the core modules and instances of a valid component, and resolves their imports.

use std::collections::HashMap;

use wasm_encoder::{ComponentSectionId, SectionId};
use wasmparser::{
    BinaryReader, CanonicalFunction, ComponentAlias, ComponentExport, ComponentExternalKind, ComponentImport,
    ComponentType, ComponentTypeRef, ExternalKind, FromReader, Import, ImportSectionReader, Instance,
    TypeRef,
};
use wasmtime::{Result, bail, ensure};

use crate::wasm::binary::{self, entries};

/// The number of kinds of core items that guests may use: functions, tables, memories and globals.
pub const KINDS: usize = 4;

/// A core function, table, memory or global of a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Item<'a> {
    /// A function that the component itself defines, such as a lowered import. They are numbered from 0.
    Canonical(u32),
    /// An export of an instance of a module.
    Export { instance: u32, name: &'a str },
}

pub struct CoreModule<'a> {
    pub bytes: &'a [u8],
    imports: Vec<Import<'a>>,
}

impl<'a> CoreModule<'a> {
    fn read(bytes: &'a [u8]) -> Result<CoreModule<'a>> {
        // The linked component creates its instances in another order.
        ensure!(binary::section(bytes, SectionId::Start)?.is_none(), "a module has a start function");
        let section = binary::section(bytes, SectionId::Import)?.unwrap_or(&[0]);
        let imports = ImportSectionReader::new(BinaryReader::new(section, 0))?.into_imports();
        Ok(CoreModule { bytes, imports: imports.collect::<Result<_, _>>()? })
    }

    /// The entries of a section; none if the module lacks it.
    pub fn entries<T: FromReader<'a>>(&self, id: SectionId) -> Result<Vec<T>> {
        Ok(binary::entries_in(self.bytes, id)?)
    }
}

enum CoreInstance<'a> {
    /// An instance of a module, with the instances that provide its imports.
    Module { module: u32, arguments: HashMap<&'a str, u32> },
    /// Existing items under new names.
    Bundle(HashMap<&'a str, Item<'a>>),
}

/// The core index spaces of a component.
#[derive(Default)]
pub struct Graph<'a> {
    modules: Vec<CoreModule<'a>>,
    instances: Vec<CoreInstance<'a>>,
    items: [Vec<Item<'a>>; KINDS],
    canonical_count: u32,
}

impl<'a> Graph<'a> {
    pub fn read(component: &'a [u8]) -> Result<Graph<'a>> {
        let mut graph = Graph::default();
        for (id, content) in binary::sections(component)? {
            let is = |section: ComponentSectionId| id == section as u8;
            if is(ComponentSectionId::CoreModule) {
                graph.modules.push(CoreModule::read(content)?);
            } else if is(ComponentSectionId::CoreInstance) {
                entries(content)?.into_iter().for_each(|instance| graph.add_instance(instance));
            } else if is(ComponentSectionId::Alias) {
                entries(content)?.into_iter().try_for_each(|alias| graph.add_alias(alias))?;
            } else if is(ComponentSectionId::CanonicalFunction) {
                for _ in entries(content)?.into_iter().filter(is_core_function) {
                    let item = Item::Canonical(super::next(&mut graph.canonical_count));
                    graph.items[ExternalKind::Func as usize].push(item);
                }
            } else {
                ensure!(!has_core_index(id, content)?, "it has a resource, or imports or exports a module");
            }
        }
        Ok(graph)
    }

    fn add_instance(&mut self, instance: Instance<'a>) {
        let instance = match instance {
            Instance::Instantiate { module_index, args } => CoreInstance::Module {
                module: module_index,
                arguments: args.iter().map(|argument| (argument.name, argument.index)).collect(),
            },
            Instance::FromExports(exports) => CoreInstance::Bundle(
                exports.iter().map(|export| (export.name, self.item(export.kind, export.index))).collect(),
            ),
        };
        self.instances.push(instance);
    }

    fn add_alias(&mut self, alias: ComponentAlias<'a>) -> Result<()> {
        match alias {
            ComponentAlias::CoreInstanceExport { kind, instance_index, name } => {
                let item = self.export(instance_index, name);
                self.items[kind as usize].push(item);
            }
            ComponentAlias::InstanceExport { kind, .. } if kind != ComponentExternalKind::Module => {}
            _ => bail!("it has an outer alias, or an alias of a module"),
        }
        Ok(())
    }

    pub fn item(&self, kind: ExternalKind, index: u32) -> Item<'a> {
        self.items[kind as usize][index as usize]
    }

    fn export(&self, instance: u32, name: &'a str) -> Item<'a> {
        match &self.instances[instance as usize] {
            CoreInstance::Module { .. } => Item::Export { instance, name },
            CoreInstance::Bundle(items) => items[name],
        }
    }

    /// The instances of modules, in the order of their creation.
    pub fn instantiated(&self) -> impl Iterator<Item = u32> {
        let numbered = (0..).zip(&self.instances);
        numbered
            .filter_map(|(index, instance)| matches!(instance, CoreInstance::Module { .. }).then_some(index))
    }

    /// The module and the arguments of an instance that is no bundle.
    fn instantiation(&self, instance: u32) -> (&CoreModule<'a>, &HashMap<&'a str, u32>) {
        match &self.instances[instance as usize] {
            CoreInstance::Module { module, arguments } => (&self.modules[*module as usize], arguments),
            CoreInstance::Bundle(_) => unreachable!("exports are resolved through bundles"),
        }
    }

    pub fn module(&self, instance: u32) -> &CoreModule<'a> {
        self.instantiation(instance).0
    }

    /// The imports of an instance, each with the item that it receives.
    pub fn imports(&self, instance: u32) -> impl Iterator<Item = (Import<'a>, Item<'a>)> {
        let (module, arguments) = self.instantiation(instance);
        module.imports.iter().map(|import| (*import, self.export(arguments[import.module], import.name)))
    }
}

/// Whether another section of a component refers to a core function or module, or adds one.
fn has_core_index(id: u8, content: &[u8]) -> Result<bool> {
    Ok(if id == ComponentSectionId::Type as u8 {
        entries(content)?.iter().any(|ty| matches!(ty, ComponentType::Resource { .. }))
    } else if id == ComponentSectionId::Import as u8 {
        entries(content)?
            .iter()
            .any(|import: &ComponentImport| matches!(import.ty, ComponentTypeRef::Module(_)))
    } else if id == ComponentSectionId::Export as u8 {
        entries(content)?.iter().any(|export: &ComponentExport| export.kind == ComponentExternalKind::Module)
    } else {
        false
    })
}

pub fn is_core_function(function: &CanonicalFunction) -> bool {
    !matches!(function, CanonicalFunction::Lift { .. })
}

pub fn kind_of(ty: TypeRef) -> ExternalKind {
    match ty {
        TypeRef::Func(_) | TypeRef::FuncExact(_) => ExternalKind::Func,
        TypeRef::Table(_) => ExternalKind::Table,
        TypeRef::Memory(_) => ExternalKind::Memory,
        TypeRef::Global(_) => ExternalKind::Global,
        TypeRef::Tag(_) => ExternalKind::Tag,
    }
}

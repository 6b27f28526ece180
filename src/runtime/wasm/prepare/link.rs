//! Links the shared libraries of a component into one core module, when a project is built.
//!
//! An interpreter, libc and the bindings are core modules that share one memory and one table of functions.
//! wasmtime fills an imported table in every new instance, but a module's own table only where it is used. A
//! stored machine has a new instance for each batch, so this was most of a batch's fixed cost.
//!
//! Promises: the same answers and the same fuel for each call. The memory and its data are in a module of
//! their own, so the linked code is the same in the next build, and its compiled code can come from a cache.
//!
//! # Layout
//! - `graph`: reads a component's core modules and instances; `libraries`: writes the linked module

pub(super) mod graph;
mod libraries;

use std::collections::{BTreeMap, HashMap};

use wasm_encoder::reencode::{self, Reencode, ReencodeComponent, RoundtripReencoder};
use wasm_encoder::{
    Alias, CanonicalFunctionSection, ComponentAliasSection, ComponentSection, ComponentSectionId, ExportKind,
    InstanceSection, ModuleArg,
};
use wasmparser::{CanonicalFunction, ComponentAlias, ExternalKind, Parser, Payload};
use wasmtime::{Result, bail, format_err};

use self::graph::{Graph, Item};
use self::libraries::Libraries;
use crate::wasm::binary::{self, HEADER_BYTES, entries};

/// The indexes of the two new modules.
const CODE_MODULE: u32 = 0;
const MEMORY_MODULE: u32 = 1;

/// The custom section that marks a core module as a shared library.
const LIBRARY_SECTION: &str = "dylink.0";

/// Whether a component contains a shared library.
pub fn has_libraries(component: &[u8]) -> bool {
    let mut payloads = Parser::new(0).parse_all(component).map_while(Result::ok);
    payloads.any(|payload| matches!(payload, Payload::CustomSection(it) if it.name() == LIBRARY_SECTION))
}

/// Returns the component with its libraries linked. Fails if it has another structure than `wit-component`
/// gives to shared libraries, after their initialization.
pub fn link(component: &[u8]) -> Result<Vec<u8>> {
    link_keeping(component, &[])
}

/// Like [`link()`], but the functions of libraries that have one of the names `kept` stay exported.
pub fn link_keeping(component: &[u8], kept: &[&str]) -> Result<Vec<u8>> {
    binary::types(component)?;
    let graph = Graph::read(component)?;
    let libraries = Libraries::of(&graph)?;
    let mut writer = Writer::new(&graph, &libraries);
    for (id, content) in binary::sections(component)? {
        writer.section(id, content)?;
    }
    // An instance that nothing refers to may fill the table of another.
    for instance in graph.instantiated().filter(|instance| !libraries.contains(*instance)) {
        writer.instance(Owner::Other(instance))?;
    }
    let mut linked = component[..HEADER_BYTES].to_vec();
    for module in [libraries.code_module(&writer.exports, kept)?, libraries.memory_module()?] {
        binary::append(&mut linked, ComponentSectionId::CoreModule.into(), &module);
    }
    linked.extend(writer.bytes);
    binary::types(&linked)?;
    Ok(linked)
}

/// A core instance of the linked component.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Owner {
    Code,
    Memory,
    /// An instance of the original component that is no library.
    Other(u32),
}

/// Writes the sections of the linked component. Each core instance and alias precedes its first use.
struct Writer<'a> {
    graph: &'a Graph<'a>,
    libraries: &'a Libraries<'a>,
    bytes: Vec<u8>,
    /// The new indexes. An instance has none while its imports are being written.
    instances: HashMap<Owner, Option<u32>>,
    items: HashMap<Item<'a>, u32>,
    /// The functions that the linked module must export.
    exports: Vec<Item<'a>>,
    /// The sizes of the new index spaces; those of items by their kind.
    module_count: u32,
    instance_count: u32,
    item_counts: [u32; graph::KINDS],
    canonical_count: u32,
}

impl<'a> Writer<'a> {
    fn new(graph: &'a Graph<'a>, libraries: &'a Libraries<'a>) -> Writer<'a> {
        Writer {
            graph,
            libraries,
            bytes: Vec::new(),
            instances: HashMap::new(),
            items: HashMap::new(),
            exports: Vec::new(),
            module_count: MEMORY_MODULE + 1,
            instance_count: 0,
            item_counts: [0; graph::KINDS],
            canonical_count: 0,
        }
    }

    /// Copies a section of the original, without its core modules, instances and aliases.
    fn section(&mut self, id: u8, content: &'a [u8]) -> Result<()> {
        let is = |section: ComponentSectionId| id == section as u8;
        let is_names = is(ComponentSectionId::CoreCustom) && content.starts_with(b"\x0ecomponent-name");
        if is(ComponentSectionId::Alias) {
            for alias in entries::<ComponentAlias>(content)? {
                if !matches!(alias, ComponentAlias::CoreInstanceExport { .. }) {
                    let alias = RoundtripReencoder.component_alias(alias)?;
                    ComponentAliasSection::new().alias(alias).append_to_component(&mut self.bytes);
                }
            }
        } else if is(ComponentSectionId::CanonicalFunction) {
            entries(content)?.into_iter().try_for_each(|function| self.canonical(function))?;
        } else if !(is(ComponentSectionId::CoreModule) || is(ComponentSectionId::CoreInstance) || is_names) {
            binary::append(&mut self.bytes, id, content);
        }
        Ok(())
    }

    fn canonical(&mut self, function: CanonicalFunction) -> Result<()> {
        let is_core = graph::is_core_function(&function);
        let mut section = CanonicalFunctionSection::new();
        self.parse_component_canonical(&mut section, function).map_err(failure)?;
        section.append_to_component(&mut self.bytes);
        if is_core {
            let item = Item::Canonical(next(&mut self.canonical_count));
            self.items.insert(item, next(&mut self.item_counts[ExternalKind::Func as usize]));
        }
        Ok(())
    }

    /// Returns the new index of an item.
    fn item(&mut self, kind: ExternalKind, item: Item<'a>) -> Result<u32> {
        if let Some(index) = self.items.get(&item) {
            return Ok(*index);
        }
        let Item::Export { instance, name } = item else {
            bail!("a library is used before one of its imports is defined");
        };
        let (owner, name) = match kind {
            _ if !self.libraries.contains(instance) => (Owner::Other(instance), name.to_owned()),
            ExternalKind::Memory => (Owner::Memory, libraries::MEMORY.to_owned()),
            ExternalKind::Table => (Owner::Code, libraries::TABLE.to_owned()),
            ExternalKind::Func => {
                self.exports.push(item);
                (Owner::Code, (self.exports.len() - 1).to_string())
            }
            _ => bail!("`{name}` of a library is used outside of the libraries"),
        };
        let alias =
            Alias::CoreInstanceExport { instance: self.instance(owner)?, kind: kind.into(), name: &name };
        ComponentAliasSection::new().alias(alias).append_to_component(&mut self.bytes);
        let index = next(&mut self.item_counts[kind as usize]);
        self.items.insert(item, index);
        Ok(index)
    }

    /// Returns the new index of an instance.
    fn instance(&mut self, owner: Owner) -> Result<u32> {
        if let Some(index) = self.instances.get(&owner) {
            return index.ok_or_else(|| format_err!("the libraries and another module import each other"));
        }
        self.instances.insert(owner, None);
        let (module, imports) = match owner {
            Owner::Code => (CODE_MODULE, self.libraries.imports()),
            Owner::Memory => (MEMORY_MODULE, Vec::new()),
            Owner::Other(instance) => {
                let module = self.graph.module(instance).bytes;
                binary::append(&mut self.bytes, ComponentSectionId::CoreModule.into(), module);
                (next(&mut self.module_count), self.graph.imports(instance).collect())
            }
        };
        let mut arguments: BTreeMap<&str, BTreeMap<&str, (ExportKind, u32)>> = BTreeMap::new();
        for (import, item) in imports {
            let kind = graph::kind_of(import.ty);
            let index = self.item(kind, item)?;
            arguments.entry(import.module).or_default().insert(import.name, (kind.into(), index));
        }
        let mut section = InstanceSection::new();
        let arguments = Vec::from_iter(arguments.into_iter().map(|(name, items)| {
            section.export_items(items.into_iter().map(|(name, (kind, index))| (name, kind, index)));
            (name, ModuleArg::Instance(next(&mut self.instance_count)))
        }));
        section.instantiate(module, arguments).append_to_component(&mut self.bytes);
        let index = next(&mut self.instance_count);
        self.instances.insert(owner, Some(index));
        Ok(index)
    }
}

impl Reencode for Writer<'_> {
    type Error = wasmtime::Error;

    fn function_index(&mut self, index: u32) -> Reencoded<u32> {
        let kind = ExternalKind::Func;
        self.item(kind, self.graph.item(kind, index)).map_err(reencode::Error::UserError)
    }

    fn memory_index(&mut self, index: u32) -> Reencoded<u32> {
        let kind = ExternalKind::Memory;
        self.item(kind, self.graph.item(kind, index)).map_err(reencode::Error::UserError)
    }
}

impl ReencodeComponent for Writer<'_> {}

type Reencoded<T> = Result<T, reencode::Error<wasmtime::Error>>;

fn failure(error: reencode::Error<wasmtime::Error>) -> wasmtime::Error {
    format_err!("{error}")
}

/// Takes the next index of an index space.
fn next(count: &mut u32) -> u32 {
    std::mem::replace(count, *count + 1)
}

#[cfg(test)]
mod tests;

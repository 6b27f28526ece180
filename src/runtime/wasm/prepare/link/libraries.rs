//! Writes the libraries of a component as one core module, and their memory as another.
//!
//! The libraries are the module that defines the memory and the table, and all modules that import only that
//! table. Their globals that no code changes, such as the addresses of symbols, become constants.

use std::collections::{BTreeMap, HashMap, HashSet};

use wasm_encoder::reencode::{self, Reencode};
use wasm_encoder::{
    CodeSection, ConstExpr, CustomSection, ElementSection, EntityType, ExportKind, ExportSection,
    FunctionSection, GlobalSection, ImportSection, Instruction, MemorySection, Module, NameMap, NameSection,
    RawSection, SectionId, TableSection, TypeSection,
};
use wasmparser::{
    BinaryReader, Element, ElementKind, Export, ExternalKind, FunctionBody, Global, GlobalType, Import,
    MemoryType, Name, NameSectionReader, Operator, RecGroup, Table, TypeRef,
};
use wasmtime::{Result, bail, ensure, format_err};

use super::graph::{CoreModule, Graph, Item};
use super::{LIBRARY_SECTION, Reencoded, failure};
use crate::wasm::binary;

/// The name of the memory, in the export of its module and in the import of the linked one.
pub const MEMORY: &str = "memory";
/// The name under which the linked module exports the table.
pub const TABLE: &str = "table";

/// The libraries of a component, with the indexes of their items in the linked module.
pub struct Libraries<'a> {
    /// By their instance. The first defines the memory and the table.
    libraries: BTreeMap<u32, Library<'a>>,
    /// The imports of the linked module, each with the item that it receives. The first is the memory.
    imports: Vec<(String, TypeRef, Item<'a>)>,
    /// The indexes of the functions and globals that libraries can import.
    indexes: HashMap<Item<'a>, u32>,
    function_count: u32,
    /// The type and the initial value of each global.
    globals: Vec<(GlobalType, i32)>,
}

struct Library<'a> {
    module: &'a CoreModule<'a>,
    first_type: u32,
    /// For each function, its index in the linked module.
    functions: Vec<u32>,
    /// For each global, its index in [`Libraries::globals`].
    globals: Vec<u32>,
    /// Empty for a library without exports: its only function has initialized the others, and cannot run
    /// again.
    bodies: Vec<FunctionBody<'a>>,
}

/// A global in the linked module.
#[derive(Clone, Copy)]
enum LinkedGlobal {
    Constant(i32),
    Variable(u32),
}

impl<'a> Libraries<'a> {
    pub fn of(graph: &'a Graph<'a>) -> Result<Libraries<'a>> {
        let mut owners = Vec::new();
        for instance in graph.instantiated() {
            let memories = graph.module(instance).entries::<MemoryType>(SectionId::Memory)?;
            owners.extend(memories.into_iter().map(|memory| (instance, memory)));
        }
        let [(main, memory)] = owners[..] else { bail!("it has {} memories instead of one", owners.len()) };
        let shares_table = |instance: &u32| {
            let tables =
                graph.imports(*instance).filter(|(import, _)| matches!(import.ty, TypeRef::Table(_)));
            matches!(Vec::from_iter(tables)[..], [(_, Item::Export { instance, .. })] if instance == main)
        };
        let memory =
            (MEMORY.to_owned(), TypeRef::Memory(memory), Item::Export { instance: main, name: MEMORY });
        let (libraries, indexes, globals) = Default::default();
        let mut linked = Libraries { libraries, imports: vec![memory], indexes, function_count: 0, globals };
        let mut first_type = 0;
        for instance in graph.instantiated().filter(|instance| *instance == main || shares_table(instance)) {
            let (module, (functions, globals, bodies)) = (graph.module(instance), Default::default());
            linked.libraries.insert(instance, Library { module, first_type, functions, globals, bodies });
            graph.imports(instance).try_for_each(|import| linked.add_import(import, first_type))?;
            first_type += module.entries::<RecGroup>(SectionId::Type)?.len() as u32;
        }
        // Imported functions have the first indexes, so this is a second pass.
        for instance in Vec::from_iter(linked.libraries.keys().copied()) {
            linked.add_definitions(graph, instance, instance == main)?;
        }
        Ok(linked)
    }

    pub fn contains(&self, instance: u32) -> bool {
        self.libraries.contains_key(&instance)
    }

    /// Makes the import of a library one of the linked module, unless a library provides it.
    fn add_import(&mut self, (import, item): (Import, Item<'a>), first_type: u32) -> Result<()> {
        let is_internal = matches!(item, Item::Export { instance, .. } if self.contains(instance));
        if is_internal || self.indexes.contains_key(&item) {
            return Ok(());
        }
        let TypeRef::Func(ty) = import.ty else {
            bail!("`{}` comes from outside of the libraries", import.name)
        };
        let index = super::next(&mut self.function_count);
        self.indexes.insert(item, index);
        self.imports.push((index.to_string(), TypeRef::Func(first_type + ty), item));
        Ok(())
    }

    /// Numbers the functions and globals of a library. It imports only from those before it.
    fn add_definitions(&mut self, graph: &'a Graph<'a>, instance: u32, is_main: bool) -> Result<()> {
        let library = self.libraries.get_mut(&instance).expect("the first pass has added it");
        let module = library.module;
        ensure!(
            module.entries::<Table>(SectionId::Table)?.len() == usize::from(is_main)
                && (is_main || binary::section(module.bytes, SectionId::Data)?.is_none()),
            "a library has data or a table of its own"
        );
        for (import, item) in graph.imports(instance) {
            match import.ty {
                TypeRef::Func(_) => library.functions.push(self.indexes[&item]),
                TypeRef::Global(_) => library.globals.push(self.indexes[&item]),
                _ => {}
            }
        }
        let exports = module.entries::<Export>(SectionId::Export)?;
        if !exports.is_empty() {
            library.bodies = module.entries(SectionId::Code)?;
        }
        library.functions.extend(library.bodies.iter().map(|_| super::next(&mut self.function_count)));
        for Global { ty, init_expr } in module.entries(SectionId::Global)? {
            let value = evaluate(&init_expr, |index| self.globals[library.globals[index] as usize].1)?;
            library.globals.push(self.globals.len() as u32);
            self.globals.push((ty, value));
        }
        for Export { name, kind, index } in exports {
            let indexes = match kind {
                ExternalKind::Func => &library.functions,
                ExternalKind::Global => &library.globals,
                _ => continue,
            };
            self.indexes.insert(Item::Export { instance, name }, indexes[index as usize]);
        }
        Ok(())
    }

    /// The imports of the linked module, each with the item that it receives.
    pub fn imports(&'a self) -> Vec<(Import<'a>, Item<'a>)> {
        self.imports.iter().map(|(name, ty, item)| (Import { module: "env", name, ty: *ty }, *item)).collect()
    }

    fn main(&self) -> &CoreModule<'a> {
        self.libraries.values().next().expect("one library defines the memory").module
    }

    /// Writes the module with the memory and its data.
    pub fn memory_module(&self) -> Result<Vec<u8>> {
        let (mut module, mut memories) = (Module::new(), MemorySection::new());
        for memory in self.main().entries::<MemoryType>(SectionId::Memory)? {
            memories.memory(memory.into());
        }
        module.section(&memories).section(ExportSection::new().export(MEMORY, ExportKind::Memory, 0));
        if let Some(data) = binary::section(self.main().bytes, SectionId::Data)? {
            module.section(&RawSection { id: SectionId::Data.into(), data });
        }
        Ok(module.finish())
    }

    /// Writes the linked module. It exports the functions `exports`, each under its position, and those
    /// that have one of the names `kept`.
    pub fn code_module(&self, exports: &[Item<'a>], kept: &[&'a str]) -> Result<Vec<u8>> {
        let mut sections = Sections::default();
        let globals = self.link_globals(&mut sections.globals)?;
        for library in self.libraries.values() {
            Relocation { library, globals: &globals }.append_to(&mut sections, &self.globals)?;
        }
        let (mut imports, mut tables, mut exported) =
            <(ImportSection, TableSection, ExportSection)>::default();
        for (Import { module, name, ty }, _) in self.imports() {
            imports.import(module, name, EntityType::try_from(ty)?);
        }
        for table in self.main().entries::<Table>(SectionId::Table)? {
            tables.table(table.ty.try_into()?);
        }
        exported.export(TABLE, ExportKind::Table, 0);
        for (position, item) in exports.iter().enumerate() {
            exported.export(&position.to_string(), ExportKind::Func, self.indexes[item]);
        }
        for &name in kept {
            let index_in = |&instance: &u32| self.indexes.get(&Item::Export { instance, name });
            if let Some(index) = self.libraries.keys().find_map(index_in) {
                exported.export(name, ExportKind::Func, *index);
            }
        }
        let (mut module, mut names) = (Module::new(), NameSection::new());
        names.functions(&sections.names);
        // Nodes accept libc's imports of the network only from a shared library.
        module.section(&CustomSection { name: LIBRARY_SECTION.into(), data: [][..].into() });
        module.section(&sections.types).section(&imports).section(&sections.functions).section(&tables);
        module.section(&sections.globals).section(&exported).section(&sections.elements);
        module.section(&sections.code).section(&names);
        Ok(module.finish())
    }

    /// Decides which globals are constants, and adds the others to `section`.
    fn link_globals(&self, section: &mut GlobalSection) -> Result<Vec<LinkedGlobal>> {
        let mut changed = HashSet::new();
        for library in self.libraries.values() {
            for body in &library.bodies {
                for operator in body.get_operators_reader()? {
                    if let Operator::GlobalSet { global_index } = operator? {
                        changed.insert(library.globals[global_index as usize]);
                    }
                }
            }
        }
        let link = |(index, &(ty, value)): (u32, &(GlobalType, i32))| {
            if !changed.contains(&index) {
                return Ok(LinkedGlobal::Constant(value));
            }
            section.global(ty.try_into()?, &ConstExpr::i32_const(value));
            Ok(LinkedGlobal::Variable(section.len() - 1))
        };
        (0..).zip(&self.globals).map(link).collect()
    }
}

/// The sections of the linked module to which each library contributes.
#[derive(Default)]
struct Sections {
    types: TypeSection,
    functions: FunctionSection,
    globals: GlobalSection,
    elements: ElementSection,
    code: CodeSection,
    /// The names of functions, for backtraces.
    names: NameMap,
}

/// Translates the indexes of one library.
struct Relocation<'a> {
    library: &'a Library<'a>,
    globals: &'a [LinkedGlobal],
}

impl Relocation<'_> {
    fn append_to(&mut self, sections: &mut Sections, initial: &[(GlobalType, i32)]) -> Result<()> {
        let Library { module, first_type, functions, globals, bodies } = self.library;
        for group in module.entries(SectionId::Type)? {
            self.parse_recursive_type_group(sections.types.ty(), group).map_err(failure)?;
        }
        for (ty, body) in module.entries::<u32>(SectionId::Function)?.into_iter().zip(bodies) {
            sections.functions.function(first_type + ty);
            self.parse_function_body(&mut sections.code, body.clone()).map_err(failure)?;
        }
        for element in module.entries::<Element>(SectionId::Element)? {
            let ElementKind::Active { offset_expr, .. } = element.kind else {
                bail!("a library has elements that are not for the shared table");
            };
            let offset = evaluate(&offset_expr, |index| initial[globals[index] as usize].1)?;
            let items = self.element_items(element.items).map_err(failure)?;
            sections.elements.active(None, &ConstExpr::i32_const(offset), items);
        }
        let defined = functions.len() - bodies.len()..functions.len();
        for (index, name) in function_names(module)?.into_iter().filter(|(index, _)| defined.contains(index))
        {
            sections.names.append(functions[index], name);
        }
        Ok(())
    }

    fn global(&self, index: u32) -> LinkedGlobal {
        self.globals[self.library.globals[index as usize] as usize]
    }
}

impl Reencode for Relocation<'_> {
    type Error = wasmtime::Error;

    fn type_index(&mut self, index: u32) -> Reencoded<u32> {
        Ok(self.library.first_type + index)
    }

    fn function_index(&mut self, index: u32) -> Reencoded<u32> {
        let index = self.library.functions.get(index as usize);
        index.copied().ok_or_else(|| unsupported("a function of a library without exports"))
    }

    fn data_index(&mut self, _: u32) -> Reencoded<u32> {
        Err(unsupported("a data segment"))
    }

    fn element_index(&mut self, _: u32) -> Reencoded<u32> {
        Err(unsupported("an element segment"))
    }

    fn instruction<'a>(&mut self, operator: Operator<'a>) -> Reencoded<Instruction<'a>> {
        let (Operator::GlobalGet { global_index } | Operator::GlobalSet { global_index }) = operator else {
            return reencode::utils::instruction(self, operator);
        };
        Ok(match (self.global(global_index), operator) {
            (LinkedGlobal::Constant(value), _) => Instruction::I32Const(value),
            (LinkedGlobal::Variable(index), Operator::GlobalGet { .. }) => Instruction::GlobalGet(index),
            (LinkedGlobal::Variable(index), _) => Instruction::GlobalSet(index),
        })
    }
}

fn unsupported(item: &str) -> reencode::Error<wasmtime::Error> {
    reencode::Error::UserError(format_err!("a library refers to {item}"))
}

/// Computes a constant expression that is a sum of numbers and globals, as linkers write addresses.
fn evaluate(expression: &wasmparser::ConstExpr, global: impl Fn(usize) -> i32) -> Result<i32> {
    expression.get_operators_reader().into_iter().try_fold(0_i32, |sum, operator| {
        Ok(sum.wrapping_add(match operator? {
            Operator::I32Const { value } => value,
            Operator::GlobalGet { global_index } => global(global_index as usize),
            Operator::I32Add | Operator::End => 0,
            other => bail!("a constant expression has the operator {other:?}"),
        }))
    })
}

/// The names of a module's functions, in the order of their indexes.
fn function_names<'a>(module: &CoreModule<'a>) -> Result<Vec<(usize, &'a str)>> {
    let mut names = Vec::new();
    let sections =
        binary::sections(module.bytes)?.into_iter().filter(|(id, _)| *id == SectionId::Custom as u8);
    for section in sections.filter_map(|(_, content)| content.strip_prefix(b"\x04name")) {
        for subsection in NameSectionReader::new(BinaryReader::new(section, 0)) {
            let Name::Function(map) = subsection? else { continue };
            for naming in map {
                names.push(naming.map(|naming| (naming.index as usize, naming.name))?);
            }
        }
    }
    Ok(names)
}

//! Appends functions, globals and exports to a core module. No index of the module changes.

use wasm_encoder::{
    CodeSection, ConstExpr, Encode, ExportKind, ExportSection, Function, FunctionSection, GlobalSection,
    GlobalType, Instruction, Section, SectionId, TypeSection, ValType,
};
use wasmparser::types::Types;
use wasmtime::Result;

use super::binary::{self, HEADER_BYTES};

/// The sections of a core module, in the order that the format demands.
const SECTION_ORDER: [SectionId; 13] = [
    SectionId::Type,
    SectionId::Import,
    SectionId::Function,
    SectionId::Table,
    SectionId::Memory,
    SectionId::Tag,
    SectionId::Global,
    SectionId::Export,
    SectionId::Start,
    SectionId::Element,
    SectionId::DataCount,
    SectionId::Code,
    SectionId::Data,
];

/// The entries to append to the sections of a core module.
#[derive(Default)]
pub struct ModuleAdditions {
    types: TypeSection,
    functions: FunctionSection,
    globals: GlobalSection,
    exports: ExportSection,
    code: CodeSection,
    /// The numbers of entries that the module has, with its imports.
    type_count: u32,
    function_count: u32,
    global_count: u32,
}

impl ModuleAdditions {
    /// Begins the additions to the module with these types.
    pub fn new(types: &Types) -> ModuleAdditions {
        let types = types.as_ref();
        ModuleAdditions {
            type_count: types.core_type_count_in_module(),
            function_count: types.function_count(),
            global_count: types.global_count(),
            ..ModuleAdditions::default()
        }
    }

    /// Adds a mutable global, and returns its index.
    pub fn global(&mut self, val_type: ValType, initial: Instruction) -> u32 {
        let ty = GlobalType { val_type, mutable: true, shared: false };
        self.globals.global(ty, &ConstExpr::extended([initial]));
        self.global_count + self.globals.len() - 1
    }

    /// Adds a function, and returns its index. The body gets its final `end` here.
    pub fn function(&mut self, parameters: &[ValType], results: &[ValType], mut body: Function) -> u32 {
        body.instructions().end();
        self.functions.function(self.type_count + self.types.len());
        self.types.ty().function(parameters.iter().copied(), results.iter().copied());
        self.code.function(&body);
        self.function_count + self.functions.len() - 1
    }

    pub fn exported_function(
        &mut self,
        name: &str,
        parameters: &[ValType],
        results: &[ValType],
        body: Function,
    ) {
        let index = self.function(parameters, results, body);
        self.export(name, ExportKind::Func, index);
    }

    pub fn export(&mut self, name: &str, kind: ExportKind, index: u32) {
        self.exports.export(name, kind, index);
    }

    /// Returns the module with these additions. Its custom sections move to the end.
    pub fn merge_into(self, module: &[u8]) -> Result<Vec<u8>> {
        if self.functions.is_empty() {
            return Ok(module.to_vec());
        }
        let mut added = module[..HEADER_BYTES].to_vec();
        let sections: [&dyn Section; 5] =
            [&self.types, &self.functions, &self.globals, &self.exports, &self.code];
        sections.iter().for_each(|section| section.append_to(&mut added));

        let mut merged = module[..HEADER_BYTES].to_vec();
        for id in SECTION_ORDER {
            match (binary::section(module, id)?, binary::section(&added, id)?) {
                (Some(own), Some(more)) => binary::append(&mut merged, id.into(), &joined(own, more)?),
                (Some(only), None) | (None, Some(only)) => binary::append(&mut merged, id.into(), only),
                (None, None) => {}
            }
        }
        for (id, content) in binary::sections(module)? {
            if id == SectionId::Custom as u8 {
                binary::append(&mut merged, id, content);
            }
        }
        Ok(merged)
    }
}

/// The instruction that gives the zero or the null of a type.
pub fn zero(ty: ValType) -> Instruction<'static> {
    match ty {
        ValType::I32 => Instruction::I32Const(0),
        ValType::I64 => Instruction::I64Const(0),
        ValType::F32 => Instruction::F32Const(0.0.into()),
        ValType::F64 => Instruction::F64Const(0.0.into()),
        ValType::V128 => Instruction::V128Const(0),
        ValType::Ref(reference) => Instruction::RefNull(reference.heap_type),
    }
}

/// Joins the contents of two sections of one kind. Each begins with the number of its entries.
fn joined(first: &[u8], second: &[u8]) -> Result<Vec<u8>> {
    let mut readers = [first, second].map(|content| wasmparser::BinaryReader::new(content, 0));
    let mut content = Vec::new();
    (readers[0].read_var_u32()? + readers[1].read_var_u32()?).encode(&mut content);
    for mut reader in readers {
        content.extend(reader.read_bytes(reader.bytes_remaining())?);
    }
    Ok(content)
}

//! The functions, events and types of an interface, as plain data.

use std::sync::Arc;

/// The interface of a typed machine. All names are as in WIT, without `%`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interface {
    /// Such as `example:bank`.
    pub package: String,
    pub docs: String,
    /// Every named type, after the types that it contains. Names are unique.
    pub types: Vec<Arc<Definition>>,
    pub commands: Vec<Function>,
    pub queries: Vec<Function>,
    /// The parameters of the machine's configuration.
    pub init: Option<Function>,
    /// The parameters of an upgrade's argument.
    pub upgrade: Option<Function>,
    /// The variant or enum `event`, which is also in `types`.
    pub event: Option<Arc<Definition>>,
}

/// A command, query or hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Function {
    pub name: String,
    pub docs: String,
    pub parameters: Vec<Field>,
    /// The result's type, or its `ok` type if that is a `result`.
    pub answer: Option<Type>,
    /// The `err` type, if the function returns a `result` that has one.
    pub error: Option<Type>,
    /// Whether the function returns a `result`.
    pub is_fallible: bool,
}

/// The type of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Bool,
    U8,
    U16,
    U32,
    U64,
    S8,
    S16,
    S32,
    S64,
    F32,
    F64,
    Char,
    String,
    /// `list<u8>`.
    Bytes,
    List(Box<Type>),
    Option(Box<Type>),
    Tuple(Vec<Type>),
    /// Keys are strings or integers.
    Map(Box<Type>, Box<Type>),
    /// The `ok` and `err` types of a `result` inside another type.
    Result(Option<Box<Type>>, Option<Box<Type>>),
    /// A record, variant, enum or flags. Aliases are replaced by their targets.
    Named(Arc<Definition>),
}

/// A named type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    pub name: String,
    pub docs: String,
    pub kind: DefinitionKind,
}

/// The members of a named type. Those of enums and flags have no values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionKind {
    Record(Vec<Field>),
    Variant(Vec<Case>),
    Enum(Vec<Case>),
    Flags(Vec<Case>),
}

/// A field of a record, or a parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    pub name: String,
    pub docs: String,
    pub ty: Type,
}

/// A case of a variant or enum, or a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    pub name: String,
    pub docs: String,
    pub ty: Option<Type>,
}

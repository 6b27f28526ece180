//! The functions, events and types of an interface, as plain data.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::{everyday, list, quote};

/// The interface of a typed machine. All names are as in WIT, without `%`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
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

impl Interface {
    /// Returns all commands, then all queries.
    pub fn functions(&self) -> impl Iterator<Item = (FunctionKind, &Function)> {
        let commands = self.commands.iter().map(|function| (FunctionKind::Command, function));
        commands.chain(self.queries.iter().map(|function| (FunctionKind::Query, function)))
    }

    /// Whether a function or a named type contains `wanted`.
    pub fn uses(&self, wanted: &Type) -> bool {
        fn contains(ty: &Type, wanted: &Type) -> bool {
            ty == wanted || ty.arguments().into_iter().any(|inner| contains(inner, wanted))
        }
        let functions = self.commands.iter().chain(&self.queries).chain(&self.init).chain(&self.upgrade);
        let members = self.types.iter().flat_map(|definition| definition.types());
        functions.flat_map(Function::types).chain(members).any(|ty| contains(ty, wanted))
    }

    /// Returns the aliases of the everyday types that the interface uses.
    pub(super) fn aliases(&self) -> Vec<&'static str> {
        everyday::ALIASES.iter().filter(|(_, ty)| self.uses(ty)).map(|(name, _)| *name).collect()
    }

    /// Finds a command or query. The error lists those that exist.
    pub fn function(&self, name: &str) -> Result<(FunctionKind, &Function), String> {
        self.functions().find(|(_, function)| function.name == name).ok_or_else(|| {
            let names = |functions: &[Function]| list(functions.iter().map(|function| &function.name));
            format!(
                "unknown function {} (commands: {}; queries: {})",
                quote(name),
                names(&self.commands),
                names(&self.queries)
            )
        })
    }
}

/// Whether a function goes through the log, or only reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionKind {
    Command,
    Query,
}

/// A command, query or hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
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

impl Function {
    /// Returns the types of the parameters, the answer and the error.
    pub(super) fn types(&self) -> impl Iterator<Item = &Type> {
        self.parameters.iter().map(|parameter| &parameter.ty).chain(&self.answer).chain(&self.error)
    }
}

/// The type of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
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
    /// An instant, in microseconds. Like the next three, it is an alias of `string` in WIT.
    Timestamp,
    Date,
    Decimal,
    Uuid,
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

impl Type {
    /// Returns the values of an integer type; `None` for other types.
    pub fn integer_range(&self) -> Option<RangeInclusive<i128>> {
        Some(match self {
            Type::U8 => 0..=u8::MAX.into(),
            Type::U16 => 0..=u16::MAX.into(),
            Type::U32 => 0..=u32::MAX.into(),
            Type::U64 => 0..=u64::MAX.into(),
            Type::S8 => i8::MIN.into()..=i8::MAX.into(),
            Type::S16 => i16::MIN.into()..=i16::MAX.into(),
            Type::S32 => i32::MIN.into()..=i32::MAX.into(),
            Type::S64 => i64::MIN.into()..=i64::MAX.into(),
            _ => return None,
        })
    }

    /// Returns the types between this type's angle brackets.
    pub(super) fn arguments(&self) -> Vec<&Type> {
        match self {
            Type::List(inner) | Type::Option(inner) => vec![inner],
            Type::Tuple(types) => types.iter().collect(),
            Type::Map(key, value) => vec![key, value],
            Type::Result(ok, err) => ok.as_deref().into_iter().chain(err.as_deref()).collect(),
            _ => Vec::new(),
        }
    }

    /// Appends the named types and aliases that occur in this type's WIT to `names`.
    pub(super) fn collect_names<'a>(&'a self, names: &mut Vec<&'a str>) {
        match self {
            Type::Named(definition) => names.push(&definition.name),
            Type::Timestamp | Type::Date | Type::Decimal | Type::Uuid => names.extend(everyday::alias(self)),
            _ => self.arguments().into_iter().for_each(|inner| inner.collect_names(names)),
        }
    }
}

/// A named type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    pub name: String,
    pub docs: String,
    pub kind: DefinitionKind,
}

impl Definition {
    /// Returns the types of the fields or cases.
    pub(super) fn types(&self) -> Vec<&Type> {
        match &self.kind {
            DefinitionKind::Record(fields) => fields.iter().map(|field| &field.ty).collect(),
            DefinitionKind::Variant(cases) => cases.iter().filter_map(|case| case.ty.as_ref()).collect(),
            DefinitionKind::Enum(_) | DefinitionKind::Flags(_) => Vec::new(),
        }
    }
}

/// The members of a named type. Those of enums and flags have no values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefinitionKind {
    Record(Vec<Field>),
    Variant(Vec<Case>),
    Enum(Vec<Case>),
    Flags(Vec<Case>),
}

/// A field of a record, or a parameter. WIT keeps no comments of parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub name: String,
    pub docs: String,
    pub ty: Type,
}

/// A case of a variant or enum, or a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case<T = Type> {
    pub name: String,
    pub docs: String,
    pub ty: Option<T>,
}

//! The interfaces of typed machines: their functions and types, and the JSON of their values.

mod model;

pub(crate) use self::model::{Case, Definition, DefinitionKind, Field, Function, Interface, Type};

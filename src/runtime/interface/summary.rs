//! Describes an interface as JSON, for scripts that do not parse WIT.

use serde_json::{Value, json};

use super::{Case, Definition, DefinitionKind, Field, Function, Interface, Type};

impl Interface {
    /// Returns the functions and named types. References to types are in WIT, such as `list<account>`.
    pub fn to_json(&self) -> Value {
        json!({
            "package": self.package,
            "docs": self.docs,
            "types": self.types.iter().map(|definition| definition_json(definition)).collect::<Value>(),
            "commands": self.commands.iter().map(function_json).collect::<Value>(),
            "queries": self.queries.iter().map(function_json).collect::<Value>(),
            "init": self.init.as_ref().map(function_json),
            "upgrade": self.upgrade.as_ref().map(function_json),
            "event": self.event.as_ref().map(|event| &event.name),
        })
    }
}

fn function_json(function: &Function) -> Value {
    json!({
        "name": function.name,
        "docs": function.docs,
        "parameters": function.parameters.iter().map(field_json).collect::<Value>(),
        "answer": function.answer.as_ref().map(Type::to_string),
        "error": function.error.as_ref().map(Type::to_string),
        "fallible": function.is_fallible,
    })
}

fn definition_json(definition: &Definition) -> Value {
    let (kind, members): (&str, Value) = match &definition.kind {
        DefinitionKind::Record(fields) => ("record", fields.iter().map(field_json).collect()),
        DefinitionKind::Variant(cases) => ("variant", cases.iter().map(case_json).collect()),
        DefinitionKind::Enum(cases) => ("enum", cases.iter().map(case_json).collect()),
        DefinitionKind::Flags(flags) => ("flags", flags.iter().map(case_json).collect()),
    };
    json!({ "name": definition.name, "docs": definition.docs, "kind": kind, "members": members })
}

fn field_json(field: &Field) -> Value {
    json!({ "name": field.name, "docs": field.docs, "type": field.ty.to_string() })
}

fn case_json(case: &Case) -> Value {
    json!({ "name": case.name, "docs": case.docs, "type": case.ty.as_ref().map(Type::to_string) })
}

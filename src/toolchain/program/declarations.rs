//! Writes a program's interface and tables as the JSON that `guests/runner/main.js` reads.

use std::collections::HashSet;

use anyhow::bail;
use serde_json::{Value, json};

use crate::interface::{Case, DefinitionKind, Field, Function, Interface, Type};
use crate::tables::Description;

/// Returns the JSON, or refuses what a program cannot have.
pub(super) fn to_json(interface: &Interface, description: &Description) -> anyhow::Result<String> {
    check(interface, description)?;
    let types = interface.types.iter().map(|it| json!({ "name": it.name, "type": definition(&it.kind) }));
    let functions = functions(interface).map(|(kind, function)| {
        json!({
            "kind": kind,
            "name": function.name,
            "parameters": fields(&function.parameters),
            "answer": function.answer.as_ref().map(type_json),
            "error": function.error.as_ref().map(type_json),
            "fallible": function.is_fallible,
        })
    });
    let (types, functions) = (Value::from_iter(types), Value::from_iter(functions));
    let (wit, event) = (json!(interface.to_wit()), json!(interface.event.as_ref().map(|it| &it.name)));
    // The description stays text, which keeps the digits of its defaults.
    let tables = description.to_json();
    Ok(format!(
        r#"{{"wit":{wit},"types":{types},"functions":{functions},"event":{event},"description":{tables}}}"#
    ))
}

fn functions(interface: &Interface) -> impl Iterator<Item = (&'static str, &Function)> {
    let commands = interface.commands.iter().map(|function| ("command", function));
    let queries = interface.queries.iter().map(|function| ("query", function));
    let init = interface.init.iter().map(|function| ("init", function));
    commands.chain(queries).chain(init).chain(interface.upgrade.iter().map(|function| ("upgrade", function)))
}

fn check(interface: &Interface, description: &Description) -> anyhow::Result<()> {
    if interface.functions().next().is_none() {
        bail!("interface.wit has no function: add `interface commands` or `interface queries`");
    }
    let tasks = description.tasks.iter().flat_map(|task| task.formerly.iter().chain([&task.name]));
    let mut names = functions(interface).map(|(_, function)| &function.name).chain(tasks);
    let mut seen = HashSet::new();
    if let Some(name) = names.find(|name| !seen.insert(name.to_lowercase())) {
        bail!(
            "two functions, hooks or tasks are named `{name}`, so the program could not tell their calls \
             apart: rename one"
        );
    }
    if let Some(table) = description.tables.iter().find(|table| table.version() != 1) {
        bail!(
            "tables.json: the table `{}` has version {}, but a program cannot convert rows: keep version 1, \
             and change its fields with `default`, `formerly` and `removed`, or copy the rows into a new \
             table",
            table.name,
            table.version()
        );
    }
    Ok(())
}

fn fields(fields: &[Field]) -> Value {
    fields.iter().map(|field| json!({ "name": field.name, "type": type_json(&field.ty) })).collect()
}

fn definition(kind: &DefinitionKind) -> Value {
    let names = |cases: &[Case]| Value::from_iter(cases.iter().map(|case| case.name.as_str()));
    let case = |case: &Case| json!({ "name": case.name, "type": case.ty.as_ref().map(type_json) });
    match kind {
        DefinitionKind::Record(record) => json!({ "record": fields(record) }),
        DefinitionKind::Variant(cases) => json!({ "variant": Value::from_iter(cases.iter().map(case)) }),
        DefinitionKind::Enum(cases) => json!({ "enum": names(cases) }),
        DefinitionKind::Flags(flags) => json!({ "flags": names(flags) }),
    }
}

/// Writes a type as a description of tables does, but refers to a named type.
fn type_json(ty: &Type) -> Value {
    match ty {
        Type::Named(definition) => json!({ "named": definition.name }),
        Type::List(item) => json!({ "list": type_json(item) }),
        Type::Option(inner) => json!({ "option": type_json(inner) }),
        Type::Tuple(types) => json!({ "tuple": Value::from_iter(types.iter().map(type_json)) }),
        Type::Map(key, value) => json!({ "map": [type_json(key), type_json(value)] }),
        Type::Result(ok, err) => {
            json!({ "result": { "ok": ok.as_deref().map(type_json), "err": err.as_deref().map(type_json) } })
        }
        scalar => json!(crate::tables::RowType::Scalar(scalar.clone()).to_string()),
    }
}

//! The declarations of a client, for projects that read no types from JavaScript.

use super::{Generator, comment, key, property};
use crate::interface::{Case, Definition, DefinitionKind, Field, Function, Type};

/// The files of the library that programs import.
const ENTRY_POINTS: [&str; 3] = ["client", "node", "react"];

/// The first lines of the declarations of `script`.
fn header(script: &str) -> String {
    format!(
        "/* eslint-disable */\n// Written by `statehouse client generate`. Do not edit.\n\
         // @ts-ignore: with `allowJs`, the next line makes `tsc` copy the script to its `outDir`.\n\
         /// <reference path=\"./{script}\" />\n"
    )
}

/// The declarations of the entry points. Beside the other scripts, declarations would hide their own types.
pub(super) fn entry_points() -> [(String, String); 3] {
    ENTRY_POINTS.map(|name| {
        let text = format!("{}export * from \"./types/{name}.js\";\n", header(&format!("{name}.js")));
        (format!("statehouse/{name}.d.ts"), text)
    })
}

impl Generator<'_> {
    /// The text of `NAME.d.mts`.
    pub(super) fn declarations(&self) -> String {
        let mut parts = vec![header(&format!("{}.mjs", self.machine)), self.imports()];
        parts.extend(self.interface.types.iter().map(|definition| self.declare_type(definition)));
        parts.push(self.declare_signatures("commands", &self.interface.commands));
        parts.push(self.declare_signatures("queries", &self.interface.queries));
        parts.push(self.declare_class());
        parts.join("\n")
    }

    /// The TypeScript type of a type's values.
    fn values(&self, ty: &Type) -> String {
        match ty {
            Type::Bool => "boolean".to_owned(),
            Type::U8 | Type::U16 | Type::U32 | Type::S8 | Type::S16 | Type::S32 | Type::F32 | Type::F64 => {
                "number".to_owned()
            }
            Type::U64 | Type::S64 => "bigint".to_owned(),
            Type::Char | Type::String | Type::Date | Type::Uuid => "string".to_owned(),
            Type::Bytes => "Uint8Array".to_owned(),
            Type::Timestamp => "Date".to_owned(),
            Type::Decimal => "statehouse.Decimal".to_owned(),
            Type::List(item) => format!("Array<{}>", self.values(item)),
            Type::Option(some) => format!("{} | undefined", self.values(some)),
            Type::Tuple(items) => format!("[{}]", join(items, ", ", |item| self.values(item))),
            Type::Map(key, value) => format!("Map<{}, {}>", self.values(key), self.values(value)),
            Type::Result(ok, err) => {
                format!("{} | {}", self.case("ok", ok.as_deref()), self.case("err", err.as_deref()))
            }
            Type::Named(definition) => self.types[definition.name.as_str()].clone(),
        }
    }

    fn answer(&self, function: &Function) -> String {
        function.answer.as_ref().map_or_else(|| "void".to_owned(), |ty| self.values(ty))
    }

    fn case(&self, name: &str, ty: Option<&Type>) -> String {
        format!("{{ {} }}", self.case_members(name, ty))
    }

    /// The members of a case's object, which are also the arguments of `refusal`.
    fn case_members(&self, name: &str, ty: Option<&Type>) -> String {
        let value = ty.map(|ty| format!(", value: {}", self.values(ty))).unwrap_or_default();
        format!("tag: \"{}\"{value}", key(name))
    }

    fn field(&self, Field { name, ty, .. }: &Field) -> String {
        let mark = if matches!(ty, Type::Option(_)) { "?" } else { "" };
        format!("{}{mark}: {}", property(&key(name)), self.values(ty))
    }

    fn declare_type(&self, Definition { name, docs, kind }: &Definition) -> String {
        let identifier = &self.types[name.as_str()];
        let word = |case: &Case| format!("\"{}\"", key(&case.name));
        let mut refusal = String::new();
        let values = match kind {
            DefinitionKind::Record(fields) => {
                let line =
                    |field: &Field| format!("{}  {};\n", comment("  ", &field.docs, &[]), self.field(field));
                format!(" {{\n{}}}", join(fields, "", line))
            }
            DefinitionKind::Variant(cases) => {
                let members = |case: &Case| format!("[{}]", self.case_members(&case.name, case.ty.as_ref()));
                refusal = format!(", {}", join(cases, " | ", members));
                let line = |case: &Case| format!("\n  | {}", self.case(&case.name, case.ty.as_ref()));
                join(cases, "", line) + "\n  | { tag: \"$unknown\", name: string }"
            }
            DefinitionKind::Enum(cases) => format!(" {} | \"$unknown\"", join(cases, " | ", word)),
            DefinitionKind::Flags(flags) if flags.is_empty() => " Set<never>".to_owned(),
            DefinitionKind::Flags(flags) => format!(" Set<{}>", join(flags, " | ", word)),
        };
        format!(
            "{}export type {identifier} ={values};\n\
             export const {identifier}: statehouse.Type<{identifier}{refusal}>;\n",
            comment("", docs, &[]),
        )
    }

    fn declare_signatures(&self, identifier: &str, functions: &[Function]) -> String {
        let parameter = |field: &Field| {
            format!("{}: statehouse.Type<{}, any>", property(&key(&field.name)), self.values(&field.ty))
        };
        let line = |function: &Function| {
            let (name, answer) = (property(&self.methods[function.name.as_str()]), self.answer(function));
            let parameters = join(&function.parameters, ", ", parameter);
            format!("  {name}: statehouse.Signature<{{ {parameters} }}, {answer}>;\n")
        };
        format!("export const {identifier}: {{\n{}}};\n", join(functions, "", line))
    }

    fn declare_parameters(&self, function: &Function, kind: &str) -> String {
        let fields = join(&function.parameters, ", ", |field| self.field(field));
        let args = if fields.is_empty() { fields } else { format!("args: {{ {fields} }}, ") };
        format!("({args}options?: statehouse.{kind}Options)")
    }

    fn declare_class(&self) -> String {
        let Generator { interface, class, additions: [live, caught_up, set_token], .. } = self;
        let head = |indent: &str, function: &Function| {
            let name = property(&self.methods[function.name.as_str()]);
            let tags = Vec::from_iter(self.throws(function));
            format!("{}{indent}{name}", comment(indent, &function.docs, &tags))
        };
        let methods = |functions: &[Function], kind: &str| {
            join(functions, "", |function| {
                let (parameters, answer) = (self.declare_parameters(function, kind), self.answer(function));
                format!("{}{parameters}: Promise<{answer}>;\n", head("  ", function))
            })
        };
        let live_queries = join(&interface.queries, "", |query| {
            let (parameters, answer) = (self.declare_parameters(query, "Live"), self.answer(query));
            format!("{}: {parameters} => statehouse.LiveQuery<{answer}>;\n", head("    ", query))
        });
        format!(
            "{}export class {class} extends statehouse.Client<{}> {{\n  \
             constructor(options: statehouse.ClientOptions);\n  \
             /** The queries, as answers that stay current. */\n  \
             readonly {live}: {{\n{live_queries}  }};\n  \
             /** Waits until the live queries show the effects of all commands that have returned. */\n  \
             {caught_up}(options?: statehouse.CallOptions): Promise<void>;\n  \
             /** Replaces the token. If the user changes, live queries forget their answers at once. */\n  \
             {set_token}(token: statehouse.Token): void;\n{}{}}}\n",
            comment("", &interface.docs, &[]),
            self.event().unwrap_or("undefined"),
            methods(&interface.commands, "Command"),
            methods(&interface.queries, "Query"),
        )
    }
}

fn join<T>(items: &[T], separator: &str, text: impl Fn(&T) -> String) -> String {
    items.iter().map(text).collect::<Vec<_>>().join(separator)
}

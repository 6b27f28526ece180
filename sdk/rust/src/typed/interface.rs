//! Writes a machine's interface as WIT.

use statehouse_codec::{Definition, Kind, Member, Shape};

use super::description::{Candidate, Task};
use super::layout::AnyTable;

/// Names that need a `%` in WIT.
const KEYWORDS: &str = "as async bool borrow char constructor enum error-context export f32 f64 flags from \
    func future import include interface list map option own package record resource result s16 s32 s64 s8 \
    static stream string tuple type u16 u32 u64 u8 use variant with world";
/// The types that WIT lacks, and their aliases of `string`.
const EVERYDAY_TYPES: [(&str, &str); 4] = [
    ("timestamp", "statehouse-timestamp"),
    ("date", "statehouse-date"),
    ("decimal", "statehouse-decimal"),
    ("uuid", "statehouse-uuid"),
];

/// A machine's functions and events, as `#[machine]` collects them.
pub struct Interface {
    pub package: &'static str,
    pub docs: &'static str,
    pub commands: &'static [Function],
    pub queries: &'static [Function],
    pub hooks: &'static [Function],
    /// `Unit` if the machine has no events.
    pub event: Shape,
    pub tasks: &'static [Task],
    /// The tables with an index or a count.
    pub indexed: &'static [&'static dyn AnyTable],
    pub tables: fn() -> Vec<Candidate>,
}

/// A command, task, query or hook.
pub struct Function {
    pub name: &'static str,
    pub docs: &'static str,
    pub parameters: &'static [Member],
    pub result: Shape,
}

impl Interface {
    /// The interface as WIT.
    ///
    /// # Panics
    /// If two different types have the same name.
    pub fn to_wit(&self) -> String {
        self.check_table_names();
        let mut types =
            Types { event: self.event, defined: Vec::new(), aliases: Vec::new(), text: String::new() };
        let mut interfaces = String::new();
        let groups = [("commands", self.commands), ("queries", self.queries), ("hooks", self.hooks)];
        for (name, functions) in groups.into_iter().filter(|(_, functions)| !functions.is_empty()) {
            interfaces += &format!("\ninterface {name} {{\n{}}}\n", types.functions(functions));
        }
        if let Shape::Named(event) = self.event {
            interfaces += &format!("\ninterface events {{\n  use types.{{{}}};\n}}\n", types.define(event));
        }
        let package: Vec<String> = self.package.split(':').map(escaped).collect();
        let mut wit = format!("{}package {};\n", comment(self.docs, ""), package.join(":"));
        if !types.text.is_empty() {
            wit += &format!("\ninterface types {{\n{}}}\n", types.text);
        }
        wit + &interfaces
    }
}

/// Collects the named types that functions and events use.
struct Types {
    event: Shape,
    defined: Vec<(&'static str, &'static Definition)>,
    aliases: Vec<&'static str>,
    /// The body of the interface `types`.
    text: String,
}

impl Types {
    /// Declares a type, unless WIT has it built in. Returns its name.
    fn declare(&mut self, name: &str, definition: Option<&'static Definition>) -> Option<&'static str> {
        if let Some(definition) = definition {
            return Some(self.define(definition));
        }
        let (_, alias) = EVERYDAY_TYPES.iter().find(|(everyday, _)| *everyday == name)?;
        if !self.aliases.contains(alias) {
            self.aliases.push(alias);
            self.text += &format!("  type {alias} = string;\n");
        }
        Some(alias)
    }

    /// Defines a type after those that it contains, unless that is done. Returns its name.
    fn define(&mut self, definition: &'static Definition) -> &'static str {
        let name = if self.event == Shape::Named(definition) { "event" } else { definition.name };
        if let Some((_, other)) = self.defined.iter().find(|(other, _)| other.eq_ignore_ascii_case(name)) {
            assert!(
                *other == definition,
                "two types are called `{name}` in the interface: rename one with #[wit(name = \"..\")]"
            );
            return name;
        }
        self.defined.push((name, definition));
        let keyword = definition.kind.keyword();
        let mut text = format!("{}  {keyword} {} {{\n", comment(definition.docs, "  "), escaped(name));
        for Member { name, docs, shape } in definition.members {
            let ty =
                shape.to_wit_with(&mut |name, inner| self.declare(name, inner).map_or(name.into(), escaped));
            let name = escaped(name);
            text += &comment(docs, "    ");
            text += &match (definition.kind, shape) {
                (_, Shape::Unit) => format!("    {name},\n"),
                (Kind::Record, _) => format!("    {name}: {ty},\n"),
                _ => format!("    {name}({ty}),\n"),
            };
        }
        self.text += &(text + "  }\n");
        name
    }

    /// The body of an interface with these functions.
    fn functions(&mut self, functions: &[Function]) -> String {
        // Pairs of a type's name and its name in this interface, where it must differ from all functions.
        let mut imports: Vec<(&str, String)> = Vec::new();
        let mut import = |name: &str, definition| {
            let Some(name) = self.declare(name, definition) else { return name.into() };
            if let Some((_, local)) = imports.iter().find(|(imported, _)| *imported == name) {
                return escaped(local);
            }
            let mut local = name.to_owned();
            let names = functions.iter().map(|function| function.name);
            let taken: Vec<&str> = names.chain(imports.iter().map(|(_, local)| local.as_str())).collect();
            while taken.iter().any(|taken| taken.eq_ignore_ascii_case(&local)) {
                local += "-type";
            }
            imports.push((name, local.clone()));
            escaped(&local)
        };
        let mut text = String::new();
        for Function { name, docs, parameters, result } in functions {
            let parameter = |Member { name, shape, .. }: &Member| {
                format!("{}: {}", escaped(name), shape.to_wit_with(&mut import))
            };
            let parameters = parameters.iter().map(parameter).collect::<Vec<_>>().join(", ");
            text += &format!("{}  {}: func({parameters})", comment(docs, "  "), escaped(name));
            if *result != Shape::Unit {
                text += &format!(" -> {}", result.to_wit_with(&mut import));
            }
            text += ";\n";
        }
        let import = |(name, local): &(&str, String)| match local == name {
            true => escaped(name),
            false => format!("{} as {local}", escaped(name)),
        };
        let imports: Vec<String> = imports.iter().map(import).collect();
        if imports.is_empty() { text } else { format!("  use types.{{{}}};\n{text}", imports.join(", ")) }
    }
}

fn escaped(name: &str) -> String {
    let is_keyword = KEYWORDS.split(' ').any(|keyword| keyword == name);
    format!("{}{name}", if is_keyword { "%" } else { "" })
}

/// A doc comment, without the characters that WIT refuses even there.
fn comment(docs: &str, indentation: &str) -> String {
    let is_allowed = |c: &char| {
        let is_bidirectional = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let is_deprecated = matches!(
            c,
            '\u{149}' | '\u{673}' | '\u{f77}' | '\u{f79}' | '\u{17a3}' | '\u{17a4}' | '\u{17b4}' | '\u{17b5}'
        );
        *c == '\t' || !(c.is_control() || is_bidirectional || is_deprecated)
    };
    let line = |line: &str| {
        let text: String = line.strip_prefix(' ').unwrap_or(line).chars().filter(is_allowed).collect();
        format!("{indentation}/// {text}").trim_end().to_owned() + "\n"
    };
    docs.lines().map(line).collect()
}

//! Writes interfaces, functions and types as WIT.

use std::collections::{HashMap, HashSet};
use std::fmt;

use super::{Case, Definition, DefinitionKind, Function, Interface, Type, everyday};

/// The words that need `%` to be names, separated by spaces.
const KEYWORDS: &str = "as async bool borrow char constructor enum error-context export f32 f64 flags from \
    func future import include interface list map option own package record resource result s16 s32 s64 s8 \
    static stream string tuple type u16 u32 u64 u8 use variant with world";

/// A named type without comments on its members is written on one line if that has at most this length.
const LINE_BYTES_MAX: usize = 100;

impl Interface {
    /// Returns the interface as WIT, with its comments. Parsing it gives an equal interface.
    pub fn to_wit(&self) -> String {
        Printer::default().package(self)
    }

    /// Like [`to_wit`](Self::to_wit), with `%` before every name, so that future keywords cannot break it.
    pub(super) fn to_stored_wit(&self) -> String {
        Printer { escapes_all: true, ..Printer::default() }.package(self)
    }

    /// Whether `event` is printed in `events`. It is printed in `types` if another type refers to it.
    pub(super) fn has_separate_event(&self) -> bool {
        let member_types = self.types.iter().flat_map(|definition| definition.types());
        self.event.is_some() && !used_names(member_types).contains(&"event")
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Printer::default().ty(self))
    }
}

/// Shows the signature, such as `balance: func(account: string) -> s64`.
impl fmt::Display for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Printer::default().signature(self))
    }
}

#[derive(Default)]
struct Printer {
    escapes_all: bool,
    /// Whether the everyday types are written as their aliases, which a whole package declares.
    has_aliases: bool,
    /// The local names of types whose own name belongs to a function of the current WIT interface.
    renamed: HashMap<String, String>,
}

impl Printer {
    fn package(mut self, interface: &Interface) -> String {
        let (name, version) =
            interface.package.split_at(interface.package.find('@').unwrap_or(interface.package.len()));
        let name: Vec<String> = name.split(':').map(|part| self.name(part)).collect();
        let mut text = format!("{}package {}{version};\n", comment(&interface.docs, ""), name.join(":"));
        let mut add = |name: &str, body: String| {
            if !body.is_empty() {
                text.push_str(&format!("\ninterface {name} {{\n{body}}}\n"));
            }
        };
        let is_separate = interface.has_separate_event();
        let is_in_events = |name: &str| is_separate && name == "event";
        let types = interface.types.iter().filter(|definition| !is_in_events(&definition.name));
        self.has_aliases = true;
        let declare = |alias: &str| format!("  type {} = string;\n", self.name(alias));
        let aliases = interface.aliases().into_iter().map(declare).reduce(|lines, line| lines + &line);
        let definitions = types.map(|definition| self.definition(definition));
        add("types", aliases.into_iter().chain(definitions).collect::<Vec<_>>().join("\n"));
        let groups: [(&str, Vec<&Function>); 3] = [
            ("commands", interface.commands.iter().collect()),
            ("queries", interface.queries.iter().collect()),
            ("hooks", interface.init.iter().chain(&interface.upgrade).collect()),
        ];
        for (name, functions) in groups {
            let used = used_names(functions.iter().flat_map(|function| function.types()));
            self.renamed = local_names(&used, &functions);
            let (of_events, of_types): (Vec<&str>, Vec<&str>) =
                used.iter().partition(|name| is_in_events(name));
            let mut body = self.imports("types", &of_types) + &self.imports("events", &of_events);
            for function in functions {
                body.push_str(&format!("{}  {};\n", comment(&function.docs, "  "), self.signature(function)));
            }
            add(name, body);
        }
        self.renamed.clear();
        match &interface.event {
            Some(event) if is_separate => {
                add("events", self.imports("types", &used_names(event.types())) + &self.definition(event));
            }
            Some(_) => add("events", self.imports("types", &["event"])),
            None => {}
        }
        text
    }

    fn imports(&self, source: &str, names: &[&str]) -> String {
        let import = |name: &&str| match self.renamed.get(*name) {
            Some(local) => format!("{} as {}", self.name(name), self.name(local)),
            None => self.name(name),
        };
        match names {
            [] => String::new(),
            _ => format!("  use {source}.{{{}}};\n", names.iter().map(import).collect::<Vec<_>>().join(", ")),
        }
    }

    fn definition(&self, definition: &Definition) -> String {
        let cases = |cases: &[Case]| -> Vec<(String, String)> {
            let value =
                |case: &Case| case.ty.as_ref().map(|ty| format!("({})", self.ty(ty))).unwrap_or_default();
            cases
                .iter()
                .map(|case| (comment(&case.docs, "    "), self.name(&case.name) + &value(case)))
                .collect()
        };
        let (keyword, members) = match &definition.kind {
            DefinitionKind::Record(fields) => {
                let fields = fields.iter().map(|field| {
                    (
                        comment(&field.docs, "    "),
                        format!("{}: {}", self.name(&field.name), self.ty(&field.ty)),
                    )
                });
                ("record", fields.collect())
            }
            DefinitionKind::Variant(members) => ("variant", cases(members)),
            DefinitionKind::Enum(members) => ("enum", cases(members)),
            DefinitionKind::Flags(members) => ("flags", cases(members)),
        };
        let head = format!("  {keyword} {}", self.name(&definition.name));
        let plain: Vec<&str> = members.iter().map(|(_, member)| member.as_str()).collect();
        let mut text = format!("{head} {{ {} }}\n", plain.join(", "));
        if text.len() > LINE_BYTES_MAX || members.iter().any(|(comment, _)| !comment.is_empty()) {
            let lines: String =
                members.iter().map(|(comment, member)| format!("{comment}    {member},\n")).collect();
            text = format!("{head} {{\n{lines}  }}\n");
        }
        comment(&definition.docs, "  ") + &text
    }

    fn signature(&self, function: &Function) -> String {
        let parameters =
            function.parameters.iter().map(|p| format!("{}: {}", self.name(&p.name), self.ty(&p.ty)));
        let result = match &function.answer {
            answer if function.is_fallible => {
                format!(" -> {}", self.result(answer.as_ref(), function.error.as_ref()))
            }
            Some(answer) => format!(" -> {}", self.ty(answer)),
            None => String::new(),
        };
        format!("{}: func({}){result}", self.name(&function.name), parameters.collect::<Vec<_>>().join(", "))
    }

    fn ty(&self, ty: &Type) -> String {
        if let Some(alias) = everyday::alias(ty).filter(|_| self.has_aliases) {
            return self.name(self.renamed.get(alias).map_or(alias, String::as_str));
        }
        let generic = |name: &str| {
            let arguments: Vec<String> = ty.arguments().into_iter().map(|inner| self.ty(inner)).collect();
            format!("{name}<{}>", arguments.join(", "))
        };
        match ty {
            Type::Bool => "bool".into(),
            Type::U8 => "u8".into(),
            Type::U16 => "u16".into(),
            Type::U32 => "u32".into(),
            Type::U64 => "u64".into(),
            Type::S8 => "s8".into(),
            Type::S16 => "s16".into(),
            Type::S32 => "s32".into(),
            Type::S64 => "s64".into(),
            Type::F32 => "f32".into(),
            Type::F64 => "f64".into(),
            Type::Char => "char".into(),
            Type::String => "string".into(),
            Type::Bytes => "list<u8>".into(),
            Type::Timestamp => "timestamp".into(),
            Type::Date => "date".into(),
            Type::Decimal => "decimal".into(),
            Type::Uuid => "uuid".into(),
            Type::List(_) => generic("list"),
            Type::Option(_) => generic("option"),
            Type::Tuple(_) => generic("tuple"),
            Type::Map(..) => generic("map"),
            Type::Result(ok, err) => self.result(ok.as_deref(), err.as_deref()),
            Type::Named(definition) => {
                self.name(self.renamed.get(&definition.name).unwrap_or(&definition.name))
            }
        }
    }

    fn result(&self, ok: Option<&Type>, err: Option<&Type>) -> String {
        match (ok, err) {
            (None, None) => "result".into(),
            (Some(ok), None) => format!("result<{}>", self.ty(ok)),
            (None, Some(err)) => format!("result<_, {}>", self.ty(err)),
            (Some(ok), Some(err)) => format!("result<{}, {}>", self.ty(ok), self.ty(err)),
        }
    }

    fn name(&self, name: &str) -> String {
        let needs_escape = self.escapes_all || KEYWORDS.split(' ').any(|keyword| keyword == name);
        if needs_escape { format!("%{name}") } else { name.to_owned() }
    }
}

/// Returns the named types that occur in the WIT of `types`, sorted.
fn used_names<'a>(types: impl IntoIterator<Item = &'a Type>) -> Vec<&'a str> {
    let mut names = Vec::new();
    types.into_iter().for_each(|ty| ty.collect_names(&mut names));
    names.sort_unstable();
    names.dedup();
    names
}

/// Chooses other names for the `used` types that share their name with a function: WIT has one namespace for
/// both.
fn local_names(used: &[&str], functions: &[&Function]) -> HashMap<String, String> {
    let mut taken: HashSet<String> = used.iter().map(|name| name.to_string()).collect();
    let clashes: Vec<&String> =
        functions.iter().map(|f| &f.name).filter(|name| !taken.insert(name.to_string())).collect();
    let rename = |name: &String| {
        let mut local = format!("{name}-type");
        while !taken.insert(local.clone()) {
            local.push_str("-type");
        }
        (name.clone(), local)
    };
    clashes.into_iter().map(rename).collect()
}

fn comment(docs: &str, indentation: &str) -> String {
    docs.lines()
        .map(|line| format!("{indentation}///{}{line}\n", if line.is_empty() { "" } else { " " }))
        .collect()
}

//! Python: the files of a new typed project, and the generator of clients.
//!
//! A client is a package with the machine's types and one method for each function. The library derives its
//! codecs from their type hints, and WIT names from Python's, so the generator only has to choose names that
//! are valid and lead back to WIT's.

use std::collections::{BTreeMap, BTreeSet};

use heck::ToUpperCamelCase;

use super::{File, embedded};
use crate::interface::{Case, Definition, DefinitionKind, Field, Function, Interface, Type};
use crate::machine::environment;

/// Lists a project's own files, then those of the library.
macro_rules! with_library {
    ($($own:expr),*) => {
        with_library!(@ $($own),*;
            "README.md", "py.typed", "__init__.py", "atomic.py", "calls.py", "classes.py", "clock.py",
            "codec.py", "component.py", "context.py", "copies.py", "cursor.py", "describe.py", "editing.py",
            "everyday.py", "hints.py", "index.py", "indexing.py", "instance.py", "keys.py", "machine.py",
            "migration.py", "order.py", "outbox.py", "pages.py", "progress.py", "refusals.py", "repeat.py",
            "replay.py", "schema.py", "sources.py", "syntax.py", "table.py", "testing.py", "upkeep.py",
            "access.py", "observed.py", "values.py", "web.py",
            "client/__init__.py", "client/ambiguity.py", "client/async_calls.py", "client/batch.py",
            "client/calls.py", "client/core.py", "client/feed.py", "client/lease.py", "client/live.py",
            "client/patches.py",
            "client/runtime.py", "client/session.py", "client/signature.py", "client/stream.py",
            "client/tasks.py", "client/threads.py", "client/tokens.py",
            "client/transport.py", "client/watch.py",
            "fast/__init__.py", "fast/events.py", "fast/functions.py", "fast/host.py", "fast/reading.py",
            "fast/source.py", "fast/tables.py", "fast/warming.py", "fast/writing.py")
    };
    (@ $($own:expr),*; $readme:literal, $($file:literal),*) => {
        &[
            $($own,)*
            (concat!("statehouse/", $readme), embedded!("sdk-python/", $readme)),
            $((concat!("statehouse/", $file), embedded!("sdk-python/statehouse/", $file)),)*
        ]
    };
}

/// The bank, with a copy of the library, which is not published yet.
pub(super) const PROJECT: &[File] = with_library!(
    ("machine.py", embedded!("templates/typed/python/machine.py")),
    ("test_machine.py", embedded!("templates/typed/python/test_machine.py")),
    ("README.md", embedded!("templates/typed/python/README.md")),
    (".gitignore", embedded!("templates/gitignore")),
    ("wit/machine.wit", include_str!("../embedded/machine.wit"))
);

/// The files of a client besides its `__init__.py`.
const CLIENT_FILES: &[File] = with_library!(("py.typed", ""));

/// Python's keywords, and the names that a field, parameter or method must not hide.
const RESERVED: &str = "and as assert async await break class continue def del elif else except finally for \
    from global if import in is lambda nonlocal not or pass raise return try while with yield \
    bool bytes dict float int list mro self str tuple";
/// The public members of `TypedClient`.
const CLIENT_MEMBERS: &str = "apply close last_index last_revision lease machine query watch";
/// The parameters that every command or query has.
const CALL_OPTIONS: &str = "consistency idempotency_key min_index timeout";
/// The start of the line with which the library names the only field of a case, for which WIT has no name.
const VALUE_NAME: &str = "The value is `";
/// The members that the class of a case has in any event.
const CASE_MEMBERS: &str = "add_note args property value with_traceback";
/// Keywords that look like the names of classes.
const CONSTANTS: &str = "False None True";

/// The names that a client may import, by module, in the order of isort.
const IMPORTS: [(&str, &str); 4] = [
    ("dataclasses", "dataclass"),
    ("enum", "Enum Flag auto"),
    (".statehouse", "F32 S8 S16 S32 U8 U16 U32 U64 Char Err Ok Refusal Result UnknownCase Variant wit_name"),
    (".statehouse.client", "CallError Consistency DuplicateError IndexNotReadyError TypedClient"),
];
/// The imports that a client's users need too.
const EXPORTS: [&str; 6] = ["CallError", "DuplicateError", "Err", "IndexNotReadyError", "Ok", "UnknownCase"];
/// The imports that give way to a machine's own classes with these names.
const YIELDING_IMPORTS: &str = "DuplicateError IndexNotReadyError";

/// Returns the files of a package that calls the machine `name`.
pub(super) fn client(interface: &Interface, name: &str) -> Vec<(String, String)> {
    let library = CLIENT_FILES.iter().map(|(path, text)| (path.to_string(), text.to_string()));
    let package = ("__init__.py".to_string(), Generator::new(interface, name).package());
    [package].into_iter().chain(library).collect()
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|each| each == word)
}

/// The names of a package's classes.
#[derive(Default)]
struct Classes<'a> {
    taken: BTreeSet<String>,
    types: BTreeMap<&'a str, String>,
    /// By the names of the variant and the case.
    cases: BTreeMap<(&'a str, &'a str), String>,
    /// The exceptions of functions whose error type is no variant or enum, by function.
    errors: BTreeMap<&'a str, String>,
    client: String,
}

impl Classes<'_> {
    /// Takes the name `first`, or else `second` with as many underscores as make it unique.
    fn take(&mut self, first: String, second: String) -> String {
        let is_free = |name: &str| {
            let is_imported =
                IMPORTS.iter().any(|(_, names)| has_word(names, name)) && !has_word(YIELDING_IMPORTS, name);
            !is_imported && !has_word(CONSTANTS, name) && !self.taken.contains(name)
        };
        let mut name = if is_free(&first) { first } else { second };
        while !is_free(&name) {
            name.push('_');
        }
        self.taken.insert(name.clone());
        name
    }
}

/// Writes a client's `__init__.py`.
struct Generator<'a> {
    interface: &'a Interface,
    machine: &'a str,
    classes: Classes<'a>,
    /// The variants and enums that are errors of functions. Their cases become exceptions.
    refusals: BTreeSet<&'a str>,
    imports: BTreeSet<&'static str>,
    /// The modules that are imported as a whole.
    modules: BTreeSet<&'static str>,
}

impl<'a> Generator<'a> {
    fn new(interface: &'a Interface, machine: &'a str) -> Generator<'a> {
        let functions = || interface.commands.iter().chain(&interface.queries);
        let refusals: BTreeSet<&str> = functions().filter_map(error_variant).collect();
        let mut classes = Classes::default();
        for definition in &interface.types {
            let name = class_name(&definition.name);
            let name = classes.take(name.clone(), name);
            classes.types.insert(&definition.name, name);
        }
        let client = class_name(environment::local(machine));
        classes.client = classes.take(client.clone(), format!("{client}Client"));
        for definition in &interface.types {
            for case in case_classes(definition, &refusals).unwrap_or_default() {
                let name = class_name(&case.name);
                let name = classes.take(name.clone(), class_name(&definition.name) + &name);
                classes.cases.insert((&definition.name, &case.name), name);
            }
        }
        for function in
            functions().filter(|function| function.is_fallible && error_variant(function).is_none())
        {
            let name = class_name(&function.name) + "Refusal";
            let name = classes.take(name.clone(), name);
            classes.errors.insert(&function.name, name);
        }
        let imports = EXPORTS.into_iter().filter(|name| !classes.taken.contains(*name)).collect();
        Generator { interface, machine, classes, refusals, imports, modules: BTreeSet::new() }
    }

    fn package(mut self) -> String {
        let interface = self.interface;
        let mut classes = Vec::new();
        for definition in &interface.types {
            self.definition(definition, &mut classes);
        }
        for function in interface.commands.iter().chain(&interface.queries) {
            classes.extend(self.error_class(function));
        }
        // These take their names last, so that no type of a machine is renamed.
        let blocking = self.classes.client.clone();
        let asynchronous = self.classes.take(format!("Async{blocking}"), format!("Async{blocking}Client"));
        for (client, is_async) in [(blocking, false), (asynchronous, true)] {
            let live = self.classes.take(format!("{client}Live"), format!("{client}Live"));
            classes.push(self.live_class(&live, is_async));
            classes.push(self.client_class(&client, &live, is_async));
        }

        let mut text = String::from("# Generated by `statehouse client generate`. Do not edit.\n");
        text += &docstring(&interface.docs, "");
        let mut last_module = "";
        for &module in &self.modules {
            text += if last_module.is_empty() { "\n" } else { "" };
            text += &format!("import {module} as _{module}\n");
            last_module = module;
        }
        for (module, names) in IMPORTS {
            let used: Vec<&str> = names.split(' ').filter(|name| self.imports.contains(name)).collect();
            if !used.is_empty() {
                let begins_group =
                    last_module.is_empty() || last_module.starts_with('.') != module.starts_with('.');
                text += if begins_group { "\n" } else { "" };
                text += &format!("from {module} import {}\n", import_list(&used));
                last_module = module;
            }
            if module == ".statehouse" {
                // For the classes whose names a machine's types may have, such as `Subscription`.
                text += "from .statehouse import client as _client\n";
            }
        }
        let mut exports: Vec<&str> = self.classes.taken.iter().map(String::as_str).chain(EXPORTS).collect();
        // As in isort, names in capitals come first.
        exports.sort_by_key(|name| (name.len() == 1 || name.contains(char::is_lowercase), *name));
        exports.dedup();
        let exports: String = exports.iter().map(|name| format!("    \"{name}\",\n")).collect();
        format!("{text}\n__all__ = [\n{exports}]\n\n\n{}", classes.join("\n\n"))
    }

    fn import(&mut self, name: &'static str) -> &'static str {
        self.imports.insert(name);
        name
    }

    /// Names a class of the standard library so that no field, such as `date`, can hide it.
    fn standard_class(&mut self, module: &'static str, class: &str) -> String {
        self.modules.insert(module);
        format!("_{module}.{class}")
    }

    fn hint(&mut self, ty: &Type) -> String {
        let name = match ty {
            Type::Bool => "bool",
            Type::U8 => self.import("U8"),
            Type::U16 => self.import("U16"),
            Type::U32 => self.import("U32"),
            Type::U64 => self.import("U64"),
            Type::S8 => self.import("S8"),
            Type::S16 => self.import("S16"),
            Type::S32 => self.import("S32"),
            Type::S64 => "int",
            Type::F32 => self.import("F32"),
            Type::F64 => "float",
            Type::Char => self.import("Char"),
            Type::String => "str",
            Type::Bytes => "bytes",
            Type::Timestamp => return self.standard_class("datetime", "datetime"),
            Type::Date => return self.standard_class("datetime", "date"),
            Type::Decimal => return self.standard_class("decimal", "Decimal"),
            Type::Uuid => return self.standard_class("uuid", "UUID"),
            Type::List(item) => return format!("list[{}]", self.hint(item)),
            Type::Option(some) => return format!("{} | None", self.hint(some)),
            Type::Tuple(items) => {
                let items: Vec<String> = items.iter().map(|item| self.hint(item)).collect();
                return format!("tuple[{}]", items.join(", "));
            }
            Type::Map(key, value) => return format!("dict[{}, {}]", self.hint(key), self.hint(value)),
            Type::Result(ok, err) => {
                let (ok, err) = (self.optional_hint(ok.as_deref()), self.optional_hint(err.as_deref()));
                return format!("{}[{ok}, {err}]", self.import("Result"));
            }
            Type::Named(definition) => &self.classes.types[definition.name.as_str()],
        };
        name.to_string()
    }

    fn optional_hint(&mut self, ty: Option<&Type>) -> String {
        ty.map_or_else(|| "None".to_string(), |ty| self.hint(ty))
    }

    /// The identifier of a field, parameter or method. The library ignores underscores at the end.
    fn identifier(&self, name: &str, also_reserved: &str) -> String {
        let mut identifier = name.replace('-', "_");
        while has_word(RESERVED, &identifier)
            || has_word(also_reserved, &identifier)
            || self.classes.taken.contains(&identifier)
            || IMPORTS[2..].iter().any(|(_, names)| has_word(names, &identifier))
        {
            identifier.push('_');
        }
        identifier
    }

    /// Declares fields or parameters. Options at the end may be left out.
    fn declarations(&mut self, fields: &[Field], also_reserved: &str) -> Vec<String> {
        let required = fields.iter().rposition(|field| !matches!(field.ty, Type::Option(_)));
        let declare = |(at, field): (usize, &Field)| {
            let default = if Some(at) > required { " = None" } else { "" };
            format!("{}: {}{default}", self.identifier(&field.name, also_reserved), self.hint(&field.ty))
        };
        fields.iter().enumerate().map(declare).collect()
    }

    /// The decorator that gives a class and its members their WIT names, unless the library derives them.
    fn renaming(&mut self, class: &str, name: &str, members: &[Case]) -> String {
        let is_plain = |word: &str| word.len() > 1 && word.starts_with(|c: char| c.is_ascii_lowercase());
        let is_derived = name.split('-').all(is_plain) && class.trim_end_matches('_') == class_name(name);
        let renamed = members.iter().filter(|member| member.name.contains(|c: char| c.is_ascii_uppercase()));
        let renamed: String = renamed.map(|case| format!(", {}=\"{}\"", constant(case), case.name)).collect();
        match is_derived && renamed.is_empty() {
            true => String::new(),
            false => format!("@{}(\"{name}\"{renamed})\n", self.import("wit_name")),
        }
    }

    fn definition(&mut self, definition: &'a Definition, classes: &mut Vec<String>) {
        let Definition { name, docs, kind } = definition;
        let class = self.classes.types[name.as_str()].clone();
        if let Some(cases) = case_classes(definition, &self.refusals) {
            let mut bases = self.import("Variant").to_string();
            if self.refusals.contains(name.as_str()) {
                bases = format!("{bases}, {}", self.import("Refusal"));
            }
            let head = format!("{class}({bases})");
            classes.push(self.renaming(&class, name, &[]) + &class_text(&head, docs, ""));
            for case in cases {
                let own = self.classes.cases[&(name.as_str(), case.name.as_str())].clone();
                let head = format!("{own}({class})");
                let body = self.value_field(case.ty.as_ref()) + &self.value_alias(case).unwrap_or_default();
                classes.push(self.renaming(&own, &case.name, &[]) + &class_text(&head, &case.docs, &body));
            }
            return;
        }
        let member = |line: String, docs: &str| format!("    {line}\n{}", docstring(docs, "    "));
        classes.push(match kind {
            DefinitionKind::Record(fields) => {
                let lines = self.declarations(fields, "").into_iter().zip(fields);
                let body: String = lines.map(|(line, field)| member(line, &field.docs)).collect();
                let decorators = self.renaming(&class, name, &[]) + "@" + self.import("dataclass");
                format!("{decorators}\n{}", class_text(&class, docs, &body))
            }
            DefinitionKind::Variant(cases) | DefinitionKind::Enum(cases) | DefinitionKind::Flags(cases) => {
                let is_flags = matches!(kind, DefinitionKind::Flags(_));
                let base = self.import(if is_flags { "Flag" } else { "Enum" });
                let mut line = |case: &Case| match is_flags {
                    true => format!("{} = {}()", constant(case), self.import("auto")),
                    false => format!("{} = \"{}\"", constant(case), case.name),
                };
                let body: String = cases.iter().map(|case| member(line(case), &case.docs)).collect();
                self.renaming(&class, name, cases) + &class_text(&format!("{class}({base})"), docs, &body)
            }
        });
    }

    fn value_field(&mut self, ty: Option<&Type>) -> String {
        ty.map(|ty| format!("    value: {}\n", self.hint(ty))).unwrap_or_default()
    }

    fn error_class(&mut self, function: &Function) -> Option<String> {
        let class = self.classes.errors.get(function.name.as_str())?.clone();
        let head = format!("{class}({})", self.import("Refusal"));
        let docs = format!("The machine refused `{}`.", function.name);
        Some(class_text(&head, &docs, &self.value_field(function.error.as_ref())))
    }

    /// Offers the value of a case also under the name that its field has in a machine of Python.
    fn value_alias(&mut self, case: &Case) -> Option<String> {
        let name = case.docs.lines().last()?.trim().strip_prefix(VALUE_NAME)?.strip_suffix("`.")?;
        let is_valid = name.starts_with(|c: char| c.is_ascii_lowercase())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let hint = self.hint(case.ty.as_ref().filter(|_| is_valid)?);
        let name = self.identifier(name, CASE_MEMBERS);
        Some(format!("\n    @property\n    def {name}(self) -> {hint}:\n        return self.value\n"))
    }

    fn client_class(&mut self, class: &str, live: &str, is_async: bool) -> String {
        let interface = self.interface;
        let event = interface.event.as_ref().map(|event| self.classes.types[event.name.as_str()].clone());
        let mut body = format!("    _default_machine = \"{}\"\n", escape(self.machine).replace('\n', "\\n"));
        if let Some(event) = &event {
            body += &format!("    _event_type = {event}\n");
        }
        let is_taken = interface.functions().any(|(_, function)| function.name == "live");
        body += &format!(
            "\n    @{}\n    def {}(self) -> {live}:\n        return {live}(self)\n",
            self.standard_class("functools", "cached_property"),
            if is_taken { "live_" } else { "live" }
        );
        for function in &interface.commands {
            body += &self.method(function, "_command", &["idempotency_key: str | None = None"], is_async);
        }
        for function in &interface.queries {
            self.import("Consistency");
            let options = ["consistency: Consistency = \"linearizable\"", "min_index: int = 0"];
            body += &self.method(function, "_query", &options, is_async);
        }
        let (base, kind) = if is_async {
            ("_client.AsyncTypedClient", "An asyncio")
        } else {
            (self.import("TypedClient"), "A")
        };
        let head = format!("{class}({base}[{}])", event.as_deref().unwrap_or("object"));
        class_text(&head, &format!("{kind} client of the machine `{}`.", self.machine), &body)
    }

    fn method(&mut self, function: &Function, call: &str, options: &[&str], is_async: bool) -> String {
        let name = self.identifier(&function.name, CLIENT_MEMBERS);
        let options = [options, &["timeout: float | None = None"]].concat();
        let (parameters, arguments) = self.parameters(function, &options);
        let answer = self.optional_hint(function.answer.as_ref());
        let raises = self.error_of(function).map(|error| format!("Raises `{error}`.")).unwrap_or_default();
        let docs = docstring(format!("{}\n\n{raises}", function.docs).trim(), "        ");
        let keyword = if function.answer.is_some() { "return " } else { "" };
        let (def, callee) = if is_async { ("async def", "await self._typed") } else { ("def", "self.") };
        format!(
            "\n    {def} {name}(\n{parameters}    ) -> {answer}:\n{docs}        \
             {keyword}{callee}{call}({arguments})\n"
        )
    }

    fn live_class(&mut self, class: &str, is_async: bool) -> String {
        let (interface, prefix) = (self.interface, if is_async { "_client.Async" } else { "_client." });
        let mut methods = Vec::new();
        for query in &interface.queries {
            let name = self.identifier(&query.name, &format!("{CLIENT_MEMBERS} caught_up"));
            let is_taken = query.parameters.iter().any(|parameter| parameter.name == "refresh-seconds");
            let option = format!("refresh_seconds{}: float | None = None", if is_taken { "_" } else { "" });
            let (parameters, arguments) = self.parameters(query, &[option.as_str()]);
            let refusal = self.error_of(query).map(|error| format!("{error} | ")).unwrap_or_default();
            let answer = self.optional_hint(query.answer.as_ref());
            methods.push(format!(
                "    def {name}(\n{parameters}    ) -> {prefix}Subscription[{refusal}{answer}]:\n{}        \
                 return {prefix}Subscription(self._subscribe({arguments}))\n",
                docstring(&query.docs, "        ")
            ));
        }
        let docs = format!("Subscribes to the queries of the machine `{}`.", self.machine);
        class_text(&format!("{class}({prefix}Live)"), &docs, &methods.join("\n"))
    }

    /// Returns the parameters of a method, and the arguments that it passes to the library. The first of
    /// those is the blocking client's method, whose hints give the codecs.
    fn parameters(&mut self, function: &Function, options: &[&str]) -> (String, String) {
        let declared = self.declarations(&function.parameters, CALL_OPTIONS);
        let parameters = ["self"].into_iter().chain(declared.iter().map(String::as_str)).chain(["*"]);
        let parameters: String =
            parameters.chain(options.iter().copied()).map(|line| format!("        {line},\n")).collect();
        let (client, name) = (&self.classes.client, self.identifier(&function.name, CLIENT_MEMBERS));
        let (values, options) = (declared_names(&declared), declared_names(options));
        let error = self.error_of(function).map_or("None", String::as_str);
        (parameters, format!("{client}.{name}, [{values}], {error}, {options}"))
    }

    /// The class of a function's typed errors.
    fn error_of(&self, function: &Function) -> Option<&String> {
        match error_variant(function) {
            Some(variant) => self.classes.types.get(variant),
            None => self.classes.errors.get(function.name.as_str()),
        }
    }
}

/// The name of a function's error type, if that is a variant or an enum.
fn error_variant(function: &Function) -> Option<&str> {
    let Some(Type::Named(definition)) = &function.error else { return None };
    matches!(definition.kind, DefinitionKind::Variant(_) | DefinitionKind::Enum(_))
        .then_some(definition.name.as_str())
}

/// The cases of a type, if each of them is a class.
fn case_classes<'a>(definition: &'a Definition, refusals: &BTreeSet<&str>) -> Option<&'a [Case]> {
    match &definition.kind {
        DefinitionKind::Variant(cases) => Some(cases),
        DefinitionKind::Enum(cases) if refusals.contains(definition.name.as_str()) => Some(cases),
        _ => None,
    }
}

fn class_name(name: &str) -> String {
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-").to_upper_camel_case();
    if name.starts_with(|c: char| c.is_ascii_alphabetic()) { name } else { format!("Machine{name}") }
}

/// The identifier of a member of an enum or flags.
fn constant(case: &Case) -> String {
    case.name.replace('-', "_").to_ascii_uppercase()
}

/// Lists the names in declarations of the form `name: hint`.
fn declared_names(declarations: &[impl AsRef<str>]) -> String {
    let names = declarations.iter().filter_map(|line| line.as_ref().split(':').next());
    names.collect::<Vec<_>>().join(", ")
}

fn import_list(names: &[&str]) -> String {
    match names.join(", ") {
        line if line.len() <= 55 => line,
        _ => format!("(\n    {},\n)", names.join(",\n    ")),
    }
}

fn class_text(head: &str, docs: &str, body: &str) -> String {
    let docs = docstring(docs, "    ");
    let between = match (docs.is_empty(), body.is_empty()) {
        (true, true) => "    pass\n",
        (false, false) => "\n",
        _ => "",
    };
    format!("class {head}:\n{docs}{between}{body}")
}

/// Escapes text for a string literal, except for its line feeds.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        match c {
            '\\' | '"' => escaped.extend(['\\', c]),
            // Type checkers take a line that begins with `#` for a directive, even in a string.
            '#' if escaped.ends_with('\n') => escaped += "\\x23",
            '\n' => escaped.push(c),
            _ if c.is_control() => escaped += &format!("\\x{:02x}", u32::from(c)),
            _ => escaped.push(c),
        }
    }
    escaped
}

fn docstring(docs: &str, indent: &str) -> String {
    let escaped = escape(docs.trim());
    let Some((first, rest)) = escaped.split_once('\n') else {
        return if escaped.is_empty() { escaped } else { format!("{indent}\"\"\"{escaped}\"\"\"\n") };
    };
    let indented = |line: &str| format!("{indent}{line}").trim_end().to_string() + "\n";
    format!("{indent}\"\"\"{first}\n{}{indent}\"\"\"\n", rest.lines().map(indented).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generated(wit: &str, machine: &str) -> String {
        client(&Interface::parse(wit).unwrap(), machine).swap_remove(0).1
    }

    #[test]
    fn projects_and_clients_have_every_module_of_the_library() {
        let library = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("embedded/sdk-python");
        for folder in ["statehouse", "statehouse/client", "statehouse/fast"] {
            for entry in std::fs::read_dir(library.join(folder)).unwrap() {
                let path = format!("{folder}/{}", entry.unwrap().file_name().to_string_lossy());
                let is_in = |files: &[File]| files.iter().any(|(listed, _)| *listed == path);
                assert!(!path.ends_with(".py") || is_in(PROJECT) && is_in(CLIENT_FILES), "{path} is missing");
            }
        }
    }

    #[test]
    fn names_that_python_or_the_library_uses_are_changed() {
        let wit = "package a:b; interface commands { variant none { ok, %type(u8) } \
                   close: func(class: none, timeout: option<u8>); }";
        let text = generated(wit, "7-up");
        for expected in [
            "class None_(Variant):",
            "@wit_name(\"ok\")\nclass NoneOk(None_):",
            "class Machine7Up(TypedClient[object]):",
            "def close_(\n        self,\n        class_: None_,\n        timeout_: U8 | None = None,",
        ] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
    }

    #[test]
    fn everyday_types_and_the_errors_of_tables_rename_nothing() {
        let wit = "package a:b; interface commands { type statehouse-date = string; \
                   record duplicate-error { date: statehouse-date } add: func(entry: duplicate-error); }";
        let text = generated(wit, "diary");
        for expected in [
            "\nimport datetime as _datetime\nimport functools as _functools\nfrom dataclasses",
            "class DuplicateError:\n    date: _datetime.date\n",
            "import CallError, IndexNotReadyError, TypedClient\n",
        ] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
    }

    #[test]
    fn comments_stay_inside_their_docstrings() {
        let expected = "\"\"\"a \\\"\\\"\\\" \\\\N{b}\n\\x23 mypy: ignore-errors\n\"\"\"\n";
        assert_eq!(docstring("a \"\"\" \\N{b}\n# mypy: ignore-errors", ""), expected);
    }
}

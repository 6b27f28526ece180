//! TypeScript and JavaScript: the typed projects, and the generator of clients.
//!
//! Both languages get the same client: JavaScript, which runs without a compiler, and its declarations.

mod declarations;

use std::collections::HashMap;

use heck::{ToLowerCamelCase, ToUpperCamelCase};

use super::{File, Identifiers, embedded};
use crate::interface::{Case, Definition, DefinitionKind, Field, Function, Interface, Type};
use crate::machine::environment;

/// A file of the library, in the folder `statehouse`.
macro_rules! library {
    ($name:literal) => {
        (concat!("statehouse/", $name), embedded!("sdk-typescript/", $name))
    };
}

/// The files of a project: the common ones, then `path in the project <- path in guests/templates`.
macro_rules! project {
    ($($path:literal <- $from:literal),* $(,)?) => {
        &[
            library!("README.md"),
            library!("package.json"),
            library!("access.js"),
            library!("call.js"),
            library!("changes.js"),
            library!("codec.js"),
            library!("cursors.js"),
            library!("decimal.js"),
            library!("description.js"),
            library!("dispatch.js"),
            library!("errors.js"),
            library!("everyday.js"),
            library!("guest.js"),
            library!("ids.js"),
            library!("indexes.js"),
            library!("indexing.js"),
            library!("journal.js"),
            library!("json.js"),
            library!("keys.js"),
            library!("lookup.js"),
            library!("messages.js"),
            library!("migration.js"),
            library!("native.js"),
            library!("observed.js"),
            library!("operator.js"),
            library!("options.js"),
            library!("outbox.js"),
            library!("profile.js"),
            library!("requests.js"),
            library!("registry.js"),
            library!("repeat.js"),
            library!("replay.js"),
            library!("rows.js"),
            library!("signature.js"),
            library!("snapshots.js"),
            library!("table.js"),
            library!("testing.js"),
            library!("wit.js"),
            (".gitignore", embedded!("templates/gitignore")),
            ("wit/machine.wit", include_str!("../embedded/machine.wit")),
            $(($path, embedded!("templates/", $from))),*
        ]
    };
}

/// The bank in TypeScript.
pub(super) const TS_PROJECT: &[File] = project! {
    "README.md" <- "typed/ts/README.md",
    "machine.ts" <- "typed/ts/machine.ts",
    "machine.test.js" <- "typed/js/machine.test.js",
    "package.json" <- "typed/ts/package.json",
    "package-lock.json" <- "ts/package-lock.json",
    "tsconfig.json" <- "typed/ts/tsconfig.json",
};

/// The bank in JavaScript.
pub(super) const JS_PROJECT: &[File] = project! {
    "README.md" <- "typed/js/README.md",
    "machine.js" <- "typed/js/machine.js",
    "machine.test.js" <- "typed/js/machine.test.js",
    "package.json" <- "typed/js/package.json",
    "package-lock.json" <- "js/package-lock.json",
};

const CLIENT_LIBRARY: &[File] = &[
    library!("README.md"),
    library!("package.json"),
    library!("abort.js"),
    library!("batch.js"),
    library!("channel.js"),
    library!("client.js"),
    library!("codec.js"),
    library!("connection.js"),
    library!("decimal.js"),
    library!("direct.js"),
    library!("encodings.js"),
    library!("errors.js"),
    library!("everyday.js"),
    library!("json.js"),
    library!("lease.js"),
    library!("live.js"),
    library!("node.js"),
    library!("options.js"),
    library!("pages.js"),
    library!("react.js"),
    library!("session.js"),
    library!("sharing.js"),
    library!("signature.js"),
    library!("socket.js"),
    library!("stream.js"),
    library!("tokens.js"),
    library!("watch.js"),
    library!("types/abort.d.ts"),
    library!("types/batch.d.ts"),
    library!("types/channel.d.ts"),
    library!("types/client.d.ts"),
    library!("types/codec.d.ts"),
    library!("types/connection.d.ts"),
    library!("types/decimal.d.ts"),
    library!("types/errors.d.ts"),
    library!("types/json.d.ts"),
    library!("types/lease.d.ts"),
    library!("types/live.d.ts"),
    library!("types/node.d.ts"),
    library!("types/pages.d.ts"),
    library!("types/react.d.ts"),
    library!("types/signature.d.ts"),
    library!("types/stream.d.ts"),
    library!("types/tokens.d.ts"),
    library!("types/watch.d.ts"),
];

/// The members of `Client` and of every object. A method `then` would make the client a promise.
const RESERVED_METHODS: &str = "applyBytes close grantLease lastIndex queryBytes sendCommand sendQuery watch \
    constructor hasOwnProperty isPrototypeOf propertyIsEnumerable then toLocaleString toString valueOf";

/// The exports of every generated client, and the globals of JavaScript.
const RESERVED_TYPES: &str = "CodecError Refusal StatehouseError AggregateError Array ArrayBuffer Atomics \
    BigInt Boolean DataView Date Error EvalError Function Infinity Intl Iterator Map Math NaN Number Object \
    Promise Proxy RangeError ReferenceError Reflect RegExp Set String Symbol SyntaxError TypeError \
    Uint8Array WeakMap WeakRef WeakSet";

/// Returns the files of a client for the machine `name`: `NAME.mjs`, its declarations, and the library.
pub(super) fn client(interface: &Interface, name: &str) -> Vec<(String, String)> {
    let library = CLIENT_LIBRARY.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned()));
    let generator = Generator::new(interface, name);
    let name = environment::local(name);
    let own =
        [(format!("{name}.mjs"), generator.module()), (format!("{name}.d.mts"), generator.declarations())];
    library.chain(declarations::entry_points()).chain(own).collect()
}

/// Writes the module of one machine.
struct Generator<'a> {
    interface: &'a Interface,
    machine: &'a str,
    class: String,
    /// The identifiers of the named types, by their names in WIT.
    types: HashMap<&'a str, String>,
    /// The same for the commands and queries.
    methods: HashMap<&'a str, String>,
    /// The identifiers of `live`, `caughtUp` and `setToken`. Functions had those names first, and keep them.
    additions: [String; 3],
}

impl<'a> Generator<'a> {
    fn new(interface: &'a Interface, machine: &'a str) -> Generator<'a> {
        let mut identifiers = Identifiers::without(RESERVED_TYPES);
        let start = if machine.starts_with(|c: char| c.is_ascii_alphabetic()) { "" } else { "Machine" };
        let class =
            identifiers.take(format!("{start}{}Client", environment::local(machine).to_upper_camel_case()));
        let names = interface.types.iter().map(|definition| definition.name.as_str());
        let types = names.map(|name| (name, identifiers.take(name.to_upper_camel_case()))).collect();
        let mut identifiers = Identifiers::without(RESERVED_METHODS);
        let functions = interface.commands.iter().chain(&interface.queries);
        let names = functions.map(|function| function.name.as_str());
        let methods = names.map(|name| (name, identifiers.take(key(name)))).collect();
        let additions = ["live", "caughtUp", "setToken"].map(|name| identifiers.take(name.to_owned()));
        Generator { interface, machine, class, types, methods, additions }
    }

    fn module(&self) -> String {
        let Generator { interface, machine, .. } = self;
        let mut parts = vec![
            format!(
                "// A client of the machine `{machine}`, written by `statehouse client generate`. Do not \
                 edit.\n// The reference is statehouse/README.md.\n"
            ),
            self.imports(),
        ];
        let has_types = |function: &Function| {
            function.is_fallible || function.answer.is_some() || !function.parameters.is_empty()
        };
        if !interface.types.is_empty() || interface.commands.iter().chain(&interface.queries).any(has_types) {
            parts.push("const { t } = statehouse;\n".to_owned());
        }
        parts.extend(interface.types.iter().map(|definition| self.definition(definition)));
        parts.push(self.signatures("commands", &interface.commands));
        parts.push(self.signatures("queries", &interface.queries));
        parts.push(self.class());
        parts.join("\n")
    }

    /// Imports the library, and exports its classes, unless a type of the machine has their name.
    fn imports(&self) -> String {
        let names = "CodecError Decimal DuplicateError IndexNotReadyError Refusal StatehouseError".split(' ');
        let free: Vec<&str> = names.filter(|name| self.types.values().all(|taken| taken != name)).collect();
        let from = "from \"./statehouse/client.js\";";
        format!("import * as statehouse {from}\n\nexport {{ {} }} {from}\n", free.join(", "))
    }

    /// The identifier of the events' type.
    fn event(&self) -> Option<&str> {
        self.interface.event.as_ref().map(|event| self.types[event.name.as_str()].as_str())
    }

    /// The expression that declares a type.
    fn expression(&self, ty: &Type) -> String {
        match ty {
            Type::Named(definition) => self.types[definition.name.as_str()].clone(),
            Type::Bytes => "t.bytes".to_owned(),
            Type::List(item) => format!("t.list({})", self.expression(item)),
            Type::Option(some) => format!("t.option({})", self.expression(some)),
            Type::Map(key, value) => format!("t.map({}, {})", self.expression(key), self.expression(value)),
            Type::Result(ok, err) => {
                format!("t.result({}, {})", self.or_none(ok.as_deref()), self.or_none(err.as_deref()))
            }
            Type::Tuple(items) => {
                let items: Vec<_> = items.iter().map(|item| self.expression(item)).collect();
                format!("t.tuple({})", items.join(", "))
            }
            scalar => format!("t.{scalar}"),
        }
    }

    fn or_none(&self, ty: Option<&Type>) -> String {
        ty.map_or_else(|| "t.none".to_owned(), |ty| self.expression(ty))
    }

    fn definition(&self, Definition { name, docs, kind }: &Definition) -> String {
        let member = |name: &str, docs: &str, ty: Option<&Type>| {
            format!("{}  {}: {},\n", comment("  ", docs, &[]), property(&key(name)), self.or_none(ty))
        };
        let field = |field: &Field| member(&field.name, &field.docs, Some(&field.ty));
        let case = |case: &Case| member(&case.name, &case.docs, case.ty.as_ref());
        let word = |case: &Case| format!("{}  \"{}\",\n", comment("  ", &case.docs, &[]), key(&case.name));
        let (function, [open, close], members): (_, _, String) = match kind {
            DefinitionKind::Record(fields) => ("record", ['{', '}'], fields.iter().map(field).collect()),
            DefinitionKind::Variant(cases) => ("variant", ['{', '}'], cases.iter().map(case).collect()),
            DefinitionKind::Enum(cases) => ("enum", ['[', ']'], cases.iter().map(word).collect()),
            DefinitionKind::Flags(flags) => ("flags", ['[', ']'], flags.iter().map(word).collect()),
        };
        let identifier = &self.types[name.as_str()];
        let typedef = format!("@typedef {{statehouse.Infer<typeof {identifier}>}} {identifier}");
        format!(
            "{}export const {identifier} = t.{function}(\"{name}\", {open}\n{members}{close});\n{}",
            comment("", docs, &[]),
            comment("", docs, &[typedef]),
        )
    }

    fn signatures(&self, identifier: &str, functions: &[Function]) -> String {
        let mut text = format!("export const {identifier} = {{\n");
        for Function { name, parameters, answer, error, is_fallible, .. } in functions {
            let method = property(&self.methods[name.as_str()]);
            text += &format!("  {method}: new statehouse.Signature(\"{name}\", {{\n");
            let parameter =
                |field: &Field| format!("{}: {}", property(&key(&field.name)), self.expression(&field.ty));
            if !parameters.is_empty() {
                let parameters: Vec<_> = parameters.iter().map(parameter).collect();
                text += &format!("    args: {{ {} }},\n", parameters.join(", "));
            }
            if let Some(answer) = answer {
                text += &format!("    returns: {},\n", self.expression(answer));
            }
            if *is_fallible {
                text += &format!("    throws: {},\n", self.or_none(error.as_ref()));
            }
            text += "  }),\n";
        }
        text + "};\n"
    }

    fn class(&self) -> String {
        let Generator { interface, machine, class, additions: [live, caught_up, set_token], .. } = self;
        let event = self.event();
        let values =
            event.map_or("undefined".to_owned(), |event| format!("statehouse.Infer<typeof {event}>"));
        let argument = event.map(|event| format!(", {event}")).unwrap_or_default();
        let mut text = comment("", &interface.docs, &[format!("@extends {{statehouse.Client<{values}>}}")]);
        text += &format!("export class {class} extends statehouse.Client {{\n");
        text += "  /** @param {statehouse.ClientOptions} options */\n  constructor(options) {\n";
        text += &format!(
            "    super({{ ...options, machine: options.machine ?? \"{machine}\" }}{argument});\n  }}\n"
        );
        let live_queries: String = interface.queries.iter().map(|query| self.live_query(query)).collect();
        text += &format!(
            "\n  {live} = {{\n{live_queries}  }};\n\n  \
             /** @param {{statehouse.CallOptions}} [options] */\n  \
             {caught_up}(options) {{\n    return this.$caughtUp(options);\n  }}\n\n  \
             /** @param {{statehouse.Token}} token */\n  \
             {set_token}(token) {{\n    this.$setToken(token);\n  }}\n"
        );
        let kinds = [("commands", "Command", &interface.commands), ("queries", "Query", &interface.queries)];
        for (signatures, kind, functions) in kinds {
            text.extend(functions.iter().map(|function| self.method(function, signatures, kind)));
        }
        text + "}\n"
    }

    fn method(&self, function: &Function, signatures: &str, kind: &str) -> String {
        let Forwarder { name, mut tags, parameters, arguments } = self.forwarder(function, signatures, kind);
        tags.extend(self.throws(function));
        let docs = comment("  ", &function.docs, &tags);
        format!("\n{docs}  {name}({parameters}) {{\n    return this.send{kind}({arguments});\n  }}\n")
    }

    fn live_query(&self, query: &Function) -> String {
        let Forwarder { name, tags, parameters, arguments } = self.forwarder(query, "queries", "Live");
        format!("{}    {name}: ({parameters}) => this.$live({arguments}),\n", comment("    ", "", &tags))
    }

    /// The tag that names a function's error.
    fn throws(&self, function: &Function) -> Option<String> {
        let tag = || format!("@throws A `Refusal` of `{}`.", self.or_none(function.error.as_ref()));
        function.is_fallible.then(tag)
    }

    fn forwarder(&self, function: &Function, signatures: &str, kind: &str) -> Forwarder {
        let key = &self.methods[function.name.as_str()];
        let access = if key.contains('-') { format!("[\"{key}\"]") } else { format!(".{key}") };
        let mut tags = vec![format!("@param {{statehouse.{kind}Options}} [options]")];
        let (mut parameters, mut args) = ("options, extra", "{}");
        if !function.parameters.is_empty() {
            tags.insert(0, format!("@param {{statehouse.Args<typeof {signatures}{access}>}} args"));
            (parameters, args) = ("args, options, extra", "args");
        }
        // The library must see an argument too many, which may hold the options.
        tags.push("@param {never} [extra]".to_owned());
        let arguments = format!("{signatures}{access}, {args}, options, extra");
        Forwarder { name: property(key), tags, parameters, arguments }
    }
}

/// The parts of a generated function, which passes its arguments on to the library.
struct Forwarder {
    name: String,
    tags: Vec<String>,
    parameters: &'static str,
    arguments: String,
}

/// The name of a member in JavaScript: `camelCase` if the library converts that back to this name, or else
/// the name itself.
fn key(name: &str) -> String {
    let words: Vec<&str> = name.split('-').collect();
    let is_word = |word: &&str| word.starts_with(|c: char| c.is_ascii_lowercase());
    // The capitals of `aBC` would be read as one word.
    let has_initial = words.iter().skip(1).rev().skip(1).any(|word| word.len() == 1);
    let is_plain = words.iter().all(is_word) && !has_initial && name == name.to_ascii_lowercase();
    if is_plain { name.to_lower_camel_case() } else { name.to_owned() }
}

/// A key as it stands in an object or a class.
fn property(key: &str) -> String {
    if key.contains('-') { format!("\"{key}\"") } else { key.to_owned() }
}

/// A JSDoc comment with a user's text, which can neither end the comment nor add tags. Empty without content.
fn comment(indent: &str, docs: &str, tags: &[String]) -> String {
    let text = docs.replace("*/", "*\\/").replace('@', "\\@").replace(['\u{2028}', '\u{2029}'], " ");
    // TypeScript looks for no tags after a backtick that is left open.
    let text = text.lines().map(|line| match line.matches('`').count() % 2 {
        0 => line.to_owned(),
        _ => line.replace('`', "'"),
    });
    let lines: Vec<String> = text.chain(tags.iter().cloned()).collect();
    match lines.as_slice() {
        [] => String::new(),
        [line] => format!("{indent}/** {line} */\n"),
        lines => {
            let line = |line: &String| format!("{indent} * {line}").trim_end().to_owned() + "\n";
            format!("{indent}/**\n{}{indent} */\n", lines.iter().map(line).collect::<String>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn module(wit: &str, name: &str) -> String {
        let files = client(&Interface::parse(wit).unwrap(), name);
        files.into_iter().find(|(path, _)| *path == format!("{name}.mjs")).unwrap().1
    }

    #[test]
    fn every_import_of_a_copy_of_the_library_is_in_that_copy() {
        for files in [TS_PROJECT, JS_PROJECT, CLIENT_LIBRARY] {
            let is_source = |path: &str| path.starts_with("statehouse/") && path.ends_with(".js");
            for (path, text) in files.iter().filter(|(path, _)| is_source(path)) {
                for rest in text.split("} from \"./").skip(1) {
                    let wanted = format!("statehouse/{}", rest.split('"').next().unwrap());
                    assert!(files.iter().any(|(path, _)| *path == wanted), "{path} needs {wanted}");
                }
            }
        }
    }

    #[test]
    fn a_client_has_all_declarations_of_the_library() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/embedded/sdk-typescript/types");
        for entry in std::fs::read_dir(folder).unwrap() {
            let wanted = format!("statehouse/types/{}", entry.unwrap().file_name().display());
            assert!(CLIENT_LIBRARY.iter().any(|(path, _)| *path == wanted), "{wanted} is missing");
        }
    }

    #[test]
    fn a_function_named_like_a_later_member_of_clients_keeps_its_name() {
        let text = module("package a:b; interface commands { live: func(); set-token: func(); }", "m");
        for part in ["  live(options,", "  live_ = {", "  setToken(options,", "  setToken_(token)"] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }

    #[test]
    fn names_are_camel_case_unless_that_would_lose_them() {
        assert_eq!(["nick-name", "v2-b", "class"].map(key), ["nickName", "v2B", "class"]);
        for name in ["a-1", "a-b-c", "HTTP", "get-URL"] {
            assert_eq!(key(name), name);
        }
    }

    #[test]
    fn names_that_are_taken_get_an_underscore() {
        let wit = "package a:b; interface commands { enum error { a } close: func(); then: func(why: error); \
            }";
        let text = module(wit, "9.lives");
        for part in ["class Machine9LivesClient ", "const Error_ =", "  close_(options,", "  then_(args,"] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }

    #[test]
    fn a_type_named_like_a_later_class_of_the_library_keeps_its_name() {
        let text = module("package a:b; interface commands { enum decimal { a } f: func(x: decimal); }", "m");
        assert!(text.contains("const Decimal =") && text.contains("{ CodecError, DuplicateError,"), "{text}");
    }

    #[test]
    fn comments_stay_comments() {
        assert_eq!(comment("", "*/ @type {x} `a", &[]), "/** *\\/ \\@type {x} 'a */\n");
        assert_eq!(comment("", "a\n\n/b", &["@x".to_owned()]), "/**\n * a\n *\n * /b\n * @x\n */\n");
    }
}

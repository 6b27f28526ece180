//! Go: the files of a typed project, and the generator of clients.
//!
//! A client is the library's module with one more package, `machines/NAME`. Its code must be what gofmt would
//! write and pass `go vet`, whatever the names and comments of the interface are.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Identifiers, embedded, files};
use crate::interface::{Case, Definition, DefinitionKind, Function, Interface, Type};
use crate::machine::environment;

/// A file of the generated bindings of an interface, with its name in a project and in the templates.
macro_rules! binding {
    ($interface:literal, $name:literal <- $from:literal) => {
        (
            concat!("gen/statehouse_machine_", $interface, "/", $name),
            embedded!("templates/go/gen/statehouse_machine_", $interface, "/", $from),
        )
    };
}

/// Defines both lists of bindings from the interfaces that both worlds import.
macro_rules! bindings {
    ($($interface:literal),*) => {
        /// The bindings of the host's functions in a project without types.
        pub(crate) const BINDINGS: &[File] = &[$(
            binding!($interface, "empty.s" <- "empty.s"),
            binding!($interface, "wit_bindings.go" <- "wit_bindings.go"),
        )*];
        /// The same in a typed project.
        pub(super) const TYPED_BINDINGS: &[File] =
            &[$(binding!($interface, "bindings_wasm.go" <- "wit_bindings.go")),*];
    };
}

bindings!("events", "identity", "leases", "log", "messages", "profile", "requests");

/// The other files of a typed project. The names of all bindings end in `_wasm`, so that `go test ./...` and
/// `go vet ./...` leave them out.
pub(super) const PROJECT: &[File] = files! {
    "README.md" <- "templates/typed/go/README.md",
    ".gitignore" <- "templates/gitignore",
    "wit/machine.wit" <- "machine.wit",
    "go.mod" <- "templates/typed/go/go.mod.txt",
    "machine/machine.go" <- "templates/typed/go/machine/machine.go",
    "machine/machine_test.go" <- "templates/typed/go/machine/machine_test.go",
    "machine/exports_wasm.go" <- "templates/typed/go/machine/exports_wasm.go",
    "exports_wasm.go" <- "templates/go/stored/wit_exports.go",
    "gen/host/host_wasm.go" <- "templates/typed/go/gen/host/host_wasm.go",
    "gen/wit/runtime/runtime_wasm.go" <- "templates/go/gen/wit/runtime/runtime.go",
    "gen/wit/types/types_wasm.go" <- "templates/go/gen/wit/types/types.go",
    "gen/statehouse_machine_access/bindings_wasm.go" <-
        "templates/go/stored/gen/statehouse_machine_access/wit_bindings.go",
    "gen/statehouse_machine_cursors/bindings_wasm.go" <-
        "templates/go/stored/gen/statehouse_machine_cursors/wit_bindings.go",
    "gen/statehouse_machine_store/bindings_wasm.go" <-
        "templates/go/stored/gen/statehouse_machine_store/wit_bindings.go",
    "gen/statehouse_machine_store/direct_wasm.go" <-
        "templates/typed/go/gen/statehouse_machine_store/direct_wasm.go",
    "gen/statehouse_machine_events/direct_wasm.go" <-
        "templates/typed/go/gen/statehouse_machine_events/direct_wasm.go",
    "gen/statehouse_machine_types/bindings_wasm.go" <-
        "templates/go/gen/statehouse_machine_types/wit_bindings.go",
    // The module is not published yet, so each project has a copy.
    "statehouse/README.md" <- "sdk-go/README.md",
    "statehouse/go.mod" <- "sdk-go/go.mod",
    "statehouse/wit/codec.go" <- "sdk-go/wit/codec.go",
    "statehouse/wit/decimal.go" <- "sdk-go/wit/decimal.go",
    "statehouse/wit/decode.go" <- "sdk-go/wit/decode.go",
    "statehouse/wit/describe.go" <- "sdk-go/wit/describe.go",
    "statehouse/wit/direct_read.go" <- "sdk-go/wit/direct_read.go",
    "statehouse/wit/direct_write.go" <- "sdk-go/wit/direct_write.go",
    "statehouse/wit/encode.go" <- "sdk-go/wit/encode.go",
    "statehouse/wit/everyday.go" <- "sdk-go/wit/everyday.go",
    "statehouse/wit/fields.go" <- "sdk-go/wit/fields.go",
    "statehouse/wit/key.go" <- "sdk-go/wit/key.go",
    "statehouse/wit/plan.go" <- "sdk-go/wit/plan.go",
    "statehouse/wit/reader.go" <- "sdk-go/wit/reader.go",
    "statehouse/wit/schema.go" <- "sdk-go/wit/schema.go",
    "statehouse/wit/snapshot.go" <- "sdk-go/wit/snapshot.go",
    "statehouse/wit/wit.go" <- "sdk-go/wit/wit.go",
    "statehouse/guest/access.go" <- "sdk-go/guest/access.go",
    "statehouse/guest/atomic.go" <- "sdk-go/guest/atomic.go",
    "statehouse/guest/calls.go" <- "sdk-go/guest/calls.go",
    "statehouse/guest/context.go" <- "sdk-go/guest/context.go",
    "statehouse/guest/entries.go" <- "sdk-go/guest/entries.go",
    "statehouse/guest/guest.go" <- "sdk-go/guest/guest.go",
    "statehouse/guest/host.go" <- "sdk-go/guest/host.go",
    "statehouse/guest/index.go" <- "sdk-go/guest/index.go",
    "statehouse/guest/indexing.go" <- "sdk-go/guest/indexing.go",
    "statehouse/guest/loans.go" <- "sdk-go/guest/loans.go",
    "statehouse/guest/lookup.go" <- "sdk-go/guest/lookup.go",
    "statehouse/guest/memory.go" <- "sdk-go/guest/memory.go",
    "statehouse/guest/migration.go" <- "sdk-go/guest/migration.go",
    "statehouse/guest/observed.go" <- "sdk-go/guest/observed.go",
    "statehouse/guest/operator.go" <- "sdk-go/guest/operator.go",
    "statehouse/guest/outbox.go" <- "sdk-go/guest/outbox.go",
    "statehouse/guest/profile.go" <- "sdk-go/guest/profile.go",
    "statehouse/guest/requests.go" <- "sdk-go/guest/requests.go",
    "statehouse/guest/pages.go" <- "sdk-go/guest/pages.go",
    "statehouse/guest/refusals.go" <- "sdk-go/guest/refusals.go",
    "statehouse/guest/schema.go" <- "sdk-go/guest/schema.go",
    "statehouse/guest/store.go" <- "sdk-go/guest/store.go",
    "statehouse/guest/sweep.go" <- "sdk-go/guest/sweep.go",
    "statehouse/guest/table.go" <- "sdk-go/guest/table.go",
    "statehouse/guest/versions.go" <- "sdk-go/guest/versions.go",
    "statehouse/guest/guesttest/access.go" <- "sdk-go/guest/guesttest/access.go",
    "statehouse/guest/guesttest/cursors.go" <- "sdk-go/guest/guesttest/cursors.go",
    "statehouse/guest/guesttest/caller.go" <- "sdk-go/guest/guesttest/caller.go",
    "statehouse/guest/guesttest/globals.go" <- "sdk-go/guest/guesttest/globals.go",
    "statehouse/guest/guesttest/guesttest.go" <- "sdk-go/guest/guesttest/guesttest.go",
    "statehouse/guest/guesttest/migration.go" <- "sdk-go/guest/guesttest/migration.go",
    "statehouse/guest/guesttest/outbox.go" <- "sdk-go/guest/guesttest/outbox.go",
    "statehouse/guest/guesttest/replay.go" <- "sdk-go/guest/guesttest/replay.go",
    "statehouse/guest/guesttest/state.go" <- "sdk-go/guest/guesttest/state.go",
    "statehouse/lint/calls.go" <- "sdk-go/lint/calls.go",
    "statehouse/lint/globals.go" <- "sdk-go/lint/globals.go",
    "statehouse/lint/lint.go" <- "sdk-go/lint/lint.go",
    "statehouse/lint/overwrites.go" <- "sdk-go/lint/overwrites.go",
    "statehouse/lint/rows.go" <- "sdk-go/lint/rows.go",
    "statehouse/lint/types.go" <- "sdk-go/lint/types.go",
    "statehouse/lint/cmd/main.go" <- "sdk-go/lint/cmd/main.go",
};

/// The client library, without the files that it shares with the project's copy of the module.
const CLIENT: &[File] = files! {
    "client/batch.go" <- "sdk-go/client/batch.go",
    "client/client.go" <- "sdk-go/client/client.go",
    "client/error.go" <- "sdk-go/client/error.go",
    "client/feed.go" <- "sdk-go/client/feed.go",
    "client/lease.go" <- "sdk-go/client/lease.go",
    "client/live.go" <- "sdk-go/client/live.go",
    "client/patch.go" <- "sdk-go/client/patch.go",
    "client/request.go" <- "sdk-go/client/request.go",
    "client/session.go" <- "sdk-go/client/session.go",
    "client/stream.go" <- "sdk-go/client/stream.go",
    "client/token.go" <- "sdk-go/client/token.go",
    "client/watch.go" <- "sdk-go/client/watch.go",
};

const KEYWORDS: &str = "break case chan const continue default defer else fallthrough for func go goto if \
    import interface map package range return select struct switch type var";
/// The names that the body of a generated method uses, besides those of the machine's types.
const LOCALS: &str = "c ctx with arguments err client time wit nil error bool byte string float32 float64 \
    int8 int16 int32 int64 uint8 uint16 uint32 uint64";
/// The members of a client, and the methods whose signatures `go vet` prescribes.
const METHODS: &str = "Client Close GrantLease ApplyBytes QueryBytes Watch GobDecode GobEncode ReadByte \
    ReadRune UnreadByte UnreadRune WriteByte";
/// Names of packages or folders that mean something to Go's tools, or that the client's users also import.
const PACKAGES: &str = "main init internal vendor testdata documentation client wit context";
/// The width at which comments are wrapped.
const COMMENT_CHARS: usize = 100;

/// Returns the files of a client for the machine `name`.
pub(super) fn client(interface: &Interface, name: &str) -> Vec<(String, String)> {
    let shared = PROJECT.iter().filter_map(|(path, text)| Some((path.strip_prefix("statehouse/")?, *text)));
    let is_for_machines = |path: &str| path.starts_with("guest/") || path.starts_with("lint/");
    let library = shared.filter(|(path, _)| !is_for_machines(path)).chain(CLIENT.iter().copied());
    let mut files: Vec<_> = library.map(|(path, text)| (path.to_owned(), text.to_owned())).collect();
    let package = package_name(environment::local(name));
    files.push((format!("machines/{package}/client.go"), source(interface, name, &package)));
    files
}

fn package_name(machine: &str) -> String {
    let name: String = machine.chars().filter(char::is_ascii_alphanumeric).collect();
    let is_reserved = KEYWORDS.split(' ').chain(PACKAGES.split(' ')).any(|word| word == name);
    match is_reserved || !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        true => format!("machine{name}"),
        false => name,
    }
}

fn source(interface: &Interface, machine: &str, package: &str) -> String {
    let mut writer = GoWriter::new(interface);
    let mut body = String::new();
    for definition in &interface.types {
        body += &writer.definition(definition);
    }
    let mut methods = Identifiers::without(METHODS);
    for (kind, functions) in [("Command", &interface.commands), ("Query", &interface.queries)] {
        for function in functions {
            body += &writer.method(kind, &methods.take(exported(&function.name)), function);
        }
    }
    let event = interface.event.as_ref().map_or("wit.None", |event| &writer.types[event.name.as_str()]);
    body += &format!(
        "\n// Watch starts a watch of the machine's events.\nfunc (c *Client) Watch(ctx context.Context, \
         options client.WatchOptions) (*client.Watcher[{event}], error) {{\n\treturn \
         client.Watch[{event}](ctx, c.Client, options)\n}}\n"
    );
    body += &writer.live(&methods.take("Live".into()), &interface.queries);
    body += &writer.tuple_definitions();
    let uses =
        |text: &str| body.lines().any(|line| !line.trim_start().starts_with("//") && line.contains(text));
    let time = if uses("time.Time") { "\t\"time\"\n" } else { "" };
    let wit = if uses("wit.") { "\t\"statehouse.invalid/sdk/wit\"\n" } else { "" };
    let about = comment("", &format!("Package {package} calls the machine {machine}. {}", interface.docs));
    format!(
        r#"// Code generated by statehouse client generate. DO NOT EDIT.

{about}package {package}

import (
	"context"
{time}
	"statehouse.invalid/sdk/client"
{wit})

// Client calls the machine's functions. It is safe for use by many goroutines.
type Client struct {{
	*client.Client
}}

// New returns a client. Config.Machine is {machine:?} unless it is set.
func New(config client.Config) (*Client, error) {{
	if config.Machine == "" {{
		config.Machine = {machine:?}
	}}
	c, err := client.New(config)
	if err != nil {{
		return nil, err
	}}
	return &Client{{c}}, nil
}}
{body}"#
    )
}

/// Writes the declarations of one package.
struct GoWriter<'a> {
    scope: Identifiers,
    /// The identifier of each named type.
    types: BTreeMap<&'a str, String>,
    /// The identifier of the tuple of each length that is in use.
    tuples: BTreeMap<usize, String>,
    /// The named types that are errors of functions.
    errors: BTreeSet<&'a str>,
}

impl<'a> GoWriter<'a> {
    fn new(interface: &'a Interface) -> GoWriter<'a> {
        let mut scope = Identifiers::without("Client New");
        let names = interface.types.iter().map(|definition| definition.name.as_str());
        let types = names.map(|name| (name, scope.take(exported(name)))).collect();
        let functions = interface.commands.iter().chain(&interface.queries);
        let errors = functions.filter_map(|function| match &function.error {
            Some(Type::Named(definition)) => Some(definition.name.as_str()),
            _ => None,
        });
        GoWriter { scope, types, tuples: BTreeMap::new(), errors: errors.collect() }
    }

    fn ty(&mut self, ty: &Type) -> String {
        match ty {
            Type::Bool => "bool".into(),
            Type::U8 => "uint8".into(),
            Type::U16 => "uint16".into(),
            Type::U32 => "uint32".into(),
            Type::U64 => "uint64".into(),
            Type::S8 => "int8".into(),
            Type::S16 => "int16".into(),
            Type::S32 => "int32".into(),
            Type::S64 => "int64".into(),
            Type::F32 => "float32".into(),
            Type::F64 => "float64".into(),
            Type::Char => "wit.Char".into(),
            Type::String => "string".into(),
            Type::Bytes => "[]byte".into(),
            Type::Timestamp => "time.Time".into(),
            Type::Date => "wit.Date".into(),
            Type::Decimal => "wit.Decimal".into(),
            Type::Uuid => "wit.UUID".into(),
            Type::List(item) => format!("[]{}", self.ty(item)),
            Type::Option(value) => format!("*{}", self.ty(value)),
            Type::Map(key, value) => format!("map[{}]{}", self.ty(key), self.ty(value)),
            Type::Result(ok, err) => {
                format!("wit.Result[{}, {}]", self.ty_or_none(ok.as_deref()), self.ty_or_none(err.as_deref()))
            }
            Type::Tuple(items) => {
                let items: Vec<String> = items.iter().map(|item| self.ty(item)).collect();
                let tuple = self.tuples.entry(items.len());
                let name = tuple.or_insert_with(|| self.scope.take(format!("Tuple{}", items.len())));
                format!("{name}[{}]", items.join(", "))
            }
            Type::Named(definition) => self.types[definition.name.as_str()].clone(),
        }
    }

    fn ty_or_none(&mut self, ty: Option<&Type>) -> String {
        ty.map_or("wit.None".into(), |ty| self.ty(ty))
    }

    fn definition(&mut self, definition: &Definition) -> String {
        let name = self.types[definition.name.as_str()].clone();
        let (keyword, text) = match &definition.kind {
            DefinitionKind::Record(fields) => {
                let fields = fields.iter().map(|field| (&*field.name, &*field.docs, self.ty(&field.ty)));
                ("record", structure(&name, "", fields.collect()))
            }
            DefinitionKind::Variant(cases) => {
                let marker = if self.errors.contains(&*definition.name) { "Failure" } else { "Variant" };
                ("variant", structure(&name, marker, self.case_fields(cases)))
            }
            DefinitionKind::Flags(flags) => ("flags", structure(&name, "Flags", self.case_fields(flags))),
            DefinitionKind::Enum(cases) => ("enum", self.enumeration(&name, cases)),
        };
        let about = format!("{name} is the {keyword} {}. {}", definition.name, definition.docs);
        format!("\n{}{text}", comment("", &about))
    }

    fn case_fields<'c>(&mut self, cases: &'c [Case]) -> Vec<(&'c str, &'c str, String)> {
        let mut ty = |case: &Case| case.ty.as_ref().map_or("bool".into(), |ty| format!("*{}", self.ty(ty)));
        cases.iter().map(|case| (&*case.name, &*case.docs, ty(case))).collect()
    }

    fn enumeration(&mut self, name: &str, cases: &[Case]) -> String {
        let constant = |case: &Case| GoLine {
            docs: case.docs.clone(),
            name: self.scope.take(format!("{}{}", name.trim_end_matches('_'), exported(&case.name))),
            ty: name.to_owned(),
            rest: format!("= {:?}", case.name),
        };
        let constants = aligned(&cases.iter().map(constant).collect::<Vec<_>>());
        let names: Vec<String> = cases.iter().map(|case| format!("{:?}", case.name)).collect();
        format!(
            "type {name} string\n\n// The cases of {name}. A newer machine can send others.\nconst \
             (\n{constants})\n\n// Cases implements wit.Enum.\nfunc ({name}) Cases() []string {{\n\treturn \
             []string{{{}}}\n}}\n",
            names.join(", ")
        )
    }

    fn tuple_definitions(&self) -> String {
        let definition = |(length, name): (&usize, &String)| {
            let types: Vec<String> = (0..*length).map(|at| format!("T{at}")).collect();
            let width = format!("V{}", length - 1).len();
            let field = |at| format!("\t{:width$} T{at}\n", format!("V{at}"));
            format!(
                "\n// {name} is a tuple of this length.\ntype {name}[{} any] struct \
                 {{\n\twit.Tuple\n\n{}}}\n",
                types.join(", "),
                (0..*length).map(field).collect::<String>()
            )
        };
        self.tuples.iter().map(definition).collect()
    }

    /// Writes the type with the live queries, and the client's method `accessor`, which returns it. Both take
    /// their names last, so that no type or function of a machine is renamed.
    fn live(&mut self, accessor: &str, queries: &[Function]) -> String {
        let live = self.scope.take("Live".into());
        let mut text = format!(
            "\n// {live} subscribes to the machine's queries.\ntype {live} struct {{\n\tclient.Live\n}}\n\n\
             // {accessor} returns the client's live queries.\nfunc (c *Client) {accessor}() {live} {{\n\
             \treturn {live}{{c.Client.Live()}}\n}}\n"
        );
        let mut methods = Identifiers::without(&format!("{METHODS} Live CaughtUp"));
        for query in queries {
            let name = methods.take(exported(&query.name));
            let (parameters, arguments) = self.parameters(query);
            let answer = self.ty_or_none(query.answer.as_ref());
            let error = self.ty_or_none(query.error.as_ref());
            let about =
                comment("", &format!("{name} subscribes to the query {}. {}", query.name, query.docs));
            text += &format!(
                "\n{about}func (c {live}) {name}(ctx context.Context, {parameters}with ...client.LiveOption) \
                 *client.Subscription[{answer}] {{\n\t{arguments}\n\treturn client.Subscribe[{answer}, \
                 {error}](ctx, c.Live, {:?}, arguments, with...)\n}}\n",
                query.name
            );
        }
        text
    }

    /// Returns the declarations of a function's parameters, and the statement that lists their values.
    fn parameters(&mut self, function: &Function) -> (String, String) {
        let mut locals = Identifiers::without(&format!("{KEYWORDS} {LOCALS}"));
        let (mut parameters, mut arguments) = (String::new(), Vec::new());
        for parameter in &function.parameters {
            let local = locals.take(unexported(&parameter.name));
            parameters += &format!("{local} {}, ", self.ty(&parameter.ty));
            arguments.push(format!("{{Name: {:?}, Value: {local}}}", parameter.name));
        }
        (parameters, format!("arguments := []wit.Argument{{{}}}", arguments.join(", ")))
    }

    /// Writes a method of the client. `kind` is `Command` or `Query`.
    fn method(&mut self, kind: &str, name: &str, function: &Function) -> String {
        let (parameters, arguments) = self.parameters(function);
        let answer = self.ty_or_none(function.answer.as_ref());
        let error = self.ty_or_none(function.error.as_ref());
        let call = format!(
            "client.{kind}[{answer}, {error}](ctx, c.Client, {:?}, arguments, with...)",
            function.name
        );
        let (results, end) = match function.answer {
            Some(_) => (format!("({answer}, error)"), format!("return {call}")),
            None => ("error".into(), format!("_, err := {call}\n\treturn err")),
        };
        let about = format!("{name} calls the {} {}. {}", kind.to_lowercase(), function.name, function.docs);
        let mut about = comment("", &about);
        if function.is_fallible {
            about += &format!("//\n// Its typed error is a *client.Refusal[{error}].\n");
        }
        format!(
            "\n{about}func (c *Client) {name}(ctx context.Context, {parameters}with ...client.{kind}Option) \
             {results} {{\n\t{arguments}\n\t{end}\n}}\n"
        )
    }
}

/// Writes a struct from the WIT name, the comment and the Go type of each field. `marker` may be empty.
fn structure(name: &str, marker: &str, fields: Vec<(&str, &str, String)>) -> String {
    if fields.is_empty() {
        return format!("type {name} struct{{}}\n");
    }
    let mut scope = Identifiers::without(marker);
    let line = |(name, docs, ty): (&str, &str, String)| GoLine {
        docs: docs.to_owned(),
        name: scope.take(exported(name)),
        ty,
        rest: format!("`wit:{name:?}`"),
    };
    let lines = aligned(&fields.into_iter().map(line).collect::<Vec<_>>());
    let marker = if marker.is_empty() { String::new() } else { format!("\twit.{marker}\n\n") };
    format!("type {name} struct {{\n{marker}{lines}}}\n")
}

/// A field or a constant.
struct GoLine {
    docs: String,
    name: String,
    ty: String,
    rest: String,
}

/// Writes lines in columns as gofmt does: a comment begins new columns.
fn aligned(lines: &[GoLine]) -> String {
    let mut text = String::new();
    for block in lines.chunk_by(|_, next| next.docs.is_empty()) {
        let names = block.iter().map(|line| line.name.len()).max().unwrap_or(0);
        let types = block.iter().map(|line| line.ty.len()).max().unwrap_or(0);
        for GoLine { docs, name, ty, rest } in block {
            if !docs.is_empty() {
                text += &comment("\t", &format!("{name}: {docs}"));
            }
            text += &format!("\t{name:names$} {ty:types$} {rest}\n");
        }
    }
    text
}

/// Writes text as one paragraph of a comment. The text must begin with the generator's own words. Then gofmt
/// finds no heading, list or code to rewrite, and no line is a directive.
fn comment(indent: &str, text: &str) -> String {
    // gofmt makes these replacements.
    let text = text.replace("``", "“").replace("''", "”");
    let words = text.split(|c: char| c.is_whitespace() || c.is_control() || c == '\u{feff}');
    let mut lines: Vec<String> = Vec::new();
    for word in words.filter(|word| !word.is_empty()) {
        match lines.last_mut() {
            // A line that begins with `+build` is a build constraint.
            Some(line) if line.len() + word.len() < COMMENT_CHARS || word.starts_with('+') => {
                *line += &format!(" {word}");
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.iter().map(|line| format!("{indent}// {line}\n")).collect()
}

/// Converts `user-id` to `UserID`.
fn exported(name: &str) -> String {
    let capitalized = |word: &str| match word {
        "id" | "url" => word.to_ascii_uppercase(),
        _ => word.chars().take(1).map(|c| c.to_ascii_uppercase()).chain(word.chars().skip(1)).collect(),
    };
    name.split('-').map(capitalized).collect()
}

/// Converts `user-id` to `userID`.
fn unexported(name: &str) -> String {
    let (first, rest) = name.split_once('-').unwrap_or((name, ""));
    first.to_ascii_lowercase() + &exported(rest)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn generated(wit: &str) -> String {
        source(&Interface::parse(wit).unwrap(), "bank", "bank")
    }

    #[test]
    fn every_file_of_the_library_is_in_a_project_or_a_client() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("embedded/sdk-go");
        for folder in ["wit", "guest", "guest/guesttest", "lint", "lint/cmd", "client"] {
            for entry in std::fs::read_dir(root.join(folder)).unwrap() {
                let path = format!("{folder}/{}", entry.unwrap().file_name().to_str().unwrap());
                let is_listed = PROJECT.iter().chain(CLIENT).any(|(listed, _)| listed.ends_with(&path));
                assert!(is_listed || !path.ends_with(".go") || path.ends_with("_test.go"), "{path}");
            }
        }
    }

    #[test]
    fn every_name_of_a_machine_gives_a_package_that_can_be_imported() {
        for (machine, package) in [
            ("rate-limiter.v2", "ratelimiterv2"),
            ("3d", "machine3d"),
            ("go", "machinego"),
            ("main", "machinemain"),
            ("internal", "machineinternal"),
        ] {
            assert_eq!(package_name(machine), package);
        }
    }

    #[test]
    fn names_that_collide_get_underscores() {
        let text = generated(
            "package a:b; interface commands { record client { a1: u8, a-1: u8 } \
             close: func(%type: client, ctx: u8, user-id: u8); }",
        );
        for part in [
            "type Client_ struct {\n\tA1  uint8 `wit:\"a1\"`\n\tA1_ uint8 `wit:\"a-1\"`\n}",
            "Close_(ctx context.Context, type_ Client_, ctx_ uint8, userID uint8, with",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn live_queries_rename_nothing() {
        let text = generated("package a:b; interface queries { live: func() -> u8; }");
        for part in ["(c *Client) Live(ctx", "(c *Client) Live_() Live {", "(c Live) Live_(ctx"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn comments_stay_comments_and_are_no_directives() {
        let text = comment("", &format!("A {}\n+build x\ngo:embed */ \u{feff}\0 y", "b".repeat(97)));
        assert_eq!(text, format!("// A {} +build\n// x go:embed */ y\n", "b".repeat(97)));
    }
}

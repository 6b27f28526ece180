//! Finds the optional imports of the contract that a project of Python uses.
//!
//! componentize-py adds all imports of a world to the component, and each raises the cluster version that the
//! component needs. So the build searches the sources, and removes the other imports from the world. In doubt
//! an import is kept.

use std::path::{Path, PathBuf};

use crate::origin;
use crate::wasm::OPTIONAL_IMPORTS;

/// The folder of the library for typed machines.
const LIBRARY: &str = "statehouse";
/// The members of the library that need the interface `messages`, as a machine spells their use.
const MESSAGES_MEMBERS: &str = "@task .task @remote .remote .after .at .every .cancel .send .post .post_raw \
    .sender .timer .outcome .with_version";
/// The options of a table that need it too, because timers build indexes and counts.
const MESSAGES_OPTIONS: [&str; 3] = ["index", "unique", "counted"];

/// Returns the names of the optional imports that the project and its editable packages use.
pub(super) fn used(directory: &Path, editable: &[PathBuf], is_typed: bool) -> Vec<&'static str> {
    let is_python = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "py");
    let is_of_library = |file: &PathBuf| {
        file.strip_prefix(directory).is_ok_and(|relative| relative.iter().any(|part| part == LIBRARY))
    };
    let (library, mut own): (Vec<_>, Vec<_>) =
        origin::sources(directory).into_iter().filter(is_python).partition(is_of_library);
    for folder in editable {
        let is_own =
            |file: &PathBuf| is_python(file) && !file.parent().is_some_and(|at| at.ends_with(LIBRARY));
        own.extend(origin::sources(folder).into_iter().filter(is_own));
    }
    // The import of the machine reports the files that cannot be read.
    let sources: Vec<String> = own.iter().filter_map(|file| std::fs::read_to_string(file).ok()).collect();
    let used = OPTIONAL_IMPORTS.iter().filter(|import| {
        ((is_typed || !library.is_empty()) && library_uses(import.name, &sources))
            || sources.iter().any(|source| uses_bindings(source, import.name, import.functions))
    });
    used.map(|import| import.name).collect()
}

/// Removes the optional imports that are not `used` from the worlds of a contract.
pub(super) fn narrow(contract: &str, used: &[&str]) -> String {
    unused(used).iter().fold(contract.to_owned(), |text, name| text.replace(&format!("import {name};"), ""))
}

/// Returns the names of the other optional imports.
pub(super) fn unused(used: &[&str]) -> Vec<&'static str> {
    OPTIONAL_IMPORTS.iter().map(|import| import.name).filter(|name| !used.contains(name)).collect()
}

/// Whether the library needs an import for a typed machine with these sources.
fn library_uses(import: &str, sources: &[String]) -> bool {
    let has_member = |source: &String| MESSAGES_MEMBERS.split(' ').any(|member| mentions(source, member));
    let has_request = |source: &String| {
        source.contains(".request(")
            || mentions(source, "ctx.response")
            || mentions(source, "context.response")
    };
    match import {
        "access" => sources.iter().any(|source| declares_access(source)),
        "cursors" => sources.iter().any(|source| mentions(source, ".page") || mentions(source, ".paginate")),
        "requests" => sources.iter().any(has_request),
        "messages" => sources
            .iter()
            .any(|source| has_member(source) || has_request(source) || may_declare_index(source)),
        "profile" => sources.iter().any(|source| mentions(source, ".roles") || mentions(source, ".claims")),
        _ => true,
    }
}

/// Whether a call of `Table` has one of the `MESSAGES_OPTIONS`, or unpacks its options.
fn may_declare_index(source: &str) -> bool {
    let rests = source.match_indices("Table").map(|(at, name)| &source[at + name.len()..]);
    rests.filter(|rest| rest.starts_with(['(', '['])).map(call_arguments).any(|call| {
        call.contains("**") || MESSAGES_OPTIONS.iter().any(|option| call.contains(&format!("{option}=")))
    })
}

/// Whether a use of the decorator `query` has the option `access`. The library fails the build if a query
/// gets that option in another way.
fn declares_access(source: &str) -> bool {
    source.match_indices("query(").any(|(at, _)| {
        let line = source[..at].rsplit('\n').next().unwrap_or_default().trim();
        let is_decorator = line.starts_with('@') || line.ends_with('=') || line.ends_with("statehouse.");
        is_decorator && !line.contains('#') && call_arguments(&source[at..]).contains("access=")
    })
}

/// Returns the text up to the end of the first call, without spaces.
fn call_arguments(text: &str) -> String {
    let mut depth = 0;
    let end = text.find(|c: char| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        c == ')' && depth <= 0
    });
    text[..end.unwrap_or(text.len())].replace(' ', "")
}

/// Whether a source file uses the generated bindings of an import.
fn uses_bindings(source: &str, import: &str, functions: &[&str]) -> bool {
    let module = import.replace('-', "_");
    // After such an import only the calls show the interfaces. Elsewhere `messages.send` may be anything.
    let has_unnamed_imports = source.contains("wit_world")
        && (source.contains("import_module") || imported_names(source).any(|name| name == "*"));
    let is_called = |function: &&str| mentions(source, &format!("{module}.{}", function.replace('-', "_")));
    mentions(source, &format!("imports.{module}"))
        || imported_names(source).any(|name| name == module)
        || (has_unnamed_imports && functions.iter().any(is_called))
}

/// Lists the words of all statements `from wit_world.imports import ...`.
fn imported_names(source: &str) -> impl Iterator<Item = &str> {
    source.split("wit_world.imports import").skip(1).flat_map(|rest| {
        let is_enclosed = rest.trim_start().starts_with('(');
        let mut is_continued = true;
        let lines = rest.lines().map(|line| line.split('#').next().unwrap_or(line).trim_end());
        let statement = lines.take_while(move |line| {
            let has_next_line = if is_enclosed { !line.contains(')') } else { line.ends_with('\\') };
            std::mem::replace(&mut is_continued, has_next_line)
        });
        statement.flat_map(|line| line.split(|c| !is_of_name(c) && c != '*'))
    })
}

/// Whether `text` occurs in a source file, other than as the start of a longer name.
fn mentions(source: &str, text: &str) -> bool {
    source.split(text).skip(1).any(|rest| !rest.starts_with(is_of_name))
}

fn is_of_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::{File, Sdk};
    use crate::project::{Language, ProjectWorld};
    use crate::templates;

    /// The imports of a new project with one more source file.
    fn used_with(project: &[File], source: &str) -> Vec<&'static str> {
        let folder = tempfile::tempdir().unwrap();
        for (path, text) in project.iter().copied().chain([("more.py", source)]) {
            let file = folder.path().join(path);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        used(folder.path(), &[], false)
    }

    #[test]
    fn a_plain_machine_has_the_imports_that_it_names() {
        let project = templates::of(Language::Python, ProjectWorld::Stored);
        let cases: [(&str, &[&str]); 10] = [
            ("", &[]),
            ("import messages\nfrom wit_world.imports import store\nmessages.send(identity.user)", &[]),
            ("from wit_world.imports import store  # of messages", &[]),
            ("from wit_world.imports import (store)\nmessages = []", &[]),
            ("from wit_world.imports import identity, store", &["identity"]),
            ("from wit_world.imports import store, \\\n  messages as outbox", &["messages"]),
            ("from wit_world.imports import (\n identity, # (a)\n messages,\n)", &["identity", "messages"]),
            ("from wit_world.imports.messages import send", &["messages"]),
            ("from wit_world import imports\nimports.identity.user()", &["identity"]),
            ("from wit_world.imports import *\nmessages.current_timer()", &["messages"]),
        ];
        for (source, expected) in cases {
            assert_eq!(used_with(&project, source), expected, "{source}");
        }
    }

    #[test]
    fn a_typed_machine_imports_messages_only_if_it_uses_them() {
        let project = Sdk::Python.project();
        assert_eq!(used_with(&project, "lots.paginate(limit=5)"), ["cursors", "identity"]);
        assert_eq!(used_with(&project, "'admin' in ctx.roles"), ["identity", "profile"]);
        assert_eq!(used_with(&project, "ctx.request('pay', reply)"), ["identity", "messages", "requests"]);
        assert_eq!(used_with(&project, "row.request, row.response"), ["identity"]);
        for source in ["", "ctx.attach(lease, key)", "t = Table('index', key=int, value=int)\nindex = 0"] {
            assert_eq!(used_with(&project, source), ["identity"], "{source}");
        }
        for source in [
            "@task\ndef tick(): ...",
            "ctx.at(t, c)",
            "context.sender",
            "seats.with_version(2, Seat, convert)",
            "Table(name(), key=int, value=TableRow,\n unique = ['a'])",
            "Table[int, int]('t', key=int, value=int, counted=True)",
            "# wit_world.imports.messages.",
        ] {
            assert_eq!(used_with(&project, source), ["identity", "messages"], "{source}");
        }
    }

    #[test]
    fn a_typed_machine_imports_access_only_for_an_access_function() {
        let project = Sdk::Python.project();
        for source in [
            "@query(access=role_of)",
            "@statehouse.query(\n    refuses=True,\n    access = has_role('staff'),\n)",
            "for_members = query(access=is_member)",
            "# Uses wit_world.imports.access.",
        ] {
            assert_eq!(used_with(&project, source), ["access", "identity"], "{source}");
        }
        for source in [
            "@query(refuses=True)\ndef grants(access=1): return Grant(access=access)",
            "rows = search.query(access='public')",
            "# @query(access=role_of)",
        ] {
            assert_eq!(used_with(&project, source), ["identity"], "{source}");
        }
    }

    #[test]
    fn unused_imports_leave_the_worlds() {
        let contract = narrow(include_str!("../embedded/machine.wit"), &["identity"]);
        assert!(contract.contains("import identity;") && !contract.contains("import messages;"));
    }
}

//! Compares the protocol with former releases: the `.proto` files for clients, and the WIT file for machines.

#[path = "../released/compare.rs"]
mod compare;

use std::fs;
use std::path::PathBuf;

use compare::{compare, missing};

/// The declarations of stored data: the contract of stored components, and the messages in logs and backups.
const STORED: [&str; 4] =
    ["proto/statehouse/access", "proto/statehouse/backup", "proto/statehouse/tables", "wit"];

/// Lists the declarations in a `.proto` or WIT file, each after the blocks around it, such as
/// `message ApplyResponse: oneof outcome: bytes ok = 3`. Ignores comments and the options of fields.
fn declarations(text: &str) -> Vec<String> {
    let code: Vec<&str> = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let (mut found, mut path) = (Vec::new(), Vec::new());
    for part in code.join(" ").trim().split_inclusive(['{', '}', ';']) {
        let (declaration, end) = part.split_at(part.len() - 1);
        let declaration = declaration.split(" [").next().unwrap_or_default();
        let declaration = declaration.split_whitespace().collect::<Vec<_>>().join(" ");
        path.push(declaration.trim_end_matches(',').to_owned());
        if !declaration.is_empty() {
            found.push(path.join(": "));
        }
        // A declaration before `{` stays in the path until the block ends.
        let ended = match end {
            "{" => 0,
            "}" => 2,
            _ => 1,
        };
        path.truncate(path.len().saturating_sub(ended));
    }
    found
}

/// Lists all functions that the machines of a world export, as one item for each world. Not even additions
/// are allowed: the machines of former releases would lack them.
fn exports(wit: &[String]) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for declaration in wit {
        let Some((world, interface)) = declaration.split_once(": export ") else { continue };
        let interface = format!("interface {interface}: ");
        let members = wit.iter().filter_map(|declaration| declaration.strip_prefix(&interface));
        let functions = members.filter_map(|member| member.split_once(": func("));
        let names = functions.map(|(name, _)| name).collect::<Vec<_>>().join(", ");
        match found.last_mut().filter(|last| last.starts_with(&format!("{world}: "))) {
            Some(last) => *last += &format!(", {names}"),
            None => found.push(format!("{world}: exports only {names}")),
        }
    }
    found
}

/// Lists the files at or below a path, in order.
fn files_below(path: PathBuf) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path];
    }
    let entries = fs::read_dir(path).expect("a directory of the project");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("it can be listed").path()).collect();
    paths.sort();
    paths.into_iter().flat_map(files_below).collect()
}

/// Lists the declarations in these files, each after the name of its file.
fn items_of(files: impl IntoIterator<Item = PathBuf>) -> Vec<String> {
    let mut items = Vec::new();
    for file in files {
        let declared = declarations(&fs::read_to_string(&file).expect("a readable file"));
        let name = file.file_name().expect("files have names").display();
        items.extend(declared.iter().chain(&exports(&declared)).map(|item| format!("{name}: {item}")));
    }
    items
}

fn stored_files() -> Vec<PathBuf> {
    STORED.iter().flat_map(|folder| files_below(super::project().join(folder))).collect()
}

#[test]
fn stored_data_has_all_declarations_of_former_releases() {
    compare("stored.txt", &items_of(stored_files()));
}

#[test]
fn the_protocol_has_everything_of_former_releases() {
    let stored = stored_files();
    let mut files = files_below(super::project().join("proto/statehouse"));
    files.retain(|file| !stored.contains(file));

    compare("protocol.txt", &items_of(files));
}

#[test]
fn removed_and_changed_declarations_are_found_and_added_ones_are_allowed() {
    let proto = "// A file.\npackage p;\nservice S {\n  rpc A(stream B) returns (C); // Calls.\n}\n\
        message B {}\nmessage C {\n  oneof o {\n    bytes ok = 1;\n    D d = 2 [deprecated = true];\n  }\n\
        \n  map<string,\n    string> m = 3;\n}\nenum D { D_UNSPECIFIED = 0; }\n";
    let released = declarations(proto).join("\n");
    let expected = "package p\nservice S\nservice S: rpc A(stream B) returns (C)\nmessage B\nmessage C\n\
        message C: oneof o\nmessage C: oneof o: bytes ok = 1\nmessage C: oneof o: D d = 2\n\
        message C: map<string, string> m = 3\nenum D\nenum D: D_UNSPECIFIED = 0";
    assert_eq!(released, expected);
    for (before, after, finding) in [
        ("message B {}", "message B { bool new = 1; }", None),
        ("stream B", "B", Some("service S: rpc A(stream B) returns (C)")),
        ("message B {}", "", Some("message B")),
        ("bytes ok", "string ok", Some("message C: oneof o: bytes ok = 1")),
        ("ok = 1", "okay = 1", Some("message C: oneof o: bytes ok = 1")),
        ("= 3", "= 4", Some("message C: map<string, string> m = 3")),
        ("D_UNSPECIFIED", "D_NONE", Some("enum D: D_UNSPECIFIED = 0")),
    ] {
        let present = declarations(&proto.replace(before, after));
        assert_eq!(missing(&released, &present), Vec::from_iter(finding), "{before} -> {after}");
    }
}

#[test]
fn machines_need_not_export_more_than_in_former_releases() {
    let wit = "interface i {\n  use t.{a, b};\n  record r { a: u64, b: list<u8>, }\n  f: func(r: r) -> \
        u8;\n}\ninterface j { g: func(); }\nworld w {\n  import j;\n  export i;\n}\n";
    let items = |wit: &str| {
        let declared = declarations(wit);
        [exports(&declared), declared].concat()
    };
    let released = items(wit).join("\n");
    for (before, after, finding) in [
        ("g: func();", "g: func(); h: func();", None),
        ("g: func();", "g: func(a: u8);", Some("interface j: g: func()")),
        ("b: list<u8>,", "", Some("interface i: record r: a: u64, b: list<u8>")),
        ("f: func", "h: func(); f: func", Some("world w: exports only f")),
        ("import j;", "export j;", Some("world w: exports only f")),
    ] {
        let present = items(&wit.replace(before, after));
        assert_eq!(missing(&released, &present).first().copied(), finding, "{before} -> {after}");
    }
}

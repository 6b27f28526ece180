//! Checks that the files and functions exist that the guides for contributors name.

use std::fs;

use super::project;

const GUIDES: [&str; 3] = ["CONTRIBUTING.md", "docs/architecture.md", "docs/decisions.md"];
/// A name that begins with one of these is a path in the repository.
const FOLDERS: [&str; 7] = ["src/", "sdk/", "tests/", "guests/", "proto/", "wit/", "docs/"];
/// The header of the tables that lead through the source.
const WALK_HEADER: &str = "| file | functions | what happens |";

/// The texts between backticks that are single words.
fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2).filter(|name| !name.contains(' '))
}

/// The paths in a page that do not exist, and the functions in its walks that their files lack.
fn missing(page: &str) -> Vec<String> {
    let project = project();
    let is_path = |name: &&str| FOLDERS.iter().any(|folder| name.starts_with(folder));
    let paths = page.lines().flat_map(names).filter(is_path);
    let mut missing: Vec<String> =
        paths.filter(|path| !project.join(path).exists()).map(str::to_owned).collect();
    for table in page.split(WALK_HEADER).skip(1) {
        for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
            let cells: Vec<&str> = row.split('|').collect();
            let path = cells[1].trim().trim_matches('`');
            let source = fs::read_to_string(project.join(path)).unwrap_or_default();
            let keyword = if path.ends_with(".py") { "def" } else { "fn" };
            let is_defined =
                |name: &&str| ["(", "<"].iter().any(|end| source.contains(&format!("{keyword} {name}{end}")));
            let absent = names(cells[2]).filter(|name| !is_defined(name));
            missing.extend(absent.map(|name| format!("fn {name} in {path}")));
        }
    }
    missing
}

#[test]
fn the_guides_name_only_files_and_functions_that_exist() {
    for guide in GUIDES {
        let page = fs::read_to_string(project().join(guide)).unwrap();
        assert_eq!(missing(&page), [""; 0], "{guide} names these, which do not exist");
    }
}

#[test]
fn a_missing_file_and_a_missing_function_are_found() {
    let page = format!("{WALK_HEADER}\n| --- |\n| `src/main.rs` | `main`, `mai` | calls `src/gone.rs` |\n");
    assert_eq!(missing(&page), ["src/gone.rs", "fn mai in src/main.rs"]);
}

//! Compares the interfaces of the present version with the lists of former releases.
//!
//! `tests/released/RELEASE/` has a list for each interface, one item on each line. Items may be added but not
//! changed or removed. To permit a change, put `#` before its line and the reason after it.
//!
//! Every release keeps `stored.txt`, because its data must always open. Only the last release keeps the other
//! lists, because only its programs must keep working.
//!
//! With `NEW_RELEASE=NAME`, the tests write the lists of the present version to `tests/released/NAME/`
//! instead.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Checks that each item that a release lists in `file` is still among `present`.
#[track_caller]
pub fn compare(file: &str, present: &[String]) {
    // The root package and `tests/tidy` both include this file.
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .map(|folder| folder.join("tests/released"))
        .find(|folder| folder.is_dir())
        .expect("the package is in the repository");
    if let Some(release) = std::env::var_os("NEW_RELEASE") {
        let directory = directory.join(release);
        fs::create_dir_all(&directory).expect("the directory can be created");
        fs::write(directory.join(file), present.join("\n") + "\n").expect("the list can be written");
        return;
    }
    let (mut lists, mut findings) = (0, String::new());
    for entry in fs::read_dir(directory).expect("the directory of the lists is there") {
        let release = entry.expect("the directory can be listed").path();
        let Ok(list) = fs::read_to_string(release.join(file)) else { continue };
        lists += 1;
        for item in missing(&list, present) {
            findings += &format!("{}/{file}: {item}\n", release.file_name().unwrap_or_default().display());
        }
    }
    assert!(lists > 0, "no release has a list {file}");
    assert!(
        findings.is_empty(),
        "missing or changed (a release's interface stays; add instead of changing):\n{findings}"
    );
}

/// The items of a list that are not among `present`.
pub fn missing<'l>(list: &'l str, present: &[String]) -> Vec<&'l str> {
    let present: BTreeSet<&str> = present.iter().map(String::as_str).collect();
    let items = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    items.filter(|item| !present.contains(item)).collect()
}

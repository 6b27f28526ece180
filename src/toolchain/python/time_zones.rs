//! Copies this computer's time zone database for a component, so that all replicas use the same rules.

use std::path::Path;

use anyhow::Context;

use super::{list, write};
use crate::id::Digest;

/// The folders in which Python looks for the database.
const FOLDERS: [&str; 4] =
    ["/usr/share/zoneinfo", "/usr/lib/zoneinfo", "/usr/share/lib/zoneinfo", "/etc/zoneinfo"];

/// Copies of the database, and links to this computer's own zone.
const LEFT_OUT: [&str; 4] = ["posix", "right", "localtime", "posixrules"];

/// Writes all zones to `file`: for each, a line with its size and name, then its data. Returns the version
/// of the database, or `None` if this computer has none.
pub fn copy(file: &Path) -> anyhow::Result<Option<String>> {
    let Some(folder) = FOLDERS.map(Path::new).into_iter().find(|folder| folder.join("UTC").is_file()) else {
        return Ok(None);
    };
    let mut zones = Vec::new();
    append(folder, "", &mut zones)?;
    write(file, &zones)?;
    Ok(Some(version(folder).unwrap_or_else(|| format!("{:.12}", Digest::of(&zones).to_string()))))
}

fn append(folder: &Path, prefix: &str, zones: &mut Vec<u8>) -> anyhow::Result<()> {
    for path in list(folder) {
        let name = format!("{prefix}{}", path.file_name().unwrap_or_default().display());
        if LEFT_OUT.contains(&name.as_str()) {
            continue;
        }
        if path.is_dir() {
            append(&path, &format!("{name}/"), zones)?;
        } else if path.is_file() {
            let data = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            if data.starts_with(b"TZif") {
                zones.extend(format!("{} {name}\n", data.len()).bytes().chain(data));
            }
        }
    }
    Ok(())
}

/// Reads a version such as `2025b`, where Linux or macOS keeps it.
fn version(folder: &Path) -> Option<String> {
    let text =
        ["tzdata.zi", "+VERSION"].iter().find_map(|name| std::fs::read_to_string(folder.join(name)).ok())?;
    Some(text.lines().next()?.trim_start_matches("# version ").to_owned())
}

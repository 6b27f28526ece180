//! Finds the description of a project's tables: in a file of JSON, or by asking its component.

use std::path::Path;

use anyhow::{Context, anyhow, bail};

use crate::interface::BAD_CALL_CODE;
use crate::machine::guest::Ending;
use crate::project_interface;
use crate::tables::{Description, TABLES_QUERY};
use crate::terminal::{Usage, text};
use crate::trial::Host;

/// The file with a project's description, if that is written by hand.
const FILE: &str = "tables.json";

/// Reads and checks a file with a description.
pub fn read_description(path: &Path) -> anyhow::Result<Description> {
    Ok(Description::parse(&text::file(path)?).map_err(|why| Usage(format!("{}: {why}", path.display())))?)
}

/// Reads the description that a project supplies by hand, if it has one.
pub(crate) fn supplied(directory: &Path) -> anyhow::Result<Option<Description>> {
    let path = directory.join(FILE);
    if path.symlink_metadata().is_err() {
        return Ok(None);
    }
    read_description(&path).map(Some)
}

/// Asks a typed component for its description. That of a library without descriptions is `supplied`.
pub(crate) fn ask(host: &mut Host, supplied: Option<Description>) -> anyhow::Result<Option<Description>> {
    let (ending, log) = host.ask(host.head().index.0, TABLES_QUERY)?;
    if matches!(&ending, Ending::Refused(refusal) if refusal.code == BAD_CALL_CODE) {
        return Ok(supplied);
    }
    let answer = project_interface::answer(ending, log.iter().map(|line| &*line.message))
        .context("the component did not describe its tables")?;
    if supplied.is_some() {
        bail!("the project describes its tables twice: remove {FILE}, since the library describes them");
    }
    let description = Description::parse(&answer);
    description.map(Some).map_err(|why| anyhow!("the component describes invalid tables: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_faulty_description_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let supplied = |json: &str| {
            std::fs::write(directory.path().join(FILE), json).unwrap();
            supplied(directory.path()).map_err(|why| why.to_string())
        };
        assert_eq!(supplied("\u{feff}{\"format\":1}\r\n"), Ok(Some(Description::default())));
        let message = supplied(r#"{"format":1,"tables":[{"name":"t","key":"u8"}]}"#).unwrap_err();
        assert!(message.contains("tables.json: tables[t]: `versions` must"), "{message}");
    }
}

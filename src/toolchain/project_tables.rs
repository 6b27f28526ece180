//! Finds the description of a project's tables: in a file of JSON, or by asking its component.

use std::path::Path;

use anyhow::{Context, anyhow, bail};

use crate::interface::BAD_CALL_CODE;
use crate::machine::guest::Ending;
use crate::project::Project;
use crate::project_interface;
use crate::tables::{Description, TABLES_QUERY};
use crate::terminal::{Usage, output, text};
use crate::trial::Host;

/// The file with a project's description, if that is written by hand.
const FILE: &str = "tables.json";

/// Reads and checks a file with a description.
pub fn read_description(path: &Path) -> anyhow::Result<Description> {
    Ok(Description::parse(&text::file(path)?).map_err(|why| Usage(format!("{}: {why}", path.display())))?)
}

/// Reads the description that a project supplies by hand, if it has one.
pub(crate) fn supplied(directory: &Path, project: &Project) -> anyhow::Result<Option<Description>> {
    let path = directory.join(FILE);
    if path.symlink_metadata().is_err() {
        return Ok(None);
    }
    match read_description(&path) {
        // Projects of earlier releases may keep data of their own under this name.
        Err(why) if std::fs::read(&path).is_ok_and(|bytes| !resembles_description(&bytes)) => {
            if !project.typed {
                output::notice(format_args!("warning: the component gets no description of tables: {why}"));
            }
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// Whether a file, also one in UTF-16, has most of the members that a table's description needs.
fn resembles_description(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes).replace('\0', "");
    let members = ["format", "tables", "key", "versions"];
    members.iter().filter(|name| text.contains(&format!("\"{name}\""))).count() >= 3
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
    use crate::project::{Language, ProjectWorld};

    #[test]
    fn a_faulty_description_is_refused_and_other_data_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let project = Project::new("x", Language::C, ProjectWorld::Stored, false);
        let supplied = |json: &str| {
            std::fs::write(directory.path().join(FILE), json).unwrap();
            supplied(directory.path(), &project).map_err(|why| why.to_string())
        };
        assert_eq!(supplied("\u{feff}{\"format\":1}\r\n"), Ok(Some(Description::default())));
        assert_eq!(supplied(r#"{"tables":[{"name":"terrace","seats":4}]}"#), Ok(None));
        let message = supplied(r#"{"format":1,"tables":[{"name":"t","key":"u8"}]}"#).unwrap_err();
        assert!(message.contains("tables.json: tables[t]: `versions` must"), "{message}");
    }
}

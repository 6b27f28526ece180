//! Reads the name, language and world of a project.
//!
//! They are in `statehouse.toml`. Without that file, they are detected from the other files of the project.
//! Must never choose between two possible languages.

use std::path::Path;

use anyhow::{Context, anyhow, bail};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::machine::guest::World;
use crate::terminal::text;

/// The file with a project's name, language and world.
pub const FILE: &str = "statehouse.toml";

/// The keys of [`FILE`] that describe a project.
pub const PROJECT_KEYS: [&str; 7] =
    ["name", "language", "world", "typed", "strict", "install", "random_at_import"];
/// The keys of [`FILE`] that describe an application. A build ignores them.
pub const APPLICATION_KEYS: [&str; 14] = [
    "application",
    "machines",
    "roles",
    "issuers",
    "destinations",
    "hooks",
    "schedules",
    "site",
    "routes",
    "api",
    "env",
    "dev",
    "invariants",
    "simulate",
];

/// A programming language for machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Language {
    Rust,
    Go,
    #[value(alias = "javascript")]
    Js,
    #[value(alias = "typescript")]
    Ts,
    Python,
    C,
    Zig,
    /// A language without a template, which the project's own script builds.
    #[value(skip)]
    Other,
}

/// The world of a machine's component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProjectWorld {
    /// State in the host's ordered map: the usual choice
    Stored,
    /// State in the memory of the component, which saves and restores it
    Resident,
}

impl Language {
    /// The name on the command line and in [`FILE`].
    pub fn name(self) -> &'static str {
        match self {
            Language::Rust => "rust",
            Language::Go => "go",
            Language::Js => "js",
            Language::Ts => "ts",
            Language::Python => "python",
            Language::C => "c",
            Language::Zig => "zig",
            Language::Other => "other",
        }
    }

    /// The name in messages.
    pub fn title(self) -> &'static str {
        match self {
            Language::Rust => "Rust",
            Language::Go => "Go",
            Language::Js => "JavaScript",
            Language::Ts => "TypeScript",
            Language::Python => "Python",
            Language::C => "C",
            Language::Zig => "Zig",
            Language::Other => "another language",
        }
    }

    /// A file that only projects of this language have.
    fn mark(self) -> &'static str {
        match self {
            Language::Rust => "Cargo.toml",
            Language::Go => "go.mod",
            Language::Ts => "machine.ts",
            Language::Js => "machine.js",
            Language::Python => "machine.py",
            Language::C => "machine.c",
            Language::Zig => "machine.zig",
            Language::Other => "build.sh",
        }
    }
}

impl From<ProjectWorld> for World {
    fn from(world: ProjectWorld) -> World {
        match world {
            ProjectWorld::Stored => World::Stored,
            ProjectWorld::Resident => World::Resident,
        }
    }
}

impl ProjectWorld {
    /// The name in the contract.
    pub fn name(self) -> &'static str {
        World::from(self).name()
    }
}

/// The contents of [`FILE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Project {
    /// The name of the project, and of its component's file.
    pub name: String,
    pub language: Language,
    pub world: ProjectWorld,
    /// Whether the component describes its interface when asked, as the typed libraries do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub typed: bool,
    /// `false` keeps the build from running the package manager of Python or JavaScript.
    pub install: Option<bool>,
    /// The packages of Python that may draw random numbers at import.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub random_at_import: Vec<String>,
}

impl Project {
    /// Creates the settings of a new project.
    pub fn new(name: &str, language: Language, world: ProjectWorld, typed: bool) -> Project {
        Project { name: name.to_owned(), language, world, typed, install: None, random_at_import: Vec::new() }
    }

    /// Whether the build runs the project's package manager.
    pub fn installs(&self) -> bool {
        self.install != Some(false)
    }

    /// Reads [`FILE`] in a directory, or detects the project from its other files.
    pub fn of(directory: &Path) -> anyhow::Result<Project> {
        let file = directory.join(FILE);
        match std::fs::read(&file) {
            Ok(bytes) => {
                let text = text::decode(bytes, &file.display().to_string())?;
                let project = Project::parse(&text, &file)?;
                check_name(&project.name).with_context(|| file.display().to_string())?;
                Ok(project)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Project::guess(directory),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
        }
    }

    fn parse(text: &str, file: &Path) -> anyhow::Result<Project> {
        // The parser's own message quotes the line, which may have a secret.
        let invalid = |error: toml::de::Error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            anyhow!("cannot parse {}:{line}: {}", file.display(), error.message())
        };
        let mut table = toml::de::DeTable::parse(text).map_err(invalid)?;
        let removed = APPLICATION_KEYS.iter().filter_map(|key| table.get_mut().remove(*key)).count();
        if removed > 0 && table.get_ref().is_empty() {
            bail!(
                "{} describes an application, and no project: give the folder of one of its machines, or use \
                 `statehouse deploy` or `statehouse module dev`",
                file.display()
            );
        }
        // Every project of 0.6.0 has this line.
        if table.get_mut().remove("strict").is_some_and(|it| it.get_ref().as_bool() != Some(true)) {
            bail!(
                "{}: every build is strict: remove `strict`, and mend what the build then names",
                file.display()
            );
        }
        Project::deserialize(toml::de::Deserializer::from(table)).map_err(invalid)
    }

    fn guess(directory: &Path) -> anyhow::Result<Project> {
        let shown = directory.display();
        if !directory.is_dir() {
            bail!("{shown} is not a directory: give the directory of the project");
        }
        let found: Vec<Language> = Language::value_variants()
            .iter()
            .copied()
            .filter(|language| directory.join(language.mark()).is_file())
            .collect();
        let language = match found.as_slice() {
            [language] => *language,
            [] => bail!(
                "{shown} has no project: neither {FILE} nor one of {}; `statehouse module new` creates a \
                 project",
                Language::value_variants()
                    .iter()
                    .map(|language| language.mark())
                    .collect::<Vec<_>>()
                    .join(", ")
            ),
            several => bail!(
                "{shown} could be a project in {}: set the language in {FILE}, as `language = \"{}\"`, \
                 together with `name` and `world`",
                several.iter().map(|language| language.title()).collect::<Vec<_>>().join(" or in "),
                several[0].name()
            ),
        };
        let full = directory.canonicalize()?;
        let name = full.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let resident = directory.join("gen/resident.h").is_file()
            || directory.join("gen/statehouse_machine_snapshot_stream").is_dir();
        let world = if resident { ProjectWorld::Resident } else { ProjectWorld::Stored };
        Ok(Project::new(&name, language, world, false))
    }
}

/// Maximum length of a project's name, in characters.
const NAME_CHARS_MAX: usize = 60;

/// Checks that the tools of all languages accept a project's name.
pub fn check_name(name: &str) -> anyhow::Result<()> {
    let fits = (1..=NAME_CHARS_MAX).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_lowercase())
        && !name.ends_with('-')
        && !name.contains("--")
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    if fits {
        return Ok(());
    }
    bail!(
        "{name:?} cannot be the name of a project: use 1 to {NAME_CHARS_MAX} characters of a-z, 0-9 and \
         single hyphens, with a letter first and no hyphen last, like rate-limiter"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_that_all_tools_take() {
        for name in ["a", "rate-limiter", "v2"] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        for name in ["", "2v", "Counter", "a_b", "a b", "-a", "a-", "a--b", "../a", "ä", &"a".repeat(61)] {
            assert!(check_name(name).unwrap_err().to_string().contains("rate-limiter"), "{name}");
        }
    }

    #[test]
    fn a_project_is_detected_from_its_files_and_ambiguity_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let error_of = || Project::of(directory.path()).unwrap_err().to_string();
        assert!(error_of().contains("Cargo.toml"), "{}", error_of());
        std::fs::write(directory.path().join("machine.c"), "").unwrap();
        std::fs::create_dir(directory.path().join("gen")).unwrap();
        std::fs::write(directory.path().join("gen/resident.h"), "").unwrap();
        let project = Project::of(directory.path()).unwrap();
        assert_eq!((project.language, project.world), (Language::C, ProjectWorld::Resident));
        std::fs::write(directory.path().join("machine.py"), "").unwrap();
        assert!(error_of().contains("Python or in C"), "{}", error_of());
        let declare = |language: &str| {
            let settings = format!("name = \"x\"\nlanguage = \"{language}\"\nworld = \"stored\"\n");
            std::fs::write(directory.path().join(FILE), settings).unwrap();
        };
        declare("python");
        let project = Project::of(directory.path()).unwrap();
        assert_eq!((project.name.as_str(), project.language), ("x", Language::Python));
        declare("cobol");
        let message = format!("{:#}", Project::of(directory.path()).unwrap_err());
        assert!(message.contains("statehouse.toml") && message.contains("cobol"), "{message}");
    }
}

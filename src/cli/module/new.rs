//! `statehouse module new`: writes a small project that builds with one command.
//!
//! The projects are those of `guests/templates`, which are built and tested unchanged.
//! Nothing is downloaded, and existing files are never overwritten.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Context, bail};
use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::cli::{Global, Usage, output};
use crate::toolchain::generate::Sdk;
use crate::toolchain::project::{FILE, Language, Project, ProjectWorld, check_name};
use crate::toolchain::templates::{self, ProgramTemplate};

/// Placeholders in templates, for the project's name and for its world.
const NAME: &str = "machine-name";
const WORLD: &str = "machine-world";
/// The placeholder for the first of [`REFERENCES`] that a project has.
const REFERENCE: &str = "machine-reference";
/// The files that describe what a machine can call: a library's README, or else the contract.
const REFERENCES: [&str; 4] =
    ["statehouse/README.md", "statehouse-guest/README.md", "machine/statehouse/README.md", "wit/machine.wit"];

/// The line of a typed project's file that names the bank's invariant.
const INVARIANTS: &str = "invariants = [\"audit\"] # queries that `simulate` and `deploy` check\n";

/// Write a new project with tests, ready to build: a counter, a bank (--typed) or a message board (--web)
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        statehouse module new board --lang ts --web\n  \
        statehouse module new bank --lang python --typed\n  \
        statehouse module new notes --lang kotlin\n  \
        statehouse module new rate-limiter --lang rust\n  \
        statehouse module new tally --lang python --world resident\n  \
        statehouse module build rate-limiter")]
pub struct New {
    /// Name of the project; its folder is created in the current one
    name: String,
    /// Programming language of the project
    #[arg(long)]
    lang: Template,
    /// Where the machine keeps its state
    #[arg(long, default_value = "stored")]
    world: ProjectWorld,
    /// Write a machine of plain, typed functions, for `statehouse call`, HTTP and generated clients
    #[arg(long)]
    typed: bool,
    /// Write a web application: a typed machine in TypeScript, and a React page with a login
    #[arg(long)]
    web: bool,
}

/// A value of `--lang`.
#[derive(Clone, Copy, Debug)]
enum Template {
    Language(Language),
    Program(ProgramTemplate),
}

impl ValueEnum for Template {
    fn value_variants<'a>() -> &'a [Template] {
        static ALL: LazyLock<Vec<Template>> = LazyLock::new(|| {
            let languages = Language::value_variants().iter().copied().map(Template::Language);
            languages
                .chain(ProgramTemplate::value_variants().iter().copied().map(Template::Program))
                .collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Template::Language(language) => language.to_possible_value(),
            Template::Program(program) => program.to_possible_value(),
        }
    }
}

impl New {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        check_name(&self.name)?;
        let project = match self.lang {
            Template::Language(language) => {
                Project::new(&self.name, language, self.world, self.typed || self.web)
            }
            // Its types are in interface.wit, with or without --typed.
            Template::Program(_) => Project::new(&self.name, Language::Other, self.world, false),
        };
        let directory = PathBuf::from(&project.name);
        let files = match self.lang {
            _ if self.web => write_files(&directory, web_files_of(&project)?)?,
            Template::Program(program) => write_files(&directory, program_files_of(&project, program)?)?,
            Template::Language(_) => write(&directory, &project)?,
        };
        if global.json {
            return Ok(output::json(&json!({ "directory": project.name, "files": files }))?);
        }
        for file in files {
            output::line(format_args!("{}/{file}", project.name))?;
        }
        let name = &project.name;
        let next = if self.web {
            format!("cd {name} && npm start")
        } else {
            format!("statehouse module dev {name}")
        };
        output::notice(format_args!("next: {next}, and see {name}/README.md"));
        Ok(())
    }
}

/// Writes a project into a new directory, and returns the paths of its files.
fn write(directory: &Path, project: &Project) -> anyhow::Result<Vec<String>> {
    write_files(directory, files_of(project)?)
}

fn write_files(directory: &Path, texts: Vec<(String, String)>) -> anyhow::Result<Vec<String>> {
    if directory.symlink_metadata().is_ok() {
        bail!("{} already exists: choose another name, or remove it", directory.display());
    }
    // The project appears whole or not at all, so that an interrupted command can be repeated.
    let uncreated = || format!("cannot create {}", directory.display());
    let place = std::path::absolute(directory).with_context(uncreated)?;
    let temporary = tempfile::tempdir_in(place.parent().unwrap_or(&place)).with_context(uncreated)?;
    let (unfinished, mut files) = (temporary.path().join("project"), Vec::new());
    for (path, text) in texts {
        let file = unfinished.join(&path);
        let parent = file.parent().unwrap_or(directory);
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        if path == "build.sh" {
            std::fs::set_permissions(&file, Permissions::from_mode(0o755)).with_context(uncreated)?;
        }
        files.push(path);
    }
    std::fs::rename(&unfinished, directory).with_context(uncreated)?;
    Ok(files)
}

/// The paths and texts of a project's files.
fn files_of(project: &Project) -> Result<Vec<(String, String)>, Usage> {
    let Project { name, language, world, typed, .. } = project;
    let readme = templates::readme(*language);
    let templates = match typed {
        true => sdk_of(project)?.project(),
        false => [templates::of(*language, *world), vec![("README.md", readme.as_str())]].concat(),
    };
    let filled = |text: &str| text.replace(NAME, name).replace(WORLD, world.name());
    let mut files: Vec<_> = templates.iter().map(|(path, text)| (path.to_string(), filled(text))).collect();
    files.push((FILE.to_string(), settings_of(project) + if *typed { INVARIANTS } else { "" }));
    files.push(agent_notes(&files));
    files.sort();
    Ok(files)
}

/// The paths and texts of the files of a WASI program.
fn program_files_of(project: &Project, program: ProgramTemplate) -> Result<Vec<(String, String)>, Usage> {
    if project.world != ProjectWorld::Stored {
        return Err(Usage("a program keeps its state in tables: leave out --world resident".into()));
    }
    let templates = program.files().into_iter();
    let mut files =
        Vec::from_iter(templates.map(|(path, text)| (path.into(), text.replace(NAME, &project.name))));
    files.push((FILE.to_string(), settings_of(project)));
    files.push(agent_notes(&files));
    files.sort();
    Ok(files)
}

/// The paths and texts of the files of a web application around a project.
fn web_files_of(project: &Project) -> Result<Vec<(String, String)>, Usage> {
    if project.language != Language::Ts || project.world != ProjectWorld::Stored {
        return Err(Usage(
            "--web writes a stored machine in TypeScript: give --lang ts, and no --world".into(),
        ));
    }
    let templates = templates::web(&project.name).into_iter();
    let mut files = Vec::from_iter(templates.map(|(path, text)| (path, text.replace(NAME, &project.name))));
    files.push((format!("machine/{FILE}"), settings_of(project)));
    files.push(agent_notes(&files));
    files.sort();
    Ok(files)
}

/// The path and text of the notes for coding agents, in a project with these files.
fn agent_notes(files: &[(String, String)]) -> (String, String) {
    let exists = |path: &&str| files.iter().any(|(own, _)| own == path);
    let reference = REFERENCES.into_iter().find(exists).unwrap_or("README.md");
    ("AGENTS.md".into(), templates::AGENT_NOTES.replace(REFERENCE, reference))
}

fn settings_of(project: &Project) -> String {
    let Project { name, language, world, typed, .. } = project;
    format!(
        "# Settings of `statehouse module build`.\nname = \"{name}\"\nlanguage = \"{}\"\nworld = \"{}\"\n{}",
        language.name(),
        world.name(),
        if *typed { "typed = true\n" } else { "" }
    )
}

/// The library of a typed project.
fn sdk_of(project: &Project) -> Result<Sdk, Usage> {
    if project.world != ProjectWorld::Stored {
        return Err(Usage("a typed project keeps its state in tables: leave out --world resident".into()));
    }
    match project.language {
        Language::Rust => Ok(Sdk::Rust),
        Language::Go => Ok(Sdk::Go),
        Language::Js => Ok(Sdk::Js),
        Language::Ts => Ok(Sdk::Ts),
        Language::Python => Ok(Sdk::Python),
        Language::C | Language::Zig | Language::Other => Err(Usage(format!(
            "there is no typed library for {}: use --lang rust, go, js, ts or python, or leave out --typed \
             and describe the machine in a file interface.wit; --lang program has tables without a library",
            project.language.title()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> impl Iterator<Item = Project> {
        Language::value_variants().iter().flat_map(|language| {
            ProjectWorld::value_variants().iter().map(|world| Project::new("tally", *language, *world, false))
        })
    }

    #[test]
    fn every_project_is_complete_and_of_its_world() {
        for project in all() {
            let files = files_of(&project).unwrap();
            let has = |end: &str| files.iter().any(|(path, _)| path.ends_with(end));
            for end in ["README.md", "AGENTS.md", ".gitignore", "scenario.txt", "wit/machine.wit", FILE] {
                assert!(has(end), "{project:?} has no {end}");
            }
            let all: String = files.iter().map(|(_, text)| text.as_str()).collect();
            // Zig's tests are in the file that they test.
            let tested = files.iter().any(|(path, _)| path.contains("test")) || all.contains("test \"what");
            assert!(tested, "{project:?} has no test");
            assert!(
                !all.contains(NAME) && !all.contains(WORLD),
                "{project:?} has a placeholder that was not replaced"
            );
            let mut paths: Vec<_> = files.iter().map(|(path, _)| path).collect();
            paths.dedup();
            assert_eq!(paths.len(), files.len(), "{project:?} has two files with the same path");
        }
    }

    #[test]
    fn a_typed_project_is_complete_or_refused_before_anything_is_written() {
        let parent = tempfile::tempdir().unwrap();
        for (number, project) in all().map(|project| Project { typed: true, ..project }).enumerate() {
            let directory = parent.path().join(number.to_string());
            let has_library = !matches!(project.language, Language::C | Language::Zig);
            if !has_library || project.world == ProjectWorld::Resident {
                let error = write(&directory, &project).unwrap_err().to_string();
                assert!(error.contains("leave out") && !directory.exists(), "{project:?}: {error}");
                continue;
            }
            let paths = write(&directory, &project).unwrap();
            assert_eq!(Project::of(&directory).unwrap(), project);
            assert!(paths.windows(2).all(|pair| pair[0] != pair[1]), "{project:?} has a file twice");
            for path in ["README.md", ".gitignore", "scenario.txt"] {
                assert!(directory.join(path).is_file(), "{project:?} has no {path}");
            }
            let notes = std::fs::read_to_string(directory.join("AGENTS.md")).unwrap();
            assert!(notes.contains("/README.md`"), "the notes of {project:?} do not name its library");
        }
    }

    /// The text of a file of a stored project.
    fn file(language: Language, name: &str) -> String {
        let project = Project::new("tally", language, ProjectWorld::Stored, false);
        let files = files_of(&project).unwrap();
        files.into_iter().find(|(path, _)| path == name).unwrap_or_else(|| panic!("no {name}")).1
    }

    #[test]
    fn npm_packages_are_pinned_to_versions_and_contents() {
        for language in [Language::Js, Language::Ts] {
            let json = |name| serde_json::from_str::<serde_json::Value>(&file(language, name)).unwrap();
            let (project, lock) = (json("package.json"), json("package-lock.json"));
            let packages = lock["packages"].as_object().unwrap();
            assert_eq!(packages[""]["devDependencies"], project["devDependencies"], "run npm install");
            for (name, version) in project["devDependencies"].as_object().unwrap() {
                assert_eq!(
                    packages[&format!("node_modules/{name}")]["version"],
                    *version,
                    "{name}: not an exact version"
                );
            }
            for (path, package) in packages.iter().filter(|(path, _)| !path.is_empty()) {
                assert!(package["integrity"].is_string(), "{path} has no hash of its contents");
                // Users may have other registries.
                assert!(package["resolved"].is_null(), "{path} is bound to a registry");
            }
        }
    }

    #[test]
    fn the_crates_of_a_project_in_rust_are_pinned() {
        let lock: toml::Table = toml::from_str(&file(Language::Rust, "Cargo.lock")).unwrap();
        let packages = lock["package"].as_array().unwrap();
        let names: Vec<&str> = packages.iter().map(|package| package["name"].as_str().unwrap()).collect();
        for name in ["tally", "statehouse-guest", "wit-bindgen", "serde_json", "getrandom"] {
            assert!(names.contains(&name), "{name} is not in {names:?}");
        }
    }

    #[test]
    fn a_new_project_is_recognised_and_nothing_is_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        for project in all() {
            let directory =
                parent.path().join(format!("{}-{}", project.language.name(), project.world.name()));
            write(&directory, &project).unwrap();
            assert_eq!(Project::of(&directory).unwrap(), project);
            // Without that file, the language is detected.
            std::fs::remove_file(directory.join(FILE)).unwrap();
            assert_eq!(Project::of(&directory).unwrap().language, project.language);
            let message = write(&directory, &project).unwrap_err().to_string();
            assert!(message.contains("already exists"), "{message}");
        }
    }
}

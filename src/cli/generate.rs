//! `statehouse client generate`: writes a typed client for a machine.
//!
//! The output folder gets a list of the generated files with their digests. A later run replaces or removes
//! only files that are on that list and unchanged, so it never destroys the user's work.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::{Args, Subcommand};
use serde_json::json;

use super::atomic_file::replace;
use super::{Global, output};
use crate::id::Digest;
use crate::interface::Interface;
use crate::toolchain::generate::Sdk;
use crate::toolchain::inputs::GENERATED_LIST as LIST;
use crate::toolchain::terminal::text;
use crate::wasm::validate;

/// Generate clients for typed machines
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  statehouse client generate bank --lang python --out bank_client")]
pub enum ClientCommand {
    Generate(Generate),
}

/// Write a client library with the typed functions, errors and events of a machine
#[derive(Debug, Args)]
#[command(
    after_help = "Run it again after the machine's interface has changed. It refuses to overwrite files \
    that it did not write, or that were edited since.\n\n\
    Examples:\n  \
    statehouse client generate bank --lang python --out bank_client\n  \
    statehouse client generate --interface bank.wit --lang ts --out src/bank"
)]
pub struct Generate {
    /// Name of the machine [default with --interface: the name of its package]
    #[arg(required_unless_present = "interface")]
    machine: Option<String>,
    /// Programming language of the client
    #[arg(long)]
    lang: Sdk,
    /// Folder for the client; it is created if needed
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Read the interface from this WIT file or component instead of a cluster
    #[arg(long, value_name = "FILE")]
    interface: Option<PathBuf>,
}

impl ClientCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let ClientCommand::Generate(generate) = self;
        let interface = generate.read_interface(global).await?;
        let package = interface.package.split([':', '@']).nth(1).unwrap_or(&interface.package);
        let name = generate.machine.as_deref().unwrap_or(package);
        let GeneratedClient { files, .. } =
            GeneratedClient::new(generate.lang, &interface, name, &generate.out)?;
        write(&generate.out, &files)?;
        if global.json {
            let paths: Vec<&String> = files.keys().collect();
            return Ok(output::json(
                &json!({ "directory": generate.out.display().to_string(), "files": paths }),
            )?);
        }
        for path in files.keys() {
            output::line(generate.out.join(path).display())?;
        }
        Ok(())
    }
}

impl Generate {
    async fn read_interface(&self, global: &Global) -> anyhow::Result<Interface> {
        let machine = self.machine.as_deref();
        if let Some(name) = machine {
            crate::catalog::check_full_name(name).map_err(super::Usage)?;
        }
        if let Some(file) = &self.interface {
            let mut magic = [0; 4];
            // A pipe can be read only once.
            let is_read =
                file.is_file() && File::open(file).and_then(|mut it| it.read_exact(&mut magic)).is_ok();
            if !is_read || magic != *b"\0asm" {
                return super::module::read_interface(file);
            }
            return validate::interface(&super::module::file::read(file)?)?.with_context(|| {
                format!("{} has no interface: build it from a typed project", file.display())
            });
        }
        let machine = machine.context("name a machine, or give --interface")?;
        let wit = global.client()?.interface(machine).await?.with_context(|| {
            format!(
                "the machine {machine} has no interface: build its module from a typed project \
                 (`statehouse module new --typed`), or with a file interface.wit"
            )
        })?;
        Interface::parse(&wit).map_err(|why| anyhow!("the interface of {machine}: {why}"))
    }
}

/// A client that is not written yet.
pub struct GeneratedClient {
    pub directory: PathBuf,
    /// Whether the folder has all its files already.
    pub is_current: bool,
    files: BTreeMap<String, String>,
}

impl GeneratedClient {
    /// Fails if a file of the user is in the way.
    pub fn new(
        sdk: Sdk,
        interface: &Interface,
        machine: &str,
        directory: &Path,
    ) -> anyhow::Result<GeneratedClient> {
        let files = BTreeMap::from_iter(sdk.client(interface, machine));
        let listed = read_list(directory)?;
        let is_current = outdated(directory, &files, &listed)?.is_empty()
            && files.iter().map(|(path, text)| (path.clone(), digest(text.as_bytes()))).eq(listed);
        Ok(GeneratedClient { directory: directory.to_owned(), is_current, files })
    }

    pub fn write(&self) -> anyhow::Result<()> {
        write(&self.directory, &self.files)
    }

    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.files.keys().map(|path| self.directory.join(path))
    }
}

/// The files that are missing or differ, with their new texts. Fails if one of them is the user's.
fn outdated<'a>(
    directory: &Path,
    files: &'a BTreeMap<String, String>,
    listed: &BTreeMap<String, String>,
) -> anyhow::Result<Vec<(PathBuf, &'a str)>> {
    let mut outdated = Vec::new();
    for (path, text) in files {
        let file = directory.join(path);
        match digest_of_file(&file)? {
            Some(found) if found == digest(text.as_bytes()) => {}
            Some(found) if listed.get(path) != Some(&found) => {
                let cause =
                    if listed.contains_key(path) { "was edited" } else { "exists, and was not generated" };
                bail!("{} {cause}: remove it, or choose another folder for the client", file.display());
            }
            _ => outdated.push((file, text.as_str())),
        }
    }
    Ok(outdated)
}

/// Replaces the generated files in a folder. Changes nothing if a file of the user is in the way.
fn write(directory: &Path, files: &BTreeMap<String, String>) -> anyhow::Result<()> {
    let listed = read_list(directory)?;
    for (file, text) in outdated(directory, files, &listed)? {
        replace(&file, text.as_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
    }
    for (path, written) in listed.iter().filter(|(path, _)| !files.contains_key(*path)) {
        let file = directory.join(path);
        if digest_of_file(&file)?.as_ref() == Some(written) {
            std::fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
    }
    let list: String =
        files.iter().map(|(path, text)| format!("{} {path}\n", digest(text.as_bytes()))).collect();
    let file = directory.join(LIST);
    replace(&file, list.as_bytes()).with_context(|| format!("cannot write {}", file.display()))
}

/// The digests in a folder's list, by path. Ignores paths that lead out of the folder.
fn read_list(directory: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let file = directory.join(LIST);
    let list = if file.exists() { text::file(&file)? } else { String::new() };
    let is_inside =
        |path: &str| Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
    let entries = list.lines().filter_map(|line| line.split_once(' ')).filter(|(_, path)| is_inside(path));
    Ok(entries.map(|(digest, path)| (path.to_owned(), digest.to_owned())).collect())
}

fn digest_of_file(file: &Path) -> anyhow::Result<Option<String>> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(Some(digest(&bytes))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}

/// Ignores carriage returns, which git adds on Windows.
fn digest(text: &[u8]) -> String {
    let bytes: Vec<u8> = text.iter().copied().filter(|byte| *byte != b'\r').collect();
    Digest::of(&bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate(directory: &Path, files: &[(&str, &str)]) -> Result<(), String> {
        let files = files.iter().map(|(path, text)| (path.to_string(), text.to_string())).collect();
        write(directory, &files).map_err(|error| error.to_string())
    }

    #[test]
    fn a_second_run_replaces_and_removes_the_files_of_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        generate(directory.path(), &[("a", "one\n"), ("lib/b", "one\n"), ("c", "one\n")]).unwrap();
        std::fs::write(path("a"), "one\r\n").unwrap();
        std::fs::write(path("c"), "edited").unwrap();
        generate(directory.path(), &[("a", "two\n")]).unwrap();
        assert_eq!(std::fs::read_to_string(path("a")).unwrap(), "two\n");
        assert!(!path("lib/b").exists());
        assert_eq!(std::fs::read_to_string(path("c")).unwrap(), "edited");
    }

    #[test]
    fn files_of_the_user_are_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::write(path("go.mod"), "mine").unwrap();
        let error = generate(directory.path(), &[("a", "one"), ("go.mod", "one")]).unwrap_err();
        assert!(error.contains("go.mod exists, and was not generated"), "{error}");
        assert!(!path("a").exists());

        generate(directory.path(), &[("a", "one")]).unwrap();
        std::fs::write(path("a"), "mine").unwrap();
        let error = generate(directory.path(), &[("a", "two")]).unwrap_err();
        assert!(error.contains("a was edited"), "{error}");
        assert_eq!(std::fs::read_to_string(path("a")).unwrap(), "mine");
    }

    #[test]
    fn the_list_cannot_remove_files_outside_the_folder() {
        let parent = tempfile::tempdir().unwrap();
        let (directory, outside) = (parent.path().join("out"), parent.path().join("outside"));
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(&outside, "mine").unwrap();
        std::fs::write(directory.join(LIST), format!("{} ../outside\n", digest(b"mine"))).unwrap();
        generate(&directory, &[("a", "one")]).unwrap();
        assert!(outside.exists());
    }
}

//! The values of an application's file, each with its key and its line.
//!
//! Promises: an error names the file, the line and the key. It repeats no value, except names and paths.
//!
//! That is why serde does not read the file: its errors repeat the wrong value, which may be a secret.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};

use super::FileUse;
use crate::cli::destination::SECRET_PREFIX;
use crate::cli::{Usage, output};
use crate::toolchain::project::FILE;
use crate::toolchain::terminal::text;

const FILE_BYTES_MAX: usize = 1 << 20;
/// The depth of a machine, a role, an issuer or a destination. An environment replaces deeper values whole.
const PART_DEPTH: usize = 2;
/// A file has one of each, so these parts are one level higher than the others.
const SINGLE_PARTS: [&str; 3] = ["site", "api", "routes"];
/// The deeper tables that an environment changes key by key.
const MERGED_KEYS: [&str; 2] = ["settings", "limits"];
/// The keys for a machine's code. Either one in an environment replaces both.
pub const CODE_KEYS: [&str; 2] = ["path", "module"];

/// The text of an application's file.
pub struct ApplicationFile {
    pub directory: PathBuf,
    pub purpose: FileUse,
    has_dev_values: bool,
    text: String,
}

impl ApplicationFile {
    /// Reads the file in a folder. A missing one counts as empty.
    pub fn read(directory: &Path, purpose: FileUse) -> anyhow::Result<ApplicationFile> {
        let path = directory.join(FILE);
        let text = if path.exists() { text::file(&path)? } else { String::new() };
        if text.len() > FILE_BYTES_MAX {
            let (path, bytes) = (path.display(), text.len());
            let remedy = "move long texts into files of their own";
            return Err(
                Usage(format!("{path} has {bytes} bytes, the limit is {FILE_BYTES_MAX}: {remedy}")).into()
            );
        }
        let has_dev_values = matches!(purpose, FileUse::Development | FileUse::Simulation);
        let purpose = if purpose == FileUse::Simulation { FileUse::MachinesOnly } else { purpose };
        Ok(ApplicationFile { directory: directory.to_owned(), purpose, has_dev_values, text })
    }

    /// A text that is a part of the program.
    pub fn built_in(text: &str) -> ApplicationFile {
        let purpose = FileUse::Deployment;
        ApplicationFile { directory: PathBuf::new(), purpose, has_dev_values: false, text: text.into() }
    }

    pub fn is_simulated(&self) -> bool {
        self.has_dev_values && self.purpose == FileUse::MachinesOnly
    }

    pub fn parse(&self) -> Result<DeValue<'_>, Usage> {
        DeTable::parse(&self.text).map(|table| DeValue::Table(table.into_inner())).map_err(|error| {
            Usage(format!("{}: {}", self.line_at(error.span().map_or(0, |span| span.start)), error.message()))
        })
    }

    fn line_at(&self, offset: usize) -> String {
        let line = self.text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        format!("{}:{line}", self.directory.join(FILE).display())
    }
}

/// A value in the file.
#[derive(Clone)]
pub struct FileItem<'a> {
    pub file: &'a ApplicationFile,
    /// Its key with those of its tables: `machines.bank.path`.
    key: String,
    offset: usize,
    value: &'a DeValue<'a>,
    /// The number of tables around it, without those that select an environment.
    depth: usize,
    /// For a table: the environment's table, whose entries replace its own.
    overlay: Option<Box<FileItem<'a>>>,
}

impl<'a> FileItem<'a> {
    pub fn root(file: &'a ApplicationFile, value: &'a DeValue<'a>) -> FileItem<'a> {
        FileItem { file, key: String::new(), offset: 0, value, depth: 0, overlay: None }
    }

    /// This table with the changes of an environment.
    pub fn with_overlay(&self, overlay: FileItem<'a>) -> FileItem<'a> {
        FileItem { overlay: Some(Box::new(FileItem { depth: self.depth, ..overlay })), ..self.clone() }
    }

    /// The file, the line and the key.
    pub fn place(&self) -> String {
        format!("{}: {}", self.file.line_at(self.offset), output::printable(self.key.as_bytes()))
    }

    pub fn error(&self, why: impl Display) -> Usage {
        Usage(format!("{}: {why}", self.place()))
    }

    fn expected(&self, kind: &str) -> Usage {
        self.error(format_args!("expected {kind}, found a value of the type {}", self.value.type_str()))
    }

    /// The entries of a table, in the order of the file.
    pub fn entries(&self) -> Result<Vec<(&'a str, FileItem<'a>)>, Usage> {
        let table = self.value.as_table().ok_or_else(|| self.expected("a table"))?;
        let mut entries = Vec::new();
        for (name, value) in table.iter() {
            let (offset, name): (usize, &'a str) = (name.span().start, name.get_ref());
            let key = if self.key.is_empty() { name.to_owned() } else { format!("{}.{name}", self.key) };
            let (file, value, depth) = (self.file, value.get_ref(), self.depth + 1);
            entries.push((name, FileItem { file, key, offset, value, depth, overlay: None }));
        }
        entries.sort_by_key(|(_, item)| item.offset);
        for (name, item) in self.overlay.as_deref().map(Self::entries).transpose()?.unwrap_or_default() {
            if item.depth > PART_DEPTH && CODE_KEYS.contains(&name) {
                entries.retain(|(own, _)| !CODE_KEYS.contains(own));
            }
            match entries.iter().position(|(own, _)| *own == name) {
                Some(at) if item.depth == 1 && SINGLE_PARTS.contains(&name) && item.is_false() => {
                    drop(entries.remove(at))
                }
                Some(at) if self.key == "routes" && item.is_false() => drop(entries.remove(at)),
                Some(at) if SINGLE_PARTS.contains(&&*self.key) => entries[at].1 = item,
                Some(at) if item.depth == PART_DEPTH && item.is_false() => drop(entries.remove(at)),
                Some(at) if item.depth <= PART_DEPTH || MERGED_KEYS.contains(&name) => {
                    entries[at].1 = entries[at].1.with_overlay(item);
                }
                Some(at) => entries[at].1 = item,
                None => entries.push((name, item)),
            }
        }
        Ok(entries)
    }

    /// Checks that this is a table with no other keys.
    pub fn allow_keys(&self, valid: &[&str]) -> Result<(), Usage> {
        match self.entries()?.into_iter().find(|(name, _)| !valid.contains(name)) {
            Some((name, item)) => Err(item.error(unknown("key", name, valid))),
            None => Ok(()),
        }
    }

    pub fn get(&self, key: &str) -> Option<FileItem<'a>> {
        self.entries().ok()?.into_iter().find(|(name, _)| *name == key).map(|(_, item)| item)
    }

    pub fn require(&self, key: &str) -> Result<FileItem<'a>, Usage> {
        self.get(key).ok_or_else(|| self.error(format_args!("the key `{key}` is missing")))
    }

    /// Reads the value of a key, if there is one.
    pub fn optional<T>(
        &self,
        key: &str,
        read: impl FnOnce(&Self) -> Result<T, Usage>,
    ) -> Result<Option<T>, Usage> {
        self.get(key).as_ref().map(read).transpose()
    }

    /// The entries of the table under a key, if there is one.
    pub fn table(&self, key: &str) -> Result<Vec<(&'a str, FileItem<'a>)>, Usage> {
        Ok(self.optional(key, Self::entries)?.unwrap_or_default())
    }

    /// Reads each element of the list under a key. A single value is a list of one.
    pub fn list<T>(
        &self,
        key: &str,
        mut read: impl FnMut(&Self) -> Result<T, Usage>,
    ) -> Result<Vec<T>, Usage> {
        let Some(item) = self.get(key) else { return Ok(Vec::new()) };
        let Some(values) = item.value.as_array() else { return Ok(vec![read(&item)?]) };
        let (file, key) = (self.file, &item.key);
        let items = values.iter().map(|it| FileItem {
            file,
            key: key.clone(),
            offset: it.span().start,
            value: it.get_ref(),
            depth: item.depth,
            overlay: None,
        });
        items.map(|item| read(&item)).collect()
    }

    pub fn is_table(&self) -> bool {
        self.value.is_table()
    }

    pub fn is_list(&self) -> bool {
        self.value.is_array()
    }

    pub fn is_false(&self) -> bool {
        self.value.as_bool() == Some(false)
    }

    pub fn flag(&self) -> Result<bool, Usage> {
        self.value.as_bool().ok_or_else(|| self.expected("true or false"))
    }

    /// A text or a number, which may come from a variable or a file.
    pub fn text(&self) -> Result<String, Usage> {
        match self.value {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Integer(number) => Ok(number.to_string()),
            DeValue::Table(_) => self.secret(),
            _ => Err(self.expected("a text or a whole number")),
        }
    }

    /// Reads a text with the parser of an option.
    pub fn parsed<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Usage> {
        parse(&self.text()?).map_err(|why| self.error(why))
    }

    /// The position of this text among the valid names of a kind.
    pub fn choice(&self, kind: &str, valid: &[&str]) -> Result<usize, Usage> {
        self.parsed(|name| valid.iter().position(|it| *it == name).ok_or_else(|| unknown(kind, name, valid)))
    }

    /// The value that this text names.
    pub fn one_of<T: Copy>(&self, kind: &str, valid: &[(&str, T)]) -> Result<T, Usage> {
        let names = Vec::from_iter(valid.iter().map(|(name, _)| *name));
        self.choice(kind, &names).map(|position| valid[position].1)
    }

    pub fn status(&self) -> Result<u32, Usage> {
        self.parsed(|text| text.parse().map_err(|_| format!("{text:?} is not an HTTP status")))
    }

    /// The canonical path of a file or folder that exists.
    pub fn path(&self) -> Result<PathBuf, Usage> {
        let path = self.file.directory.join(self.text()?);
        path.canonicalize().map_err(|why| {
            let siblings = std::fs::read_dir(path.parent().unwrap_or(&path)).into_iter().flatten().flatten();
            let names = Vec::from_iter(siblings.filter_map(|entry| entry.file_name().into_string().ok()));
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            self.error(format_args!("cannot read {path:?}: {why}{}", suggestion(&name, &names)))
        })
    }

    /// A text that must come from a variable or a file. A line end after it is dropped.
    pub fn secret(&self) -> Result<String, Usage> {
        const FORMS: &str = "write { env = \"VARIABLE\" } or { file = \"PATH\" }";
        if !self.value.is_table() {
            return Err(self.error(format_args!("a secret does not belong in this file: {FORMS}")));
        }
        self.allow_keys(&["env", "file", "dev"])?;
        let is_development = self.file.has_dev_values;
        let content = match (self.get("env"), self.get("file"), self.get("dev").filter(|_| is_development)) {
            (Some(_), Some(_), _) | (None, None, _) => return Err(self.error(FORMS)),
            (_, _, Some(value)) => value.text()?,
            (Some(variable), ..) => variable.parsed(|name| read_variable(name, is_development))?,
            (_, Some(file), _) if file.text()?.starts_with(SECRET_PREFIX) => {
                return Err(file.error("give the name of a file, not its content"));
            }
            (_, Some(file), _) => {
                text::file(&file.path()?).map_err(|why| file.error(format_args!("{why:#}")))?
            }
        };
        match content.trim_end_matches(['\r', '\n']) {
            "" => Err(self.error("its variable or file is empty")),
            content => Ok(content.to_owned()),
        }
    }
}

fn read_variable(name: &str, is_development: bool) -> Result<String, String> {
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if !is_name || name.starts_with(SECRET_PREFIX) {
        return Err("give the name of a variable, not its value, and without `$`".into());
    }
    let Some(value) = std::env::var_os(name).filter(|value| !value.is_empty()) else {
        let names = std::env::vars_os().filter_map(|(other, _)| other.into_string().ok());
        // Short names resemble each other by chance.
        let typos = 1..=(name.len() / 5).min(2);
        let similar =
            Vec::from_iter(names.filter(|other| typos.contains(&strsim::osa_distance(name, other))));
        let remedy = if is_development { "set it, or add a value as `dev = \"...\"`" } else { "set it" };
        // Such a name may be a secret in the wrong place.
        let name = if name.len() >= 16 && name.contains(char::is_lowercase) { "of that name" } else { name };
        return Err(format!("the variable {name} has no value: {remedy}{}", suggestion(name, &similar)));
    };
    value.into_string().map_err(|_| format!("the variable {name} is not UTF-8"))
}

/// The message for a name that is not among the valid ones.
pub fn unknown(kind: &str, name: &str, valid: &[&str]) -> String {
    let all = if valid.is_empty() { "none".into() } else { valid.join(", ") };
    format!("unknown {kind} {name:?} (there are: {all}){}", suggestion(name, valid))
}

/// Suggests the nearest name, if one is near.
fn suggestion(name: &str, valid: &[impl AsRef<str>]) -> String {
    let scored = valid.iter().map(|other| (strsim::jaro_winkler(name, other.as_ref()), other.as_ref()));
    let nearest = scored.filter(|(score, _)| *score > 0.7).max_by(|a, b| a.0.total_cmp(&b.0));
    nearest.map(|(_, other)| format!("; did you mean {other:?}?")).unwrap_or_default()
}

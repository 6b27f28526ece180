//! `statehouse module embed` and `describe`: write and read a component's interface and tables.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde_json::json;

use crate::cli::{Global, output, typed};
use crate::id::Digest;
use crate::toolchain::project_interface::read_interface;
use crate::toolchain::project_tables::read_description;
use crate::toolchain::{compiler, project_build};
use crate::wasm::validate::{self, Limits, inspect};

/// Add an interface or tables to a component that was built with other tools; prints its new digest
#[derive(Debug, Args)]
#[command(
    after_help = "Replaces the part that is given, and keeps the other. The component's code must follow the \
        protocol of typed machines.\n\nExamples:\n  \
        statehouse module embed bank.wasm --interface interface.wit --tables tables.json\n  \
        statehouse module embed bank.wasm --interface interface.wit --out bank.component.wasm"
)]
#[command(override_usage = "statehouse module embed [OPTIONS] --interface <FILE> <FILE>\n       \
        statehouse module embed [OPTIONS] --tables <FILE> <FILE>")]
pub struct Embed {
    /// The component, or a core module that carries component metadata
    file: PathBuf,
    /// The interface, in WIT
    #[arg(long, value_name = "FILE", required_unless_present = "tables")]
    interface: Option<PathBuf>,
    /// The description of the tables and tasks, in JSON
    #[arg(long, value_name = "FILE")]
    tables: Option<PathBuf>,
    /// Write the component to this file [default: replace the input]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl Embed {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let interface = self.interface.as_deref().map(read_interface).transpose()?;
        let description = self.tables.as_deref().map(read_description).transpose()?;
        let bytes = super::file::read(&self.file)?;
        let inspected = inspect(&bytes, &Limits::default(), &compiler::uncached()?)
            .with_context(|| format!("nodes would reject {}", self.file.display()))?;
        let component =
            project_build::embed(inspected.component.into_owned(), interface.as_ref(), description.as_ref());
        let file = self.out.unwrap_or(self.file);
        project_build::write(&file, &component)?;
        let digest = Digest::of(&component);
        if !global.json {
            return Ok(output::line(digest)?);
        }
        let file = file.display().to_string();
        Ok(output::json(&json!({ "file": file, "digest": digest.to_string(), "bytes": component.len() }))?)
    }
}

/// Show the functions, tables and tasks of a component's file, as `machine describe` does
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        statehouse module describe bank.component.wasm\n  \
        statehouse module describe bank.component.wasm --json | jq -r '.tables[].name'")]
pub struct DescribeModule {
    /// The component
    file: PathBuf,
}

impl DescribeModule {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let (bytes, name) = (super::file::read(&self.file)?, self.file.display());
        anyhow::ensure!(bytes.starts_with(b"\0asm"), "{name} is not a WebAssembly component");
        let (interface, description) = (validate::interface(&bytes)?, validate::description(&bytes)?);
        anyhow::ensure!(
            interface.is_some() || description.is_some(),
            "{name} has neither an interface nor tables: `statehouse module embed` adds them"
        );
        typed::print_description(global, interface.as_ref(), description.as_ref())
    }
}

//! `statehouse module embed`: puts an interface into a component.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde_json::json;

use crate::cli::{Global, output};
use crate::id::Digest;
use crate::interface::section;
use crate::toolchain::project_interface::read_interface;
use crate::toolchain::{compiler, project_build};
use crate::wasm::validate::{Limits, inspect};

/// Add an interface to a component that was built with other tools; prints its new digest
#[derive(Debug, Args)]
#[command(
    after_help = "Replaces any interface that the component has. Its code must follow the protocol of \
        typed machines.\n\nExamples:\n  \
        statehouse module embed bank.wasm --interface interface.wit\n  \
        statehouse module embed bank.wasm --interface interface.wit --out bank.component.wasm"
)]
pub struct Embed {
    /// The component, or a core module that carries component metadata
    file: PathBuf,
    /// The interface, in WIT
    #[arg(long, value_name = "FILE")]
    interface: PathBuf,
    /// Write the component to this file [default: replace the input]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

impl Embed {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let interface = read_interface(&self.interface)?;
        let bytes = super::file::read(&self.file)?;
        let inspected = inspect(&bytes, &Limits::default(), &compiler::uncached()?)
            .with_context(|| format!("nodes would reject {}", self.file.display()))?;
        let component = section::write(&inspected.component, &interface);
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

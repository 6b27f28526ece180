//! `statehouse module build`: builds a project's component with the tools of its language.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use crate::cli::{Global, output};
use crate::id::Digest;
use crate::toolchain::project::{Project, ProjectWorld};
use crate::toolchain::project_build;
use crate::wasm::validate;

/// Build a project's component with its language's tools; prints its digest and size
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        statehouse module build\n  \
        statehouse module build rate-limiter\n  \
        statehouse machine create limits --module rate-limiter/rate-limiter.component.wasm")]
pub struct Build {
    /// The project's folder
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// World of the component [default: the project's]
    #[arg(long)]
    world: Option<ProjectWorld>,
    /// Write the component to this file [default: NAME.component.wasm in the project]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// For `module dev`: build in the least time, and leave the compiled code in the cache
    #[arg(long, hide = true, requires = "out")]
    quick: bool,
    /// For `module dev`: compile without optimisation
    #[arg(long, hide = true)]
    draft: bool,
}

impl Build {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let mut project = Project::of(&self.directory)?;
        project.world = self.world.unwrap_or(project.world);
        let _lock = project_build::lock(&self.directory);
        super::update::check(&self.directory, &project)?;
        let (bytes, interface) = project_build::run(&self.directory, &project, self.quick, self.draft)?;
        let file =
            self.out.unwrap_or_else(|| self.directory.join(format!("{}.component.wasm", project.name)));
        project_build::write(&file, &bytes)?;
        let digest = Digest::of(&bytes);
        let tables = validate::description(&bytes)?
            .map(|description| Vec::from_iter(description.tables.into_iter().map(|table| table.name)));
        if global.json {
            let summary = json!({
                "file": file.display().to_string(),
                "digest": digest.to_string(),
                "bytes": bytes.len(),
                "language": project.language.name(),
                "world": project.world.name(),
                "interface": interface.as_ref().map(|interface| &interface.package),
                "tables": tables,
            });
            return Ok(output::json(&summary)?);
        }
        output::line(format_args!("file    {}", file.display()))?;
        output::line(format_args!("digest  {digest}"))?;
        output::line(format_args!("bytes   {}", bytes.len()))?;
        output::line(format_args!("world   {}", project.world.name()))?;
        if let Some(interface) = &interface {
            let names: Vec<&str> =
                interface.functions().map(|(_, function)| function.name.as_str()).collect();
            output::line(format_args!("typed   {}", names.join(", ")))?;
        }
        if let Some(names) = tables.filter(|names| !names.is_empty()) {
            output::line(format_args!("tables  {}", output::printable(names.join(", ").as_bytes())))?;
        }
        Ok(())
    }
}

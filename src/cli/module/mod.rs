//! `statehouse module`: creates, builds, tests and uploads components.
//!
//! # Layout
//! - `new`: writes a project; `build`: builds its component; `update`: replaces its copy of the guest library
//! - `run`: runs a component in memory; `check`: tests whether it is deterministic
//! - `dev`: runs a project on a local node, and upgrades it at each save
//! - `interface`: writes and shows a component's interface and tables
//! - `file`: reads a module's file
//! - `delete`: deletes modules that nothing needs; `digest`: completes a shortened digest
//! - here: uploads, lists and shows the modules of a cluster

mod build;
mod check;
mod delete;
mod dev;
mod digest;
pub(super) mod file;
mod interface;
mod new;
mod run;
mod snapshot_report;
pub(super) mod update;
pub(super) mod users;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use clap::Subcommand;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};

pub(super) use self::dev::LOG_FILTER as DEV_LOG_FILTER;
pub(super) use self::digest::DigestPrefix;
use super::{ExitCode, Global, output};
use crate::client::Client;
use crate::messages::ModuleInfo;
pub(super) use crate::toolchain::project_interface::read_interface;
use crate::toolchain::terminal::progress::Progress;

/// Create, build, test, upload, list and delete components
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
        statehouse module new notes --lang rust\n  \
        statehouse module dev notes\n  \
        statehouse module build notes\n  \
        statehouse module check notes/notes.component.wasm\n  \
        statehouse module push notes.component.wasm\n  \
        statehouse module list")]
pub enum Module {
    New(new::New),
    Build(build::Build),
    Dev(Box<dev::Develop>),
    Update(update::UpdateLibrary),
    Embed(interface::Embed),
    Describe(interface::DescribeModule),
    Run(run::Run),
    Check(check::Check),
    /// Upload a component, or a core module that carries component metadata; prints its digest
    #[command(after_help = "Examples:\n  \
            statehouse module push notes.component.wasm\n  \
            digest=$(statehouse module push notes.component.wasm)")]
    Push {
        /// The file to upload
        file: PathBuf,
    },
    /// List all modules
    #[command(after_help = "Examples:\n  \
            statehouse module list\n  \
            statehouse module list --json | jq -r '.[].digest'")]
    List,
    /// Show one module
    #[command(after_help = "Examples:\n  \
            statehouse module show 2c26b46b68ff")]
    Show {
        /// Its digest, or at least the first 12 digits
        digest: DigestPrefix,
    },
    Delete(delete::DeleteModules),
    Prune(delete::Prune),
}

impl Module {
    pub async fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        match self {
            Module::Dev(command) => return command.run(global).await,
            Module::New(command) => command.run(global)?,
            Module::Build(command) => command.run(global)?,
            Module::Update(command) => command.run(global)?,
            Module::Describe(command) => command.run(global)?,
            Module::Embed(command) => command.run(global)?,
            Module::Push { file } => {
                let module = push(&global.client()?, &file).await?;
                if global.json {
                    output::json(&module_json(&module))?;
                } else {
                    output::line(module.digest)?;
                }
            }
            Module::List => list(global, &global.client()?.modules().await?)?,
            Module::Show { digest } => {
                let client = global.client()?;
                show(global, &client.module(digest.complete(&client).await?).await?)?;
            }
            Module::Delete(command) => command.run(global).await?,
            Module::Prune(command) => command.run(global).await?,
            Module::Run(command) => command.run(global)?,
            Module::Check(command) => command.run(global)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Uploads a file, with a progress bar on a terminal.
pub async fn push(client: &Client, file: &Path) -> anyhow::Result<ModuleInfo> {
    let bytes = Bytes::from(file::read_for_upload(client, file).await?);
    let label = file.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let style = ProgressStyle::with_template("{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {wide_msg}")?;
    // Hidden if standard error is not a terminal.
    let bar = ProgressBar::new(bytes.len() as u64).with_style(style).with_message(label.clone());
    let compiling = Arc::new(OnceLock::new());
    let progress = {
        let (bar, compiling) = (bar.clone(), compiling.clone());
        let step = format!("{label} is uploaded; the node checks and compiles it");
        move |sent| {
            bar.set_position(sent);
            if bar.length() == Some(sent) {
                bar.finish_and_clear();
                compiling.get_or_init(|| Progress::start(&step));
            }
        }
    };
    let pushed = client.push_module(&label, bytes, progress).await;
    bar.finish_and_clear();
    Ok(pushed?)
}

fn module_json(module: &ModuleInfo) -> Value {
    json!({
        "digest": module.digest.to_string(),
        "bytes": module.bytes,
        "world": module.world.name(),
        "label": module.label,
        "pushed": output::time(module.pushed),
        "compiled": module.compiled,
    })
}

fn list(global: &Global, modules: &[ModuleInfo]) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&modules.iter().map(module_json).collect())?);
    }
    let row = |module: &ModuleInfo| {
        vec![
            module.digest.to_string(),
            module.bytes.to_string(),
            module.world.name().to_string(),
            output::time(module.pushed),
            output::printable(module.label.as_bytes()),
        ]
    };
    let rows: Vec<_> = modules.iter().map(row).collect();
    output::table(&["DIGEST", "BYTES", "WORLD", "PUSHED", "LABEL"], &rows)?;
    Ok(())
}

fn show(global: &Global, module: &ModuleInfo) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&module_json(module))?);
    }
    output::line(format_args!("digest    {}", module.digest))?;
    output::line(format_args!("label     {}", output::printable(module.label.as_bytes())))?;
    output::line(format_args!("bytes     {}", module.bytes))?;
    output::line(format_args!("world     {}", module.world.name()))?;
    output::line(format_args!("pushed    {}", output::time(module.pushed)))?;
    output::line(format_args!("compiled  {}", if module.compiled { "yes" } else { "not yet" }))?;
    Ok(())
}

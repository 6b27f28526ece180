//! Builds the modules of an application, and recognizes modules of the same sources.
//!
//! The fingerprint of the sources is part of the module's label. Any uploader can choose a label, so it
//! counts only for modules that the machine itself has run, and never selects the module to run.

use std::fs;
use std::path::Path;

use anyhow::Context;
use bytes::Bytes;

use crate::cli::application::{MachineCode, MachineSpec};
use crate::cli::machine::BUILTIN_KV;
use crate::cli::{atomic_file, module};
use crate::client::Client;
use crate::id::Digest;
use crate::interface::Interface;
use crate::messages::HistoryEntry;
use crate::toolchain::project::Project;
use crate::toolchain::terminal::progress::Progress;
use crate::toolchain::{inputs, project_build};
use crate::wasm::validate;

/// The folder of a project that has its last deployed build.
const KEPT: &str = "build/deploy";
/// Precedes the fingerprint in a label.
const SOURCES: &str = " (sources ";

/// A module that is ready for its upload.
#[derive(Clone, Default)]
pub struct Artifact {
    /// Its digest, or the name of the built-in module.
    pub module: String,
    pub interface: Option<Interface>,
    label: String,
    /// The end of the label of every module of these sources.
    sources: Option<String>,
    bytes: Bytes,
}

impl Artifact {
    /// Builds the module of each machine, and each project only once. Unless `is_fresh`, an earlier build of
    /// the same sources takes the place of a new one, since the nodes may have compiled it already.
    pub async fn build_all(
        client: &Client,
        machines: &[MachineSpec],
        is_fresh: bool,
    ) -> anyhow::Result<Vec<Artifact>> {
        let mut artifacts: Vec<Artifact> = Vec::new();
        for MachineSpec { name, code, .. } in machines {
            let earlier = machines.iter().zip(&artifacts).find(|(other, _)| other.code == *code);
            let built = match (earlier, code.clone()) {
                (Some((_, artifact)), _) => Ok(artifact.clone()),
                (None, MachineCode::BuiltinKv) => {
                    Ok(Artifact { module: BUILTIN_KV.into(), ..Artifact::default() })
                }
                (None, MachineCode::Component(file)) => {
                    let label = file.file_name().unwrap_or_default().to_string_lossy();
                    Artifact::new(module::file::read_for_upload(client, &file).await?, &label, None)
                }
                // The connection to the cluster stays alive meanwhile.
                (None, MachineCode::Project(folder, project)) => {
                    tokio::task::spawn_blocking(move || Artifact::build(&folder, &project, is_fresh)).await?
                }
            };
            artifacts.push(built.with_context(|| format!("nothing was changed: cannot build {name}"))?);
        }
        Ok(artifacts)
    }

    fn build(folder: &Path, project: &Project, is_fresh: bool) -> anyhow::Result<Artifact> {
        let _lock = project_build::lock(folder);
        module::update::check(folder, project)?;
        let marker = folder.join("build/started");
        let started = atomic_file::replace(&marker, b"").and_then(|()| marker.metadata());
        let started = started.with_context(|| format!("cannot write {}", marker.display()))?;
        let (mut bytes, _) = project_build::run(folder, project, false, false)?;
        let Some(fingerprint) = inputs::fingerprint(folder, project, &started) else {
            return Artifact::new(bytes, &project.name, None);
        };
        let kept = folder.join(KEPT).join(format!("{fingerprint}.wasm"));
        match fs::read(&kept) {
            Ok(earlier) if !is_fresh => bytes = earlier,
            _ => {
                // It is missing at first. Any other failure only leaves an old file.
                let _ = fs::remove_dir_all(folder.join(KEPT));
                atomic_file::replace(&kept, &bytes)
                    .with_context(|| format!("cannot write {}", kept.display()))?;
            }
        }
        Artifact::new(bytes, &project.name, Some(format!("{SOURCES}{:.24})", fingerprint.to_string())))
    }

    fn new(bytes: Vec<u8>, name: &str, sources: Option<String>) -> anyhow::Result<Artifact> {
        let (module, interface) = (Digest::of(&bytes).to_string(), validate::interface(&bytes)?);
        let label = format!("{name}{}", sources.as_deref().unwrap_or_default());
        Ok(Artifact { module, interface, label, sources, bytes: bytes.into() })
    }

    pub fn is_resident(&self) -> bool {
        validate::is_resident(&self.bytes)
    }

    /// Whether an entry of a machine's history has this very module.
    pub fn is_module_of(&self, entry: &HistoryEntry) -> bool {
        entry.module == self.module || (self.module == BUILTIN_KV && entry.label == BUILTIN_KV)
    }

    /// Whether it has any build of these sources.
    pub fn has_sources_of(&self, entry: &HistoryEntry) -> bool {
        self.is_module_of(entry)
            || self.sources.as_ref().is_some_and(|sources| entry.label.ends_with(sources))
    }

    /// Whether a module with this digest and label comes from the same project or component.
    pub fn is_version_of(&self, module: &str, label: &str) -> bool {
        let [own, other] = [self.label.as_str(), label].map(|label| label.split(SOURCES).next());
        self.module == module || (!self.label.is_empty() && own == other)
    }

    /// Uploads the module, unless the cluster has it.
    pub async fn upload(&self, client: &Client) -> anyhow::Result<()> {
        let Ok(digest) = self.module.parse() else { return Ok(()) };
        if client.module(digest).await.is_err() {
            let _progress = Progress::start(format!("the nodes receive and compile {}", self.label));
            let pushed = client.push_module(&self.label, self.bytes.clone(), |_| {}).await?;
            anyhow::ensure!(
                pushed.digest == digest,
                "{} is a core module: give the `path` of its project, or a component",
                self.label
            );
        }
        Ok(())
    }
}

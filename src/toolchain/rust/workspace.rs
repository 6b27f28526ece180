//! Looks at the cargo workspace of a project: its release profile, and its target directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::rust::compiler::{TARGET, Toolchain};
use crate::terminal::text;
use crate::tools::Tools;

/// The file in a shared target directory that names the workspace of the last build.
const LAST_WORKSPACE: &str = "statehouse-workspace";
/// Hides a folder from backups and watchers. Cargo writes it only into a target directory that it creates.
const CACHE_TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55\n";

/// A part of the output of `cargo metadata`.
#[derive(Deserialize)]
pub struct CargoWorkspace {
    workspace_root: PathBuf,
    target_directory: PathBuf,
    packages: Vec<CargoMember>,
}

#[derive(Deserialize)]
struct CargoMember {
    name: String,
    manifest_path: PathBuf,
    dependencies: Vec<CargoDependency>,
}

#[derive(Deserialize)]
struct CargoDependency {
    name: String,
    features: Vec<String>,
}

impl CargoWorkspace {
    pub fn of(tools: &Tools, toolchain: &Toolchain) -> anyhow::Result<CargoWorkspace> {
        let mut command = toolchain.cargo();
        command.args([
            "metadata",
            "--quiet",
            "--no-deps",
            "--format-version=1",
            "--manifest-path=Cargo.toml",
        ]);
        let done = command.current_dir(tools.directory).stderr(Stdio::inherit()).output();
        let done = done.context("cannot run cargo")?;
        ensure!(done.status.success(), "`cargo` failed ({}); its output is above", done.status);
        serde_json::from_slice(&done.stdout).context("cannot read the output of `cargo metadata`")
    }

    /// The only manifest whose profiles count.
    pub fn manifest(&self) -> PathBuf {
        self.workspace_root.join("Cargo.toml")
    }

    /// Whether the release profile turns overflow checks on or off.
    pub fn sets_overflow_checks(&self) -> anyhow::Result<bool> {
        let manifest: toml::Table =
            text::file(&self.manifest())?.parse().context("cannot parse Cargo.toml")?;
        Ok(manifest.get("profile").and_then(|all| all.get("release")?.get("overflow-checks")).is_some())
    }

    /// Whether the member with this manifest uses the guest library without its feature `strict`.
    pub fn lacks_strict_feature(&self, manifest: &Path) -> bool {
        let own = self.packages.iter().filter(|member| member.manifest_path == manifest);
        let dependencies = own.flat_map(|member| &member.dependencies);
        let uses = Vec::from_iter(dependencies.filter(|used| used.name == "statehouse-guest"));

        !uses.is_empty() && !uses.iter().any(|used| used.features.iter().any(|name| name == "strict"))
    }

    /// Removes the members' output from a shared target directory, if another workspace may have written it.
    /// Cargo knows a member by its name and relative path, and takes any output that is newer than the
    /// sources as current. Returns a lock to hold until the output is read.
    pub fn claim_target(&self, tools: &Tools, toolchain: &Toolchain) -> anyhow::Result<Option<File>> {
        let (root, target) = (&self.workspace_root, &self.target_directory);
        let folder = target.join(TARGET);
        if *target == root.join("target") && !target.is_symlink() && !folder.join(LAST_WORKSPACE).exists() {
            return Ok(None);
        }
        let unwritable = |path: &Path| format!("cannot write {}", path.display());
        let (is_new, tag) = (!folder.exists(), (!target.exists()).then(|| target.join("CACHEDIR.TAG")));
        let lock = std::fs::create_dir_all(&folder).and_then(|()| File::open(&folder));
        let lock = lock.with_context(|| unwritable(&folder))?;
        if let Some(tag) = tag {
            std::fs::write(&tag, CACHE_TAG).with_context(|| unwritable(&tag))?;
        }
        // It fails on a file system without locks, where cargo goes on too.
        let _ = lock.lock();
        let (record, name) = (folder.join(LAST_WORKSPACE), root.as_os_str().as_encoded_bytes());
        if !is_new && !std::fs::read(&record).is_ok_and(|last| last == name) {
            // Macros are compiled for this computer. `clean` needs the other target as an argument.
            for platform in [None, Some(format!("--target={TARGET}"))] {
                let mut command = toolchain.cargo();
                command.env_remove("CARGO_BUILD_TARGET").args(["clean", "--quiet", "--release"]);
                command.args(self.packages.iter().map(|member| format!("-p{}", member.name)));
                tools.finish(command.args(platform))?;
            }
        }
        std::fs::write(&record, name).with_context(|| unwritable(&record))?;
        Ok(Some(lock))
    }
}

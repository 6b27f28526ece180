//! Builds a project of Rust with cargo. `unsupported` explains the code that cannot work in a machine, and
//! `workspace` looks at the cargo workspace.

pub(crate) mod compiler;
mod unsupported;
mod workspace;

use std::io::{BufRead, BufReader, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, bail};
use serde_json::Value;

use self::workspace::CargoWorkspace;
use crate::project_build;
use crate::project_build::Built;
use crate::project_build::read;
use crate::rust::compiler::Toolchain;
use crate::tools::Tools;

/// The script through which cargo runs the compiler.
const WRAPPER: &str = include_str!("rustc-wrapper.sh");

/// Changes to the profile for quick builds. The unusual number of units also makes cargo keep their crates
/// apart from those of full builds, because it does not know that the wrapper turns LTO off.
const QUICK_PROFILE: [(&str, &str); 2] =
    [("CARGO_PROFILE_RELEASE_INCREMENTAL", "true"), ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "251")];

impl Tools<'_> {
    pub(super) fn rust(&self) -> anyhow::Result<Built> {
        let manifest = self.directory.join("Cargo.toml");
        let toolchain = Toolchain::find()?;
        let workspace = CargoWorkspace::of(self, &toolchain)?;
        let _lock = workspace.claim_target(self, &toolchain)?;
        anyhow::ensure!(
            !workspace.lacks_strict_feature(&manifest),
            "the library's checks of tables, unstored rows and globals are off, so a change could be lost: \
             add \"strict\" to the features of statehouse-guest in Cargo.toml"
        );
        let mut command = toolchain.cargo();
        self.check_overflows(&workspace, &mut command)?;
        command.args(["build", "--release", "--manifest-path"]).arg(&manifest);
        command.env("STATEHOUSE_RUSTC_WRAPPER", std::env::var_os("RUSTC_WRAPPER").unwrap_or_default());
        command.env("RUSTC_WRAPPER", self.rustc_wrapper()?);
        command.env("STATEHOUSE_NO_LTO", if self.quick { "1" } else { "" });
        if self.quick {
            command.envs(QUICK_PROFILE);
        }
        let built = self.run_cargo(&mut command, &manifest)?;
        // Cargo's list of the sources, for `inputs`. An empty one gives no fingerprint.
        let sources = std::fs::read(built.with_extension("d")).unwrap_or_default();
        project_build::write(&self.scratch("core.d")?, &sources)?;
        let core = read(&built)?;
        unsupported::check(&core, self.directory)?;
        // Once the lock is released, another project may replace cargo's file.
        let copy = self.scratch("core.wasm")?;
        project_build::write(&copy, &core)?;
        Ok(Built::Core(copy))
    }

    /// Turns overflow checks on, unless the release profile decides. A project loses its own profile when it
    /// joins a workspace.
    fn check_overflows(&self, workspace: &CargoWorkspace, cargo: &mut Command) -> anyhow::Result<()> {
        const VARIABLE: &str = "CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS";
        if std::env::var_os(VARIABLE).is_some() || workspace.sets_overflow_checks()? {
            return Ok(());
        }
        cargo.env(VARIABLE, "true");
        Ok(())
    }

    /// Writes [`WRAPPER`] unless it is current, because cargo probes the compiler again after each change.
    fn rustc_wrapper(&self) -> anyhow::Result<PathBuf> {
        let file = self.scratch("rustc-wrapper.sh")?;
        let written = match std::fs::read_to_string(&file) {
            Ok(text) if text == WRAPPER => Ok(()),
            _ => std::fs::write(&file, WRAPPER),
        };
        written
            .and_then(|()| std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)))
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(file)
    }

    /// Runs a build and prints the compiler's messages, except those whose advice is wrong for machines.
    /// Returns the path of the core module.
    fn run_cargo(&self, command: &mut Command, manifest: &Path) -> anyhow::Result<PathBuf> {
        let is_colored = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        command.args(["--message-format", if is_colored { "json-diagnostic-rendered-ansi" } else { "json" }]);
        command.current_dir(self.directory).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut cargo = command.spawn().context("cannot run cargo")?;
        let lines = cargo.stdout.take().into_iter().flat_map(|stdout| BufReader::new(stdout).split(b'\n'));
        let (mut core, mut needs) = (None, Vec::new());
        for line in lines.map_while(Result::ok) {
            let printed = match serde_json::from_slice::<Value>(&line) {
                Ok(message) => {
                    core = core.or_else(|| core_module(&message, manifest));
                    if let Some(need) = unsupported::Need::of(&message) {
                        needs.push(need);
                        continue;
                    }
                    message["message"]["rendered"].as_str().unwrap_or_default().to_owned()
                }
                // Macros can print, too.
                Err(_) => format!("{}\n", String::from_utf8_lossy(&line)),
            };
            // The build goes on without its messages.
            let _ = std::io::stderr().write_all(printed.as_bytes());
        }
        let status = cargo.wait().context("cannot wait for cargo")?;
        if !needs.is_empty() {
            needs.sort();
            needs.dedup();
            bail!("{}", needs.iter().map(|need| need.advice(self.directory)).collect::<Vec<_>>().join("\n"));
        }
        if !status.success() {
            bail!("`cargo` failed ({status}); its output is above");
        }
        core.ok_or_else(|| {
            anyhow!(
                "{} has no library of the type cdylib: add `crate-type = [\"cdylib\"]` to `[lib]`",
                manifest.display()
            )
        })
    }
}

/// Returns the path of the core module, if this message of cargo reports the library of `manifest`.
fn core_module(message: &Value, manifest: &Path) -> Option<PathBuf> {
    let is_library = message["target"]["crate_types"].as_array()?.iter().any(|kind| kind == "cdylib");
    if !is_library || Path::new(message["manifest_path"].as_str()?) != manifest {
        return None;
    }
    let mut files = message["filenames"].as_array()?.iter().filter_map(Value::as_str).map(PathBuf::from);
    files.find(|file| file.extension().is_some_and(|extension| extension == "wasm"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_core_module_is_the_cdylib_of_the_project() {
        let found = |package: &str, kind: &str| {
            let message = serde_json::json!({
                "manifest_path": format!("/w/{package}/Cargo.toml"),
                "target": { "crate_types": ["rlib", kind] },
                "filenames": ["/t/liba.rlib", "/t/a.wasm"],
            });
            core_module(&message, Path::new("/w/a/Cargo.toml"))
        };
        assert_eq!(found("a", "cdylib"), Some("/t/a.wasm".into()));
        assert_eq!((found("b", "cdylib"), found("a", "bin")), (None, None));
    }
}

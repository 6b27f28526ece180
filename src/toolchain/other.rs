//! Builds a project of a language without a template, by running the project's own script.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, bail};
use wasmparser::Parser;

use crate::project_build::Built;
use crate::tools::Tools;

/// The script. Its argument is the path of the core module or the component that it must write.
const SCRIPT: &str = "build.sh";

impl Tools<'_> {
    pub(super) fn other(&self) -> anyhow::Result<Built> {
        let script = self.directory.join(SCRIPT);
        let text = std::fs::read(&script).with_context(|| {
            format!(
                "a project with `language = \"other\"` needs a script {SCRIPT} that writes WebAssembly to \
                 the path in its first argument; cannot read {}",
                script.display()
            )
        })?;
        if !text.starts_with(b"#!") || text.split(|byte| *byte == b'\n').any(|line| line.ends_with(b"\r")) {
            bail!(
                "{SCRIPT} must begin with a line such as `#!/bin/sh`: save it as UTF-8 without a byte-order \
                 mark, and with LF line ends"
            );
        }
        if script.metadata()?.permissions().mode() & 0o111 == 0 {
            bail!("{SCRIPT} is not executable: run `chmod +x {}`", script.display());
        }
        let file = self.scratch("machine.wasm")?;
        // The output of an earlier build must not pass for this one's.
        if file.exists() {
            std::fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
        self.finish(Command::new(&script).arg(&file))?;
        let bytes = std::fs::read(&file).with_context(|| {
            format!("{SCRIPT} succeeded, but did not write its argument {}", file.display())
        })?;
        Ok(if Parser::is_component(&bytes) { Built::Component(file) } else { Built::Core(file) })
    }
}

//! Builds a project of Python.

use std::process::Command;

use super::{Built, Tools, missing};

impl Tools<'_> {
    pub(super) fn python(&self) -> anyhow::Result<Built> {
        let tool = self.find("componentize-py").ok_or_else(|| {
            missing(
                "componentize-py",
                &["python3 -m venv .venv && .venv/bin/pip install componentize-py==0.25.1"],
            )
        })?;
        let component = self.scratch("machine.wasm")?;
        let entry = self.entry("statehouse_entry.py", include_str!("../entry.py"))?;
        let mut command = Command::new(tool);
        let world = self.world_with(&["import identity", "imports.identity", "identity.user"]);
        command.args(["-d", "wit", "-w", world, "componentize", "-p", ".", "-p"]);
        command.args(entry.parent()).args(["statehouse_entry", "-o"]);
        self.finish(command.arg(&component))?;
        Ok(Built::Component(component))
    }
}

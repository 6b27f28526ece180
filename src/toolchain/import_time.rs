//! Builds the projects of earlier releases that take the time or random numbers before the first input.
//!
//! In JavaScript and Go, the guest finds such code and can report it only by failing. So that failure becomes
//! the warning, and a second build leaves the check out. Python's runtime writes its warnings itself.

use anyhow::bail;

use crate::compiler;
use crate::machine::apply::Note;
use crate::project::Project;
use crate::trial::{Host, Inspected, START_MS, engine};
use crate::wasm::Codegen;

/// Parts of the messages of `js/guest/guards.js` and `toolchain/go/runtime.go`.
const OF_JAVASCRIPT: &str = " is called at import, so its value ";
const OF_GO: &str = " while it is initialized (";

/// Runs a build, whose argument says whether it allows such code.
pub fn allow_unless_strict<T>(
    project: &Project,
    build: impl Fn(bool) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    build(false).or_else(|error| {
        let message = format!("{error:#}");
        project.refuse_if_strict(finding(&message).ok_or(error)?)?;
        build(true)
    })
}

/// Returns the part of a message that reports such code.
fn finding(message: &str) -> Option<&str> {
    message.lines().find_map(|line| match line.find(OF_GO) {
        Some(middle) => {
            let line = &line[line[..middle].rfind("the package ")?..];
            line.split_inclusive("` to go.mod").next()
        }
        None => line.contains(OF_JAVASCRIPT).then_some(line),
    })
}

/// Creates a machine in memory, and fails only if one of Go's initializers has such code.
pub fn run_initializers(inspected: &Inspected) -> anyhow::Result<()> {
    let code = compiler::compile_quickly(&compiler::cached()?.with_draft(true), &inspected.component)?;
    let module = inspected.load_compiled(&engine(Codegen::Optimised)?, &code)?;
    let created = Host::of_module(&module, inspected.digest, START_MS).create("".into());
    // Other failures may be due to the empty configuration.
    for note in created.map_or_else(|error| vec![Note::Ended(0, error.to_string())], |done| done.notes) {
        if let Note::Ended(_, reason) = note
            && let Some(found) = finding(&reason)
        {
            bail!("{found}");
        }
    }
    Ok(())
}

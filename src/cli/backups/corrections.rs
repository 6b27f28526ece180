//! The option `--module` of `statehouse restore`, and the trial that shows where it is needed.

use std::collections::HashSet;
use std::path::Path;

use anyhow::Context;

use super::resident_trial::{self, Start};
use crate::backup::{Correction, OnProgress, RestorePlan};
use crate::cli::{Usage, module};
use crate::messages::World;
use crate::toolchain::compiler;
use crate::trial::Inspected;
use crate::wasm::validate;

/// Adds the values of `--module` to a plan. `only` has the two names of the machine of `--machine`.
pub async fn add(
    plan: &mut RestorePlan<'_>,
    values: &[String],
    only: Option<&(String, String)>,
) -> anyhow::Result<()> {
    let mut corrected = HashSet::new();
    for value in values {
        let (name, file) = split(value, only)?;
        let position = plan.machines.iter().position(|machine| machine.saved.name == name);
        let position = position.ok_or_else(|| {
            Usage(format!("--module {value}: the backup {} has no machine {name:?}", plan.backup.id()))
        })?;
        if !corrected.insert(position) {
            anyhow::bail!(Usage(format!("--module names the machine {name:?} twice: give one file for it")));
        }
        if !plan.saved_module_passes(position, validate::is_resident).await? {
            anyhow::bail!(Usage(format!(
                "--module {value}: {name:?} is a stored machine, whose restore needs no snapshot of its \
                 module. Restore it without the option, then use `statehouse machine upgrade`"
            )));
        }
        plan.correct(position, read(Path::new(file))?);
    }
    Ok(plan.warn_of_unchecked_replays()?)
}

/// The name under which the machine is restored, and the file.
fn split<'a>(value: &'a str, only: Option<&'a (String, String)>) -> Result<(&'a str, &'a str), Usage> {
    match (value.split_once('='), only) {
        (Some((name, file)), Some((old, new))) if name == old || name == new => Ok((new, file)),
        (Some((name, _)), Some((old, _))) if !Path::new(value).exists() => {
            Err(Usage(format!("--module {value} names the machine {name:?}, but only {old:?} is restored")))
        }
        (_, Some((_, new))) => Ok((new, value)),
        (Some(named), None) => Ok(named),
        (None, None) => {
            Err(Usage(format!("--module {value} names no machine: give NAME={value}, or add --machine NAME")))
        }
    }
}

fn read(file: &Path) -> anyhow::Result<Correction> {
    let inspected = Inspected::of(&module::file::read(file)?, &compiler::uncached()?)
        .with_context(|| format!("cannot use {}", file.display()))?;
    if inspected.world != World::Resident {
        let text = format!("{} is the module of a stored machine: give a resident one", file.display());
        anyhow::bail!(Usage(text));
    }
    let label = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok(Correction { label, component: inspected.component.into() })
}

/// Fails, before anything is changed, with all resident machines that cannot be restored.
pub async fn check_needed(plan: &mut RestorePlan<'_>, progress: OnProgress<'_>) -> anyhow::Result<()> {
    let positions = plan.positions_with(validate::is_resident).await;
    let mut failures = Vec::new();
    for (start, &position) in
        resident_trial::start(plan, &positions, progress).await.into_iter().zip(&positions)
    {
        match start {
            Start::Succeeded => {}
            Start::Failed(why) => failures.push(why),
            // The cluster may well have the room or the module that this computer lacks.
            Start::NotTried(why) => plan.warnings.push(format!(
                "the machine {:?} was not tried before the restore: {why}",
                plan.machines[position].saved.name
            )),
        }
    }
    anyhow::ensure!(failures.is_empty(), "{}\nNothing was restored", failures.join("\n"));
    Ok(())
}

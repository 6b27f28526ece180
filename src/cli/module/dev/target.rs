//! One machine of `module dev`: builds it, deploys it and checks it.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::Develop;
use super::checks::Checks;
use super::job::{Job, Launcher};
use super::machine::DevMachine;
use super::report::Reporter;
use super::sources::{Edit, EditKind, Sources};
use super::types::TypeCheck;
use super::workspace::Workspace;
use crate::cli::Global;
use crate::cli::application::{MachineCode, MachineSpec};
use crate::cli::lifecycle::Reached;
use crate::cli::settings::{self, Assignment};
use crate::node::Node;
use crate::time::Clock;
use crate::toolchain::inputs;
use crate::toolchain::project::Language;
use crate::wasm::compile::LocalCompiler;

/// A project's script for `module run`.
const SCENARIO: &str = "scenario.txt";

/// The parts of a session that all its machines share.
pub struct DevContext<'a> {
    pub options: &'a Develop,
    pub global: &'a Global,
    /// The application's folder, and the paths that the options add to each machine's sources. Canonical.
    pub root: PathBuf,
    pub watched: Vec<PathBuf>,
    pub workspace: &'a Workspace,
    pub compiler: LocalCompiler,
    pub launcher: Launcher,
    pub node: Node,
    pub addresses: Reached,
}

/// The next thing to do for a machine.
pub enum DueWork {
    /// With the change that has caused it.
    Build(Option<Edit>),
    Checks,
    Nothing,
}

/// A machine with the means to build and check it.
pub struct DevTarget {
    pub machine: DevMachine,
    pub due: DueWork,
    launcher: Launcher,
    component: PathBuf,
    /// `None` if they are turned off, or the machine has no project.
    checks: Option<Checks>,
    /// `None` unless it is written in TypeScript.
    types: Option<TypeCheck>,
    /// Whether a save has started one of its builds.
    was_edited: bool,
}

/// The end of a build.
enum BuildEnd {
    /// A source file changed during the build.
    Cancelled(Edit),
    /// With a change that the build may have missed, if there was one.
    Finished { has_succeeded: bool, missed: Option<Edit> },
}

impl DevTarget {
    /// Also begins to watch the machine's sources.
    pub fn new(context: &DevContext, spec: &MachineSpec) -> anyhow::Result<(DevTarget, Sources)> {
        let (options, workspace) = (context.options, context.workspace);
        let (root, language, component) = match &spec.code {
            MachineCode::Project(folder, project) => {
                (Some(folder), Some(project.language), workspace.component(&spec.name))
            }
            MachineCode::Component(file) => (Some(file), None, file.clone()),
            MachineCode::BuiltinKv => (None, None, PathBuf::new()),
        };
        // Go links its runtime into every build, so megabytes are compiled at each save.
        let is_draft = language == Some(Language::Go) && !options.optimize;
        let set = [&spec.settings[..], &options.set].concat();
        let (json, addresses) = (context.global.json, context.addresses.clone());
        let machine = DevMachine {
            node: context.node.clone(),
            reporter: Reporter { json, machine: spec.name.clone(), has_siblings: false, addresses },
            compiler: context.compiler.clone().with_draft(is_draft),
            spec: spec.clone(),
            accepts_data_loss: options.accept_data_loss,
            settings: (!set.is_empty()).then(|| settings::settings(&set)),
            events: None,
        };
        workspace.write_init(&spec.name, spec.init.bytes.as_deref(), machine.module().is_some())?;
        let checks = root.filter(|_| language.is_some() && !options.no_checks).map(|project| Checks {
            scenario: project.join(SCENARIO),
            commands: options.commands.clone(),
            limits: set.into_iter().filter(Assignment::is_input_limit).collect(),
            shares_instances: spec.shares_instances == Some(true),
        });
        let launcher = context.launcher.clone().with_draft(is_draft);
        let types = root.filter(|_| language == Some(Language::Ts)).cloned().map(TypeCheck::new);
        let due = DueWork::Build(None);
        let target = DevTarget { machine, due, launcher, component, checks, types, was_edited: false };
        let mut sources =
            Sources::watch(root.into_iter().chain(&spec.watch).chain(&context.watched).cloned().collect())?;
        target.watch_dependencies(&mut sources);
        Ok((target, sources))
    }

    fn watch_dependencies(&self, sources: &mut Sources) {
        let MachineCode::Project(folder, project) = &self.machine.spec.code else { return };
        for path in inputs::local_dependencies(folder, project.language) {
            if let Err(why) = sources.add(path.clone()) {
                tracing::warn!("a save in {} starts no build: {why}", path.display());
            }
        }
    }

    /// Builds and deploys the machine, if that is due. Paths are shown relative to `root`.
    pub async fn update(&mut self, sources: &mut Sources, root: &Path) -> anyhow::Result<()> {
        let DueWork::Build(edit) = &self.due else { return Ok(()) };
        let saved = edit.as_ref().map_or_else(Clock::start, |edit| edit.since);
        self.was_edited |= edit.is_some();
        sources.settle().await?;
        self.machine
            .reporter
            .building(edit.as_ref().map(|it| it.path.strip_prefix(root).unwrap_or(&it.path)))?;
        self.machine.resume_events().await;
        let end = match &self.machine.spec.code {
            MachineCode::Project(folder, _) => self.build(folder, sources).await?,
            _ => BuildEnd::Finished { has_succeeded: true, missed: None },
        };
        self.watch_dependencies(sources);
        if let (Some(types), BuildEnd::Finished { has_succeeded, .. }) = (&mut self.types, &end) {
            types.begin(*has_succeeded).await;
        }
        let (is_deployed, missed) = match end {
            BuildEnd::Cancelled(edit) => (false, Some(edit)),
            BuildEnd::Finished { has_succeeded: true, missed } => (self.deploy(saved).await?, missed),
            BuildEnd::Finished { has_succeeded: false, missed } => {
                self.machine.reporter.failed(
                    "build",
                    "see the errors above",
                    self.machine.module().is_some(),
                )?;
                (false, missed)
            }
        };
        self.due = match missed {
            Some(edit) => DueWork::Build(Some(edit)),
            None if is_deployed => DueWork::Checks,
            None => DueWork::Nothing,
        };
        Ok(())
    }

    /// Reports the type check of the last build, if that is due. Cancel safe.
    pub async fn report_types(&mut self) -> anyhow::Result<()> {
        let (Some(types), reporter) = (&mut self.types, &self.machine.reporter) else { return Ok(()) };
        if let Some(errors) = types.errors(&self.launcher).await {
            reporter.checked("type", errors.is_empty(), &errors)?;
        }
        // Each checker takes hundreds of megabytes, and an application may have a hundred machines.
        if reporter.has_siblings && !self.was_edited {
            types.stop();
        }
        Ok(())
    }

    /// Checks the last build. Dropping the future cancels that.
    pub async fn check(&mut self, workspace: &Workspace, roles: &[String]) -> anyhow::Result<()> {
        if let Some(checks) = &self.checks {
            checks.run(&self.launcher, workspace, &self.machine.reporter, roles).await?;
        }
        self.due = DueWork::Nothing;
        Ok(())
    }

    /// Runs `module build`. The tools themselves may write lock files, and rewrite other files with the same
    /// content. Neither cancels the build, or it would never end.
    async fn build(&self, project: &Path, sources: &mut Sources) -> anyhow::Result<BuildEnd> {
        let mut command = self.launcher.command("build");
        command.arg(project).args(["--quick", "--out"]).arg(&self.component);
        command.args(self.machine.reporter.json.then_some("--json")).stdout(Stdio::null());
        let (mut job, mut missed) = (Job::start(&mut command)?, None);
        let has_succeeded = loop {
            tokio::select! {
                has_succeeded = job.succeeded() => break has_succeeded?,
                edit = sources.next() => {
                    let edit = edit?;
                    match edit.kind {
                        EditKind::Source => return Ok(BuildEnd::Cancelled(edit)),
                        EditKind::LockFile => missed = Some(edit),
                        EditKind::Touched => {}
                    }
                }
            }
        };
        Ok(match sources.scan()? {
            Some(edit) if edit.kind == EditKind::Source => BuildEnd::Cancelled(edit),
            Some(edit) if edit.kind == EditKind::LockFile => {
                BuildEnd::Finished { has_succeeded, missed: Some(edit) }
            }
            _ => BuildEnd::Finished { has_succeeded, missed },
        })
    }

    /// Deploys the last build, and returns whether the machine runs it.
    async fn deploy(&mut self, saved: Clock) -> anyhow::Result<bool> {
        self.machine.resume_events().await;
        let deployed = match self.machine.spec.code {
            MachineCode::BuiltinKv => self.machine.deploy_kv().await,
            _ => self.machine.deploy(&self.component).await,
        };
        let reporter = &self.machine.reporter;
        match &deployed {
            Ok((deployed, module)) => reporter.deployed(*deployed, *module, saved)?,
            Err(why) => {
                let exists = self.machine.module().is_some();
                reporter.failed(if exists { "upgrade" } else { "creation" }, &format!("{why:#}"), exists)?;
            }
        }
        self.machine.remove_old_modules().await;
        Ok(deployed.is_ok())
    }
}

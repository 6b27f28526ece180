//! The machine in development: creates or upgrades it from a component, and prints its events.

use std::path::Path;

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::report::{Deployed, Reporter};
use crate::catalog::REPLICAS_DEFAULT;
use crate::cli::application::MachineSpec;
use crate::cli::module::file;
use crate::error::Error;
use crate::id::{Digest, Revision};
use crate::machine::settings::Settings;
use crate::messages::{KeySpan, Push, WatchSpec, Watched};
use crate::node::Node;
use crate::toolchain::compiler;
use crate::wasm::compile::LocalCompiler;
use crate::wasm::validate;

/// The label of the modules that this command uploads. It removes no others.
const LABEL: &str = "module dev";

/// A machine on the local node.
pub struct DevMachine {
    pub node: Node,
    pub reporter: Reporter,
    pub compiler: LocalCompiler,
    pub spec: MachineSpec,
    pub accepts_data_loss: bool,
    /// The settings from the file and the command line, which are applied before each build is deployed.
    pub settings: Option<Settings>,
    /// The task that prints events.
    pub events: Option<JoinHandle<()>>,
}

impl DevMachine {
    /// The module that the machine runs. `None` before its creation, or after a client has deleted it.
    pub fn module(&self) -> Option<Digest> {
        self.node.machine(&self.reporter.machine).ok().map(|machine| machine.module)
    }

    /// Makes the machine run the component in a file. After an error, the machine keeps its module.
    pub async fn deploy(&mut self, path: &Path) -> anyhow::Result<(Deployed, Digest)> {
        let component = Bytes::from(file::read(path)?);
        let (name, digest, present) = (self.reporter.machine.clone(), Digest::of(&component), self.module());
        if let Some(why) = self.node.replica(&name).ok().flatten().and_then(|replica| replica.halted) {
            anyhow::bail!("the machine has halted: {why}\nStart again with --fresh.");
        }
        if let (Some(_), Some(settings)) = (present, self.settings) {
            self.node.configure_machine(&name, settings).await?;
        }
        if present == Some(digest) {
            return Ok((Deployed::Unchanged, digest));
        }
        let interface = validate::interface(&component)?;
        let (init, upgrade) = interface.map_or((None, None), |interface| (interface.init, interface.upgrade));
        if present.is_none() {
            let configuration = self.spec.init.input(init.as_ref())?;
            self.push(digest, component).await?;
            self.node.create_settled(&name, digest, configuration, REPLICAS_DEFAULT, self.settings).await?;
            self.print_events(Some(Revision::FIRST)).await;
            return Ok((Deployed::Created, digest));
        }
        let argument = self.spec.argument.input(upgrade.as_ref())?;
        self.push(digest, component).await?;
        let upgraded = match self.accepts_data_loss {
            true => self.node.upgrade_machine_with_data_loss(&name, digest, argument).await,
            false => self.node.upgrade_machine(&name, digest, argument).await,
        };
        match upgraded {
            Ok(_) => Ok((Deployed::Upgraded, digest)),
            Err(why) => anyhow::bail!("{why}\nIf the old state is in the way, start again with --fresh."),
        }
    }

    /// Creates a machine of the built-in key-value module, unless it exists.
    pub async fn deploy_kv(&mut self) -> anyhow::Result<(Deployed, Digest)> {
        let deployed = if self.module().is_some() { Deployed::Unchanged } else { Deployed::Created };
        crate::service::create_kv(&self.node, &self.spec.name).await?;
        anyhow::ensure!(self.node.is_kv(&self.spec.name), "it has another module: start again with --fresh");
        if let Some(settings) = self.settings {
            self.node.configure_machine(&self.spec.name, settings).await?;
        }
        Ok((deployed, self.node.machine(&self.spec.name)?.module))
    }

    /// Uploads the component with its code, which the build has left in the cache.
    async fn push(&self, digest: Digest, bytes: Bytes) -> anyhow::Result<()> {
        let (compiler, component) = (self.compiler.clone(), bytes.clone());
        let code =
            tokio::task::spawn_blocking(move || compiler::compile_quickly(&compiler, &component)).await??;
        self.node.push_compiled(Push { digest, label: LABEL.into(), bytes }, code).await?;
        Ok(())
    }

    /// Removes the modules of earlier builds.
    pub async fn remove_old_modules(&self) {
        if let Err(why) = self.node.remove_unused_modules(LABEL).await {
            tracing::warn!("the modules of earlier builds stay until the next one: {why}");
        }
    }

    /// Starts to print the machine's events from a revision on, or from now on.
    pub async fn print_events(&mut self, from: Option<Revision>) {
        let spec = WatchSpec { from, ..WatchSpec::of(KeySpan::all()) };
        let (node, reporter) = (self.node.clone(), self.reporter.clone());
        let watch = node.watch(&reporter.machine, spec).await;
        let print = async move {
            let mut watch = watch?;
            loop {
                let Watched::Events(batch) = watch.next().await? else { continue };
                let interface = node.interface(&reporter.machine).await?;
                let is_typed = interface.is_some_and(|interface| interface.event.is_some());
                if batch.events.iter().any(|event| reporter.event(batch.revision, event, is_typed).is_err()) {
                    // Standard output is closed.
                    return Ok::<(), Error>(());
                }
            }
        };
        let task = tokio::spawn(async move {
            match print.await {
                // A deleted machine gets another task at its next creation.
                Ok(()) | Err(Error::NotFound(_)) => {}
                Err(why) => tracing::warn!("events are not shown until the next build: {why}"),
            }
        });
        self.events.replace(task).inspect(JoinHandle::abort);
    }

    /// Starts to print events, unless the machine is missing or they are printed already.
    pub async fn resume_events(&mut self) {
        if self.module().is_some() && self.events.as_ref().is_none_or(JoinHandle::is_finished) {
            self.print_events(None).await;
        }
    }
}

impl Drop for DevMachine {
    fn drop(&mut self) {
        self.events.as_ref().inspect(|task| task.abort());
    }
}

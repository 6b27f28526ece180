//! `statehouse module dev`: runs an application on a local node, and upgrades its machines at each save.
//!
//! The node runs in this process. Builds and checks are child processes, so that a save can cancel them.
//!
//! Promises: a machine keeps its state and its last working version whatever a build does; the last save is
//! always built; no child process outlives a stop.
//!
//! # Layout
//! - `session`: the loop; `target`: builds and deploys one machine
//! - `sources`: watches the files; `job`: runs child processes
//! - `machine`: creates and upgrades the machine; `checks`: the checks after an upgrade
//! - `types`: the type check of TypeScript, beside an upgrade
//! - `listed`: withdraws the roles and destinations that have left the file
//! - `workspace`: the command's directory in the project; `report`: its output

mod checks;
mod job;
mod listed;
mod machine;
mod report;
mod session;
mod sources;
mod target;
mod types;
mod workspace;

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use self::job::Launcher;
use self::session::DevSession;
use self::sources::Sources;
use self::target::DevContext;
use self::workspace::Workspace;
use crate::address::host_and_port;
use crate::api::Server;
use crate::cli::application::{Application, FileUse, MachineOptions};
use crate::cli::lifecycle::{self, Daemon};
use crate::cli::serve::ClientAccess;
use crate::cli::settings::{self, Assignment};
use crate::cli::signals::Signals;
use crate::cli::{ExitCode, Global, Usage};
use crate::client::Client;
use crate::config::{CLIENT_ADDRESS, ConfigFile, Listen};
use crate::toolchain::compiler;
use crate::toolchain::project::FILE;
use crate::wasm::compile::CompileLimits;

/// The default filter of the log: the node's warnings, and every line that the machine prints.
pub const LOG_FILTER: &str =
    "warn,statehouse::node::replica::applier[{offset}]=debug,statehouse::node::replica::query_log=debug";

/// Run a project or an application on a local node, and rebuild and upgrade its machines at each save
#[derive(Debug, Args)]
#[command(after_help = "The machine keeps its state, also until the next start, in .statehouse/dev in the \
        project. After a failed build or a refused upgrade, the previous version keeps running. After each \
        upgrade, the project's scenario.txt and `module check` run in the background. The roles, \
        destinations and clients of statehouse.toml are set up too, and a login for development stands in \
        for its issuers.\n\n\
        Events go to standard output, and the machine's log to standard error.\n\n\
        Examples:\n  \
        statehouse module dev\n  \
        statehouse module dev seats --fresh --init seats=600\n  \
        statehouse module dev bank --watch shared --client 127.0.0.1:0 --http 127.0.0.1:0")]
pub struct Develop {
    /// The folder of the project or application
    #[arg(default_value = ".")]
    directory: PathBuf,
    #[command(flatten)]
    machine: MachineOptions,
    /// Delete the state of earlier runs, and create the machines anew
    #[arg(long)]
    fresh: bool,
    /// Upgrade even if that loses or hides rows, values, timers or replies
    #[arg(long)]
    accept_data_loss: bool,
    /// A setting of each machine, as for `machine set`; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = settings::assignment)]
    set: Vec<Assignment>,
    /// Also watch this file or folder, besides the local dependencies; may be given several times
    #[arg(long, value_name = "PATH")]
    watch: Vec<PathBuf>,
    /// Examples of commands for the determinism check; as for `module check`
    #[arg(long, value_name = "FILE", conflicts_with = "no_checks")]
    commands: Option<PathBuf>,
    /// Run neither the scenario nor the determinism check
    #[arg(long)]
    no_checks: bool,
    /// Compile Go to optimised machine code, as a cluster does: slower to upgrade, but with a cluster's
    /// speed and limit on recursion
    #[arg(long)]
    optimize: bool,
    /// Address for clients
    #[arg(long, value_name = "HOST:PORT", default_value = CLIENT_ADDRESS, value_parser = host_and_port)]
    client: String,
    /// Address for the HTTP API and the console
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7072", value_parser = host_and_port)]
    http: String,
    #[command(flatten)]
    access: ClientAccess,
}

impl Develop {
    pub async fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        let (file, overrides) = (Sources::watch(vec![self.directory.join(FILE)])?, self.machine.read()?);
        let application = Application::read(&self.directory, FileUse::Development, &overrides, None)?;
        if self.commands.is_some() && application.machines.len() > 1 {
            return Err(
                Usage("--commands is for a single machine: run `statehouse module check`".into()).into()
            );
        }
        let (root, watched) = (self.directory.canonicalize()?, self.other_sources()?);
        let (compiler, launcher) = (compiler::cached()?, Launcher::new()?);
        let workspace = &Workspace::open(&root)?;

        let mut signals = Signals::catch()?;
        let service = self.start_node(workspace, &application).await?;
        let (node, addresses) = (service.node.clone(), service.addresses.clone());
        node.use_local_compiler(compiler.clone());
        let context = DevContext {
            options: &self,
            global,
            root,
            watched,
            workspace,
            compiler,
            launcher,
            node,
            addresses,
        };
        let develop = DevSession::run(context, application, overrides, file);
        let ended = tokio::select! {
            Err(why) = develop => Some(Err(why)),
            hung_up = hangup() => Some(hung_up),
            _ = signals.next() => None,
            _ = service.node.failed() => None,
        };
        // The service has received the same signal or fault.
        let Some(ended) = ended else { return service.until_end().await };
        service.stop().await;
        ended.map(|()| ExitCode::SUCCESS)
    }

    /// The watched paths besides the project.
    fn other_sources(&self) -> Result<Vec<PathBuf>, Usage> {
        let resolve = |path: &PathBuf| {
            path.canonicalize().map_err(|why| Usage(format!("cannot watch {}: {why}", path.display())))
        };
        self.watch.iter().chain(&self.commands).map(resolve).collect()
    }

    async fn start_node(&self, workspace: &Workspace, application: &Application) -> anyhow::Result<Daemon> {
        let (client, http) = (self.client.clone(), Some(self.http.clone()));
        let listen = Listen { client, peer: None, http, ..Listen::default() };
        let server = Server::bind(&listen).await.map_err(|why| {
            anyhow::anyhow!(
                "{why} with --client or --http (port 0 picks a free one), or stop the other program"
            )
        })?;
        let mut access = self.access.clone();
        access.http_origins.extend_from_slice(&application.origins);
        let server = access.apply(server, &[])?;
        // Only now, so that a mistake in the arguments does not cost the state.
        if self.fresh {
            workspace.delete_data()?;
        }
        let file = ConfigFile { bootstrap: Some(true), ..ConfigFile::default() };
        let mut config = lifecycle::node_config(&file, workspace.data(), &listen, |addresses| {
            Ok(Client::new(addresses)?)
        })?;
        config.compile_seconds_max = CompileLimits::HIGHEST.seconds_max;
        config.disk_reserve_bytes = 0;
        lifecycle::start(
            config,
            server.with_dev_login(&workspace.data(), application.development_issuers()),
            &listen,
            lifecycle::development_options(None).with_limits(file.limits),
            None,
        )
        .await
    }
}

/// Waits until the terminal is closed. Without a terminal, as under `nohup`, SIGHUP keeps its usual effect.
async fn hangup() -> anyhow::Result<()> {
    if !std::io::stderr().is_terminal() {
        return std::future::pending().await;
    }
    signal(SignalKind::hangup()).context("cannot catch signals")?.recv().await;
    Ok(())
}

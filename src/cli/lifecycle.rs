//! Runs a [`Service`] for `serve` and `dev`: prepares the process, and ties the start and the stop to signals
//! and to systemd.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::Mode;
use sd_notify::NotifyState;

use super::signals::{self, Signals};
use super::{ExitCode, Usage, client_urls, output};
use crate::address;
use crate::api::{Addresses, Server};
use crate::backup::Repository;
use crate::client::Client;
use crate::config::{ConfigFile, Listen};
use crate::error::{Error, Fault};
use crate::fd_limit;
use crate::node::Node;
use crate::node::config::{CompileIn, Join, NodeConfig, PeerConfig};
use crate::service::{Service, ServiceOptions, StartError};
use crate::toolchain::compiler::this_program;

/// The default name of a node.
pub const NODE_NAME: &str = "node-1";

/// Names a program that nodes start instead of their own program to compile a module.
const COMPILER_VARIABLE: &str = "STATEHOUSE_COMPILER";

/// The exit code after a second signal.
const IMPATIENT: u8 = 130;

/// A signal ended the start of a node.
#[derive(Debug, thiserror::Error)]
#[error("received {0} before the node was ready")]
pub struct StoppedEarly(&'static str);

/// Reports a state to systemd, if it supervises this process.
pub fn notify_supervisor(state: NotifyState) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the supervisor at NOTIFY_SOCKET");
    }
}

/// A service that runs until the process receives a signal.
pub struct Daemon {
    pub node: Node,
    pub addresses: Reached,
    service: Service,
    signals: Signals,
}

/// The addresses at which a service listens.
#[derive(Clone, Debug)]
pub struct Reached {
    pub client: SocketAddr,
    pub http: Option<SocketAddr>,
    pub etcd: Option<SocketAddr>,
    pub peer: Option<String>,
}

/// Where nodes compile modules: in child processes of this program, or of the operator's wrapper around it.
pub fn compile_in() -> anyhow::Result<CompileIn> {
    let wrapper = std::env::var_os(COMPILER_VARIABLE).filter(|program| !program.is_empty());
    wrapper.map_or_else(this_program, |wrapper| Ok(wrapper.into())).map(CompileIn::Process)
}

/// Builds a node's configuration from the file and flags. `joining` creates the client of the cluster to
/// join.
pub fn node_config(
    file: &ConfigFile,
    data_dir: std::path::PathBuf,
    listen: &Listen,
    joining: impl Fn(&[String]) -> anyhow::Result<Client>,
) -> anyhow::Result<NodeConfig> {
    let name = file.name.clone().unwrap_or_else(|| NODE_NAME.into());
    let join = match file.join.as_slice() {
        [] => None,
        addresses => Some(Join(Arc::new(joining(addresses)?))),
    };
    Ok(NodeConfig {
        zone: file.zone.clone(),
        bootstrap: file.bootstrap.unwrap_or_default(),
        join,
        peer: peer_config(file, listen)?,
        compile_in: compile_in()?,
        ..NodeConfig::with_settings(data_dir, name, &file.limits, &file.guests, &file.storage)
    })
}

fn peer_config(file: &ConfigFile, listen: &Listen) -> anyhow::Result<Option<PeerConfig>> {
    let Some(address) = listen.peer.clone() else { return Ok(None) };
    // The node's address for clients is advertised as it is: its port is not meant for other nodes.
    let port = file.advertise.as_deref().and_then(|address| address::split(address).1);
    let advertise = match (&listen.advertise, port.filter(|_| port != address::split(&listen.client).1)) {
        (None, _) => None,
        (Some(host), Some(port)) => Some(format!("{host}:{port}")),
        (Some(host), None) => Some(advertised(host, &address)?),
    };
    Ok(Some(PeerConfig { listen: address, advertise }))
}

/// Combines the host that other computers use with the port of a listen address.
pub fn advertised(host: &str, address: &str) -> anyhow::Result<String> {
    let port = address.rsplit_once(':').map_or("0", |(_, port)| port);
    if port == "0" {
        let text =
            format!("--advertise {host} needs fixed ports, but the system chooses the port of {address}");
        return Err(Usage(text).into());
    }
    Ok(format!("{host}:{port}"))
}

/// Lets only this user read the files that the process creates. RocksDB and backups would let all users.
pub fn keep_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Prepares this process to write to the data directory of a stopped node.
pub fn prepare_for(data_dir: &Path) -> Result<(), Usage> {
    fd_limit::ask_for_all();
    keep_files_private();
    match data_dir.metadata().map(|directory| directory.uid()) {
        Ok(owner) if owner != 0 && rustix::process::geteuid().is_root() => Err(Usage(format!(
            "{} belongs to the user {owner}, which could not read files that root writes: run the command \
             with `sudo -u '#{owner}'`",
            data_dir.display()
        ))),
        _ => Ok(()),
    }
}

/// Prints how to go on with a data directory that was restored or recovered.
pub fn explain_how_to_start(data_dir: &Path, name: &str) {
    output::notice(format_args!(
        "Done. Start the node with its usual options, but without --join:\n  statehouse serve --data-dir {} \
         --name {name}\nThen let the other nodes join it, each with an empty data directory.",
        std::path::absolute(data_dir).as_deref().unwrap_or(data_dir).display()
    ));
}

/// The options of a node for development, which needs no way back to an earlier release.
pub fn development_options(first_machine: Option<&str>) -> ServiceOptions {
    ServiceOptions::default().with_first_machine(first_machine).with_version_hold(Duration::ZERO)
}

/// Opens the node behind the sockets bound for `listen`, and starts serving.
pub async fn start(
    mut config: NodeConfig,
    server: Server,
    listen: &Listen,
    options: ServiceOptions,
    archive: Option<Arc<Repository>>,
) -> anyhow::Result<Daemon> {
    fd_limit::ask_for_all();
    keep_files_private();
    let mut signals = Signals::catch()?;
    let Addresses { client, http, etcd } = server.addresses();
    if let Some(host) = &listen.advertise {
        config.client_address = advertised(host, &listen.client)?;
    }
    if let (Some(wanted), Some(bound)) = (&listen.etcd, etcd) {
        config.etcd_address = client_urls::of_node(listen, &wanted.address, bound)?;
    }
    let mut received = None;
    let signalled = async { received = Some(signals.next().await) };
    let started = Service::start_unless(server, config, options, archive, signalled).await;
    if let Some(signal) = received {
        return Err(StoppedEarly(signals::name(signal)).into());
    }
    let service = started.map_err(|why| match why {
        StartError::NodeFailed(fault) => stopped_by(fault),
        StartError::Other(error) => error.into(),
    })?;
    let node = service.node().clone();
    node.allow_inline_syncs();
    let addresses = Reached { client, http, etcd, peer: node.peer_address() };
    Ok(Daemon { node, addresses, service, signals })
}

impl Daemon {
    /// Stops the node without a signal.
    pub async fn stop(self) {
        self.service.stop().await;
    }

    /// Serves until a signal arrives or the node fails. A second signal ends the process at once.
    ///
    /// # Errors
    /// The node's fault. Everything that it acknowledged is on disk.
    pub async fn until_end(self) -> anyhow::Result<ExitCode> {
        let Daemon { node, service, mut signals, .. } = self;
        let fault: Option<Fault> = tokio::select! {
            signal = signals.next() => {
                tracing::info!("{}: stopping", signals::name(signal));
                None
            }
            fault = node.failed() => Some(fault),
        };
        // After a fault the process may start again, and systemd would kill it for not stopping.
        if fault.is_none() {
            notify_supervisor(NotifyState::Stopping);
        }
        tokio::select! {
            () = service.stop_after(fault.as_ref()) => {}
            signal = signals.next() => {
                let name = signals::name(signal);
                tracing::warn!("second {name}: ending at once; the next start replays the log");
                return Ok(ExitCode::from(IMPATIENT));
            }
        }
        match fault {
            None => {
                tracing::info!("stopped");
                Ok(ExitCode::SUCCESS)
            }
            Some(fault) => Err(stopped_by(fault)),
        }
    }
}

fn stopped_by(fault: Fault) -> anyhow::Error {
    anyhow::Error::new(Error::Fault(fault))
        .context("the node stopped after a fault; everything it acknowledged is on disk")
}

//! Runs a node for `serve`, `dev` and `soak`: opens it, serves requests, handles signals and shuts it down.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::Mode;
use sd_notify::NotifyState;

use super::signals::{self, Signals};
use super::{Usage, client_urls, output};
use crate::address;
use crate::api::{Addresses, Running, Server};
use crate::cli::ExitCode;
use crate::client::Client;
use crate::config::{ConfigFile, Listen};
use crate::error::{Error, Fault};
use crate::fd_limit;
use crate::node::Node;
use crate::node::config::{CompileIn, Join, NodeConfig, PeerConfig};
use crate::time::Clock;

/// The default name of a node.
pub const NODE_NAME: &str = "node-1";

/// The running program, even after a package has replaced its file with that of another release.
pub const THIS_PROGRAM: &str = "/proc/self/exe";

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

/// A node that serves requests.
pub struct Service {
    pub node: Node,
    pub addresses: Reached,
    running: Running,
    signals: Signals,
    /// How long a shutdown may wait for requests in flight.
    stop_wait: Duration,
}

/// The addresses at which a service listens.
#[derive(Clone, Debug)]
pub struct Reached {
    pub client: SocketAddr,
    pub http: Option<SocketAddr>,
    pub etcd: Option<SocketAddr>,
    pub peer: Option<String>,
}

/// Builds a node's configuration from the file and flags. `joining` creates the client of the cluster to
/// join. Modules are compiled in child processes of this program.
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
        bootstrap: file.bootstrap.unwrap_or_default(),
        join,
        peer: peer_config(file, listen)?,
        compile_in: CompileIn::Process(THIS_PROGRAM.into()),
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

/// Fraction of the shutdown time in which requests may wait for a new leader. Those that still wait then
/// fail, and the client learns that they were not applied.
const HELD: (u32, u32) = (3, 4);

/// Stops a healthy node within `stop_wait`: transfers its leaderships while it still serves, redirects
/// clients to other nodes, waits for requests in flight, and shuts the node down. All steps share the time.
async fn stop_well(node: &Node, running: Running, stop_wait: Duration) {
    let begun = Clock::start();
    let left = |of: Duration| of.saturating_sub(Duration::from_nanos(begun.elapsed_ns()));
    let held = stop_wait * HELD.0 / HELD.1;
    node.hand_over_within(left(held)).await;
    let transfers_ms = begun.now().monotonic_ms;
    let closing = async {
        tokio::time::sleep(left(held)).await;
        node.close_door();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = running.stop_within(left(stop_wait)) => {}
        () = closing => {}
    }
    let requests_ms = begun.now().monotonic_ms - transfers_ms;
    node.shutdown_within(left(stop_wait)).await;
    let closing_ms = begun.now().monotonic_ms - transfers_ms - requests_ms;
    tracing::info!(transfers_ms, requests_ms, closing_ms, "the node is shut down");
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
pub fn tell_how_to_start(data_dir: &Path, name: &str) {
    output::tell(format_args!(
        "Done. Start the node with its usual options, but without --join:\n  statehouse serve --data-dir {} \
         --name {name}\nThen let the other nodes join it, each with an empty data directory.",
        std::path::absolute(data_dir).as_deref().unwrap_or(data_dir).display()
    ));
}

/// How long clients have to read the node's error before their connections are closed.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Opens the node behind the sockets bound for `listen`, and starts serving. If it begins a new cluster,
/// creates `first_machine`.
pub async fn start(
    mut config: NodeConfig,
    server: Server,
    listen: &Listen,
    limits: crate::config::Limits,
    first_machine: Option<&str>,
) -> anyhow::Result<Service> {
    fd_limit::ask_for_all();
    keep_files_private();
    let mut signals = Signals::catch()?;
    let Addresses { client, http, etcd } = server.addresses();
    let named = |wanted: &str, bound: SocketAddr| match &listen.advertise {
        Some(host) => advertised(host, wanted),
        // Others cannot connect to 0.0.0.0.
        None if bound.ip().is_unspecified() => Ok(String::new()),
        None => Ok(bound.to_string()),
    };
    config.client_address = named(&listen.client, client)?;
    if let (Some(wanted), Some(bound)) = (&listen.etcd, etcd) {
        config.etcd_address = client_urls::of_node(listen, &wanted.address, bound)?;
    }
    let begins = config.bootstrap;
    let mut received = None;
    let begun = Node::begin_unless(config, async { received = Some(signals.next().await) }).await;
    if let Some(signal) = received {
        return Err(StoppedEarly(signals::name(signal)).into());
    }
    let node = begun?;
    let addresses = Reached { client, http, etcd, peer: node.peer_address() };
    node.set_creating_first_machine(begins && (listen.etcd.is_some() || first_machine.is_some()));
    // From here on the node reports its status, even while it waits for the other nodes of its cluster.
    let running = server.start(node.clone(), limits)?;
    let serves = async {
        node.opened().await?;
        if let Some(etcd) = listen.etcd.as_ref().filter(|_| begins) {
            create_kv(&node, &etcd.machine).await?;
        }
        if let Some(name) = first_machine.filter(|_| begins) {
            create_first_machine(&node, name).await?;
        }
        node.set_creating_first_machine(false);
        tokio::select! {
            biased;
            // A failed node never catches up.
            fault = node.failed() => Err(stopped_by(fault)),
            () = running.ready() => Ok(()),
        }
    };
    let served = tokio::select! {
        served = serves => served,
        signal = signals.next() => Err(StoppedEarly(signals::name(signal)).into()),
    };
    if let Err(why) = served {
        running.stop().await;
        node.shutdown().await;
        return Err(why);
    }
    let stop_wait = Duration::from_millis(limits.stop_wait_ms);
    Ok(Service { node, addresses, running, signals, stop_wait })
}

/// How long the first start of a cluster waits for its first machine.
const MACHINE_PATIENCE: Duration = Duration::from_secs(120);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a machine of `builtin:kv` unless it exists, and waits until it answers. A creation that takes
/// longer, because the computer is busy, continues in the background.
pub async fn create_kv(node: &Node, name: &str) -> Result<(), Error> {
    if node.machines().iter().any(|machine| machine.name == name) {
        return Ok(());
    }
    let module = node.builtin("kv").await?;
    match node.create_machine(name, module, Bytes::new()).await {
        // Another client was faster, or the creation is under way.
        Ok(_) | Err(Error::AlreadyExists(_) | Error::Unavailable(_) | Error::Unknown(_)) => {}
        Err(why) => return Err(why),
    }
    let begun = Clock::start();
    while let Err(why) = node.leases(name, 0, 1).await {
        let passing = matches!(why, Error::Unavailable(_) | Error::DeadlineExceeded(_));
        if !passing && !matches!(why, Error::NotLeader { .. } | Error::Unknown(_)) {
            return Err(why);
        }
        if Duration::from_nanos(begun.elapsed_ns()) > MACHINE_PATIENCE {
            tracing::warn!(machine = name, %why, "the machine is still being created and does not answer \
                yet");
            return Ok(());
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    Ok(())
}

/// Creates the first machine of a new cluster. A cluster with a module is not new: it may have had a machine
/// that was deleted.
async fn create_first_machine(node: &Node, name: &str) -> Result<(), Error> {
    match node.machines().is_empty() && node.modules().is_empty() {
        true => create_kv(node, name).await,
        false => Ok(()),
    }
}

impl Service {
    /// Stops the node without a signal.
    pub async fn stop(self) {
        stop_well(&self.node, self.running, self.stop_wait).await;
    }

    /// Serves until a signal arrives or the node fails. A second signal ends the process at once.
    ///
    /// # Errors
    /// The node's fault. Everything that it acknowledged is on disk.
    pub async fn until_end(self) -> anyhow::Result<ExitCode> {
        let Service { node, running, mut signals, stop_wait, .. } = self;
        let fault: Option<Fault> = tokio::select! {
            signal = signals.next() => {
                tracing::info!("{}: stopping", signals::name(signal));
                None
            }
            fault = node.failed() => Some(fault),
        };
        notify_supervisor(NotifyState::Stopping);
        let stop = async {
            match &fault {
                None => stop_well(&node, running, stop_wait).await,
                // Requests in flight would wait for a node that does nothing more, so they fail at once.
                // Clients get time to read the error, because closing a connection too soon can lose it.
                Some(_) => {
                    tokio::join!(node.shutdown_within(Duration::ZERO), tokio::time::sleep(LAST_WORDS));
                    running.stop().await;
                }
            }
        };
        tokio::select! {
            () = stop => {}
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

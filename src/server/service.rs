//! Runs a node behind its server: starts both, creates the first machine of a new cluster, and stops both in
//! the order that loses no request.
//!
//! It must not change the process: signals, the umask and the limit on open files belong to the program.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::api::{Addresses, Running, Server};
use crate::backup::Repository;
use crate::config::{ETCD_MACHINE, Limits, VERSION_HOLD, is_exposed};
use crate::error::{Error, Fault};
use crate::node::Node;
use crate::node::config::{NodeConfig, StartOptions};
use crate::time::Clock;

/// How long the first start of a cluster waits for its first machine.
const FIRST_MACHINE_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two checks of whether that machine answers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fraction of the shutdown time in which requests may wait for a new leader. Those that still wait then
/// fail, and the client learns that they were not applied.
const LEADER_WAIT_SHARE: (u32, u32) = (3, 4);

/// How long clients have to read the error of a failed node before their connections are closed.
const FAULT_LINGER: Duration = Duration::from_secs(1);

/// Options of a [`Service`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceOptions {
    /// The server's limits on requests, and the time limit of a shutdown.
    pub limits: Limits,
    /// The name of a key-value machine that is created with a new cluster (`kv` by default). The machine
    /// behind the server's etcd port is created in any case.
    pub first_machine: Option<String>,
    /// For how long the node runs after an upgrade of Statehouse before it lets the cluster's version rise
    /// (three days by default). Until then it can go back to its former release.
    pub version_hold: Duration,
    /// Whether the node is to become a standby, which must create no machine.
    #[doc(hidden)]
    pub is_standby: bool,
}

impl Default for ServiceOptions {
    fn default() -> ServiceOptions {
        ServiceOptions {
            limits: Limits::default(),
            first_machine: Some(ETCD_MACHINE.to_owned()),
            version_hold: VERSION_HOLD,
            is_standby: false,
        }
    }
}

impl ServiceOptions {
    /// Changes the limits.
    pub fn with_limits(self, limits: Limits) -> ServiceOptions {
        ServiceOptions { limits, ..self }
    }

    /// Changes the name of the first machine. With `None`, a new cluster has no machine.
    pub fn with_first_machine(self, name: Option<&str>) -> ServiceOptions {
        ServiceOptions { first_machine: name.map(str::to_owned), ..self }
    }

    /// Changes the time for which the node holds the cluster's version.
    pub fn with_version_hold(self, version_hold: Duration) -> ServiceOptions {
        ServiceOptions { version_hold, ..self }
    }
}

/// A node that serves clients over the network, as `statehouse serve` does.
///
/// Dropping it leaves the node running: end it with [`stop`](Service::stop) or
/// [`run_until`](Service::run_until). Unlike the command, it leaves the signals, the umask and the limit on
/// open files of the process as they are.
///
/// ```no_run
/// # use statehouse_internal_server as statehouse;
/// # async fn example() -> Result<(), statehouse::Error> {
/// use statehouse::{Listen, NodeConfig, Server, Service, ServiceOptions};
///
/// let server = Server::bind(&Listen::default()).await?;
/// let config = NodeConfig { bootstrap: true, ..NodeConfig::new("data", "a") };
/// let service = Service::start(server, config, ServiceOptions::default()).await?;
/// println!("clients connect to {}", service.addresses().client);
/// service.run_until(tokio::signal::ctrl_c()).await?;
/// # Ok(())
/// # }
/// ```
pub struct Service {
    node: Node,
    addresses: Addresses,
    running: Running,
    /// How long a shutdown may wait for requests in flight.
    stop_wait: Duration,
}

/// Why a service did not start.
pub enum StartError {
    /// The node opened, and failed before its ports answered.
    NodeFailed(Fault),
    Other(Error),
}

impl From<Error> for StartError {
    fn from(error: Error) -> StartError {
        StartError::Other(error)
    }
}

impl Service {
    /// Opens a node behind the sockets of `server`, and waits until all of them answer clients. In a cluster
    /// this takes until a majority of the nodes runs. If the node begins a new cluster, creates the first
    /// machine.
    ///
    /// The node advertises the addresses of `server`, unless `config` has a `client_address` or an
    /// `etcd_address`. Do not drop the future: a node that has begun to start would keep running.
    ///
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(server: statehouse::Server) -> Result<(), statehouse::Error> {
    /// use std::sync::Arc;
    ///
    /// use statehouse::{Client, Join, NodeConfig, PeerConfig, Service, ServiceOptions};
    ///
    /// // Join the cluster of another node on this computer, which has a `peer` address too.
    /// let config = NodeConfig {
    ///     join: Some(Join(Arc::new(Client::new(["127.0.0.1:7080"])?))),
    ///     peer: Some(PeerConfig { listen: "127.0.0.1:7071".into(), advertise: None }),
    ///     ..NodeConfig::new("data", "b")
    /// };
    /// let service = Service::start(server, config, ServiceOptions::default()).await?;
    /// println!("the cluster has {} nodes", service.node().members().len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Node::open`] and [`Server::start`]; `Invalid` if the etcd port listens on all addresses of
    /// the computer and `config` has no `etcd_address`, or if a port listens beyond loopback without TLS and
    /// the server is not [`insecure`](Server::insecure).
    pub async fn start(
        server: Server,
        config: NodeConfig,
        options: ServiceOptions,
    ) -> Result<Service, Error> {
        Service::start_unless(server, config, options, None, std::future::pending()).await.map_err(|why| {
            match why {
                StartError::NodeFailed(fault) => Error::Fault(fault),
                StartError::Other(error) => error,
            }
        })
    }

    /// Like [`start`](Service::start), but shuts the node down and fails when `cancelled` completes.
    /// The node obeys a fence in the location of its `archive`.
    #[doc(hidden)]
    pub async fn start_unless(
        server: Server,
        mut config: NodeConfig,
        options: ServiceOptions,
        archive: Option<Arc<Repository>>,
        cancelled: impl Future<Output = ()> + Send,
    ) -> Result<Service, StartError> {
        advertise_bound_addresses(&server, &mut config)?;
        check_encrypted(&server, &config)?;
        let (addresses, begins) = (server.addresses(), config.bootstrap);
        let mut cancelled = pin!(cancelled);
        let start = StartOptions {
            version_hold: options.version_hold,
            is_insecure: server.is_insecure(),
            unfinished: None,
        };
        let node = Node::begin_unless(config, start, archive, Box::pin(cancelled.as_mut())).await?;
        if options.is_standby {
            node.expect_following();
        }
        let creates = begins && !options.is_standby && !node.is_standby();
        let etcd_machine = server.etcd_machine().filter(|_| creates).map(str::to_owned);
        let first_machine = options.first_machine.filter(|_| creates);
        node.set_creating_first_machine(etcd_machine.is_some() || first_machine.is_some());
        // From here on the node reports its status, even while it waits for the other nodes of its cluster.
        let running = server.start(node.clone(), options.limits)?;
        let serves = async {
            node.opened().await?;
            if let Some(name) = &etcd_machine {
                create_kv(&node, name).await?;
            }
            if let Some(name) = &first_machine {
                create_first_machine(&node, name).await?;
            }
            node.end_founding().await?;
            node.set_creating_first_machine(false);
            tokio::select! {
                biased;
                // A failed node never catches up.
                fault = node.failed() => Err(StartError::NodeFailed(fault)),
                () = running.ready() => Ok(()),
            }
        };
        let served = tokio::select! {
            served = serves => served,
            () = cancelled => Err(Error::Unavailable("the start was cancelled".into()).into()),
        };
        if let Err(why) = served {
            running.stop().await;
            node.shutdown().await;
            return Err(why);
        }
        let stop_wait = Duration::from_millis(options.limits.stop_wait_ms);
        Ok(Service { node, addresses, running, stop_wait })
    }

    /// The node, for requests that need not go through the network.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The addresses that the server listens on.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Serves until `stop` completes or the node fails, and then stops.
    ///
    /// # Errors
    /// The node's fault. Everything that it acknowledged is on disk.
    pub async fn run_until(self, stop: impl Future) -> Result<(), Fault> {
        let fault = tokio::select! {
            _ = stop => None,
            fault = self.node.failed() => Some(fault),
        };
        self.stop_after(fault.as_ref()).await;
        fault.map_or(Ok(()), Err)
    }

    /// Stops in order: transfers the node's leaderships while it still serves, redirects clients to other
    /// nodes, waits for requests in flight, and shuts the node down. All steps share the time
    /// [`stop_wait_ms`](Limits::stop_wait_ms).
    pub async fn stop(self) {
        let Service { node, running, stop_wait, .. } = self;
        let begun = Clock::start();
        let left = |of: Duration| of.saturating_sub(Duration::from_nanos(begun.elapsed_ns()));
        let leader_wait = stop_wait * LEADER_WAIT_SHARE.0 / LEADER_WAIT_SHARE.1;
        node.hand_over_within(left(leader_wait)).await;
        let transfers_ms = begun.now().monotonic_ms;
        let closing = async {
            tokio::time::sleep(left(leader_wait)).await;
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

    /// Stops in order, or at once if the node has failed with `fault`.
    #[doc(hidden)]
    pub async fn stop_after(self, fault: Option<&Fault>) {
        if fault.is_none() {
            return self.stop().await;
        }
        // Requests in flight would wait for a node that does nothing more, so they fail at once. Clients get
        // time to read the error, because closing a connection too soon can lose it.
        tokio::join!(self.node.shutdown_within(Duration::ZERO), tokio::time::sleep(FAULT_LINGER));
        self.running.stop().await;
    }
}

/// Refuses a port that other computers reach without TLS, unless the node is insecure.
fn check_encrypted(server: &Server, config: &NodeConfig) -> Result<(), Error> {
    let peer = config.peer.as_ref().map(|peer| &peer.listen);
    let address = match (server.exposed_address(), peer) {
        _ if server.is_insecure() => return Ok(()),
        (Some(address), _) if !server.has_tls() => address.to_string(),
        (_, Some(address)) if config.peer_tls.is_none() && is_exposed(address) => address.clone(),
        _ => return Ok(()),
    };
    Err(Error::Invalid(format!(
        "other computers could reach {address} without TLS: listen on 127.0.0.1, or open the node to \
         everybody with --insecure (`Server::insecure` in a program)"
    )))
}

/// Fills the addresses that `config` leaves empty with those of the server's sockets.
fn advertise_bound_addresses(server: &Server, config: &mut NodeConfig) -> Result<(), Error> {
    let Addresses { client, etcd, .. } = server.addresses();
    // Others cannot connect to 0.0.0.0.
    if config.client_address.is_empty() && !client.ip().is_unspecified() {
        config.client_address = client.to_string();
    }
    let Some(etcd) = etcd.filter(|_| config.etcd_address.is_empty()) else { return Ok(()) };
    if etcd.ip().is_unspecified() {
        return Err(Error::Invalid(format!(
            "the etcd port {etcd} listens on all addresses of this computer, and etcd clients need a \
             specific one: set etcd_address in the node's configuration"
        )));
    }
    config.etcd_address = if server.has_tls() { format!("https://{etcd}") } else { etcd.to_string() };
    Ok(())
}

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
        if Duration::from_nanos(begun.elapsed_ns()) > FIRST_MACHINE_TIMEOUT {
            tracing::warn!(machine = name, %why, "the machine is still being created and does not answer \
                yet");
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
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

//! Network API of a node: gRPC and HTTP for clients; metrics, health checks and the console.
//!
//! Each method is a few lines around a call of [`Node`]: it checks what only the wire can get wrong, and
//! converts values and errors to messages.
//!
//! Promises: every error carries details that a program can act on (`proto::status`); a server that stops
//! answers the requests that it has begun.
//!
//! # Layout
//! - `grpc`: the gRPC services; `commands`: the steps of commands and queries that they share with HTTP
//! - `auth`: checks every request by users and roles; `audit`: writes requests to the audit log
//! - `origins`: refuses requests of foreign web pages; `proxies`: the addresses of clients behind proxies
//! - `local_clients`: the clients that a node without users serves
//! - `bodies`: bounds the memory of incomplete requests
//! - `unsent`: counts the responses that strangers have yet to take
//! - `in_flight`: runs many requests of one stream at once; `watch_set`: the watches of one stream; `ending`:
//!   ends streams with an error when the server stops
//! - `connection`: serves gRPC on a port; `socket`: the connection of a client, with or without TLS
//! - `transport`: workarounds for HTTP/2 and its libraries
//! - `http`: the HTTP port, with the API for machines and the pages for metrics and health
//! - `live`: the streams of live queries, for gRPC and HTTP
//! - `readiness`: waits for the machine behind the etcd API
//! - `console`: the page for browsers, and its way to the services
//! - `etcd`: etcd's API, on a port of its own

mod audit;
mod auth;
mod bodies;
mod commands;
mod connection;
mod console;
mod ending;
mod etcd;
mod grpc;
mod http;
mod in_flight;
mod live;
mod local_clients;
mod origins;
mod proxies;
mod readiness;
mod socket;
mod transport;
mod unsent;
mod watch_set;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;
use tonic::{Response, Status};
use tonic_reflection::server::{v1, v1alpha};

use self::audit::AuditLog;
use self::auth::Admitting;
use self::auth::passwords::Passwords;
use self::connection::Protocols;
use self::ending::UntilStop;
use self::grpc::health::NodeHealth;
use self::http::dev_login::DevLogin;
use self::local_clients::{Hosts, is_loopback};
use self::origins::{SiteGuard, Sites};
pub use self::origins::{parse_host, parse_origin};
use self::proxies::TrustedProxies;
use self::socket::PortTls;
use crate::access::Issuer;
use crate::access::v1::account_server::AccountServer;
use crate::access::v1::applications_server::ApplicationsServer;
use crate::access::v1::end_users_server::EndUsersServer;
use crate::access::v1::issuers_server::IssuersServer;
use crate::backup::STEP_BYTES_MAX;
use crate::config::{Audit, Limits, Listen};
use crate::error::Error;
use crate::fd_limit::ConnectionLimit;
use crate::id::Digest;
use crate::messages::calls::calls_server::CallsServer;
use crate::node::Node;
use crate::proto::convert::parse_digest;
use crate::proto::destinations::v1::destination_setup_server::DestinationSetupServer;
use crate::proto::live::v1::live_queries_server::LiveQueriesServer;
use crate::proto::tables::tables_server::TablesServer;
use crate::proto::v1::backups_server::BackupsServer;
use crate::proto::v1::balancing_server::BalancingServer;
use crate::proto::v1::commands_server::CommandsServer;
use crate::proto::v1::destinations_server::DestinationsServer;
use crate::proto::v1::leases_server::LeasesServer;
use crate::proto::v1::machines_server::MachinesServer;
use crate::proto::v1::members_server::MembersServer;
use crate::proto::v1::modules_server::ModulesServer;
use crate::proto::v1::nodes_server::NodesServer;
use crate::proto::v1::outboxes_server::OutboxesServer;
use crate::proto::v1::rehearsals_server::RehearsalsServer;
use crate::proto::v1::replays_server::ReplaysServer;
use crate::proto::v1::sessions_server::SessionsServer;
use crate::proto::v1::users_server::UsersServer;
use crate::proto::v1::watches_server::WatchesServer;
use crate::proto::{DESCRIPTORS, status};
use crate::tls::{ClientCertificate, TlsFiles, TlsServer};

/// Room for the fields of a message other than its payload.
const OVERHEAD_BYTES: u64 = 64 << 10;
/// Maximum size of one message of an upload.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Maximum number of modules or machines in one response.
const PAGE_MAX: usize = 1_000;
/// Uploads that are received at the same time; the others wait.
const UPLOADS_MAX: usize = 4;
/// Services that gRPC's health service knows: the node as a whole, and those that need it to be ready.
const HEALTH_SERVICES: [&str; 5] = [
    "",
    "statehouse.v1.Commands",
    "statehouse.v1.Machines",
    "statehouse.v1.Modules",
    "statehouse.v1.Watches",
];

/// The result of a gRPC method that answers with `T`.
type GrpcResult<T> = Result<Response<T>, Status>;

/// Completes when the server stops.
type Stopping = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Implements Statehouse's gRPC services, each in a file of `grpc` or `auth`.
///
/// They share a type, because `async_trait` makes the compiler prove again for each type that the whole node
/// is `Send`. That takes seconds for each.
#[derive(Clone)]
struct GrpcServices(Arc<ServiceContext>);

/// State that all services share.
struct ServiceContext {
    node: Node,
    limits: Limits,
    uploads: Semaphore,
    passwords: Passwords,
    proxies: TrustedProxies,
    dev_login: Option<DevLogin>,
    /// Whether clients connect with TLS.
    has_tls: bool,
    /// Whether clients need a certificate.
    requires_certificates: bool,
    /// Whether other computers are served also without users or client certificates.
    is_insecure: bool,
    /// Whether a port for clients listens beyond loopback.
    is_exposed: bool,
    hosts: Hosts,
    audit: Option<Arc<AuditLog>>,
    stop: watch::Receiver<bool>,
    /// Whether the machines here are open, and the one behind the etcd API answers.
    machines_answer: watch::Receiver<bool>,
}

impl ServiceContext {
    fn stopping(&self) -> Stopping {
        let mut stop = self.stop.clone();
        Box::pin(async move {
            // Without a sender nothing can stop the server: the program did not keep its `Running`.
            if stop.wait_for(|stop| *stop).await.is_err() {
                std::future::pending::<()>().await;
            }
        })
    }

    /// Fails if clients should not send requests to this node.
    fn check_ready(&self) -> Result<(), Error> {
        if *self.stop.borrow() || self.node.is_leaving() {
            return Err(Error::Unavailable("the node is stopping".into()));
        }
        self.node.ready()?;
        if !*self.machines_answer.borrow() {
            let why = "its machines are being created, compiled or brought up to date, or the one behind the \
                etcd API does not answer yet";
            return Err(Error::Unavailable(why.into()));
        }
        self.node.check_has_history()?;
        self.node.check_disk()?;
        self.node.check_majority()
    }

    /// Resolves `name`, a digest or `builtin:NAME`, to the digest of a module.
    async fn module_digest(&self, name: &str) -> Result<Digest, Error> {
        match name.strip_prefix("builtin:") {
            Some(builtin) => self.node.builtin(builtin).await,
            None => parse_digest(name),
        }
    }
}

/// Converts an error to the status of the failed call.
fn refused(error: Error) -> Status {
    status::to_status(&error)
}

/// Returns one page of `all`, which is sorted by `key`: the items after `after`, and whether more follow.
fn page<T, K: Ord>(
    all: Vec<T>,
    after: Option<&K>,
    limit: u32,
    page_max: usize,
    key: impl Fn(&T) -> &K,
) -> (Vec<T>, bool) {
    let wanted = if limit == 0 { page_max } else { page_max.min(limit as usize) };
    let mut rest = all.into_iter().filter(|item| after.is_none_or(|after| key(item) > after));
    let page: Vec<T> = rest.by_ref().take(wanted).collect();
    (page, rest.next().is_some())
}

/// The addresses that a server listens on, with the ports that the system chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub client: SocketAddr,
    /// For the HTTP API, metrics, health and the console.
    pub http: Option<SocketAddr>,
    /// For clients of etcd.
    pub etcd: Option<SocketAddr>,
}

/// Bound sockets, ready to serve a node.
///
/// [`Service::start`](crate::Service::start) opens a node behind them, and [`start`](Server::start) serves
/// one that is open already. The port for other nodes is not among them: the node binds the
/// [`peer`](crate::NodeConfig::peer) of its configuration.
pub struct Server {
    client: Port,
    http: Option<Port>,
    /// For the calls of end users, hooks and sites.
    public: Option<Port>,
    /// The port, and the name of the machine that answers on it.
    etcd: Option<(Port, String)>,
    /// The origins that the etcd port accepts.
    sites: Sites,
    hosts: Hosts,
    is_insecure: bool,
    proxies: TrustedProxies,
    /// The clients that the HTTP API serves.
    http_guard: http::ApiGuard,
    /// The directory with the key of the login for development, if that login is on.
    dev_login: Option<(PathBuf, Option<Vec<Issuer>>)>,
    audit: Option<Arc<AuditLog>>,
    addresses: Addresses,
}

/// A bound socket, with TLS if the node has a certificate.
struct Port {
    listener: TcpListener,
    tls: Option<PortTls>,
    /// Whether it may face the internet.
    is_public: bool,
}

impl Port {
    async fn bind(
        subject: &str,
        address: &str,
        tls: Option<&TlsFiles>,
        protocols: &'static [&'static str],
        certificate: ClientCertificate,
    ) -> Result<Port, Error> {
        let tls = tls.map(|files| TlsServer::new(files.clone(), protocols, certificate)).transpose()?;
        let listener = TcpListener::bind(address).await.map_err(|e| {
            let text = format!("cannot listen on {address} ({subject}): {e}; choose another address");
            Error::FailedPrecondition(text)
        })?;
        let tls = tls.map(|server| PortTls { server: Arc::new(server), is_optional: false });
        Ok(Port { listener, tls, is_public: false })
    }

    fn address(&self) -> Result<SocketAddr, Error> {
        let address = self.listener.local_addr();
        address.map_err(|e| Error::FailedPrecondition(format!("cannot read the address of a socket: {e}")))
    }
}

impl Server {
    /// Binds the addresses. A separate step, so that an address in use is reported before a node is opened.
    ///
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example() -> Result<(), statehouse::Error> {
    /// use statehouse::{Listen, Server};
    ///
    /// let listen = Listen { http: Some("127.0.0.1:0".into()), ..Listen::default() };
    /// let server = Server::bind(&listen).await?;
    /// println!("the console's address: {:?}", server.addresses().http);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` names the address and the system's reason, `Invalid` the file of a certificate or
    /// a key that cannot be used.
    pub async fn bind(listen: &Listen) -> Result<Server, Error> {
        let (tls, required) = (listen.tls.as_ref(), ClientCertificate::Required);
        let client = Port::bind("client", &listen.client, tls, &["h2"], required).await?;
        let http = match &listen.http {
            // Those who check the health of nodes, such as Kubernetes, have no certificates.
            Some(address) => {
                let optional = ClientCertificate::Optional;
                Some(Port::bind("http", address, tls, &["h2", "http/1.1"], optional).await?)
            }
            None => None,
        };
        let etcd = match &listen.etcd {
            Some(etcd) => {
                let port = Port::bind("etcd", &etcd.address, tls, &["h2", "http/1.1"], required).await?;
                Some((port, etcd.machine.clone()))
            }
            None => None,
        };
        let addresses = Addresses {
            client: client.address()?,
            http: http.as_ref().map(Port::address).transpose()?,
            etcd: etcd.as_ref().map(|(port, _)| port.address()).transpose()?,
        };
        let http_guard = http::ApiGuard { sites: Sites::default() };
        Ok(Server {
            client,
            http,
            public: None,
            etcd,
            sites: Sites::default(),
            hosts: Hosts::of(listen),
            is_insecure: false,
            proxies: TrustedProxies::default(),
            http_guard,
            dev_login: None,
            audit: None,
            addresses,
        })
    }

    /// Opens the node to everybody who reaches it: it may listen beyond loopback without TLS, and serves
    /// other computers while its cluster has no users. A node with a certificate of its cluster's own
    /// authority also talks to nodes without
    /// one.
    #[must_use]
    pub fn insecure(self) -> Server {
        Server { is_insecure: true, ..self }
    }

    /// Lets the ports for clients take connections with TLS besides plain ones, so that clients can change
    /// over.
    ///
    /// # Errors
    /// `Invalid` names the file that cannot be used.
    #[doc(hidden)]
    pub fn with_optional_tls(mut self, files: &TlsFiles) -> Result<Server, Error> {
        let etcd = self.etcd.as_mut().map(|(port, _)| port);
        for port in [Some(&mut self.client), self.http.as_mut(), etcd].into_iter().flatten() {
            let server = TlsServer::new(files.clone(), &["h2", "http/1.1"], ClientCertificate::Optional)?;
            port.tls = Some(PortTls { server: Arc::new(server), is_optional: true });
        }
        Ok(self)
    }

    /// Accepts requests from web pages: to the HTTP API from those of `http`, and to etcd's JSON gateway from
    /// those of `etcd`.
    ///
    /// # Errors
    /// `Invalid` for a text that is no origin.
    #[doc(hidden)]
    pub fn with_origins(mut self, http: &[String], etcd: &[String]) -> Result<Server, Error> {
        self.http_guard.sites = Sites::parse(http).map_err(Error::Invalid)?;
        self.sites = Sites::parse(etcd).map_err(Error::Invalid)?;
        Ok(self)
    }

    /// Lets an [`insecure`](Server::insecure) node serve HTTP under these names too.
    ///
    /// # Errors
    /// `Invalid` for a text that is no host name.
    #[doc(hidden)]
    pub fn with_hosts(mut self, hosts: &[String]) -> Result<Server, Error> {
        self.hosts.add(hosts).map_err(Error::Invalid)?;
        Ok(self)
    }

    /// Binds the public port, which serves only the calls of end users, hooks and sites. Returns its address.
    ///
    /// # Errors
    /// Those of [`bind`](Server::bind).
    #[doc(hidden)]
    pub async fn bind_public(&mut self, address: &str, tls: Option<&TlsFiles>) -> Result<SocketAddr, Error> {
        let port =
            Port::bind("public", address, tls, &["h2", "http/1.1"], ClientCertificate::Optional).await?;
        self.public.insert(Port { is_public: true, ..port }).address()
    }

    /// Turns on the login for development, by which anybody on this computer can act as an end user. It keeps
    /// its key in `directory`, which must exist when the server starts. From the first request on, its users
    /// have the roles and claims of `issuers`, if those are given.
    #[doc(hidden)]
    #[must_use]
    pub fn with_dev_login(self, directory: &Path, issuers: Option<&[Issuer]>) -> Server {
        Server { dev_login: Some((directory.to_owned(), issuers.map(Vec::from))), ..self }
    }

    /// Believes the header `X-Forwarded-For` of the proxies at these addresses or in these networks.
    ///
    /// # Errors
    /// `Invalid` for a text that is neither.
    #[doc(hidden)]
    pub fn with_trusted_proxies(self, proxies: &[String]) -> Result<Server, Error> {
        Ok(Server { proxies: TrustedProxies::parse(proxies).map_err(Error::Invalid)?, ..self })
    }

    /// Writes requests to an audit log.
    ///
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(server: statehouse::Server) -> Result<(), statehouse::Error> {
    /// use statehouse::types::Audit;
    ///
    /// let audit = Audit { file: "audit.log".into(), reads: false, keys: true, files: Default::default() };
    /// let server = server.with_audit_log(&audit)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` if its file cannot be written.
    pub fn with_audit_log(self, audit: &Audit) -> Result<Server, Error> {
        Ok(Server { audit: Some(Arc::new(AuditLog::open(audit)?)), ..self })
    }

    /// The addresses that the server listens on.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The machine that answers on the etcd port, if there is one.
    pub(crate) fn etcd_machine(&self) -> Option<&str> {
        self.etcd.as_ref().map(|(_, machine)| machine.as_str())
    }

    /// Whether all clients connect with TLS.
    pub(crate) fn has_tls(&self) -> bool {
        self.client.tls.as_ref().is_some_and(|tls| !tls.is_optional)
    }

    pub(crate) fn is_insecure(&self) -> bool {
        self.is_insecure
    }

    /// The address of a port for clients that listens beyond loopback, if there is one.
    pub(crate) fn exposed_address(&self) -> Option<SocketAddr> {
        let Addresses { client, http, etcd } = self.addresses;
        [Some(client), http, etcd].into_iter().flatten().find(|address| !is_loopback(address.ip()))
    }

    /// Starts to serve `node`. Requests run on the tokio runtime of the caller.
    ///
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # use statehouse::{Node, Server};
    /// # async fn example(server: Server, node: Node) -> Result<(), statehouse::Error> {
    /// let running = server.start(node.clone(), statehouse::Limits::default())?;
    /// running.ready().await;
    /// // Clients are served until:
    /// running.stop().await;
    /// node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `FailedPrecondition` if the descriptors of the services cannot be decoded.
    pub fn start(self, node: Node, limits: Limits) -> Result<Running, Error> {
        let ports = [
            Some(&self.client),
            self.http.as_ref(),
            self.public.as_ref(),
            self.etcd.as_ref().map(|(port, _)| port),
        ];
        ports.into_iter().filter_map(|port| port?.tls.clone()).for_each(|tls| node.monitor_tls(tls.server));
        let has_tls = self.has_tls();
        let is_exposed = self.exposed_address().is_some();
        let (stop, stopping) = watch::channel(false);
        let (answers, machines_answer) = watch::channel(false);
        let ready = machines_answer.clone();
        let start_login = |(directory, issuers): (PathBuf, Option<Vec<Issuer>>)| {
            DevLogin::start(&node, &directory, issuers.as_deref(), self.http_guard.sites.clone())
        };
        let dev_login = self.dev_login.map(start_login).transpose()?;
        let context = Arc::new(ServiceContext {
            node,
            limits,
            uploads: Semaphore::new(UPLOADS_MAX),
            passwords: Passwords::new(),
            proxies: self.proxies,
            dev_login,
            has_tls,
            requires_certificates: self.client.tls.as_ref().is_some_and(|tls| tls.server.has_authorities()),
            is_insecure: self.is_insecure,
            is_exposed,
            hosts: self.hosts,
            audit: self.audit,
            stop: stopping,
            machines_answer,
        });
        let services = services(&context)?;
        bodies::register_memory();
        let counting = tower::util::MapRequest::new(services.clone(), grpc::count_messages);
        let admitting = Admitting { service: counting, context: context.clone() };
        let admitting = SiteGuard { service: admitting, sites: Arc::default(), context: context.clone() };
        let limit = ConnectionLimit::of_clients();
        let served =
            connection::serve(self.client, Protocols::Http2, limit.clone(), admitting, context.clone());
        let mut tasks = vec![tokio::spawn(context.node.supervised(served))];
        if let Some(port) = self.public {
            let pages = http::site::routes(context.node.clone());
            let served = http::serve(port, pages, self.http_guard.clone(), context.clone());
            tasks.push(tokio::spawn(context.node.supervised(served)));
        }
        if let Some(port) = self.http {
            let console = console::routes(context.clone(), services);
            let pages = http::routes(context.clone()).merge(console);
            let served = http::serve(port, pages, self.http_guard, context.clone());
            tasks.push(tokio::spawn(context.node.supervised(served)));
        }
        let etcd_machine = self.etcd.as_ref().map(|(_, machine)| machine.clone());
        let follow = readiness::follow(context.node.clone(), etcd_machine, answers, context.stopping());
        tokio::spawn(context.node.supervised(follow));
        if let Some((port, machine)) = self.etcd {
            let service = etcd::services(&context, &machine);
            let service = readiness::AfterStart { service, context: context.clone() };
            let service = SiteGuard { service, sites: Arc::new(self.sites), context: context.clone() };
            let served = connection::serve(port, Protocols::Http1And2, limit, service, context.clone());
            tasks.push(tokio::spawn(context.node.supervised(served)));
        }
        Ok(Running { stop, tasks, ready, stop_wait: Duration::from_millis(limits.stop_wait_ms) })
    }
}

/// A running server. Dropping this handle leaves it running; [`stop`](Running::stop) ends it.
pub struct Running {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
    ready: watch::Receiver<bool>,
    stop_wait: Duration,
}

impl Running {
    /// Waits until all ports answer clients, after the node is [open](Node::opened): the modules of its
    /// machines are compiled, and with the etcd API on, its machine has answered a first read. Waits up to
    /// two minutes for each.
    pub async fn ready(&self) {
        // An error means that the task that reports this is gone: the server has stopped.
        let _ = self.ready.clone().wait_for(|ready| *ready).await;
    }

    /// Stops accepting requests, waits for those in flight for up to `limits.stop_wait_ms`, and closes all
    /// connections.
    pub async fn stop(self) {
        let stop_wait = self.stop_wait;
        self.stop_within(stop_wait).await;
    }

    /// Like [`stop`](Running::stop), but waits up to `timeout` for requests in flight.
    pub async fn stop_within(self, timeout: Duration) {
        // Without a receiver there is nothing left to stop.
        let _ = self.stop.send(true);
        let aborts: Vec<_> = self.tasks.iter().map(JoinHandle::abort_handle).collect();
        let ended = async {
            for task in self.tasks {
                if let Err(panic) = task.await {
                    tracing::error!(%panic, "a server panicked");
                }
            }
        };
        if tokio::time::timeout(timeout, ended).await.is_err() {
            let waited_ms = timeout.as_millis() as u64;
            tracing::warn!(waited_ms, "requests are still under way; their connections are closed");
            aborts.iter().for_each(tokio::task::AbortHandle::abort);
        }
    }
}

/// Registers all services, with the limits on their messages. Serve them only behind [`Admitting`].
fn services(context: &Arc<ServiceContext>) -> Result<Routes, Error> {
    let Limits { command_bytes_max, query_bytes_max, .. } = context.limits;
    let message_bytes_max = usize::try_from(command_bytes_max.max(query_bytes_max) + OVERHEAD_BYTES)
        .map_err(|_| Error::Invalid("limits.command_bytes_max is over this computer's memory".into()))?;
    let grpc = GrpcServices(context.clone());
    let backups = BackupsServer::new(grpc.clone());
    let balancing = BalancingServer::new(grpc.clone());
    let commands = CommandsServer::new(grpc.clone());
    let destinations = DestinationsServer::new(grpc.clone());
    let leases = LeasesServer::new(grpc.clone());
    let live = LiveQueriesServer::new(grpc.clone());
    let machines = MachinesServer::new(grpc.clone());
    let members = MembersServer::new(grpc.clone());
    let modules = ModulesServer::new(grpc.clone());
    let nodes = NodesServer::new(grpc.clone());
    let outboxes = OutboxesServer::new(grpc.clone());
    let replays = ReplaysServer::new(grpc.clone());
    let rehearsals = RehearsalsServer::new(grpc.clone());
    let sessions = SessionsServer::new(grpc.clone());
    let tables = TablesServer::new(grpc.clone());
    let users = UsersServer::new(grpc.clone());
    let watches = WatchesServer::new(grpc.clone());
    let (reflection, old_reflection) = reflection().map_err(|e| {
        Error::FailedPrecondition(format!("cannot decode the descriptors of the services: {e}"))
    })?;
    let health = NodeHealth::server(context, &HEALTH_SERVICES);
    let services = Routes::default()
        .add_service(backups.max_decoding_message_size(STEP_BYTES_MAX))
        .add_service(commands.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip))
        .add_service(leases.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip))
        .add_service(live.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip))
        .add_service(machines.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip))
        .add_service(
            modules
                .max_decoding_message_size(CHUNK_BYTES_MAX + OVERHEAD_BYTES as usize)
                .accept_compressed(Gzip),
        )
        .add_service(balancing.accept_compressed(Gzip))
        .add_service(CallsServer::new(grpc.clone()).accept_compressed(Gzip))
        .add_service(nodes.accept_compressed(Gzip))
        .add_service(members.accept_compressed(Gzip))
        .add_service(outboxes.accept_compressed(Gzip))
        .add_service(destinations.accept_compressed(Gzip))
        .add_service(DestinationSetupServer::new(grpc.clone()).accept_compressed(Gzip))
        .add_service(replays.accept_compressed(Gzip))
        .add_service(rehearsals.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip))
        .add_service(sessions.accept_compressed(Gzip))
        .add_service(tables.max_decoding_message_size(message_bytes_max).accept_compressed(Gzip))
        .add_service(users.accept_compressed(Gzip))
        .add_service(AccountServer::new(grpc.clone()).accept_compressed(Gzip))
        .add_service(EndUsersServer::new(grpc.clone()).accept_compressed(Gzip))
        .add_service(ApplicationsServer::new(grpc.clone()).accept_compressed(Gzip))
        .add_service(IssuersServer::new(grpc).accept_compressed(Gzip))
        .add_service(watches.accept_compressed(Gzip))
        .add_service(UntilStop::new(reflection, context, stopped))
        .add_service(UntilStop::new(old_reflection, context, stopped))
        .add_service(UntilStop::new(health.accept_compressed(Gzip), context, stopped));
    Ok(services.prepare())
}

/// gRPC's reflection, by which tools discover the services: v1, and v1alpha, which most tools still use.
fn reflection() -> Result<
    (
        v1::ServerReflectionServer<impl v1::ServerReflection>,
        v1alpha::ServerReflectionServer<impl v1alpha::ServerReflection>,
    ),
    tonic_reflection::server::Error,
> {
    let known = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET)
            .include_reflection_service(false)
    };
    Ok((known().build_v1()?, known().build_v1alpha()?))
}

/// Status of a stream that ends early because the node stops.
fn stopped() -> Status {
    status::to_status(&Error::Unavailable("the node is stopping: continue at another node".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paged(after: Option<u32>, limit: u32) -> (Vec<u32>, bool) {
        page((1..=5).collect(), after.as_ref(), limit, 3, |item| item)
    }

    #[test]
    fn pages_follow_each_other() {
        assert_eq!(paged(None, 2), (vec![1, 2], true));
        assert_eq!(paged(Some(2), 2), (vec![3, 4], true));
        assert_eq!(paged(Some(4), 2), (vec![5], false));
        assert_eq!(paged(Some(5), 2), (vec![], false));
    }

    #[test]
    fn a_page_has_a_limit_of_its_own() {
        assert_eq!(paged(None, 0), (vec![1, 2, 3], true));
        assert_eq!(paged(None, 100), (vec![1, 2, 3], true));
        assert_eq!(paged(Some(2), 0), (vec![3, 4, 5], false));
    }
}

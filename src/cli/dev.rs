//! `statehouse dev`: runs a node or a small cluster for development, without configuration.

use std::path::PathBuf;

use clap::Args;
use futures_util::future;

use super::lifecycle::{self, Daemon};
use super::serve::ClientAccess;
use super::{ExitCode, Global, Usage, output};
use crate::address::host_and_port;
use crate::api::Server;
use crate::client::Client;
use crate::config::{CLIENT_ADDRESS, ConfigFile, ETCD_MACHINE, EtcdListen, Listen};
use crate::error::Error;
use crate::proto::v1::Token;
use crate::service;

/// The machine that is created at the start.
const MACHINE: &str = ETCD_MACHINE;

/// Run a node for development, or several, with a machine `kv` and without configuration
#[derive(Debug, Args)]
#[command(
    after_help = "With --nodes, each node has its own directory within the data directory, and its ports are \
        ten above those of the node before.\n\nExamples:\n  statehouse dev\n  statehouse dev --nodes 3\n  \
        statehouse dev --data-dir /tmp/trial --client 127.0.0.1:0"
)]
pub struct Dev {
    /// Directory for all data of the nodes; created if missing
    #[arg(long, value_name = "DIR", default_value = "statehouse-data")]
    data_dir: PathBuf,
    /// Number of nodes; they run in this process
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Address for clients
    #[arg(long, value_name = "HOST:PORT", default_value = CLIENT_ADDRESS, value_parser = host_and_port)]
    client: String,
    /// Address for the HTTP API, the console, /metrics, /healthz and /readyz
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7072", value_parser = host_and_port)]
    http: String,
    #[command(flatten)]
    access: ClientAccess,
    /// Address for clients of etcd's v3 API; the machine `kv` answers them
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    etcd: Option<String>,
}

/// Distance between the ports of one node and those of the next.
const PORTS_APART: u16 = 10;

impl Dev {
    pub async fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        let mut bound = Vec::new();
        for number in 0..self.nodes {
            let listen = self.listen(number)?;
            let server = Server::bind(&listen).await?.with_dev_login(&self.data_dir, None);
            bound.push((self.access.apply(server, &[])?, listen));
        }
        let first = bound[0].0.addresses().client.to_string();
        let starting =
            (0..self.nodes).zip(bound).map(|(number, bound)| self.start(number, bound, first.clone()));
        let daemons = future::try_join_all(starting).await?;
        // Also if the machine was deleted in an earlier run.
        service::create_kv(&daemons[0].node, MACHINE).await?;
        welcome(&daemons, global.json)?;
        let ended = future::try_join_all(daemons.into_iter().map(Daemon::until_end)).await?;
        Ok(ended.into_iter().next().unwrap_or(ExitCode::SUCCESS))
    }

    fn listen(&self, number: u16) -> Result<Listen, Usage> {
        let at = |offset: u16| moved("--client", &self.client, number * PORTS_APART + offset);
        let etcd = self.etcd.as_ref().map(|address| moved("--etcd", address, number * PORTS_APART));
        Ok(Listen {
            client: at(0)?,
            peer: if self.nodes == 1 { None } else { Some(at(1)?) },
            http: Some(moved("--http", &self.http, number * PORTS_APART)?),
            etcd: etcd.transpose()?.map(|address| EtcdListen { address, machine: MACHINE.to_owned() }),
            ..Listen::default()
        })
    }

    /// Starts a node behind its sockets. The first begins the cluster, the others join it.
    async fn start(&self, number: u16, bound: (Server, Listen), first: String) -> anyhow::Result<Daemon> {
        let (server, mut listen) = bound;
        if let Some(etcd) = server.addresses().etcd.filter(|etcd| etcd.ip().is_unspecified()) {
            // Clients run on this computer, or use a port of it that is forwarded to the node.
            listen.etcd_advertise = vec![format!("http://127.0.0.1:{}", etcd.port())];
        }
        let begins = number == 0;
        let name = format!("node-{}", number + 1);
        let root = std::path::absolute(&self.data_dir)?;
        let data_dir = if self.nodes == 1 { root } else { root.join(&name) };
        let join = if begins { Vec::new() } else { vec![first] };
        let file = ConfigFile { name: Some(name), bootstrap: Some(begins), join, ..ConfigFile::default() };
        let config =
            lifecycle::node_config(&file, data_dir, &listen, |addresses| Ok(Client::new(addresses)?))?;
        let options = lifecycle::development_options(begins.then_some(MACHINE)).with_limits(file.limits);
        lifecycle::start(config, server, &listen, options, None).await
    }
}

/// Gets a token of the user `dev:NAME` from the login for development. A refusal names `option`.
pub async fn token_for(client: &Client, option: &str, name: &str, claims: &str) -> anyhow::Result<Token> {
    let user = format!("dev:{}", name.strip_prefix("dev:").unwrap_or(name));
    match client.development_login(&user, claims).await {
        Ok(issued) => Ok(issued),
        Err(Error::FailedPrecondition(_) | Error::Unauthenticated(_)) => anyhow::bail!(
            "`{option}` needs a node of `statehouse dev` or `module dev`: elsewhere, set STATEHOUSE_TOKEN to \
             the user's token"
        ),
        Err(other) => Err(other.into()),
    }
}

/// Adds `by` to the port of an address. Port 0 stays 0, so that the system chooses.
fn moved(flag: &str, address: &str, by: u16) -> Result<String, Usage> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let (host, port) =
        parts.ok_or_else(|| Usage(format!("{flag} {address:?} is not an address: HOST:PORT is expected")))?;
    let too_high = || {
        Usage(format!("{flag} {address}: several nodes would need ports above 65535; choose a lower port"))
    };
    let port = if port == 0 { 0 } else { port.checked_add(by).ok_or_else(too_high)? };
    Ok(format!("{host}:{port}"))
}

fn welcome(daemons: &[Daemon], as_json: bool) -> anyhow::Result<()> {
    let daemon = &daemons[0];
    let client = daemon.addresses.client;
    let http = daemon.addresses.http.map(|http| http.to_string()).unwrap_or_default();
    let clients: Vec<String> = daemons.iter().map(|daemon| daemon.addresses.client.to_string()).collect();
    let http_addresses: Vec<String> =
        daemons.iter().filter_map(|daemon| daemon.addresses.http).map(|http| http.to_string()).collect();
    let etcd: Vec<String> =
        daemons.iter().filter_map(|daemon| daemon.addresses.etcd).map(|etcd| etcd.to_string()).collect();
    let data_dir = daemon.node.status().data_dir;
    if as_json {
        output::json(&serde_json::json!({
            "ready": {
                "name": daemon.node.status().name,
                "client": client.to_string(),
                "clients": clients,
                "http": http,
                "http_addresses": http_addresses,
                "etcd": etcd,
                "data_dir": data_dir,
            }
        }))?;
    }
    let endpoints = match clients.join(",") {
        addresses if addresses == CLIENT_ADDRESS => String::new(),
        addresses => format!("  export STATEHOUSE_ENDPOINTS={addresses}\n"),
    };
    let served = match etcd.join(",") {
        none if none.is_empty() => none,
        addresses => format!(", etcd {addresses}"),
    };
    let console = match daemon.addresses.http {
        Some(http) if http.ip().is_unspecified() => format!("http://localhost:{}/", http.port()),
        _ => format!("http://{http}/"),
    };
    let http = http_addresses.join(",");
    let subject = match daemons.len() {
        1 => "node is ready".to_owned(),
        nodes => format!("{nodes} nodes are ready"),
    };
    output::notice(format_args!(
        "{subject}: client {client}, http {http}{served}, data {}\n\
         The console is at {console}\n\
         Pages can log in with OpenID Connect at {console}dev-login\n\
         There is a machine called `{MACHINE}`. In another terminal, try\n{endpoints}  \
         statehouse kv put colour green\n  \
         statehouse kv get colour\n  \
         statehouse status\n\
         Ctrl-C stops it. The data is kept for the next start.",
        data_dir.display()
    ));
    Ok(())
}

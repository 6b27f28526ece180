//! `statehouse serve`: runs a node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use statehouse_internal_server::config::{VERSION_HOLD, VERSION_HOLD_MS_MAX};

use super::audit::{self, NodeAudit};
use super::backups::backup::NodeBackups;
use super::backups::standby::NodeStandby;
use super::closing::{self, Exposure, Protection};
use super::input::duration;
use super::lifecycle::{self, Daemon, StoppedEarly};
use super::public_port::PublicPort;
use super::restart;
use super::telemetry::Collector;
use super::tls::{self, NodeTls};
use super::users::admin_token;
use super::{ExitCode, Global, Usage, client_urls, memory_budget, output, signals, telemetry};
use crate::address::{self, host_and_port};
use crate::api::{self, Server};
use crate::backup::{Repository, Schedule};
use crate::config::{self, ConfigFile, EtcdListen, Listen};
use crate::node::Node;
use crate::node::config::NodeConfig;
use crate::node::founding::{self, DirectoryContents};
use crate::service::ServiceOptions;
use crate::time::Clock;
use crate::toolchain::terminal::text;

/// Run a node
#[derive(Debug, Default, Args)]
#[command(
    after_help = "When the node is ready, it prints its addresses on one line to standard error, and with \
        --json also as one object to standard output. With port 0 the system chooses a port.\nSIGTERM and \
        SIGINT stop the node cleanly; a second one ends it at once. Exits with 1 and prints the reason if \
        the node cannot start, or stops because its disk failed.\n\nA node that listens beyond loopback has \
        TLS and users. It keeps the token of an administrator in the file `admin-token` of its data \
        directory. A further node needs that token to join.\n\nExamples:\n  statehouse serve --data-dir \
        /var/lib/statehouse --name a\n  statehouse serve --data-dir /var/lib/statehouse --name b --join \
        10.0.0.1:7070\n  statehouse serve --config /etc/statehouse.toml --http 127.0.0.1:7072\n  statehouse \
        serve --print-config > statehouse.toml"
)]
pub struct Serve {
    /// Directory for all data of the node; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Name of the node [default: node-1]
    #[arg(long, value_name = "NAME", value_parser = node_name)]
    name: Option<String>,
    /// Zone of the node, such as a rack or a data centre; the replicas of a machine go to different zones
    #[arg(long, value_name = "NAME", value_parser = config::zone)]
    zone: Option<String>,
    /// Address for clients [default: 127.0.0.1:7070]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    client: Option<String>,
    /// Address for other nodes [default: 127.0.0.1:7071]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    peer: Option<String>,
    /// Address for the HTTP API, the console, /metrics, /healthz and /readyz [default: none]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    http: Option<String>,
    #[command(flatten)]
    access: ClientAccess,
    #[command(flatten)]
    public_port: PublicPort,
    /// Address for clients of etcd's v3 API [default: none]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    etcd: Option<String>,
    /// The machine of builtin:kv that is created with a new cluster; it answers the clients of --etcd
    /// [default: kv]
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// URLs of this node for clients of etcd, separated by commas; needed if they cannot use the address of
    /// --etcd, because it is 0.0.0.0 or behind a proxy
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = config::client_url)]
    etcd_advertise: Vec<String>,
    /// Web pages that may use etcd's API as JSON, such as `https://app.example.com`, separated by commas; *
    /// allows all [default: none]
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = api::parse_origin)]
    etcd_origins: Vec<String>,
    /// Addresses or networks of proxies whose header X-Forwarded-For names the client, separated by commas
    /// [default: none]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    trusted_proxies: Vec<String>,
    /// Budget of memory, such as 4GiB, of which all caches and queues are shares [default: the memory of the
    /// computer or its container]
    #[arg(long, value_name = "SIZE", value_parser = memory_budget::parse)]
    memory: Option<u64>,
    /// After an upgrade of Statehouse, run for this long before the cluster's version may rise, which ends
    /// the way back [default: 3d]
    #[arg(long, value_name = "TIME", value_parser = hold_ms)]
    hold_version: Option<u64>,
    /// Begin a new cluster without a machine, unless --etcd needs one
    #[arg(long)]
    no_machine: bool,
    /// Send the spans of traced requests to this collector (OTLP over gRPC) instead of the log
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    otlp: Option<String>,
    /// Host name or IP address at which others reach this computer; needed if the node listens on all
    /// addresses, such as 0.0.0.0:7070. With a port, other nodes connect to that port
    #[arg(long, value_name = "HOST[:PORT]", value_parser = address::advertised)]
    advertise: Option<String>,
    // Has no effect. A node that was founded with this option restarts with an unchanged command line.
    #[arg(long, hide = true)]
    bootstrap: bool,
    /// Join the cluster of the node at this client address if the data directory is empty; several addresses,
    /// separated by commas, are tried in turn. A member finds the other nodes through them if they have moved
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = address::server)]
    join: Vec<String>,
    /// Write a token of an administrator, valid for an hour, to this new file: the way back in when all
    /// passwords are lost
    #[arg(long, value_name = "FILE")]
    rescue_token: Option<PathBuf>,
    /// Configuration file; flags take precedence over it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    tls: NodeTls,
    #[command(flatten)]
    audit: NodeAudit,
    #[command(flatten)]
    backups: NodeBackups,
    #[command(flatten)]
    standby: NodeStandby,
    /// Print a configuration file with every setting, its default and range, and exit
    // It would otherwise stand under the heading of the options before it.
    #[arg(long, help_heading = None)]
    print_config: bool,
}

/// The flags that say which clients a node serves.
#[derive(Clone, Debug, Default, Args)]
pub struct ClientAccess {
    /// Web pages that may use the HTTP API, such as `https://app.example.com`, separated by commas; * allows
    /// all [default: none]
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = api::parse_origin)]
    pub http_origins: Vec<String>,
    /// Further names under which clients reach the node, such as that of a load balancer, separated by commas
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = api::parse_host)]
    pub hosts: Vec<String>,
    /// Open the node: everybody who reaches its ports may read and change all data, without TLS
    #[arg(long)]
    pub insecure: bool,
}

impl ClientAccess {
    /// Lets `server` serve these clients, and the pages of `etcd_origins` on etcd's port.
    pub fn apply(&self, server: Server, etcd_origins: &[String]) -> anyhow::Result<Server> {
        let server = server.with_origins(&self.http_origins, etcd_origins)?.with_hosts(&self.hosts)?;
        Ok(if self.insecure { server.insecure() } else { server })
    }
}

pub fn node_name(text: &str) -> Result<String, String> {
    config::check_node_name(text).map(|()| text.to_string())
}

fn hold_ms(text: &str) -> Result<u64, String> {
    Some(duration::milliseconds(text)?)
        .filter(|hold_ms| *hold_ms <= VERSION_HOLD_MS_MAX)
        .ok_or_else(|| "a time from 0s to 365d is expected".into())
}

impl Serve {
    pub async fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        if self.print_config {
            output::line(config::example().trim_end())?;
            return Ok(ExitCode::SUCCESS);
        }
        signals::ignore_hangups()?;
        let mut file = self.merged()?;
        let name = file.name.as_deref().unwrap_or(lifecycle::NODE_NAME);
        let collector = file.otlp.as_deref().map(|address| Collector { address, node: name });
        let _export = telemetry::start(global, "info", collector)?;
        let _allocator = memory_budget::apply(&mut file);
        let data_dir = file.data_dir.clone().ok_or_else(|| {
            Usage("no data directory: give --data-dir, or `data_dir` in the file of --config".into())
        })?;
        let data_dir = std::path::absolute(data_dir)?;
        let mut listen = listen(&file);
        client_urls::check(&listen)?;
        let access = ClientAccess {
            http_origins: file.http_origins.clone(),
            hosts: file.hosts.clone(),
            insecure: file.insecure == Some(true),
        };
        let (node, protection) = self.prepare(&file, &mut listen, &data_dir, &access, global).await?;
        let audit = audit::of_node(&file.audit)?;
        let backups = self.backups.schedule(&file.backup)?.map(|(to, schedule)| (Arc::new(to), schedule));
        let archive = backups.clone().and_then(|(to, schedule)| schedule.archives_cluster().then_some(to));
        let mut server = access.apply(Server::bind(&listen).await?, &file.etcd_origins)?;
        server = server.with_trusted_proxies(&file.trusted_proxies)?;
        if let Some(files) = &protection.optional_tls {
            server = server.with_optional_tls(files)?;
        }
        let hold = self.hold_version.or(file.hold_version_ms).map_or(VERSION_HOLD, Duration::from_millis);
        let public = self.public_port.bind(&mut server, &file).await?;
        if let Some(audit) = audit {
            server = server.with_audit_log(&audit)?;
        }
        let name = file.etcd_machine.as_deref().unwrap_or(config::ETCD_MACHINE);
        let first_machine = file.first_machine.unwrap_or(true).then_some(name);
        let mut options =
            ServiceOptions::default().with_limits(file.limits).with_first_machine(first_machine);
        options.is_standby = self.standby.is_wanted();
        options.version_hold = hold;
        let daemon = match lifecycle::start(node, server, &listen, options, archive).await {
            Err(why) if why.is::<StoppedEarly>() => {
                tracing::info!("stopped: {why}");
                return Ok(ExitCode::SUCCESS);
            }
            Err(why) => return restart::if_healable(why, Duration::ZERO).await,
            Ok(daemon) => daemon,
        };
        if let Err(why) = self.begin_work(&daemon.node, protection, backups).await {
            daemon.node.shutdown().await;
            return Err(why);
        }
        lifecycle::notify_supervisor(sd_notify::NotifyState::Ready);
        announce(&daemon, public, global.json)?;
        let clock = Clock::start();
        match daemon.until_end().await {
            Err(why) => restart::if_healable(why, Duration::from_nanos(clock.elapsed_ns())).await,
            ended => ended,
        }
    }

    /// Checks the data directory, and gives the node and the ports of `listen` their certificates.
    async fn prepare(
        &self,
        file: &ConfigFile,
        listen: &mut Listen,
        data_dir: &Path,
        access: &ClientAccess,
        global: &Global,
    ) -> anyhow::Result<(NodeConfig, Protection)> {
        let contents = DirectoryContents::of(data_dir)?;
        self.check_directory(file, data_dir, contents)?;

        // A member must start although the token with which it has joined is gone.
        let mut global = global.clone();
        if contents.has_node
            && !file.join.is_empty()
            && let Err(why) = global.token_authority()
        {
            tracing::warn!(why = format!("{why:#}"), "the node starts without its token for --join");
            global = Global { token: None, token_file: None, read_token: OnceLock::new(), ..global };
        }

        let exposure = Exposure {
            file,
            listen,
            hosts: &access.hosts,
            data_dir,
            is_insecure: access.insecure,
            is_new_standby: self.standby.is_wanted() && !contents.has_node,
        };
        let protection = exposure.protect(&global).await?;
        listen.tls = tls::for_clients(&protection.tls)?;

        // The members' ports for clients have the same kind of certificate as this node's.
        let trusted = if file.tls.cert.is_some() { &file.tls } else { &protection.tls };
        let joining = |addresses: &[String]| tls::joining_client(addresses, trusted, &global);
        let node = NodeConfig {
            bootstrap: contents.is_founding || self.standby.is_wanted(),
            peer_tls: tls::for_peers(&protection.tls)?,
            peer_names: file.tls.peer_names.clone(),
            ..lifecycle::node_config(file, data_dir.to_owned(), listen, joining)?
        };
        Ok((node, protection))
    }

    /// Checks that a directory without a node has exactly one way into a cluster.
    fn check_directory(
        &self,
        file: &ConfigFile,
        data_dir: &Path,
        contents: DirectoryContents,
    ) -> anyhow::Result<()> {
        if contents.has_node {
            return Ok(());
        }

        founding::check_usable(data_dir)?;
        let joins = !file.join.is_empty();
        if contents.is_founding && joins {
            return Err(Usage(format!(
                "`statehouse init` has founded a new cluster in {}, so its node cannot join another: start \
                 it without --join, or empty the directory",
                data_dir.display()
            ))
            .into());
        }
        if !contents.is_founding && !joins && !self.standby.is_wanted() {
            return Err(founding::not_founded(data_dir).into());
        }
        Ok(())
    }

    /// Does what the options ask of a node that has started.
    async fn begin_work(
        &self,
        node: &Node,
        protection: Protection,
        backups: Option<(Arc<Repository>, Schedule)>,
    ) -> anyhow::Result<()> {
        self.standby.start(node, backups.as_ref().map(|(repository, _)| &**repository)).await?;
        if protection.needs_users {
            closing::enable_users(node).await?;
        }

        if let Some(path) =
            self.rescue_token.as_ref().filter(|path| !restart::has_restarted() || !path.exists())
        {
            admin_token::write_rescue_token(node, path, protection.authority.as_deref())?;
        }
        let has_tls = protection.tls.cert.is_some() || protection.optional_tls.is_some();
        if has_tls && let Some(path) = admin_token::keep_current(node, protection.authority) {
            tracing::info!("clients and further nodes connect with the token in {}", path.display());
        }

        if let Some((repository, schedule)) = backups {
            node.run_schedule(repository, schedule);
        }
        Ok(())
    }

    /// Merges the configuration file with the flags, which take precedence.
    fn merged(&self) -> anyhow::Result<ConfigFile> {
        let file = match &self.config {
            Some(path) => read(path)?,
            None => Default::default(),
        };
        let list = |flag: &[String], file: Vec<String>| if flag.is_empty() { file } else { flag.to_vec() };
        let file = ConfigFile {
            data_dir: self.data_dir.clone().or(file.data_dir),
            name: self.name.clone().or(file.name),
            zone: self.zone.clone().or(file.zone),
            first_machine: match (self.no_machine, &self.machine) {
                (true, _) => Some(false),
                (_, Some(_)) => Some(true),
                _ => file.first_machine,
            },
            join: list(&self.join, file.join),
            advertise: self.advertise.clone().or(file.advertise),
            client: self.client.clone().or(file.client),
            peer: self.peer.clone().or(file.peer),
            http: self.http.clone().or(file.http),
            http_origins: list(&self.access.http_origins, file.http_origins),
            etcd: self.etcd.clone().or(file.etcd),
            etcd_machine: self.machine.clone().or(file.etcd_machine),
            etcd_advertise: list(&self.etcd_advertise, file.etcd_advertise),
            etcd_origins: list(&self.etcd_origins, file.etcd_origins),
            otlp: self.otlp.clone().or(file.otlp),
            tls: self.tls.merged(file.tls),
            audit: self.audit.merged(file.audit),
            trusted_proxies: list(&self.trusted_proxies, file.trusted_proxies),
            memory_bytes: self.memory.or(file.memory_bytes),
            hosts: list(&self.access.hosts, file.hosts),
            insecure: if self.access.insecure { Some(true) } else { file.insecure },
            ..file
        };
        Ok(file)
    }
}

fn read(path: &Path) -> anyhow::Result<ConfigFile> {
    let text = text::file(path)?;
    if text.lines().any(|line| line.starts_with("-----BEGIN ")) {
        // The parser would quote parts of a private key.
        let why = "has the contents of a PEM file: a configuration file names such files by their paths";
        return Err(Usage(format!("{} {why}", path.display())).into());
    }
    ConfigFile::parse(&text)
        .map_err(|errors| Usage(format!("{} has mistakes:\n{errors}", path.display())).into())
}

fn listen(file: &ConfigFile) -> Listen {
    let default = Listen::default();
    Listen {
        client: file.client.clone().unwrap_or(default.client),
        peer: file.peer.clone().or(default.peer),
        advertise: file.advertise.as_deref().map(|address| address::host(address).to_owned()),
        http: file.http.clone(),
        etcd: file.etcd.clone().map(|address| EtcdListen {
            address,
            machine: file.etcd_machine.clone().unwrap_or_else(|| config::ETCD_MACHINE.to_owned()),
        }),
        etcd_advertise: file.etcd_advertise.clone(),
        tls: None,
    }
}

/// Reports that the node serves, with its addresses. People read this, and programs wait for it.
fn announce(daemon: &Daemon, public: Option<SocketAddr>, as_json: bool) -> anyhow::Result<()> {
    let status = daemon.node.status();
    let addresses = &daemon.addresses;
    let http = addresses.http.map(|http| http.to_string());
    let etcd = addresses.etcd.map(|etcd| etcd.to_string());
    if as_json {
        output::json(&json!({
            "ready": {
                "name": status.name,
                "client": addresses.client.to_string(),
                "peer": addresses.peer,
                "http": http,
                "public": public.map(|public| public.to_string()),
                "etcd": etcd,
                "data_dir": status.data_dir,
            }
        }))?;
    }
    let http = http.map(|http| format!(", http {http}")).unwrap_or_default();
    let peer = addresses.peer.as_ref().map(|peer| format!(", peer {peer}")).unwrap_or_default();
    let (name, data) = (status.name, status.data_dir.display());
    let client = addresses.client;
    let public = public.map(|public| format!(", public {public}")).unwrap_or_default();
    let etcd = etcd.map(|etcd| format!(", etcd {etcd}")).unwrap_or_default();
    output::notice(format_args!(
        "node {name} is ready: client {client}{peer}{http}{public}{etcd}, data {data}"
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_go_before_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s.toml");
        let text = "data_dir = 'f'\nname = 'file'\ninsecure = true\n[listen]\nclient = 'f:1'\nhttp = 'f:2'\n";
        std::fs::write(&path, text).unwrap();
        let flags = Serve {
            config: Some(path),
            name: Some("flag".into()),
            http: Some("g:3".into()),
            ..Serve::default()
        };
        let merged = flags.merged().unwrap();
        assert_eq!(merged.data_dir, Some("f".into()));
        assert_eq!(merged.name.as_deref(), Some("flag"));
        assert_eq!(merged.insecure, Some(true));
        let listen = listen(&merged);
        assert_eq!((listen.client.as_str(), listen.http.as_deref()), ("f:1", Some("g:3")));
        assert_eq!(listen.peer.as_deref(), Some(config::PEER_ADDRESS));
    }

    #[test]
    fn mistakes_in_the_file_are_a_usage_error_with_all_lines() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s.toml");
        std::fs::write(&path, "nam = 'x'\n[limits]\ncommand_bytes_max = 0\n").unwrap();
        let error = Serve { config: Some(path), ..Serve::default() }.merged().unwrap_err();
        let text = error.downcast_ref::<Usage>().expect("a usage error").to_string();
        assert!(text.contains("line 1: ") && text.contains("line 3: "), "{text}");
    }
}

//! The options for certificates: those of every command, and those of a node.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;

use super::lifecycle::NODE_NAME;
use super::{Global, Usage, output};
use crate::address;
use crate::config::{self, ConfigFile, Listen, TlsSettings, is_unspecified};
use crate::node::Node;
use crate::tls::{AutoTls, TlsFiles};

/// Options of `serve` for the certificates of a node.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "TLS options")]
pub struct NodeTls {
    /// Make the certificates of the cluster, and use TLS for clients and between nodes; the other nodes need
    /// tls/ca.pem and tls/ca-key.pem from the data directory of the first one
    #[arg(long, conflicts_with_all = ["cert", "key", "peer_ca", "peer_cert", "peer_key"])]
    auto_tls: bool,
    /// Certificate of the node (PEM, with its chain): clients then connect with TLS
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Accept only clients with a certificate from this authority; the file may have revocation lists
    #[arg(long, value_name = "FILE")]
    client_ca: Option<PathBuf>,
    /// Encrypt traffic between nodes, and accept only nodes with a certificate from this authority
    #[arg(long, value_name = "FILE")]
    peer_ca: Option<PathBuf>,
    /// Accept only nodes whose certificate has one of these names, separated by commas; `*.example.com`
    /// stands for all hosts of a domain [default: any name]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = config::peer_name)]
    peer_names: Vec<String>,
    /// Certificate of the node for other nodes [default: that of --cert]
    #[arg(long, value_name = "FILE")]
    peer_cert: Option<PathBuf>,
    /// Private key of --peer-cert
    #[arg(long, value_name = "FILE")]
    peer_key: Option<PathBuf>,
}

impl NodeTls {
    /// Merges the options with the configuration file. They take precedence.
    pub fn merged(&self, file: TlsSettings) -> TlsSettings {
        let NodeTls { auto_tls, cert, key, client_ca, peer_ca, peer_names, peer_cert, peer_key } =
            self.clone();
        TlsSettings {
            auto: if auto_tls { Some(true) } else { file.auto },
            cert: cert.or(file.cert),
            key: key.or(file.key),
            client_ca: client_ca.or(file.client_ca),
            peer_ca: peer_ca.or(file.peer_ca),
            peer_names: if peer_names.is_empty() { file.peer_names } else { peer_names },
            peer_cert: peer_cert.or(file.peer_cert),
            peer_key: peer_key.or(file.peer_key),
        }
    }
}

/// Makes the node's certificate if it is configured to do so.
///
/// # Errors
/// If certificates are configured as well, or the authority of the cluster is missing.
pub fn with_made(file: ConfigFile, data_dir: &Path, listen: &Listen) -> anyhow::Result<ConfigFile> {
    if file.tls.auto != Some(true) {
        return Ok(file);
    }
    let TlsSettings { cert, key, peer_ca, peer_cert, peer_key, .. } = &file.tls;
    if [cert, key, peer_ca, peer_cert, peer_key].iter().any(|path| path.is_some()) {
        bail!(Usage("with --auto-tls the node makes its certificates: leave the others out".into()));
    }
    let directory = data_dir.join("tls");
    let node = file.name.as_deref().unwrap_or(NODE_NAME);
    // A restored directory has no certificates, and there is no other node to copy them from.
    let is_founder = !directory.join("ca.pem").exists() && Node::is_founder(data_dir)?;
    let begins = file.bootstrap == Some(true) || (is_founder && file.join.is_empty());
    let made = AutoTls::make(&directory, node, &hosts(listen), begins)?;
    if is_founder {
        output::notice("made a new authority: clients and the other nodes need its files");
    }
    output::notice(format_args!("clients trust this cluster with --ca {}", made.authority.display()));
    let tls = TlsSettings {
        cert: Some(made.certificate),
        key: Some(made.key),
        peer_ca: Some(made.authority),
        client_ca: file.tls.client_ca,
        peer_names: file.tls.peer_names,
        ..TlsSettings::default()
    };
    Ok(ConfigFile { tls, ..file })
}

/// The hosts at which others reach a node.
fn hosts(listen: &Listen) -> Vec<String> {
    let etcd = listen.etcd.as_ref().map(|etcd| &etcd.address);
    let addresses = [Some(&listen.client), listen.peer.as_ref(), listen.http.as_ref(), etcd];
    let urls = listen.etcd_advertise.iter().filter_map(|url| url.split_once("://"));
    let listened = addresses.into_iter().flatten().map(|address| &**address);
    let mut hosts: Vec<String> = listened
        .chain(urls.map(|(_, address)| address))
        .filter(|address| !is_unspecified(address))
        .map(address::host)
        .chain(listen.advertise.as_deref())
        .chain(["localhost", "127.0.0.1", "::1"])
        .map(|host| host.trim_matches(['[', ']']).to_owned())
        .collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// The files for the node's ports for clients. `None`: they do without TLS.
///
/// # Errors
/// If a setting lacks another one that it needs.
pub fn for_clients(settings: &TlsSettings) -> Result<Option<TlsFiles>, Usage> {
    let TlsSettings { cert, key, client_ca, .. } = settings.clone();
    if cert.is_none() && key.is_none() {
        return match client_ca {
            None => Ok(None),
            Some(_) => {
                Err(Usage("--client-ca needs the node's own certificate: add --cert and --key".into()))
            }
        };
    }
    Ok(Some(TlsFiles { certificate: cert, key, authorities: client_ca.into_iter().collect() }))
}

/// The files for connections between nodes. `None`: they do without TLS.
///
/// # Errors
/// If a setting lacks another one that it needs.
pub fn for_peers(settings: &TlsSettings) -> Result<Option<TlsFiles>, Usage> {
    let TlsSettings { cert, key, peer_cert, peer_key, peer_ca, .. } = settings.clone();
    let has_own = peer_cert.is_some() || peer_key.is_some();
    let (certificate, key) = if has_own { (peer_cert, peer_key) } else { (cert, key) };
    match peer_ca {
        Some(_) if certificate.is_none() && key.is_none() => Err(Usage(
            "--peer-ca needs the node's own certificate: add --cert and --key, or --peer-cert and --peer-key"
                .into(),
        )),
        Some(authority) => Ok(Some(TlsFiles { certificate, key, authorities: vec![authority] })),
        None if has_own => Err(Usage(
            "--peer-cert needs the authority of the other nodes: add --peer-ca, or anybody could be a node"
                .into(),
        )),
        None if !settings.peer_names.is_empty() => {
            Err(Usage("--peer-names are looked for in certificates: add --peer-ca or --auto-tls".into()))
        }
        None => Ok(None),
    }
}

/// The files with which a node connects to a member of the cluster that it joins: by default its own.
pub fn for_joining(settings: &TlsSettings, global: &Global) -> TlsFiles {
    let given = global.tls();
    let TlsSettings { cert, key, client_ca, peer_cert, peer_key, peer_ca, .. } = settings.clone();
    let (certificate, key) = match (given.certificate, cert) {
        (Some(certificate), _) => (Some(certificate), given.key),
        (None, Some(certificate)) => (Some(certificate), key),
        (None, None) => (peer_cert, peer_key),
    };
    let authorities = match given.authorities {
        none if none.is_empty() => client_ca.into_iter().chain(peer_ca).collect(),
        given => given,
    };
    TlsFiles { certificate, key, authorities }
}

//! The options for certificates: those of every command, and those of a node.

use std::path::PathBuf;

use clap::Args;

use super::{Global, Usage};
use crate::client::Client;
use crate::config::{self, TlsSettings};
use crate::tls::TlsFiles;

/// Options of `serve` for the certificates of a node.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "TLS options")]
pub struct NodeTls {
    /// Certificate of the node for clients (PEM, with its chain) [default: one of the cluster's own
    /// authority]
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
        let NodeTls { cert, key, client_ca, peer_ca, peer_names, peer_cert, peer_key } = self.clone();
        TlsSettings {
            public_cert: file.public_cert,
            public_key: file.public_key,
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
            Err(Usage("--peer-names are looked for in certificates: add --peer-ca".into()))
        }
        None => Ok(None),
    }
}

/// The client through which a node joins the cluster at `addresses`.
pub fn joining_client(
    addresses: &[String],
    settings: &TlsSettings,
    global: &Global,
) -> anyhow::Result<Client> {
    global.authenticated(global.trusting(Client::secure(addresses, for_joining(settings, global))?)?)
}

/// The files with which a node connects to a member of the cluster that it joins: by default its own.
fn for_joining(settings: &TlsSettings, global: &Global) -> TlsFiles {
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

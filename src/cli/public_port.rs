//! The options of `serve` for the port that may face the internet.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::config::ConfigFile;
use clap::Args;

use super::{Usage, client_urls};
use crate::address::{self, host_and_port};
use crate::api::Server;
use crate::tls::TlsFiles;

// The public port and its certificate.
#[derive(Debug, Default, Args)]
pub struct PublicPort {
    /// Address that may face the internet: serves only the calls of end users, hooks and sites
    /// [default: none]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    public: Option<String>,
    /// Certificate of --public (PEM, with its chain); needed unless a proxy ends TLS
    #[arg(long, value_name = "FILE")]
    public_cert: Option<PathBuf>,
    /// Private key of --public-cert
    #[arg(long, value_name = "FILE")]
    public_key: Option<PathBuf>,
}

impl PublicPort {
    /// Binds the port, if the options or the configuration file have one. The options take precedence.
    pub async fn bind(&self, server: &mut Server, file: &ConfigFile) -> anyhow::Result<Option<SocketAddr>> {
        let refuse = |why: &str| Err(Usage(why.into()).into());
        let tls = match (
            self.public_cert.clone().or(file.tls.public_cert.clone()),
            self.public_key.clone().or(file.tls.public_key.clone()),
        ) {
            (None, None) => None,
            (certificate @ Some(_), key @ Some(_)) => {
                Some(TlsFiles { certificate, key, authorities: Vec::new() })
            }
            _ => return refuse("--public-cert and --public-key need each other: give both"),
        };
        let Some(public) = self.public.clone().or(file.public.clone()) else {
            return if tls.is_some() {
                refuse("--public-cert needs an address: add --public")
            } else {
                Ok(None)
            };
        };
        if tls.is_none()
            && file.trusted_proxies.is_empty()
            && !client_urls::is_loopback(address::host(&public))
        {
            return refuse(&format!(
                "--public {public} would send tokens without TLS: add --public-cert and --public-key, or \
                 name the proxy that ends TLS in --trusted-proxies"
            ));
        }
        Ok(Some(server.bind_public(&public, tls.as_ref()).await?))
    }
}

//! TLS: certificates, keys and authorities in PEM files, for clients, servers and peers.
//!
//! Promises: changed files are reloaded for the next connection, without a restart, and open connections
//! continue; if the new files do not fit together, the former ones stay in use, with a warning. Every failure
//! names the file or the other end, the reason and the remedy.
//!
//! # Layout
//! - `files`: reads the files; `reload`: reloads them when they change
//! - `client`, `server`: the two ends of a connection
//! - `auto`: makes the certificates of a cluster; `reason`: describes errors of the TLS library

mod auto;
mod client;
mod files;
mod reason;
mod reload;
mod server;

#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

pub use self::auto::AutoTls;
pub use self::client::{ClientStream, Rejection, TlsClient, server_name};
pub use self::files::{certificate_user, first_expiry};
pub use self::reason::{TlsError, of as reason_of};
pub use self::server::{ClientCertificate, TlsServer, close_after};

/// Paths of the PEM files with which one end of a connection identifies itself and checks the other end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The own certificate, followed by those of the authorities between it and the root. A client may do
    /// without.
    pub certificate: Option<PathBuf>,
    /// The private key of the own certificate, without a pass phrase.
    pub key: Option<PathBuf>,
    /// Authorities from which the other end must have its certificate. Without them a client accepts those of
    /// the system, and a server accepts clients without a certificate.
    pub authorities: Vec<PathBuf>,
}

impl TlsFiles {
    /// Whether no file is named.
    pub fn is_empty(&self) -> bool {
        *self == TlsFiles::default()
    }
}

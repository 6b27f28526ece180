//! TLS: certificates, keys and authorities in PEM files, for clients, servers and peers.
//!
//! Promises: changed files are reloaded for the next connection, without a restart, and open connections
//! continue unless their certificate is revoked, or a client's expires; if the new files cannot be used, the
//! former ones stay in use until they can. Every failure names the file or the other end, the reason and the
//! remedy, and never shows the contents of a file.
//!
//! # Layout
//! - `pem`, `files`: read the files; `contents`: what was read; `reload`: reloads files when they change
//! - `client`, `server`: the two ends of a connection
//! - `verifier`: checks the other end's certificate; `revocation`: revocation lists
//! - `auto`: makes the certificates of a cluster; `reason`: describes errors of the TLS library

#[cfg(feature = "server")]
mod auto;
mod client;
mod contents;
mod files;
mod pem;
mod reason;
mod reload;
mod revocation;
mod server;
mod verifier;

#[cfg(all(feature = "server", any(test, feature = "testing")))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

#[cfg(feature = "server")]
pub use self::auto::{AutoTls, ClusterAuthority};
pub use self::client::{ClientStream, Rejection, TlsClient, server_name};
pub use self::files::{KEY_AS_PATH, is_key_text};
pub use self::files::{certificate_user, first_expiry};
pub use self::reason::{TlsError, of as reason_of};
pub use self::reload::TlsStatus;
pub use self::server::{ClientCertificate, HANDSHAKE_RECORD, TlsServer, close_after};
pub use self::server::{Expiry, RevocationCheck};

/// Paths of the PEM files with which one end of a connection identifies itself and checks the other end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The own certificate, followed by those of the authorities between it and the root. A client may do
    /// without.
    pub certificate: Option<PathBuf>,
    /// The private key of the own certificate, without a pass phrase.
    pub key: Option<PathBuf>,
    /// Authorities from which the other end must have its certificate. Without them a client accepts those of
    /// the system, and a server accepts clients without a certificate. The files may also have revocation
    /// lists.
    pub authorities: Vec<PathBuf>,
}

impl TlsFiles {
    /// Whether no file is named.
    pub fn is_empty(&self) -> bool {
        *self == TlsFiles::default()
    }
}

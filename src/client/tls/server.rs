//! The accepting end.

use std::io;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, CommonState, ServerConfig};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::contents::TlsContents;
use super::reload::{Make, Reloaded};
use super::verifier::Verifier;
use super::{TlsFiles, TlsStatus, files, reason};
use crate::error::Error;
use crate::time::Clock;

/// The first byte of a connection with TLS: a record of the handshake.
pub const HANDSHAKE_RECORD: u8 = 22;
/// At most one failed handshake is logged in this time, so that strangers cannot fill a disk.
const LOG_INTERVAL_MS: u64 = 1_000;
/// How often an open connection in use is checked against the revocation lists.
const REVOCATION_INTERVAL_MS: u64 = 500;
/// How often the wall clock is compared with a certificate's expiry, because that clock may jump.
const EXPIRY_INTERVAL_MS: u64 = 60_000;

/// Whether clients must show a certificate, if the server has authorities to check it with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificate {
    /// Connections without one are refused.
    Required,
    /// A client may do without, but one that it shows must be valid.
    Optional,
}

/// How long the other end has to read a last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections that wait for that at the same time. More are closed at once.
static CLOSING: Semaphore = Semaphore::const_new(64);

/// Closes a connection after a last message, in the background. If it was closed with data that nobody has
/// read, the other end could lose what was sent before.
pub fn close_after(mut stream: TcpStream, message: Vec<u8>) {
    let Ok(place) = CLOSING.try_acquire() else { return };
    tokio::spawn(tokio::time::timeout(CLOSE_TIMEOUT, async move {
        let _place = place;
        stream.write_all(&message).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    }));
}

/// Accepts connections with TLS.
pub struct TlsServer {
    config: Arc<Reloaded<ServerConfig>>,
    has_authorities: bool,
    clock: Clock,
    next_log_ms: AtomicU64,
}

// A panic while files are read leaves the former ones in use.
impl RefUnwindSafe for TlsServer {}

impl TlsServer {
    /// Reads the files. The protocols are in the order of preference.
    ///
    /// # Errors
    /// `Invalid` names the file and the reason.
    pub fn new(
        files: TlsFiles,
        protocols: &'static [&'static str],
        client: ClientCertificate,
    ) -> Result<TlsServer, Error> {
        let make = move |contents: &TlsContents| {
            contents.check_for_server()?;
            config(contents, protocols, client, &[])
        };
        TlsServer::load(files, Box::new(make))
    }

    /// Reads the files for connections from other nodes, which must have one of `names` if there are any.
    pub fn for_peers(files: TlsFiles, names: Vec<String>) -> Result<TlsServer, Error> {
        let make = move |contents: &TlsContents| {
            contents.check_for_peer(&names)?;
            config(contents, &[], ClientCertificate::Required, &names)
        };
        TlsServer::load(files, Box::new(make))
    }

    fn load(files: TlsFiles, make: Make<ServerConfig>) -> Result<TlsServer, Error> {
        let has_authorities = !files.authorities.is_empty();
        let config = Arc::new(Reloaded::new(files, make)?);
        Ok(TlsServer { config, has_authorities, clock: Clock::start(), next_log_ms: AtomicU64::new(0) })
    }

    /// Reloads the files if they have changed, and returns what the next connection would use.
    pub fn status(&self) -> TlsStatus {
        self.config.status()
    }

    /// The check for a connection whose handshake is complete. `None` if the other end has no certificate.
    pub fn revocation_check(&self, connection: &CommonState) -> Option<RevocationCheck> {
        let chain = connection.peer_certificates()?.to_vec();
        Some(RevocationCheck { config: self.config.clone(), chain, clock: self.clock, next_ms: 0 })
    }

    /// The settings made of the present files.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.get()
    }

    /// Whether it asks clients for certificates.
    pub fn has_authorities(&self) -> bool {
        self.has_authorities
    }

    /// Logs why a connection was not accepted.
    pub fn log_failure(&self, from: &dyn std::fmt::Display, error: &io::Error) {
        let now_ms = self.clock.now().monotonic_ms;
        let next_ms = self.next_log_ms.load(Ordering::Relaxed);
        if now_ms < next_ms {
            return;
        }
        let later_ms = now_ms + LOG_INTERVAL_MS;
        let taken =
            self.next_log_ms.compare_exchange(next_ms, later_ms, Ordering::Relaxed, Ordering::Relaxed);
        if taken.is_ok() {
            let why = reason::of(error).unwrap_or_else(|| error.to_string());
            tracing::warn!(%from, why, "a TLS connection was not accepted");
        }
    }
}

/// Ends an open connection when the certificate of its other end is revoked.
pub struct RevocationCheck {
    config: Arc<Reloaded<ServerConfig>>,
    chain: Vec<CertificateDer<'static>>,
    clock: Clock,
    next_ms: u64,
}

impl RevocationCheck {
    /// Fails if the certificate is revoked. Cheap enough for every read and write.
    pub fn run(&mut self) -> io::Result<()> {
        let now_ms = self.clock.elapsed_ns() / 1_000_000;
        if now_ms < self.next_ms {
            return Ok(());
        }
        if self.config.contents().revocations.has_any(&self.chain) {
            let revoked = rustls::Error::from(CertificateError::Revoked);
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, revoked));
        }
        self.next_ms = now_ms + REVOCATION_INTERVAL_MS;
        Ok(())
    }
}

/// The time from which the certificates of an open connection are no longer valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    wall_ms: u64,
}

impl Expiry {
    /// The expiry of a chain that was just verified; `None` for an empty one. Intermediate certificates that
    /// have expired already do not count, since the verification did without them.
    pub fn of(chain: &[CertificateDer<'static>]) -> Option<Expiry> {
        let now_ms = Clock::start().now().wall_ms;
        // A certificate is still valid during its last second (RFC 5280, section 4.1.2.5).
        let mut ends_ms = files::ends(chain).map(|last| u64::try_from(last + 1).unwrap_or(0) * 1_000);
        let own_ms = ends_ms.next()?;
        Some(Expiry { wall_ms: ends_ms.filter(|end_ms| *end_ms > now_ms).fold(own_ms, u64::min) })
    }

    /// Waits until that time.
    pub async fn reached(self) {
        let clock = Clock::start();
        while let left_ms @ 1.. = self.wall_ms.saturating_sub(clock.now().wall_ms) {
            tokio::time::sleep(Duration::from_millis(left_ms.min(EXPIRY_INTERVAL_MS))).await;
        }
    }
}

fn config(
    contents: &TlsContents,
    protocols: &[&str],
    client: ClientCertificate,
    names: &[String],
) -> Result<ServerConfig, Error> {
    let identity = contents.identity.clone();
    let identity =
        identity.ok_or_else(|| Error::Invalid("a server needs a certificate and its private key".into()))?;
    let provider = files::provider();
    let verifier: Arc<dyn ClientCertVerifier> = match contents.roots.clone() {
        None => Arc::new(NoClientAuth),
        Some(roots) => {
            let library = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
            let library = match client {
                ClientCertificate::Required => library,
                ClientCertificate::Optional => library.allow_unauthenticated(),
            };
            let library = library
                .build()
                .map_err(|why| Error::Invalid(format!("the authorities of clients cannot be used: {why}")))?;
            Arc::new(Verifier { library, revocations: contents.revocations.clone(), names: names.to_vec() })
        }
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|why| Error::Invalid(format!("TLS cannot be used: {why}")))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    if contents.roots.is_some() {
        // A resumed session would not check the client's certificate again, not even whether it has expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(config)
}

#[cfg(test)]
mod tests {
    use rcgen::date_time_ymd;

    use super::*;
    use crate::tls::testing::Authority;

    #[test]
    fn a_chain_expires_with_the_first_certificate_that_it_may_need() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::new(directory.path(), "users");
        let until = |year: &i32| {
            let end = date_time_ymd(*year, 1, 1);
            files::certificates(&authority.issue_with("ann", &[], |params| params.not_after = end).0).unwrap()
        };
        for (years, first) in
            [([2200, 2300], 2200), ([2300, 2200], 2200), ([2200, 2020], 2200), ([2020, 2200], 2020)]
        {
            let wall_ms = date_time_ymd(first, 1, 1).unix_timestamp() as u64 * 1_000 + 1_000;
            let chain = Vec::from_iter(years.iter().flat_map(until));
            assert_eq!(Expiry::of(&chain), Some(Expiry { wall_ms }), "{years:?}");
        }
        assert_eq!(Expiry::of(&[]), None);
    }
}

//! The connecting end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::contents::TlsContents;
use super::reload::Reloaded;
use super::verifier::Verifier;
use super::{TlsError, TlsFiles, TlsStatus, files, reason};
use crate::error::Error;

/// Connects to servers, and checks their certificates.
pub struct TlsClient {
    config: Reloaded<ClientConfig>,
}

impl TlsClient {
    /// Reads the files. The protocols are in the order of preference.
    ///
    /// # Errors
    /// `Invalid` names the file and the reason.
    pub fn new(files: TlsFiles, protocols: &'static [&'static str]) -> Result<TlsClient, Error> {
        let make = move |contents: &TlsContents| config(contents, roots(contents)?, protocols, &[]);
        Ok(TlsClient { config: Reloaded::new(files, Box::new(make))? })
    }

    /// Like [`new`](TlsClient::new), but trusts only the authority with this certificate (DER).
    pub(crate) fn trusting(
        authority: &[u8],
        files: TlsFiles,
        protocols: &'static [&'static str],
    ) -> Result<TlsClient, Error> {
        let mut roots = RootCertStore::empty();
        roots
            .add(authority.into())
            .map_err(|why| Error::Invalid(format!("the authority in the token cannot be used: {why}")))?;
        let roots = Arc::new(roots);

        let make = move |contents: &TlsContents| config(contents, roots.clone(), protocols, &[]);
        Ok(TlsClient { config: Reloaded::new(files, Box::new(make))? })
    }

    /// Reads the files for connections to other nodes, which must have one of `names` if there are any.
    pub fn for_peers(files: TlsFiles, names: Vec<String>) -> Result<TlsClient, Error> {
        let make = move |contents: &TlsContents| {
            contents.check_for_peer(&names)?;
            config(contents, roots(contents)?, &[], &names)
        };
        Ok(TlsClient { config: Reloaded::new(files, Box::new(make))? })
    }

    /// Reloads the files if they have changed, and returns what the next connection would use.
    pub fn status(&self) -> TlsStatus {
        self.config.status()
    }

    /// The settings made of the present files.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.get()
    }

    /// Begins TLS on a connection to `host`, which the server's certificate must name. `rejection` learns
    /// whether the server rejects the client.
    ///
    /// # Errors
    /// [`TlsError`] names the reason.
    pub async fn connect<S>(
        &self,
        host: &str,
        stream: S,
        rejection: Rejection,
    ) -> Result<ClientStream<S>, TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        *rejection.0.lock() = None;
        let connected = TlsConnector::from(self.config()).connect(server_name(host)?, stream).await;
        match connected {
            Ok(stream) => Ok(ClientStream { stream, rejection, is_accepted: false }),
            Err(error) => Err(TlsError(describe(&error))),
        }
    }
}

/// The name that a server's certificate must have, from the host of an address.
///
/// # Errors
/// If no certificate can name the host.
pub fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    let bare = host.trim_matches(['[', ']']);
    let bare = bare.split_once('%').map_or(bare, |(address, _interface)| address);
    ServerName::try_from(bare.to_owned())
        .map_err(|_| TlsError(format!("{host:?} is not a name that a certificate can have")))
}

/// The authorities in the files, or else those of the system.
fn roots(contents: &TlsContents) -> Result<Arc<RootCertStore>, Error> {
    match &contents.roots {
        Some(roots) => Ok(roots.clone()),
        None => of_system().map(Arc::new),
    }
}

fn config(
    contents: &TlsContents,
    roots: Arc<RootCertStore>,
    protocols: &[&str],
    names: &[String],
) -> Result<ClientConfig, Error> {
    let library: Arc<dyn ServerCertVerifier> =
        WebPkiServerVerifier::builder_with_provider(roots, files::provider())
            .build()
            .map_err(|why| Error::Invalid(format!("the authorities of servers cannot be used: {why}")))?;
    let verifier = Verifier { library, revocations: contents.revocations.clone(), names: names.to_vec() };
    let builder = ClientConfig::builder_with_provider(files::provider())
        .with_safe_default_protocol_versions()
        .map_err(|why| Error::Invalid(format!("TLS cannot be used: {why}")))?
        // The library's name for any verifier but its own, which this one calls first.
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match contents.identity.clone() {
        Some(identity) => {
            builder.with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(identity)))
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(config)
}

/// The authorities that the operating system trusts.
fn of_system() -> Result<RootCertStore, Error> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let why = found.errors.first().map(|why| format!(" ({why})")).unwrap_or_default();
        return Err(Error::Invalid(format!(
            "this system has no certificates of authorities{why}: name the file of the nodes' authority \
             (--ca)"
        )));
    }
    Ok(roots)
}

/// Describes an error to the user of a client, with the remedy.
fn describe(error: &io::Error) -> String {
    let Some(why) = reason::of(error) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof => "it closed the connection during the TLS handshake".into(),
            _ => format!("the TLS handshake failed: {error}"),
        };
    };
    let remedy = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => ": use a token of this cluster, or name the file of its authority (--ca)",
        Some(rustls::Error::InvalidMessage(_)) => {
            ": leave `https://` out, and the token or --ca of a closed cluster"
        }
        Some(rustls::Error::AlertReceived(_)) if reason::rejects_certificate(error) => {
            ": name one that it accepts (--client-cert, --client-key)"
        }
        _ => "",
    };
    format!("{why}{remedy}")
}

/// Why a server rejects the client's certificate, or the lack of one, if its last connection ended so.
///
/// With TLS 1.3 the server checks the certificate when the client may already send. The library above reports
/// such an end only as a closed connection. The server has processed nothing.
#[derive(Clone, Default)]
pub struct Rejection(Arc<Mutex<Option<TlsError>>>);

impl Rejection {
    /// The reason, if there is one.
    pub fn reason(&self) -> Option<TlsError> {
        self.0.lock().clone()
    }
}

/// A secure connection to a server.
pub struct ClientStream<S> {
    stream: TlsStream<S>,
    rejection: Rejection,
    is_accepted: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, into));
        if !self.is_accepted {
            self.is_accepted = read.is_ok();
            let error = read.as_ref().err().filter(|error| reason::rejects_certificate(error));
            *self.rejection.0.lock() = error.map(|error| TlsError(describe(error)));
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

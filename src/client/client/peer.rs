//! A node's address and the connection to it, with or without TLS.

use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::StdError as BoxError;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

use super::shared_stream::SharedStream;
use super::{CONNECT_TIMEOUT, CONNECTION_WINDOW_BYTES, Nodes, STREAM_WINDOW_BYTES};
use crate::address;
use crate::error::Error;
use crate::proto::{status, v1};
use crate::tls::{Rejection, TlsClient, TlsFiles};

/// The protocol of all connections.
const PROTOCOLS: &[&str] = &["h2"];

/// A node's address, and its connection, which is established when it is needed and again after a failure.
pub struct Peer {
    pub address: String,
    pub channel: Channel,
    pub tls: Option<Arc<TlsClient>>,
    pub(super) commands: SharedStream<v1::ApplyStreamRequest>,
    pub(super) queries: SharedStream<v1::QueryStreamRequest>,
    rejection: Rejection,
}

/// Creates peers from addresses as users write them.
pub struct Dialer {
    /// Made when it is first needed, because reading the system's authorities takes a while.
    tls: Option<Arc<TlsClient>>,
    files: TlsFiles,
    /// Whether addresses without a scheme use TLS.
    is_secure: bool,
}

impl Dialer {
    /// With the files of a certificate or of authorities, addresses without a scheme use TLS.
    pub fn new(files: TlsFiles) -> Dialer {
        Dialer { tls: None, is_secure: !files.is_empty(), files }
    }

    /// Addresses without a scheme use TLS, and nodes need a certificate from `authority` (DER).
    pub fn trusting(authority: &[u8], files: TlsFiles) -> Result<Dialer, Error> {
        let tls = TlsClient::trusting(authority, files.clone(), PROTOCOLS)?;
        Ok(Dialer { tls: Some(Arc::new(tls)), files, is_secure: true })
    }

    /// Creates the peers at `addresses`: at least one.
    pub(super) fn nodes(mut self, addresses: Vec<String>) -> Result<Nodes, Error> {
        let nodes: Vec<Peer> =
            addresses.iter().map(|address| self.peer(address)).collect::<Result<_, _>>()?;
        if nodes.is_empty() {
            return Err(Error::Invalid("no address of a node was given".into()));
        }
        Ok(Nodes { nodes, addresses, files: self.files, ..Nodes::default() })
    }

    /// Creates the peer at `address`.
    ///
    /// # Errors
    /// `Invalid` if the address is none, or a file of `files` cannot be used.
    pub fn peer(&mut self, address: &str) -> Result<Peer, Error> {
        let address = address::server(address).map_err(Error::Invalid)?;
        let (is_secure, address) = match address.split_once("://") {
            Some((scheme, rest)) => (scheme == "https", rest.to_owned()),
            None => (self.is_secure, address),
        };
        Peer::new(address, if is_secure { Some(self.tls()?) } else { None })
    }

    fn tls(&mut self) -> Result<Arc<TlsClient>, Error> {
        if let Some(tls) = &self.tls {
            return Ok(tls.clone());
        }
        let tls = Arc::new(TlsClient::new(self.files.clone(), PROTOCOLS)?);
        Ok(self.tls.insert(tls).clone())
    }
}

impl Peer {
    /// Connects when the first request is sent. The address is `host:port`.
    pub fn new(address: String, tls: Option<Arc<TlsClient>>) -> Result<Peer, Error> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|why| Error::Invalid(format!("{address:?} is not an address of a node: {why}")))?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(std::time::Duration::from_secs(4))
            .keep_alive_timeout(std::time::Duration::from_secs(6));
        let rejection = Rejection::default();
        let channel = match &tls {
            None => endpoint.connect_lazy(),
            Some(tls) => {
                let (tls, address, rejection) = (tls.clone(), address.clone(), rejection.clone());
                endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
                    let (tls, address, rejection) = (tls.clone(), address.clone(), rejection.clone());
                    async move {
                        let stream = TcpStream::connect(&address).await?;
                        stream.set_nodelay(true)?;
                        let secured = tls.connect(address::host(&address), stream, rejection).await?;
                        Ok::<_, BoxError>(TokioIo::new(secured))
                    }
                }))
            }
        };
        let (commands, queries) = Default::default();
        Ok(Peer { address, channel, tls, commands, queries, rejection })
    }

    /// Why there is no connection, if the status of a failed request says so.
    pub fn no_connection(&self, status: &Status) -> Option<String> {
        let rejected = self.rejection.reason().map(|why| why.to_string());
        rejected.or_else(|| status::no_connection(status))
    }

    /// Converts the status of a failed request.
    pub fn error(&self, status: &Status) -> Error {
        let (error, rejected) = (status::from_status(status, &self.address), self.rejection.reason());
        // The reason says more than the end of the connection, but not whether this request was on it.
        match (error, rejected) {
            (Error::Unavailable(_), Some(why)) => {
                Error::Unavailable(format!("cannot connect to {}: {why}", self.address))
            }
            (Error::Unknown(_), Some(why)) => {
                Error::Unknown(format!("the connection to {} failed: {why}", self.address))
            }
            (error, _) => error,
        }
    }
}

//! A receiver of webhooks on loopback, whose responses a test chooses.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, HeaderName};
use rcgen::{CertifiedKey, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// A request that has arrived.
#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub headers: HeaderMap,
    pub body: String,
    pub arrived: Instant,
}

/// Chooses the bytes of a response by a request's body and the number of earlier requests with that body.
/// `None` never responds.
type Respond = fn(&str, usize) -> Option<String>;

pub struct Receiver {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Receiver {
    pub fn start(respond: Respond) -> Receiver {
        Receiver::start_with(respond, None)
    }

    /// A receiver that speaks HTTPS with this certificate.
    pub fn start_secure(respond: Respond, identity: &CertifiedKey<KeyPair>) -> Receiver {
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let builder = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
        Receiver::start_with(respond, Some(Arc::new(config)))
    }

    fn start_with(respond: Respond, tls: Option<Arc<ServerConfig>>) -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}/hook", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let shared = requests.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                stream.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
                let requests = shared.clone();
                let session = tls.clone().map(|config| ServerConnection::new(config).unwrap());
                // A node may be killed in the middle of a request.
                thread::spawn(move || match session {
                    Some(session) => serve(StreamOwned::new(session, stream), respond, &requests).ok(),
                    None => serve(stream, respond, &requests).ok(),
                });
            }
        });
        Receiver { url, requests }
    }

    pub fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    pub fn with_body(&self, body: &str) -> Vec<Request> {
        self.requests().into_iter().filter(|request| request.body == body).collect()
    }
}

/// Waits for one request, and responds to it. Unlike a [`Receiver`], it leaves no thread that holds the port.
pub fn respond_once(listener: &TcpListener, respond: Respond) -> Request {
    listener.set_nonblocking(true).unwrap();
    let (stream, _) = super::WAIT.until_some("a request arrives", || listener.accept().ok());
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
    let requests = Mutex::default();
    serve(stream, respond, &requests).unwrap();
    requests.into_inner().unwrap().remove(0)
}

/// A response that closes its connection.
pub fn response(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn serve(stream: impl Read + Write, respond: Respond, requests: &Mutex<Vec<Request>>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let lines: Vec<String> = lines.collect::<io::Result<_>>()?;
    let pairs = lines.iter().filter_map(|line| line.split_once(": "));
    let headers: HeaderMap =
        pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect();
    let method = lines.first().and_then(|line| line.split(' ').next()).unwrap_or("POST").to_owned();
    let length = headers.get("content-length").map(|length| length.to_str().unwrap().parse().unwrap());
    let mut body = vec![0; length.or((method != "POST").then_some(0)).ok_or(io::ErrorKind::UnexpectedEof)?];
    reader.read_exact(&mut body)?;
    let (path, body) = (lines[0].split(' ').nth(1).unwrap().to_owned(), String::from_utf8(body).unwrap());
    let mut requests = requests.lock().unwrap();
    let chosen = respond(&body, requests.iter().filter(|request| request.body == body).count());
    requests.push(Request { method, path, headers, body, arrived: Instant::now() });
    drop(requests);
    match chosen {
        Some(bytes) => reader.get_mut().write_all(bytes.as_bytes()),
        None => reader.read(&mut [0]).map(drop),
    }
}

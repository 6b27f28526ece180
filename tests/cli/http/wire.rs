//! A small client of HTTP/1.1 that sends exactly what a test says, and keeps its connection.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::harness::process::assert_has;

/// Time limit for each read.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to the HTTP port.
pub struct Connection(pub BufReader<TcpStream>);

/// A response. Names of headers are in lower case.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
}

/// Sends one request, such as `GET /path`, on a connection of its own.
pub fn send(address: &str, request: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Reply {
    Connection::open(address).send(request, headers, body)
}

impl Connection {
    pub fn open(address: &str) -> Connection {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Connection(BufReader::new(stream))
    }

    pub fn send(&mut self, request: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Reply {
        self.write(request, headers, body.as_ref());
        self.read()
    }

    /// Writes a request. Adds `host` and `content-length`, unless `headers` replace them.
    pub fn write(&mut self, request: &str, headers: &[&str], body: &[u8]) {
        let lacks = |name: &str| !headers.iter().any(|header| header.starts_with(name));
        let mut lines = vec![format!("{request} HTTP/1.1")];
        lines.extend(headers.iter().map(ToString::to_string));
        lines.extend(lacks("host:").then(|| "host: localhost".into()));
        let needs_length = lacks("content-length:") && lacks("transfer-encoding:");
        lines.extend(needs_length.then(|| format!("content-length: {}", body.len())));
        self.0.get_mut().write_all(&[lines.join("\r\n").as_bytes(), b"\r\n\r\n", body].concat()).unwrap();
    }

    /// Reads a response, but not the chunks of a stream.
    pub fn read(&mut self) -> Reply {
        let status = self.line().split(' ').nth(1).expect("a response").parse().unwrap();
        let lines = std::iter::repeat_with(|| self.line()).take_while(|line| !line.is_empty());
        let pair = |line: String| line.split_once(": ").map(|(name, value)| (name.into(), value.into()));
        let headers: HashMap<String, String> = lines.filter_map(pair).collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        self.0.read_exact(&mut body).unwrap();
        Reply { status, headers, body }
    }

    /// Reads the next chunk of a stream. `None` at its end.
    pub fn chunk(&mut self) -> Option<Vec<u8>> {
        let length = usize::from_str_radix(&self.line(), 16).expect("a chunk");
        let mut chunk = vec![0; length + 2];
        self.0.read_exact(&mut chunk).unwrap();
        chunk.truncate(length);
        (length > 0).then_some(chunk)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

impl Reply {
    pub fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }

    /// Checks that the request succeeded, and returns the body.
    #[track_caller]
    pub fn ok(&self) -> &str {
        assert_eq!(self.status, 200, "{}", self.text());
        self.text()
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(self.ok()).unwrap()
    }

    /// Checks that this is a problem with all `parts` in its detail, and returns it.
    #[track_caller]
    pub fn problem(&self, status: u16, reason: &str, parts: &[&str]) -> Value {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(self.headers["content-type"], "application/problem+json");
        let problem: Value = serde_json::from_slice(&self.body).unwrap();
        assert!(problem["status"] == status && problem["reason"] == reason, "{problem}");
        assert!(
            problem["title"].is_string() && problem["applied"].is_string() && problem["retry"].is_boolean()
        );
        assert_has(problem["detail"].as_str().unwrap(), parts);
        problem
    }
}

/// A stream of server-sent events.
pub struct Events {
    connection: Connection,
    unread: String,
    /// The latest id.
    pub id: String,
}

impl Events {
    /// Opens a stream, and waits until it is ready.
    #[track_caller]
    pub fn open(address: &str, path: &str, headers: &[&str]) -> Events {
        let mut events = Events::request(address, &format!("GET {path}"), headers, "");
        assert_eq!(events.block().unwrap()["event"], "ready");
        events
    }

    /// Sends a request whose response is a stream.
    #[track_caller]
    pub fn request(address: &str, request: &str, headers: &[&str], body: &str) -> Events {
        let mut connection = Connection::open(address);
        let reply = connection.send(request, headers, body);
        assert_eq!((reply.ok(), &*reply.headers["content-type"]), ("", "text/event-stream"));
        Events { connection, unread: String::new(), id: String::new() }
    }

    /// The fields of the next block; a comment has the empty name. `None` at the end of the stream.
    pub fn block(&mut self) -> Option<HashMap<String, String>> {
        while !self.unread.contains("\n\n") {
            self.unread += str::from_utf8(&self.connection.chunk()?).unwrap();
        }
        let block: String = self.unread.drain(..self.unread.find("\n\n").unwrap() + 2).collect();
        let pairs = block.lines().filter_map(|line| line.split_once(':'));
        let fields: HashMap<_, _> =
            pairs.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect();
        if let Some(id) = fields.get("id") {
            self.id.clone_from(id);
        }
        Some(fields)
    }

    /// The name and the data of the next event. Heartbeats count against the time limit.
    #[track_caller]
    pub fn named(&mut self) -> (Option<String>, Value) {
        let mut blocks = std::iter::from_fn(|| self.block()).take(30);
        let is_heartbeat = |data: &String| data.ends_with(r#""answers":[]}"#);
        let mut fields =
            blocks.find(|fields| !fields.get("data").is_none_or(is_heartbeat)).expect("an event");
        (fields.remove("event"), serde_json::from_str(&fields["data"]).unwrap())
    }

    /// The data of the next event of the machine.
    #[track_caller]
    pub fn event(&mut self) -> Value {
        let (name, data) = self.named();
        assert_eq!(name, None, "{data}");
        data
    }

    /// Checks that the stream ends next, with this reason. Returns the problem.
    #[track_caller]
    pub fn ends_with(mut self, reason: &str) -> Value {
        let (name, problem) = self.named();
        assert!(name.as_deref() == Some("problem") && problem["reason"] == reason, "{problem}");
        assert_eq!(self.block(), None);
        problem
    }
}

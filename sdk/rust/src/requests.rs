//! HTTP requests below a destination.

use std::fmt;
use std::time::Duration;

use crate::{Change, SendFailure};

const DEADLINE_MS: u64 = 60_000;

/// An HTTP request: `Request::new("GET", ["items", id]).query("expand", "owner")`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[must_use = "a request does nothing until it is given to `request`"]
pub struct Request {
    /// The method, in upper case.
    pub method: String,
    /// The segments below the destination's URL. The node encodes them, and the query.
    pub path: Vec<String>,
    /// The names and values of the query.
    pub query: Vec<(String, String)>,
    /// The names and values of the headers.
    pub headers: Vec<(String, String)>,
    /// It counts as JSON, unless a header says otherwise.
    pub body: Vec<u8>,
    /// The time for all attempts.
    pub deadline_ms: u64,
}

impl Request {
    /// A request without a body, whose deadline is a minute.
    pub fn new<'a>(method: &str, path: impl IntoIterator<Item = &'a str>) -> Request {
        let (method, path) = (method.into(), path.into_iter().map(Into::into).collect());
        Request {
            method,
            path,
            query: Vec::new(),
            headers: Vec::new(),
            body: Vec::new(),
            deadline_ms: DEADLINE_MS,
        }
    }

    /// Adds a parameter to the query.
    pub fn query(mut self, name: &str, value: impl ToString) -> Request {
        self.query.push((name.into(), value.to_string()));
        self
    }

    /// Sets a header, in place of any with this name.
    pub fn header(mut self, name: &str, value: impl ToString) -> Request {
        self.headers.retain(|(other, _)| !other.eq_ignore_ascii_case(name));
        self.headers.push((name.into(), value.to_string()));
        self
    }

    /// Sets the body.
    pub fn body(self, body: impl AsRef<[u8]>) -> Request {
        Request { body: body.as_ref().to_vec(), ..self }
    }

    /// Sets the body to the JSON of a value.
    #[cfg(feature = "typed")]
    pub fn json(self, value: &impl statehouse_codec::Type) -> Request {
        self.body(statehouse_codec::encode(value))
    }

    /// Adds a field to the body, which is then a form.
    pub fn form(mut self, name: &str, value: impl ToString) -> Request {
        if !self.body.is_empty() {
            self.body.push(b'&');
        }
        self.body.extend(encode_pair(name, &value.to_string()).bytes());
        match find(&self.headers, "content-type") {
            Some(_) => self,
            None => self.header("content-type", "application/x-www-form-urlencoded"),
        }
    }

    /// Sets the time for all attempts.
    pub fn deadline(self, within: Duration) -> Request {
        Request { deadline_ms: within.as_millis().try_into().unwrap_or(u64::MAX), ..self }
    }
}

/// The method, path and query, as `statehouse outbox list` shows them.
impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = Vec::from_iter(self.path.iter().map(|segment| percent_encode(segment, b":@")));
        let query = Vec::from_iter(self.query.iter().map(|(name, value)| encode_pair(name, value)));
        let mark = if query.is_empty() { "" } else { "?" };
        write!(f, "{} /{}{mark}{}", self.method, path.join("/"), query.join("&"))
    }
}

fn encode_pair(name: &str, value: &str) -> String {
    format!("{}={}", percent_encode(name, b""), percent_encode(value, b""))
}

fn percent_encode(text: &str, kept: &[u8]) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.contains(&byte) {
            true => out.push(byte.into()),
            false => out += &format!("%{byte:02X}"),
        }
    }
    out
}

fn find<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

/// The parts of a response that its [`Outcome`](crate::Outcome) lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The names, in lower case, and the values. There are none if no response has arrived.
    pub headers: Vec<(String, String)>,
    /// Whether the body or the headers exceeded their limit. The status is then never `Answered`.
    pub is_cut: bool,
}

impl Response {
    /// The value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        find(&self.headers, name)
    }
}

impl Change<'_> {
    /// Sends a request, and returns its id. It is repeated until it gets a final response, is
    /// [cancelled](Change::cancel), or reaches its deadline. Then this machine receives the command `reply`.
    ///
    /// # Errors
    /// Any [`SendFailure`]. A request that its destination does not allow ends as `Denied` instead.
    pub fn request(&self, destination: &str, request: &Request, reply: &[u8]) -> Result<u64, SendFailure> {
        #[cfg(target_family = "wasm")]
        return bindings::start(destination, request, reply);
        #[cfg(not(target_family = "wasm"))]
        self.host.outbox().request(destination, request, reply)
    }

    /// The rest of the [outcome](Change::outcome), if this command is the reply of a request.
    pub fn response(&self) -> Option<Response> {
        #[cfg(target_family = "wasm")]
        return bindings::current_response();
        #[cfg(not(target_family = "wasm"))]
        self.host.outbox().current_response()
    }
}

#[cfg(target_family = "wasm")]
mod bindings {
    use self::statehouse::machine::requests::{self, Failure};
    use super::{Request, Response, SendFailure};

    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world requests-only { import statehouse:machine/requests@0.1.0; }",
        world: "statehouse:rust/requests-only",
        // The helper is a static, which would change the bytes of components that do not use this import.
        disable_custom_section_link_helpers: true,
    });

    // These two share their object file with the section that describes the import, so the linker keeps it.
    #[inline(never)]
    pub fn start(destination: &str, request: &Request, reply: &[u8]) -> Result<u64, SendFailure> {
        let Request { method, path, query, headers, body, deadline_ms } = request.clone();
        let request = requests::Request { method, path, query, headers, body, deadline_ms };
        requests::start(destination, &request, reply).map_err(|failure| match failure {
            Failure::OutboxFull => SendFailure::OutboxFull,
            Failure::TooLarge => SendFailure::TooLarge,
            Failure::TooFar => SendFailure::TooFar,
            Failure::BadName => SendFailure::BadName,
        })
    }

    #[inline(never)]
    pub fn current_response() -> Option<Response> {
        requests::current_response().map(|found| Response { headers: found.headers, is_cut: found.is_cut })
    }
}

//! The receiver of webhooks and requests: a payment provider with correct books behind an unreliable proxy.
//!
//! It takes at most one coin for each order, as the manual advises for senders that may be restored. It also
//! counts what two simpler services would do: one charges for each idempotency key, and one ignores keys and
//! sends a mail for each arrival.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::Counts;

/// The treatment of a payment's webhook. `ValueEnum` lists the variants, which take turns.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Treatment {
    Accept,
    Decline,
    /// Takes the coin, and closes the first connection without a response.
    Disconnect,
    /// Like `Disconnect`, and answers all further attempts with 404.
    Vanish,
    /// Answers the first attempt with 429.
    Throttle,
    /// Takes the coin, and answers with 500 until the webhook is kept as failed.
    Fail,
}

struct Webhook {
    request: Value,
    treatment: Treatment,
    attempts: u32,
}

#[derive(Default)]
struct Records {
    /// By their idempotency keys.
    webhooks: HashMap<String, Webhook>,
    /// Whether the coin was taken, for each order that is decided.
    orders: HashMap<String, bool>,
    /// The names of the requests that have arrived.
    requests: HashSet<String>,
    /// The idempotency keys with which each order's webhook has arrived.
    charges: HashMap<String, HashSet<String>>,
    /// The arrivals of each mail. A command that runs again after a restore writes another mail.
    mails: HashMap<String, u32>,
    faults: Vec<String>,
}

impl Records {
    /// Every second mail is sent, but its connection is closed without a response.
    fn mail(&mut self, text: &str, counts: &Counts) -> Option<(&'static str, String)> {
        counts.add("mails: arrivals", 1);
        *self.mails.entry(text.into()).or_default() += 1;
        (self.mails[text] > 1 || self.mails.len().is_multiple_of(2)).then(|| ("200 OK", String::new()))
    }

    /// Returns the status with any headers, and the body. `None` closes the connection.
    fn respond(
        &mut self,
        key: String,
        mut request: Value,
        counts: &Counts,
    ) -> Option<(&'static str, String)> {
        if let Some((order, _time)) = request["pay"].as_str().and_then(|text| text.split_once(' ')) {
            self.charges.entry(order.into()).or_default().insert(key.clone());
            request["pay"] = order.into();
        }
        let treatments = <Treatment as clap::ValueEnum>::value_variants();
        let treatment = treatments[self.webhooks.len() % treatments.len()];
        let new = Webhook { request: request.clone(), treatment, attempts: 0 };
        let webhook = self.webhooks.entry(key.clone()).or_insert(new);
        webhook.attempts += 1;
        if webhook.request != request {
            self.faults.push(format!("{} and {request} share the key {key}", webhook.request));
        }
        if let Some(name) = request["disown"].as_str() {
            counts.add("requests: failed without arriving", 1);
            if self.requests.contains(name) {
                self.faults.push(format!("the request {name} has arrived, but ended as `failed`"));
            }
            return Some(("200 OK", String::new()));
        }
        let mut decide = |order: &str, takes| *self.orders.entry(order.into()).or_insert(takes);
        if let Some(order) = request["close"].as_str() {
            counts.add("webhook requests: after an unknown outcome", 1);
            return Some(("200 OK", if decide(order, false) { order.into() } else { String::new() }));
        }
        let order = request["pay"].as_str().expect("the guest has three instructions");
        counts.add(&format!("webhook requests: {:?}", webhook.treatment), 1);
        let status = match (webhook.treatment, webhook.attempts) {
            (Treatment::Throttle, 1) => "429 Too Many Requests\r\nRetry-After: 1",
            (treatment, _) if !decide(order, !matches!(treatment, Treatment::Decline)) => {
                "402 Payment Required"
            }
            (Treatment::Disconnect | Treatment::Vanish, 1) => return None,
            (Treatment::Vanish, _) => "404 Not Found",
            (Treatment::Fail, 1..=2) => "500 Internal Server Error",
            _ => return Some(("200 OK", order.into())),
        };
        Some((status, String::new()))
    }
}

pub struct Provider {
    pub url: String,
    records: Arc<Mutex<Records>>,
}

impl Provider {
    /// Serves until the test's runtime ends.
    pub async fn start(counts: Counts) -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("a bound address"));
        let records = Arc::<Mutex<Records>>::default();
        let provider = Provider { url, records: records.clone() };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, records.clone(), counts.clone()));
            }
        });
        provider
    }

    /// The coins that the provider has taken from a machine.
    pub fn taken_from(&self, machine: &str) -> i64 {
        let records = self.records.lock();
        records.orders.iter().filter(|(order, is_taken)| **is_taken && order.starts_with(machine)).count()
            as i64
    }

    /// The effects that the simpler services would have had more than once.
    pub fn repetitions(&self) -> Vec<String> {
        let records = self.records.lock();
        let charges = records.charges.iter().map(|(order, keys)| ("charges of", order, keys.len()));
        let mails = records.mails.iter().map(|(text, &count)| ("arrivals of the mail", text, count as usize));
        let repeated = charges.chain(mails).filter(|(_, _, count)| *count > 1);
        repeated.map(|(effect, name, count)| format!("{count} {effect} {name}")).collect()
    }

    /// The broken promises that the provider has seen.
    pub fn faults(&self) -> Vec<String> {
        self.records.lock().faults.clone()
    }
}

/// Answers one request. Returns `None` if either side closes the connection before that.
async fn serve(stream: TcpStream, records: Arc<Mutex<Records>>, counts: Counts) -> Option<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|&bytes| bytes > 0)?;
    }
    let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).expect("a header");
    let mut body = vec![0; header("content-length: ").parse().expect("a length")];
    stream.read_exact(&mut body).await.ok()?;
    let request: Value = serde_json::from_slice(&body).expect("the guest posts JSON");
    if let Some((name, _)) = head.strip_prefix("PUT /charges/").and_then(|rest| rest.split_once(' ')) {
        counts.add("requests: attempts that arrived", 1);
        records.lock().requests.insert(name.into());
    }
    let (status, body) = match request.as_str() {
        Some(text) => records.lock().mail(text, &counts)?,
        None => records.lock().respond(header("idempotency-key: ").into(), request, &counts)?,
    };
    let response =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.ok()
}

//! The audit log: one line for each request, with its user and its outcome.
//!
//! [`follow`] makes a request the current one of its task, and writes the line when it has been answered.
//! The checks of rights and the services note what it is about.
//!
//! Promises: the line is in the file before the client has its answer; values are never written, and keys
//! only if the operator asks for them; a denied request of a user is always written; clients that are not
//! users get few and short lines, because filling the files would delete older lines.

mod file;

use std::convert::Infallible;
use std::fmt;
use std::net::IpAddr;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{BoxFuture, Either};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tonic::codegen::http;
use tonic::{Code, Status};

use self::file::RotatedFile;
use super::socket::ClientInfo;
use crate::access::{End, Keys, NAME_BYTES_MAX};
use crate::config::Audit;
use crate::error::Error;
use crate::json::bytes_json;
use crate::limit::{Rate, SECOND_NS};
use crate::machine::outcome::Outcome;
use crate::messages::backup_steps::timestamp;
use crate::proto::status;
use crate::time::Clock;

/// Maximum number of keys in a line. `more_keys` counts the others.
const KEYS_MAX: usize = 100;
/// Maximum size of the keys in a line. Larger ones count as others, too.
const KEYS_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a name or of details. The rest is cut off.
const TEXT_BYTES_MAX: usize = 1 << 10;
/// Maximum number of lines a second for failed requests of clients that are not users.
const STRANGERS_A_SECOND: u64 = 10;
/// Maximum number of such lines an hour.
const STRANGERS_AN_HOUR: u64 = 1_000;

/// The audit log of a node.
pub struct AuditLog {
    file: Mutex<RotatedFile>,
    reads: bool,
    keys: bool,
    clock: Clock,
    /// Failed requests of clients that are not users: in the last second, and in the last hour.
    strangers: (Rate, Rate<{ 3_600 * SECOND_NS }>),
    /// Those of them that were left out since the last line.
    skipped: AtomicU64,
}

// A panic while a line is written loses that line at most.
impl RefUnwindSafe for AuditLog {}

/// A request that the audit log may mention.
#[derive(Clone)]
pub struct AuditEntry {
    log: Arc<AuditLog>,
    method: Arc<str>,
    address: Option<IpAddr>,
    reads: bool,
    user: Option<Arc<str>>,
    /// Whether the client was not recognized as a user.
    is_stranger: bool,
    about: Arc<Mutex<About>>,
}

/// What is known of a request only after it was read.
#[derive(Default)]
struct About {
    user: Option<String>,
    /// The method, if the request has turned out to be a call of another one that changes nothing.
    reading_method: Option<&'static str>,
    machine: String,
    details: String,
    keys: Vec<Value>,
    keys_bytes: usize,
    more_keys: u64,
    /// What the machine answered.
    outcome: Option<String>,
    /// Whether the line was written, or is not wanted.
    done: bool,
}

#[derive(Serialize)]
struct AuditLine<'a> {
    time: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    method: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    machine: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    details: &'a str,
    #[serde(skip_serializing_if = "<[Value]>::is_empty")]
    keys: &'a [Value],
    #[serde(skip_serializing_if = "is_zero")]
    more_keys: u64,
    outcome: &'a str,
    #[serde(skip_serializing_if = "is_zero")]
    skipped: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl AuditLog {
    /// Opens the file, to write after what it has.
    ///
    /// # Errors
    /// `FailedPrecondition` with the file and the reason.
    pub fn open(audit: &Audit) -> Result<AuditLog, Error> {
        let file = Mutex::new(RotatedFile::open(&audit.file, audit.files)?);
        Ok(AuditLog {
            file,
            reads: audit.reads,
            keys: audit.keys,
            clock: Clock::start(),
            strangers: Default::default(),
            skipped: AtomicU64::new(0),
        })
    }

    /// Begins the entry of a call. `reads` says whether its method changes nothing.
    pub fn entry(self: &Arc<Self>, path: &str, reads: bool, client: Option<&ClientInfo>) -> AuditEntry {
        AuditEntry {
            log: self.clone(),
            method: shortened(logged_name(path), NAME_BYTES_MAX).into(),
            address: client.and_then(|client| client.address),
            reads,
            user: client.and_then(ClientInfo::user),
            is_stranger: false,
            about: Arc::default(),
        }
    }

    /// Counts a line about a client that is not a user. Returns whether it may be written.
    fn has_room_for_stranger(&self, now_ns: u64) -> bool {
        let (second, hour) = &self.strangers;
        second.take(STRANGERS_A_SECOND, now_ns) && hour.take(STRANGERS_AN_HOUR, now_ns)
    }
}

impl AuditEntry {
    /// Sets the user that the client has proved to be.
    pub fn of_user(mut self, name: Option<&str>) -> AuditEntry {
        self.user = name.map(Into::into).or(self.user);
        self
    }

    /// Sets the client's address, which is not the connection's behind a trusted proxy.
    pub fn at(self, address: Option<IpAddr>) -> AuditEntry {
        AuditEntry { address, ..self }
    }

    /// Marks the client as not recognized: if its request fails, the line is subject to a rate limit.
    pub fn of_stranger(self) -> AuditEntry {
        AuditEntry { is_stranger: true, ..self }
    }

    /// Writes the line, if it is wanted and was not written before.
    pub fn finish(&self, code: Code) {
        let mut about = self.about.lock();
        let is_denied = matches!(code, Code::Unauthenticated | Code::PermissionDenied);
        let reads = self.reads || about.reading_method.is_some();
        if std::mem::replace(&mut about.done, true) || !(is_denied || !reads || self.log.reads) {
            return;
        }
        let is_limited = match code {
            Code::Ok => false,
            Code::Unauthenticated => true,
            Code::ResourceExhausted => self.is_stranger || self.user.is_none(),
            _ => self.is_stranger,
        };
        if is_limited && !self.log.has_room_for_stranger(self.log.clock.elapsed_ns()) {
            self.log.skipped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let outcome = about.outcome.take().filter(|_| code == Code::Ok);
        let line = AuditLine {
            time: &timestamp(Clock::start().now().wall_ms),
            user: about.user.as_deref().or(self.user.as_deref()),
            address: self.address,
            method: about.reading_method.unwrap_or(&self.method),
            machine: &about.machine,
            details: &about.details,
            keys: &about.keys,
            more_keys: about.more_keys,
            outcome: &outcome.unwrap_or_else(|| format!("{code:?}")),
            skipped: self.log.skipped.swap(0, Ordering::Relaxed),
        };
        // Text and numbers can always be written as JSON.
        let mut line = serde_json::to_vec(&line).unwrap_or_default();
        line.push(b'\n');
        self.log.file.lock().write(&line);
    }
}

/// Writes the line of a request that ends without an answer, because its client is gone.
struct Unanswered<'a>(&'a AuditEntry);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.finish(Code::Cancelled);
    }
}

tokio::task_local! {
    /// The entry of the request that the task answers.
    static CURRENT: AuditEntry;
}

/// Answers a request, and writes its line with the outcome that `code` finds in the answer.
pub async fn follow<R>(
    entry: AuditEntry,
    answer: impl Future<Output = R>,
    code: impl FnOnce(&R) -> Code,
) -> R {
    let unanswered = Unanswered(&entry);
    let answer = CURRENT.scope(entry.clone(), answer).await;
    entry.finish(code(&answer));
    drop(unanswered);
    answer
}

/// The outcome in the response to a call.
pub fn code_of<B>(response: &http::Response<B>) -> Code {
    Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code())
}

/// The outcome of a call that cannot fail otherwise.
pub fn code_of_call<B>(response: &Result<http::Response<B>, Infallible>) -> Code {
    response.as_ref().map_or(Code::Ok, code_of)
}

/// The outcome of a request that has no response of its own.
pub fn code_of_result<T>(result: &Result<T, Error>) -> Code {
    result.as_ref().map_or_else(|why| status::to_status(why).code(), |_| Code::Ok)
}

/// The requests of a stream. Each has a line of its own, and the stream has none.
#[derive(Clone)]
pub struct StreamEntries(Option<AuditEntry>);

impl StreamEntries {
    /// For the stream that the current call opens.
    pub fn of_call() -> StreamEntries {
        let stream = CURRENT.try_with(AuditEntry::clone).ok();
        if let Some(stream) = &stream {
            stream.about.lock().done = true;
        }
        StreamEntries(stream)
    }

    fn next(&self) -> Option<AuditEntry> {
        self.0.as_ref().map(|stream| AuditEntry { about: Arc::default(), ..stream.clone() })
    }

    /// Answers the next request, like [`follow`]. Without an audit log, the future stays as it is.
    pub fn follow<F>(
        &self,
        answer: F,
        code: fn(&F::Output) -> Code,
    ) -> Either<F, BoxFuture<'static, F::Output>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        match self.next() {
            None => Either::Left(answer),
            Some(entry) => Either::Right(Box::pin(follow(entry, answer, code))),
        }
    }

    /// Answers the next request at once.
    pub fn follow_at_once<T, E: Clone + Into<Error>>(
        &self,
        answer: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let Some(entry) = self.next() else { return answer() };
        let answer = CURRENT.sync_scope(entry.clone(), answer);
        let code =
            answer.as_ref().map_or_else(|why| code_of_result::<()>(&Err(why.clone().into())), |_| Code::Ok);
        entry.finish(code);
        answer
    }
}

/// The beginning of a text, if it is too long for a line.
fn shortened(text: &str, bytes_max: usize) -> String {
    match text.len() > bytes_max {
        true => format!("{}...", &text[..text.floor_char_boundary(bytes_max)]),
        false => text.to_owned(),
    }
}

fn note(change: impl FnOnce(&mut About)) {
    // Without an audit log there is no current request.
    let _ = CURRENT.try_with(|entry| change(&mut entry.about.lock()));
}

/// Notes the user that the current request names: one that logs in.
pub fn note_user(name: &str) {
    note(|about| about.user = Some(shortened(name, NAME_BYTES_MAX)));
}

/// The name of a method in the log. A successor keeps the name that operators' filters know.
fn logged_name(path: &str) -> &str {
    match path.trim_start_matches('/') {
        "statehouse.destinations.v1.DestinationSetup/Set" => "statehouse.v1.Destinations/Set",
        name => name,
    }
}

/// Notes that the current request is a call of the method at `path`, which changes nothing.
pub fn note_reading_method(path: &'static str) {
    note(|about| about.reading_method = Some(path.trim_start_matches('/')));
}

/// Notes the machine that the current request is about.
pub fn note_machine(name: &str) {
    note(|about| {
        if about.machine.is_empty() {
            about.machine = shortened(name, TEXT_BYTES_MAX);
        }
    });
}

/// Notes what the current request does, if its method and machine do not tell.
pub fn note_details(details: impl fmt::Display) {
    note(|about| about.details = shortened(&details.to_string(), TEXT_BYTES_MAX));
}

/// Notes what a machine answered to the current request.
pub fn note_outcome(outcome: &Outcome) {
    match outcome {
        Outcome::Ok(_) => {}
        Outcome::Refused(_) => note_refusal(),
        Outcome::Host(code) => note(|about| about.outcome = Some(format!("{code:?}"))),
    }
}

/// Notes that a machine refused the current request.
pub fn note_refusal() {
    note(|about| about.outcome = Some("Refused".into()));
}

/// Whether the keys of the current request are to be noted.
pub fn wants_keys() -> bool {
    CURRENT.try_with(|entry| entry.log.keys).unwrap_or_default()
}

/// Notes keys of the current request, if they are wanted.
pub fn note_keys<'k>(keys: impl IntoIterator<Item = Keys<'k>>) {
    if wants_keys() {
        note(|about| keys.into_iter().for_each(|keys| about.add(keys)));
    }
}

/// Notes the JSON of the keys whose rows the current request writes, also if other keys are not wanted.
pub fn note_row_keys<'k>(keys: impl Iterator<Item = &'k str>) {
    note(|about| keys.for_each(|key| about.add(Keys::named(key.as_bytes(), b""))));
}

impl About {
    fn add(&mut self, keys: Keys<'_>) {
        let end = if let End::Before(end) = keys.end { end } else { &[] };
        let bytes = self.keys_bytes + keys.start.len() + end.len();
        if self.keys.len() == KEYS_MAX || bytes > KEYS_BYTES_MAX {
            self.more_keys += 1;
            return;
        }
        let mut key = bytes_json(keys.start);
        if keys.end != End::Single {
            key = serde_json::json!({ "from": key });
        }
        if !end.is_empty() {
            key["to"] = bytes_json(end);
        }
        // A key that is read and written is written once.
        if !self.keys.contains(&key) {
            self.keys_bytes = bytes;
            self.keys.push(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::AuditFiles;

    fn log(reads: bool, keys: bool) -> (tempfile::TempDir, Arc<AuditLog>) {
        let directory = tempfile::tempdir().unwrap();
        let audit =
            Audit { file: directory.path().join("audit.log"), reads, keys, files: AuditFiles::default() };
        (directory, Arc::new(AuditLog::open(&audit).unwrap()))
    }

    fn lines(directory: &tempfile::TempDir) -> Vec<Value> {
        let text = std::fs::read_to_string(directory.path().join("audit.log")).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[tokio::test]
    async fn reads_are_left_out_unless_they_are_denied() {
        let (directory, log) = log(false, false);
        for (path, reads, code) in [
            ("/s/Change", false, Code::Ok),
            ("/s/Read", true, Code::Ok),
            ("/s/Denied", true, Code::PermissionDenied),
            ("/s/Anonymous", true, Code::Unauthenticated),
            ("/s/Failed", true, Code::Unavailable),
        ] {
            follow(log.entry(path, reads, None), async {}, |()| code).await;
        }
        let methods: Vec<_> = lines(&directory).iter().map(|line| line["method"].clone()).collect();
        assert_eq!(methods, ["s/Change", "s/Denied", "s/Anonymous"]);
    }

    #[tokio::test]
    async fn a_line_has_the_noted_fields_and_a_canceled_request_has_one_too() {
        let (directory, log) = log(false, true);
        let answer = async {
            note_machine("m");
            note_machine("other");
            note_keys([Keys::named(b"a", b""), Keys::named(b"b", b"c"), Keys::named(b"a", b"")]);
            note_keys([Keys::named(b"\xff", &[0])]);
            note_outcome(&Outcome::Host(crate::machine::outcome::HostCode::Trapped));
        };
        let entry = log.entry("/s/M", false, None).of_user(Some("ann"));
        follow(entry, answer, |()| Code::Ok).await;
        let canceled = follow(log.entry("/s/C", false, None), std::future::pending::<()>(), |()| Code::Ok);
        assert!(tokio::time::timeout(std::time::Duration::from_millis(1), canceled).await.is_err());
        let mut lines = lines(&directory);
        let time = lines[0]["time"].take();
        assert_eq!((time.as_str().unwrap().len(), &time.as_str().unwrap()[10..11]), (24, "T"));
        let keys = serde_json::json!(["a", { "from": "b", "to": "c" }, { "from": { "hex": "ff" } }]);
        assert_eq!(
            lines[0],
            serde_json::json!({
                "time": null,
                "user": "ann",
                "method": "s/M",
                "machine": "m",
                "keys": keys,
                "outcome": "Trapped",
            })
        );
        assert_eq!(lines[1]["outcome"], "Cancelled");
    }

    #[tokio::test]
    async fn each_request_of_a_stream_has_a_line() {
        let (directory, log) = log(false, false);
        let opened = async { StreamEntries::of_call() };
        let stream = follow(log.entry("/s/Stream", false, None), opened, |_| Code::Ok).await;
        stream.follow(async { note_machine("a") }, |()| Code::Ok).await;
        let refused = stream.follow_at_once(|| Err::<(), _>(Error::Denied("no".into())));
        assert!(refused.is_err());
        let lines = lines(&directory);
        assert_eq!(lines.len(), 2);
        assert_eq!((&lines[0]["machine"], &lines[0]["outcome"]), (&"a".into(), &"Ok".into()));
        assert_eq!((&lines[1]["machine"], &lines[1]["outcome"]), (&Value::Null, &"PermissionDenied".into()));
    }

    #[test]
    fn refused_requests_without_a_user_cannot_fill_the_log() {
        let (directory, log) = log(false, false);
        let entry = |user: Option<&str>| log.entry("/s/M", false, None).of_user(user);
        for _ in 0..250 {
            entry(None).finish(Code::Unauthenticated);
            entry(Some("removed")).finish(Code::Unauthenticated);
            entry(None).of_stranger().finish(Code::InvalidArgument);
            entry(None).of_stranger().finish(Code::Cancelled);
        }
        (0..20).for_each(|_| entry(Some("ann")).finish(Code::PermissionDenied));
        let lines = lines(&directory);
        let skipped: u64 = lines.iter().filter_map(|line| line["skipped"].as_u64()).sum();
        assert!(lines.len() < 60, "{} lines", lines.len());
        assert_eq!(skipped + lines.len() as u64, 1_020);
    }

    #[test]
    fn a_day_of_failed_requests_writes_a_thousand_lines_an_hour() {
        let (_directory, log) = log(false, false);
        let seconds = 0..24 * 3_600_u64;
        let written = seconds.filter(|second| log.has_room_for_stranger(second * 1_000_000_000)).count();
        assert!((24_000..=25_000).contains(&written), "{written} lines");
    }

    #[test]
    fn a_long_text_is_cut_off_between_two_letters() {
        let long = format!("a{}", "ä".repeat(TEXT_BYTES_MAX));
        assert_eq!(shortened(&long, TEXT_BYTES_MAX).len(), TEXT_BYTES_MAX - 1 + 3);
        assert_eq!(shortened("kv", TEXT_BYTES_MAX), "kv");
    }

    #[test]
    fn a_line_has_a_limited_number_of_keys() {
        let mut about = About::default();
        (0..150_u8).for_each(|key| about.add(Keys::named(&[b'k', key], b"")));
        assert_eq!((about.keys.len(), about.more_keys), (KEYS_MAX, 50));
        let mut about = About::default();
        (0..9_u8).for_each(|key| about.add(Keys::named(&vec![key; KEYS_BYTES_MAX / 2], b"")));
        assert_eq!((about.keys.len(), about.more_keys), (2, 7));
    }
}

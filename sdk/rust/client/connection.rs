//! Typed calls, live queries and watches on top of `statehouse::Client`, which retries and resumes them.
//!
//! Every generated client has a copy of this file.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use statehouse::types::HostCode;
use statehouse::{
    Applied, AutoSession, Client, ClientWatch, Consistency, Error, Index, KeptLease, KeySpan, LiveQueries,
    LiveQuery, Outcome, QueryResponse, Refusal, Revision, SessionOptions, WatchSpec, Watched,
};
use statehouse_codec::{Mode, Object, Type, decode, encode_call};

/// The code of a refusal whose message is the JSON of a typed error.
const TYPED_ERROR: u32 = 1;
/// The codes with which tables refuse a call.
const DUPLICATE: u32 = 3;
const INDEX_NOT_READY: u32 = 4;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The reason why a call has no answer. `E` is the function's own error type.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum CallError<E = Infallible> {
    /// The function returned an error, and changed nothing.
    Failed(E),
    /// A second row would have had the same values in a unique index. Nothing was changed.
    Duplicate(Refusal),
    /// The call needs an index or a count that was not complete within the time limit. Nothing was changed.
    IndexNotReady(Refusal),
    /// The machine refused the call in another way, usually because its interface has changed. Nothing was
    /// changed.
    Refused(Refusal),
    /// The host ended the command, for example after a panic. Nothing was changed.
    Ended {
        /// The kind of failure.
        code: HostCode,
        /// The panic message, if it is known.
        reason: Option<String>,
    },
    /// The call succeeded, but its answer does not have the expected type: generate the client again.
    Unreadable(statehouse_codec::Error),
    /// The request failed, after all retries.
    Request(Error),
}

impl<E> CallError<E> {
    /// Whether the command may have changed the machine, in any of its attempts.
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            CallError::Failed(_)
            | CallError::Duplicate(_)
            | CallError::Refused(_)
            | CallError::Ended { .. } => false,
            // An idempotency key does not store this refusal, so a delayed attempt may still succeed.
            CallError::IndexNotReady(_) | CallError::Unreadable(_) => true,
            CallError::Request(error) => error.may_have_been_applied(),
        }
    }
}

impl<E> From<Error> for CallError<E> {
    fn from(error: Error) -> CallError<E> {
        CallError::Request(error)
    }
}

impl<E: fmt::Debug> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Failed(error) => write!(f, "the function failed: {error:?}"),
            CallError::Duplicate(refusal) | CallError::IndexNotReady(refusal) => {
                f.write_str(&refusal.message)
            }
            CallError::Refused(Refusal { code, message }) => write!(f, "refused with code {code}: {message}"),
            CallError::Ended { reason: Some(reason), .. } => write!(
                f,
                "the host ended the command: \
                {reason}"
            ),
            CallError::Ended { code, reason: None } => write!(f, "the host ended the command: {code:?}"),
            CallError::Unreadable(error) => {
                write!(f, "cannot read the machine's output ({error}): generate the client again")
            }
            CallError::Request(error) => error.fmt(f),
        }
    }
}

impl<E: fmt::Debug> std::error::Error for CallError<E> {}

/// A function's answer, with its position in the machine's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// The value that the function returned.
    pub value: T,
    /// A local query with this `min_index` sees at least this state.
    pub index: Index,
    /// A watch from the next revision sees all later events.
    pub revision: Revision,
}

fn read<T: Type, E: Type>(applied: Applied, reason: Option<String>) -> Result<Answer<T>, CallError<E>> {
    let Applied { index, revision, outcome } = applied;
    match outcome {
        Outcome::Ok(json) => Ok(Answer {
            value: decode(&json, Mode::Lenient).map_err(CallError::Unreadable)?,
            index,
            revision,
        }),
        Outcome::Refused(refusal) => Err(match decode(refusal.message.as_bytes(), Mode::Lenient) {
            Ok(error) if refusal.code == TYPED_ERROR => CallError::Failed(error),
            _ if refusal.code == DUPLICATE => CallError::Duplicate(refusal),
            _ if refusal.code == INDEX_NOT_READY => CallError::IndexNotReady(refusal),
            _ => CallError::Refused(refusal),
        }),
        Outcome::Host(code) => Err(CallError::Ended { code, reason }),
    }
}

fn read_response<T: Type, E: Type>(response: QueryResponse) -> Result<Answer<T>, CallError<E>> {
    let (index, revision) = (response.index, response.revision);
    read(Applied { index, revision, outcome: response.outcome.into() }, None)
}

/// A connection to one machine. Clones share their session, and their stream of live queries.
#[derive(Clone)]
pub struct Connection {
    client: Client,
    machine: Arc<str>,
    session: AutoSession,
    live: LiveQueries,
}

impl Connection {
    /// Creates a connection. Its session is opened by the first command.
    pub fn new(client: Client, machine: &str, options: SessionOptions) -> Connection {
        let (session, live) = (client.auto_session(machine, options), client.live(machine));
        Connection { client, machine: machine.into(), session, live }
    }

    /// Prepares a command.
    pub fn command<T, E>(&self, name: &str, arguments: impl FnOnce(&mut Object)) -> Command<'_, T, E> {
        Command { connection: self, json: encode_call(name, arguments), key: None, types: PhantomData }
    }

    /// Prepares a query.
    pub fn query<T, E>(&self, name: &str, arguments: impl FnOnce(&mut Object)) -> Query<'_, T, E> {
        let (json, consistency) = (encode_call(name, arguments), Consistency::Linearizable);
        Query { connection: self, json, consistency, types: PhantomData }
    }

    /// Prepares a watch of all future events.
    pub fn watch<E>(&self) -> WatchRequest<'_, E> {
        WatchRequest { connection: self, span: KeySpan::prefix(""), from: None, events: PhantomData }
    }

    /// Grants a lease, and renews it in the background.
    pub async fn keep_lease(&self, ttl: Duration) -> Result<KeptLease, Error> {
        self.client.keep_lease(&self.machine, ttl, None).await
    }

    /// Closes the session. A later command opens a new one.
    pub async fn close(&self) -> Result<(), Error> {
        self.session.close().await
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("machine", &self.machine).finish_non_exhaustive()
    }
}

/// A command. Awaiting it sends it until it has an outcome, and the machine applies it only once.
#[derive(Debug)]
#[must_use = "a command is not sent until it is awaited"]
pub struct Command<'a, T, E = Infallible> {
    connection: &'a Connection,
    json: Vec<u8>,
    key: Option<String>,
    types: PhantomData<fn() -> (T, E)>,
}

impl<T: Type, E: Type> Command<'_, T, E> {
    /// Identifies the command by a key instead of the session. Another process can then repeat it safely.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Command { key: Some(key.into()), ..self }
    }

    /// Sends the command, and also returns its index and revision.
    pub async fn answer(self) -> Result<Answer<T>, CallError<E>> {
        let Connection { client, machine, session, .. } = self.connection;
        let (applied, reason) = match &self.key {
            Some(key) => (client.apply_idempotent(machine, self.json, key).await?, None),
            None => session.apply_explained(self.json).await?,
        };
        read(applied, reason)
    }
}

impl<'a, T: Type, E: Type> IntoFuture for Command<'a, T, E> {
    type Output = Result<T, CallError<E>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async { self.answer().await.map(|answer| answer.value) })
    }
}

/// A query. Awaiting it sends it until a node answers.
#[derive(Debug)]
#[must_use = "a query is not sent until it is awaited"]
pub struct Query<'a, T, E = Infallible> {
    connection: &'a Connection,
    json: Vec<u8>,
    consistency: Consistency,
    types: PhantomData<fn() -> (T, E)>,
}

impl<T: Type, E: Type> Query<'_, T, E> {
    /// Chooses how fresh the answer must be. The default is linearizable.
    pub fn consistency(self, consistency: Consistency) -> Self {
        Query { consistency, ..self }
    }

    /// Sends the query, and also returns the index and revision of the state that it read.
    pub async fn answer(self) -> Result<Answer<T>, CallError<E>> {
        let Connection { client, machine, .. } = self.connection;
        read_response(client.query_with_retries(machine, self.json, self.consistency).await?)
    }

    /// Subscribes to the query's answer. The first one is linearizable.
    pub fn live(self) -> Live<T, E> {
        Live { query: self.connection.live.subscribe(self.json, None), types: PhantomData }
    }

    /// Like [`live`](Self::live), and also runs the query at an interval, from 100 ms to a day.
    pub fn live_with_refresh(self, interval: Duration) -> Live<T, E> {
        Live { query: self.connection.live.subscribe(self.json, Some(interval)), types: PhantomData }
    }
}

impl<'a, T: Type, E: Type> IntoFuture for Query<'a, T, E> {
    type Output = Result<T, CallError<E>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async { self.answer().await.map(|answer| answer.value) })
    }
}

/// A query whose answer stays current, through failures of nodes and upgrades.
#[must_use = "dropping it unsubscribes"]
pub struct Live<T, E = Infallible> {
    query: LiveQuery,
    types: PhantomData<fn() -> (T, E)>,
}

impl<T: Type, E: Type> Live<T, E> {
    /// Waits for the first answer, and later for a changed one. A slow reader gets only the latest.
    ///
    /// The subscription continues after the function's errors, and after `Unavailable`. After an error that
    /// ends it, this returns `None`.
    pub async fn next(&mut self) -> Option<Result<T, CallError<E>>> {
        Some(self.next_answer().await?.map(|answer| answer.value))
    }

    /// Like [`next`](Self::next), and also returns the index and the revision.
    pub async fn next_answer(&mut self) -> Option<Result<Answer<T>, CallError<E>>> {
        Some(self.query.next().await?.map_err(CallError::Request).and_then(read_response))
    }

    /// Whether the last answer may be outdated: there is no stream, or it has been silent for six seconds.
    pub fn is_stale(&self) -> bool {
        self.query.is_stale()
    }

    /// Waits until the answer reflects all commands that have returned, and returns it, changed or not.
    pub async fn caught_up(&mut self) -> Result<T, CallError<E>> {
        read_response(self.query.caught_up().await?).map(|answer| answer.value)
    }
}

impl<T, E> fmt::Debug for Live<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live").finish_non_exhaustive()
    }
}

/// A selection of events. Awaiting it begins the watch.
#[derive(Debug)]
#[must_use = "a watch does not begin until it is awaited"]
pub struct WatchRequest<'a, E> {
    connection: &'a Connection,
    span: Result<KeySpan, Error>,
    from: Option<Revision>,
    events: PhantomData<fn() -> E>,
}

impl<E> WatchRequest<'_, E> {
    /// Selects the events with this key.
    pub fn key(self, key: &str) -> Self {
        WatchRequest { span: KeySpan::key(key.to_owned()), ..self }
    }

    /// Selects the events whose keys begin with `prefix`.
    pub fn prefix(self, prefix: &str) -> Self {
        WatchRequest { span: KeySpan::prefix(prefix.to_owned()), ..self }
    }

    /// Begins at this revision instead of the next one. The first is `Revision(1)`.
    pub fn from(self, revision: Revision) -> Self {
        WatchRequest { from: Some(revision), ..self }
    }
}

impl<'a, E: Type> IntoFuture for WatchRequest<'a, E> {
    type Output = Result<Watch<E>, CallError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Connection { client, machine, .. } = self.connection;
            let spec = WatchSpec { from: self.from, ..WatchSpec::of(self.span?) };
            Ok(Watch { watch: client.watch(machine, spec).await?, received: VecDeque::new() })
        })
    }
}

/// An event, with its key and its position in the machine's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Emitted<E> {
    /// The event.
    pub event: E,
    /// The key that the machine chose.
    pub key: String,
    /// The revision, which all events of one command share.
    pub revision: Revision,
    /// The index of the command's batch.
    pub index: Index,
    /// The log's time of that batch, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// A stream of events. If its node fails, it resumes at another one without losing or repeating an event.
pub struct Watch<E> {
    watch: ClientWatch,
    /// The rest of the current revision.
    received: VecDeque<Result<Emitted<E>, statehouse_codec::Error>>,
}

impl<E: Type> Watch<E> {
    /// Waits for the next event. Dropping the future loses none.
    ///
    /// After `Unreadable`, the watch continues with the following event. After `Unavailable`, it tries again.
    pub async fn next(&mut self) -> Result<Emitted<E>, CallError> {
        loop {
            if let Some(next) = self.received.pop_front() {
                return next.map_err(CallError::Unreadable);
            }
            let Watched::Events(batch) = self.watch.next().await? else { continue };
            let (revision, index, time_ms) = (batch.revision, batch.index, batch.time.0);
            self.received.extend(batch.events.iter().map(|raw| {
                let key = String::from_utf8_lossy(&raw.key).into_owned();
                decode(&raw.value, Mode::Lenient).map(|event| Emitted {
                    event,
                    key,
                    revision,
                    index,
                    time_ms,
                })
            }));
        }
    }
}

impl<E> fmt::Debug for Watch<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

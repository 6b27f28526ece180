//! A handle for machines of the module `builtin:kv`, for programs and for the command line.
//!
//! # Layout
//! - `error`: converts refusals to errors
//! - `pages`: reads and deletes ranges that are too large for one request
//! - `watch`: decodes events; `lock`: locks with fencing tokens

mod error;
mod lock;
mod pages;
mod watch;

use std::fmt;
use std::time::Duration;

pub use self::error::KvError;
pub use self::lock::LockGuard;
pub use self::lock::{LOCK_TTL_MS, LockTicket};
pub use self::pages::KvPages;
pub use self::watch::KvWatch;
use super::{AutoSession, Client, SessionOptions};
use crate::error::Error;
use crate::id::Index;
use crate::kv::Call;
use crate::kv::messages::{
    DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
pub use crate::kv_requests::{revision_of, span};
use crate::machine::outcome::Outcome;
use crate::messages::{Applied, Consistency};

/// A machine of the module `builtin:kv`: a key-value store with revisions, like etcd.
///
/// Requests are retried at any node, for at most the client's [time limit](Client::with_timeout). Writes go
/// through an [`AutoSession`], so each is applied once. After an error,
/// [`may_have_been_applied`](Error::may_have_been_applied) tells whether a write can have taken effect.
///
/// Clones share the session: keep one handle instead of creating one for each write. Keys, transactions and
/// events are the types of [`kv::messages`](crate::kv::messages), whose revisions are `i64`, as in etcd.
///
/// ```no_run
/// # use statehouse_internal_client as statehouse;
/// # async fn example() -> Result<(), statehouse::Error> {
/// let kv = statehouse::Client::new(["10.0.0.1:7070", "10.0.0.2:7070", "10.0.0.3:7070"])?.kv("kv");
/// let revision = kv.put("colour", "green").await?;
/// let pair = kv.get("colour").await?.expect("the key was just written");
/// assert_eq!((pair.value, pair.mod_revision), (b"green".to_vec(), revision));
/// kv.close().await
/// # }
/// ```
#[derive(Clone)]
pub struct Kv {
    client: Client,
    machine: String,
    consistency: Consistency,
    /// `None`: each request is sent once, like [`Client::apply`] and [`Client::query`].
    session: Option<AutoSession>,
}

impl Client {
    /// Creates a handle for a machine of the module `builtin:kv`. Nothing is sent before its first request.
    pub fn kv(&self, machine: &str) -> Kv {
        let options = SessionOptions::default().with_patience(self.timeout);
        Kv { session: Some(self.auto_session(machine, options)), ..Kv::without_retries(self, machine) }
    }
}

impl Kv {
    /// Creates a handle without a session, for the command line: a session would triple the log entries of a
    /// single write, and a wrong address should fail at once.
    #[doc(hidden)]
    pub fn without_retries(client: &Client, machine: &str) -> Kv {
        let (client, machine) = (client.clone(), machine.to_owned());
        Kv { client, machine, consistency: Consistency::Linearizable, session: None }
    }

    /// Changes how fresh reads must be (linearizable by default). Transactions and locks are always
    /// linearizable.
    pub fn with_consistency(self, consistency: Consistency) -> Kv {
        Kv { consistency, ..self }
    }

    /// Reads a key. Returns `None` if it does not exist.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// if let Some(pair) = kv.get("colour").await? {
    ///     println!("{} since revision {}", pair.value.escape_ascii(), pair.mod_revision);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for an empty key; `NotFound` (the machine); `Denied`; `Unavailable`.
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KeyValue>, Error> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        Ok(self.query(&request, self.consistency).await?.0.kvs.pop())
    }

    /// Reads all keys that begin with `prefix` into memory, in key order and at one revision.
    /// [`pages`](Kv::pages) returns them in portions instead.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// for pair in kv.get_prefix("user/").await?.kvs {
    ///     println!("{} is {}", pair.key.escape_ascii(), pair.value.escape_ascii());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`KvPages::next`].
    pub async fn get_prefix(&self, prefix: impl Into<Vec<u8>>) -> Result<RangeResponse, Error> {
        let mut whole = self.pages(prefix).collect().await?;
        whole.count = whole.kvs.len() as i64;
        Ok(whole)
    }

    /// Writes a key, and returns the revision of the write. The key loses its lease or time to live.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// let revision = kv.put("colour", "green").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for an empty key; `TooLarge`; `NotFound`; `Denied`; `LimitReached`; `Unavailable`. After
    /// `Unknown` and `DeadlineExceeded`, the key may have been written.
    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<i64, Error> {
        self.put_request(PutRequest::new(key, value)).await
    }

    /// Writes a key that is deleted when `lease` ends; see [`Client::keep_lease`].
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// let lease = client.keep_lease("kv", std::time::Duration::from_secs(10), None).await?;
    /// client.kv("kv").put_with_lease("service/web-1", "10.0.0.7:80", lease.id()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`put`](Kv::put); `NotFound` if the lease has ended.
    pub async fn put_with_lease(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        lease: u64,
    ) -> Result<i64, Error> {
        self.put_request(PutRequest::new(key, value).with_lease(lease)).await
    }

    /// Writes a key that is deleted after `ttl`, 1 ms to 10 years, unless it is written again.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// kv.put_with_ttl("invitation/42", "ann", std::time::Duration::from_secs(600)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`put`](Kv::put); `Invalid` for a time out of range.
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        ttl: Duration,
    ) -> Result<i64, Error> {
        self.put_request(PutRequest::new(key, value).with_ttl(ttl)).await
    }

    async fn put_request(&self, request: PutRequest) -> Result<i64, Error> {
        Ok(revision_of(self.apply(&request).await?.header.as_ref()))
    }

    /// Deletes a key, and returns whether it existed.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// let existed = kv.delete("colour").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`put`](Kv::put).
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, Error> {
        let request = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
        Ok(self.apply(&request).await?.deleted > 0)
    }

    /// Deletes all keys that begin with `prefix` at one revision, and returns their number. The `builtin:kv`
    /// of an earlier release deletes over 10,000 keys in parts, each of them atomic.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// println!("{} keys deleted", kv.delete_prefix("job/").await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`put`](Kv::put); `Unknown` if only some parts were deleted.
    pub async fn delete_prefix(&self, prefix: impl Into<Vec<u8>>) -> Result<u64, Error> {
        let (key, range_end) = span(prefix, true);
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        match self.delete_range(&request).await {
            Err(why) if why.asks_for_parts() => {}
            answer => return Ok(answer?.deleted.unsigned_abs()),
        }
        let mut deleted = 0;
        let ended = self.delete_in_parts(request, |keys| deleted += keys).await;
        match ended.map_err(Error::from) {
            Ok(_) => Ok(deleted),
            Err(why) if deleted == 0 => Err(why),
            Err(why) => Err(Error::Unknown(format!(
                "stopped after deleting {deleted} keys (repeat the request for the rest): {why}"
            ))),
        }
    }

    /// Checks conditions and carries out one of two lists of steps, atomically. There may be up to
    /// [`OPERATIONS_MAX`](crate::kv::OPERATIONS_MAX) conditions, and as many steps in each list.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// use statehouse::kv::messages::{Compare, RequestOp, TxnRequest};
    ///
    /// let claim = TxnRequest::when([Compare::absent("owner")])
    ///     .then([RequestOp::put("owner", "ann")])
    ///     .otherwise([RequestOp::get("owner")]);
    /// let answer = kv.txn(claim).await?;
    /// if !answer.succeeded {
    ///     println!("the owner is {:?}", answer.found().next());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`put`](Kv::put); `Invalid` if a list writes a key twice. A condition that does not hold is
    /// not an error.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        Ok(self.apply(&request).await?)
    }

    /// Closes the session of the handle and its clones, which otherwise happens in the background when all
    /// are dropped. A later write opens a new one.
    ///
    /// # Errors
    /// Network errors, after which the session expires by itself.
    pub async fn close(&self) -> Result<(), Error> {
        match &self.session {
            Some(session) => session.close().await,
            None => Ok(()),
        }
    }

    /// Sends a request through the log.
    #[doc(hidden)]
    pub async fn apply<C: Call>(&self, request: &C) -> Result<C::Answer, KvError> {
        let applied = match &self.session {
            Some(session) => session.apply(request.to_envelope()).await?,
            None => self.client.apply(&self.machine, request.to_envelope()).await?,
        };
        self.decode::<C>(applied, Error::Unknown)
    }

    /// Reads keys with one query. Also returns the log index of the state that was read.
    #[doc(hidden)]
    pub async fn query(
        &self,
        request: &RangeRequest,
        consistency: Consistency,
    ) -> Result<(RangeResponse, Index), KvError> {
        let (client, machine, request) = (&self.client, &self.machine, request.to_envelope());
        let answered = match self.session {
            Some(_) => client.query_with_retries(machine, request, consistency).await?,
            None => client.query(machine, request, consistency).await?,
        };
        let (index, revision, outcome) = (answered.index, answered.revision, answered.outcome.into());
        Ok((self.decode::<RangeRequest>(Applied { index, revision, outcome }, Error::Invalid)?, index))
    }

    /// Decodes an answer. `foreign` makes the error for an answer that no key-value machine gives.
    fn decode<C: Call>(&self, applied: Applied, foreign: fn(String) -> Error) -> Result<C::Answer, KvError> {
        match &applied.outcome {
            Outcome::Ok(answer) => C::answer(answer).map_err(|why| foreign(self.undecodable(why)).into()),
            _ => Err(KvError::Refused(applied)),
        }
    }

    fn undecodable(&self, why: prost::DecodeError) -> String {
        format!("cannot decode a message of {:?}: {why}; does the machine run builtin:kv?", self.machine)
    }

    /// Runs a request that is safe to repeat, with retries if this handle makes them.
    async fn repeat<T, F>(&self, request: &str, attempt: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        match self.session {
            Some(_) => self.client.with_retries(request, attempt).await,
            None => attempt(self.client.clone()).await,
        }
    }
}

impl fmt::Debug for Kv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kv").field("machine", &self.machine).finish_non_exhaustive()
    }
}

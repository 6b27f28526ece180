//! Locks with fencing tokens.
//!
//! Each client writes a key `NAME/LEASE`, attached to its own lease. The client whose key was created first
//! holds the lock. Each of the others waits until the key before its own is deleted, so they get the lock in
//! the order of their arrival. (If the name of another lock begins with `NAME/`, its keys are in the same
//! range, but they are longer.) The holder then writes its key again: the revision of that write is the
//! token. Tokens only increase, and the token is the key's mod revision exactly as long as the lock is held,
//! so a transaction that compares the two writes nothing for a client that has lost the lock.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::runtime::Handle;

use super::{Kv, KvError, span};
use crate::client::{Client, KeptLease, is_temporary};
use crate::error::Error;
use crate::id::Revision;
use crate::kv::messages::{
    Compare, CompareResult, PutRequest, RangeRequest, RangeResponse, RequestOp, TargetUnion, TxnRequest,
    TxnResponse,
};
use crate::messages::{Consistency, KeySpan, Selection, WatchSpec};

/// The times to live that a lock may have. A shorter one would not suffice to renew it.
pub const LOCK_TTL_MS: RangeInclusive<u64> = 500..=86_400_000;

/// Pause before a key is read again if it cannot be watched, and before a failed request is retried.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// A lock that this program holds. It is renewed in the background until [`unlock`](LockGuard::unlock).
///
/// Dropping the guard releases the lock in the background, if the runtime still runs; otherwise the lock is
/// free after its time to live.
///
/// A program that is paused or cut off loses the lock, and may notice that late. So guard each write with the
/// [`token`](LockGuard::token), or in the same machine with the [`fence`](LockGuard::fence).
///
/// ```no_run
/// # use statehouse_internal_client as statehouse;
/// # async fn report() -> String { String::new() }
/// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
/// use statehouse::kv::messages::{RequestOp, TxnRequest};
///
/// let lock = kv.lock("nightly", std::time::Duration::from_secs(10)).await?;
/// let report = tokio::select! {
///     report = report() => report,
///     why = lock.lost() => return Err(why),
/// };
/// let written = kv.txn(TxnRequest::when([lock.fence()]).then([RequestOp::put("report", report)])).await?;
/// println!("still the holder: {}", written.succeeded);
/// lock.unlock().await
/// # }
/// ```
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    ticket: LockTicket,
    token: i64,
    /// Completes when the key was deleted or overwritten. It runs only while `lost` is awaited.
    key_changed: Shared<BoxFuture<'static, ()>>,
}

impl Kv {
    /// Waits until this program holds the lock `name`. Clients get it in the order of their arrival, also
    /// those of `statehouse kv lock`. The keys that begin with `name` and a slash belong to the lock.
    ///
    /// If the holder stops renewing the lock, the next client gets it after `ttl`: 500 ms to one day. To wait
    /// for a limited time, use `tokio::time::timeout`: dropping the future leaves the queue.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// let lock = kv.lock("nightly", std::time::Duration::from_secs(10)).await?;
    /// println!("holding the lock with token {}", lock.token());
    /// lock.unlock().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for a time out of range; `Denied` without the rights to read and write the lock's keys;
    /// `Unavailable` if the place in the queue was lost, because it was not renewed in time.
    pub async fn lock(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        let ticket = LockTicket::new(self, name.as_ref(), ttl).await?;
        let token = ticket.acquire().await?;
        let (kv, key) = (self.clone(), ticket.key.clone());
        let key_changed = async move { kv.wait_changed(key, token).await }.boxed().shared();
        Ok(LockGuard { ticket, token, key_changed })
    }

    /// Waits until `key` no longer has the version that was written at `revision`.
    async fn wait_changed(&self, key: Vec<u8>, revision: i64) {
        let request = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        loop {
            match self.query(&request, Consistency::Linearizable).await {
                Ok((found, _)) if found.kvs.first().is_some_and(|pair| pair.mod_revision == revision) => {
                    self.wait_event(key.clone(), found.revision(), true).await;
                }
                Ok(_) => return,
                Err(why) => {
                    tracing::debug!(?why, "cannot read the key of a lock; retrying");
                    tokio::time::sleep(LOOK_INTERVAL).await;
                }
            }
        }
    }

    /// Waits until a key is deleted after the revision `seen`, or with `puts` also written; or for
    /// [`LOOK_INTERVAL`] if it cannot be watched. The caller must read it again in both cases.
    async fn wait_event(&self, key: Vec<u8>, seen: i64, puts: bool) {
        let watch = async {
            let selection = Selection::new(KeySpan::key(key)?, puts, true)?;
            let from = Some(Revision(seen.cast_unsigned()).next());
            let spec = WatchSpec { selection, from, progress: false, previous: false };
            self.watch_with(spec).await?.next().await
        };
        if let Err(why) = watch.await {
            tracing::debug!(%why, "cannot watch the key of a lock; reading it again soon");
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }
}

impl LockGuard {
    /// The fencing token. Each holder of a lock has a higher one than all holders before it, so a resource
    /// that remembers the highest token can refuse a holder that has lost the lock.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// A condition for transactions that holds as long as this guard has the lock.
    pub fn fence(&self) -> Compare {
        Compare::mod_revision_is(self.ticket.key(), self.token)
    }

    /// The id of the lock's lease. Keys that are attached to it are deleted when the lock is released.
    pub fn lease(&self) -> u64 {
        self.ticket.lease.id()
    }

    /// Waits until the lock is lost, or may be. Returns `Unavailable` if it could not be renewed for its time
    /// to live, which is before another client can get it unless this program is paused. Returns `NotFound`
    /// if its lease has ended, or a client has changed its key. May be dropped and called again.
    pub async fn lost(&self) -> Error {
        tokio::select! {
            why = self.ticket.lease.ended() => why,
            () = self.key_changed.clone() => Error::NotFound(format!(
                "the lock is lost: its key \"{}\" was deleted or overwritten",
                self.ticket.key.escape_ascii()
            )),
        }
    }

    /// Releases the lock. A lock that is lost already is no error.
    ///
    /// # Errors
    /// Network errors: the lock is then free after its time to live.
    pub async fn unlock(self) -> Result<(), Error> {
        self.ticket.release().await
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = format_args!("{}", self.ticket.key.escape_ascii());
        f.debug_struct("LockGuard").field("key", &key).field("token", &self.token).finish_non_exhaustive()
    }
}

/// A client that waits for a lock or holds it. Dropping it leaves the queue in the background.
pub struct LockTicket {
    kv: Kv,
    lease: KeptLease,
    /// The lock's name and a slash.
    prefix: Vec<u8>,
    key: Vec<u8>,
    runtime: Handle,
    is_released: bool,
}

/// A place in the queue of a lock.
struct QueuePlace {
    /// The revision that created this client's key.
    own: i64,
    /// The key of the client before this one; `None` if this client is the first.
    before: Option<Vec<u8>>,
    /// The revision at which the queue was read.
    seen: i64,
}

impl LockTicket {
    /// Grants the lease of a client, which is not in the queue yet.
    pub async fn new(kv: &Kv, name: &[u8], ttl: Duration) -> Result<LockTicket, Error> {
        if !u64::try_from(ttl.as_millis()).is_ok_and(|ms| LOCK_TTL_MS.contains(&ms)) {
            let text = format!("a time to live of {ttl:?} for a lock: it may be 500 ms to one day");
            return Err(Error::Invalid(text));
        }
        // A retry may grant a second lease, which expires by itself.
        let grant = |client: Client| async move { client.keep_lease(&kv.machine, ttl, None).await };
        let lease = kv.repeat("granting the lease of a lock", grant).await?;
        let prefix = [name, b"/"].concat();
        let key = [prefix.as_slice(), format!("{:016x}", lease.id()).as_bytes()].concat();
        Ok(LockTicket { kv: kv.clone(), lease, prefix, key, runtime: Handle::current(), is_released: false })
    }

    /// This client's key in the queue.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The lease to which the key is attached.
    pub fn lease(&self) -> &KeptLease {
        &self.lease
    }

    /// Waits until this client holds the lock, and returns its token.
    pub async fn acquire(&self) -> Result<i64, KvError> {
        tokio::select! {
            token = self.pass_queue() => token,
            why = self.lease.ended() => Err(lost_place(why)),
        }
    }

    /// Ends the lease, so that the next client does not have to wait until it expires.
    pub async fn release(mut self) -> Result<(), Error> {
        let revoked = revoke(&self.kv, self.lease.id()).await;
        self.is_released = true;
        revoked
    }

    async fn pass_queue(&self) -> Result<i64, KvError> {
        // Takes the lock at once if no other client holds it or waits for it.
        let (key, range_end) = span(self.prefix.clone(), true);
        let nobody = Compare { range_end, ..Compare::absent(key) };
        let enter = TxnRequest::when([nobody]).then([self.put("held")]).otherwise([self.put("waits")]);
        let entered = self.write(enter).await?;
        if entered.succeeded {
            return Ok(entered.revision());
        }
        let own = loop {
            match self.place().await? {
                QueuePlace { own, before: None, .. } => break own,
                QueuePlace { before: Some(key), seen, .. } => self.kv.wait_event(key, seen, false).await,
            }
        };
        let still = Compare::new(self.key(), CompareResult::Equal, TargetUnion::CreateRevision(own));
        let taken = self.write(TxnRequest::when([still]).then([self.put("held")])).await?;
        if taken.succeeded { Ok(taken.revision()) } else { Err(lost_place(NOT_RENEWED)) }
    }

    fn put(&self, value: &str) -> RequestOp {
        PutRequest::new(self.key(), value).with_lease(self.lease.id()).into()
    }

    /// Sends a transaction until it has an outcome. Repeating it is safe, because only this client writes its
    /// key.
    async fn write(&self, request: TxnRequest) -> Result<TxnResponse, KvError> {
        loop {
            match self.kv.apply(&request).await {
                Err(why) => pause_if_temporary(why).await?,
                answer => return answer,
            }
        }
    }

    /// Returns this client's place in the queue.
    async fn place(&self) -> Result<QueuePlace, KvError> {
        let found = self.read().await?;
        let seen = found.revision();
        let own = found.kvs.iter().find(|pair| pair.key == self.key);
        let own = own.ok_or_else(|| lost_place(NOT_RENEWED))?.create_revision;
        // Longer keys belong to locks whose names begin with this lock's.
        let of_lock = found.kvs.into_iter().filter(|pair| pair.key.len() == self.key.len());
        let earlier = of_lock.filter(|pair| pair.create_revision < own);
        let before = earlier.max_by_key(|pair| pair.create_revision).map(|pair| pair.key);
        Ok(QueuePlace { own, before, seen })
    }

    /// Reads the keys of the queue, and the longer ones of other locks.
    async fn read(&self) -> Result<RangeResponse, KvError> {
        let (key, range_end) = span(self.prefix.clone(), true);
        let request = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        loop {
            match self.kv.query(&request, Consistency::Linearizable).await {
                Ok((found, _)) => return Ok(found),
                Err(why) => pause_if_temporary(why).await?,
            }
        }
    }
}

impl Drop for LockTicket {
    fn drop(&mut self) {
        if self.is_released {
            return;
        }
        let (kv, lease) = (self.kv.clone(), self.lease.id());
        self.runtime.spawn(async move {
            if let Err(why) = revoke(&kv, lease).await {
                tracing::debug!(lease, %why, "cannot release a dropped lock; it will expire");
            }
        });
    }
}

/// Ends a lease, unless it has ended already.
async fn revoke(kv: &Kv, lease: u64) -> Result<(), Error> {
    let revoke = |client: Client| async move { client.revoke_lease(&kv.machine, lease).await };
    match kv.repeat("releasing a lock", revoke).await {
        Err(Error::NotFound(_)) => Ok(()),
        revoked => revoked,
    }
}

/// Waits before a temporary error is retried, and returns any other error. There is no limit on retries: they
/// end with the lease.
async fn pause_if_temporary(why: KvError) -> Result<(), KvError> {
    match why {
        KvError::Failed(why) if is_temporary(&why) => {
            tracing::warn!(%why, "cannot request the lock; retrying")
        }
        why => return Err(why),
    }
    tokio::time::sleep(LOOK_INTERVAL).await;
    Ok(())
}

const NOT_RENEWED: &str = "its lease was not renewed in time; try again";

fn lost_place(why: impl fmt::Display) -> KvError {
    Error::Unavailable(format!("the place in the queue was lost: {why}")).into()
}

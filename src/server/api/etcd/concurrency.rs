//! The queue behind the services for locks and elections. It has the same keys as in etcd's client libraries,
//! so that clients of both kinds can share a lock.
//!
//! A client enters the queue for `name` by putting the key `name/LEASE`. The client whose key was created
//! first holds the lock, or leads; the others wait until all earlier keys are gone.

use std::sync::Arc;

use crate::kv::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest,
    RangeResponse, Request, RequestOp, Response as Answered, ResponseHeader, SortOrder, SortTarget,
    TargetUnion, TxnRequest, TxnResponse,
};
use crate::kv::{Call, Kind};
use prost::Message;
use tonic::Status;

use super::context::{EtcdContext, unexpected_response};
use super::lease::lifetime_ms;
use super::status;
use crate::error::Error;
use crate::id::Revision;
use crate::messages::{KeySpan, Selection, WatchSpec, Watched};

/// Time to live, in seconds, of the lease for a client that brings none: that of etcd's sessions.
const SESSION_S: u64 = 60;

/// Converts an error for these services.
pub fn to_status(why: Error) -> Status {
    status::of_client_inside(status::of(&why))
}

/// An entry in the queue for a name.
pub struct QueueEntry {
    /// Its key.
    pub key: Vec<u8>,
    /// The revision that created the key. The lowest is first in the queue.
    pub revision: i64,
    /// The value of the key.
    pub value: Vec<u8>,
}

/// Prefix of all keys in the queue for a name.
pub fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The end of the range of keys that begin with `prefix`, which must come from [`prefix`].
fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}

/// A condition that holds if a key was created at `revision`, or, for 0, does not exist.
pub fn created_at(key: &[u8], revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.to_vec(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        range_end: Vec::new(),
    }
}

/// One step of a transaction.
pub fn step(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Queues for locks and elections, stored in a machine.
#[derive(Clone)]
pub struct LockQueue(pub Arc<EtcdContext>);

impl LockQueue {
    /// Returns the lease `brought`, or grants a new one if that is 0.
    pub async fn lease(&self, brought: i64) -> Result<i64, Status> {
        if brought != 0 {
            return Ok(brought);
        }
        let EtcdContext { caller, machine, .. } = &*self.0;
        caller.check_grant(self.0.node(), machine).map_err(|refusal| status::of_refusal(&refusal))?;
        let granted = caller.through(self.0.node()).grant_lease(machine, lifetime_ms(SESSION_S), 0).await;
        granted.map(|id| id as i64).map_err(to_status)
    }

    async fn answer(&self, kind: Kind, request: &[u8]) -> Result<Vec<u8>, Status> {
        self.0.answer(kind, request).await.map_err(status::of_client_inside)?.into_bytes().await
    }

    /// Applies a transaction. Its answer has a complete header.
    pub async fn txn(&self, txn: &TxnRequest) -> Result<TxnResponse, Status> {
        let answer = self.answer(Kind::Txn, &txn.encode_to_vec()).await?;
        TxnResponse::decode(&*answer).map_err(unexpected_response)
    }

    /// Reads keys, linearizably.
    pub async fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Status> {
        let answer = self.answer(Kind::Range, &range.encode_to_vec()).await?;
        RangeResponse::decode(&*answer).map_err(unexpected_response)
    }

    /// Deletes a key, and returns the header of the answer.
    pub async fn delete(&self, key: &[u8]) -> Result<Option<ResponseHeader>, Status> {
        let request = DeleteRangeRequest { key: key.to_vec(), ..DeleteRangeRequest::default() };
        let answer = self.0.apply(Kind::DeleteRange, &request.encode_to_vec()).await;
        let answer = answer.map_err(status::of_client_inside)?;
        let deleted = DeleteRangeRequest::answer(&answer).map_err(unexpected_response)?;
        Ok(deleted.header.map(|header| self.0.header_at(header.revision)))
    }

    /// Returns the key with this prefix that was created first.
    pub async fn first(&self, prefix: &[u8]) -> Result<RangeResponse, Status> {
        self.range(&by_creation(prefix, SortOrder::Ascend)).await
    }

    /// Enters the queue for a name, or finds the entry that the lease already has.
    pub async fn take_place(&self, name: &[u8], value: &[u8], lease: i64) -> Result<QueueEntry, Status> {
        let mut key = prefix(name);
        // In hexadecimal digits with a sign, as in etcd.
        let sign = if lease < 0 { "-" } else { "" };
        key.extend_from_slice(format!("{sign}{:x}", lease.unsigned_abs()).as_bytes());
        let put = PutRequest { key: key.clone(), value: value.to_vec(), lease, ..PutRequest::default() };
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![step(Request::RequestPut(put))],
            failure: vec![step(Request::RequestRange(get))],
        };
        let done = self.txn(&txn).await?;
        let revision = done.header.unwrap_or_default().revision;
        if done.succeeded {
            return Ok(QueueEntry { key, revision, value: value.to_vec() });
        }
        let found = found(&done).ok_or_else(|| unexpected_response("a transaction without its answer"))?;
        Ok(QueueEntry { key, revision: found.create_revision, value: found.value })
    }

    /// Waits until no key of the name is left that was created before that of `entry`. Returns the header of
    /// the answer that showed it.
    ///
    /// # Errors
    /// The entry's own key is gone, because its lease has ended.
    pub async fn wait(&self, name: &[u8], entry: &QueueEntry) -> Result<Option<ResponseHeader>, Status> {
        let prefix = prefix(name);
        loop {
            let before = RangeRequest {
                max_create_revision: entry.revision - 1,
                ..by_creation(&prefix, SortOrder::Descend)
            };
            let found = self.range(&before).await?;
            let header = found.header;
            let Some(last) = found.kvs.into_iter().next() else { break };
            self.wait_deleted(last.key, header.unwrap_or_default().revision).await?;
        }
        let own = RangeRequest { key: entry.key.clone(), ..RangeRequest::default() };
        let found = self.range(&own).await?;
        match found.kvs.first() {
            Some(own) if own.create_revision == entry.revision => Ok(found.header),
            _ => Err(Status::unknown("mutex: session is expired")),
        }
    }

    /// Waits until a key that existed at a revision is deleted.
    async fn wait_deleted(&self, key: Vec<u8>, revision: i64) -> Result<(), Status> {
        let span = KeySpan::key(key).map_err(to_status)?;
        let selection = Selection::new(span, false, true).map_err(to_status)?;
        let from = Some(Revision(revision.unsigned_abs() + 1));
        let spec = WatchSpec { selection, from, progress: false, previous: false };
        let mut watch = self.0.node().watch_as_etcd(&self.0.machine, spec).await.map_err(to_status)?;
        loop {
            if let Watched::Events(_) = watch.next().await.map_err(to_status)? {
                return Ok(());
            }
        }
    }

    /// Waits for `entry` to be first, and leaves the queue if that fails or the client goes away.
    pub async fn wait_or_leave(
        &self,
        name: &[u8],
        entry: &QueueEntry,
    ) -> Result<Option<ResponseHeader>, Status> {
        let mut place = QueueEntryGuard { store: Some(self.clone()), key: entry.key.clone() };
        let waited = self.wait(name, entry).await;
        if waited.is_ok() {
            place.store = None;
        }
        waited
    }
}

/// Removes an entry from the queue when it is dropped.
struct QueueEntryGuard {
    store: Option<LockQueue>,
    key: Vec<u8>,
}

impl Drop for QueueEntryGuard {
    fn drop(&mut self) {
        let Some(store) = self.store.take() else { return };
        // The client's token or rights may have ended while it waited. Its entry must not block the others.
        let store = LockQueue(store.0.as_node());
        let key = std::mem::take(&mut self.key);
        tokio::spawn(async move {
            if let Err(why) = store.delete(&key).await {
                tracing::debug!(%why, "cannot leave a queue; the key stays until its lease ends");
            }
        });
    }
}

fn by_creation(prefix: &[u8], order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.to_vec(),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// The key that the first step of a transaction found.
pub fn found(done: &TxnResponse) -> Option<KeyValue> {
    match done.responses.first()?.response.as_ref()? {
        Answered::ResponseRange(range) => range.kvs.first().cloned(),
        _ => None,
    }
}

//! The requests that both servers get, and the typed stubs that send them and return each answer as text.
//!
//! Promises: a request is a value, so the same one goes to both servers and can be printed whole.

use statehouse::kv::messages::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest,
};
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    WatchCreateRequest,
};
use tokio_stream::StreamExt;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::answer::{Answer, Compared, failed};

/// Larger than any answer here: a limit of the client would hide the server's behaviour.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// One request, of any kind.
#[derive(Clone, Debug)]
pub enum Request {
    Range(RangeRequest),
    RangeStream(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseTimeToLive(LeaseTimeToLiveRequest),
    LeaseLeases,
    /// Several renewals on one stream, which the client then half-closes.
    KeepAlive(Vec<i64>),
    /// Creates a watch on one of the watch streams.
    Watch(usize, WatchCreateRequest),
    CancelWatch(usize, i64),
    /// Waits until every watch of a stream has received all events.
    Settle(usize),
}

/// The stubs of one server.
pub struct Stubs {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    pub watch: WatchClient<Channel>,
}

impl Stubs {
    pub fn new(channel: Channel) -> Stubs {
        Stubs {
            kv: KvClient::new(channel.clone())
                .max_decoding_message_size(ANSWER_BYTES_MAX)
                .max_encoding_message_size(ANSWER_BYTES_MAX),
            lease: LeaseClient::new(channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX),
            watch: WatchClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX),
        }
    }

    /// Sends a request, and waits for the whole answer. Must not be called for watches, which have their own
    /// streams.
    pub async fn send(&self, request: Request) -> Answer {
        let (mut kv, mut lease) = (self.kv.clone(), self.lease.clone());
        match request {
            Request::Range(range) => answer_of(kv.range(range).await),
            Request::RangeStream(range) => answer_of(range_stream(kv, range).await),
            Request::Put(put) => answer_of(kv.put(put).await),
            Request::DeleteRange(delete) => answer_of(kv.delete_range(delete).await),
            Request::Txn(txn) => answer_of(kv.txn(txn).await),
            Request::Compact(compact) => answer_of(kv.compact(compact).await),
            Request::LeaseGrant(grant) => answer_of(lease.lease_grant(grant).await),
            Request::LeaseRevoke(revoke) => answer_of(lease.lease_revoke(revoke).await),
            Request::LeaseTimeToLive(ask) => answer_of(lease.lease_time_to_live(ask).await),
            Request::LeaseLeases => answer_of(lease.lease_leases(LeaseLeasesRequest {}).await),
            Request::KeepAlive(ids) => self.keep_alive(ids).await,
            Request::Watch(..) | Request::CancelWatch(..) | Request::Settle(_) => {
                unreachable!("watches have streams of their own")
            }
        }
    }

    async fn keep_alive(&self, ids: Vec<i64>) -> Answer {
        let requests: Vec<_> = ids.into_iter().map(|id| LeaseKeepAliveRequest { id }).collect();
        let mut stream = match self.lease.clone().lease_keep_alive(tokio_stream::iter(requests)).await {
            Ok(answer) => answer.into_inner(),
            Err(status) => return failed(&status),
        };
        let mut all = Answer::default();
        while let Some(answer) = stream.next().await {
            all.add(answer_of(answer.map(Response::new)));
        }
        all
    }
}

/// Joins the messages of a streamed range, because each server may split the keys differently.
async fn range_stream(
    mut kv: KvClient<Channel>,
    range: RangeRequest,
) -> Result<Response<RangeResponse>, Status> {
    let mut stream = kv.range_stream(range).await?.into_inner();
    let mut joined = RangeResponse::default();
    while let Some(part) = stream.message().await? {
        let part = part.range_response.unwrap_or_default();
        joined.header = part.header.or(joined.header);
        joined.more |= part.more;
        joined.count = joined.count.max(part.count);
        joined.kvs.extend(part.kvs);
    }
    Ok(Response::new(joined))
}

fn answer_of<M: Compared>(result: Result<Response<M>, Status>) -> Answer {
    match result {
        Ok(answer) => answer.into_inner().answer(),
        Err(status) => failed(&status),
    }
}

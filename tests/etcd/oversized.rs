//! Sends messages over the size limit to methods of each of etcd's services, alone and after others in a
//! stream: the code and the text of the error must be etcd's, and the connection must stay usable.

use futures_util::stream;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::harness::etcd::Server;

/// The maximum size of a message in etcd.
const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// Sizes over the limit, by one byte and by far.
const SIZES: [usize; 3] = [MESSAGE_BYTES_MAX + 1, 5 << 20, 40 << 20];

/// Methods with a single request.
const UNARY: [&str; 16] = [
    "etcdserverpb.KV/Range",
    "etcdserverpb.KV/Put",
    "etcdserverpb.KV/DeleteRange",
    "etcdserverpb.KV/Txn",
    "etcdserverpb.KV/Compact",
    "etcdserverpb.Lease/LeaseGrant",
    "etcdserverpb.Lease/LeaseTimeToLive",
    "etcdserverpb.Cluster/MemberList",
    "etcdserverpb.Maintenance/Status",
    "etcdserverpb.Maintenance/HashKV",
    "etcdserverpb.Auth/Authenticate",
    "v3lockpb.Lock/Lock",
    "v3lockpb.Lock/Unlock",
    "v3electionpb.Election/Campaign",
    "v3electionpb.Election/Leader",
    "v3electionpb.Election/Resign",
];

/// Methods whose requests are a stream.
const STREAMS: [&str; 2] = ["etcdserverpb.Watch/Watch", "etcdserverpb.Lease/LeaseKeepAlive"];

/// A message that every method can parse: its field is unknown to all of them.
#[derive(Clone, PartialEq, Message)]
struct Padded {
    #[prost(bytes = "vec", tag = "1000")]
    padding: Vec<u8>,
}

impl Padded {
    /// A message whose encoded size is `bytes`.
    fn of(bytes: usize) -> Padded {
        let padded = |frame: usize| Padded { padding: vec![0; bytes - frame] };
        // The size of the header depends on the length that it contains.
        (3..10).map(padded).find(|padded| padded.encoded_len() == bytes).expect("a length for these bytes")
    }
}

/// Sends `message`, on a stream after a valid one, and returns how the call ends.
async fn ask(channel: &Channel, method: &str, message: Padded) -> Result<(), Status> {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.expect("connected");
    let path = PathAndQuery::from_maybe_shared(format!("/{method}")).expect("a path");
    let codec: ProstCodec<Padded, Padded> = ProstCodec::default();
    if !STREAMS.contains(&method) {
        return client.unary(Request::new(message), path, codec).await.map(drop);
    }
    let messages = stream::iter([Padded::default(), message]);
    let mut answers = client.streaming(Request::new(messages), path, codec).await?.into_inner();
    while answers.message().await?.is_some() {}
    Ok(())
}

/// The requests whose error on one of two servers is not that of etcd's gRPC library.
pub async fn differences(first: &Server, second: &Server) -> Vec<String> {
    let channels = [first.channel().await, second.channel().await];
    let mut differences = Vec::new();
    for size in SIZES {
        let text = format!("grpc: received message larger than max ({size} vs. {MESSAGE_BYTES_MAX})");
        let is_due = |status: &Status| status.code() == Code::ResourceExhausted && status.message() == text;
        for method in UNARY.into_iter().chain(STREAMS) {
            let mut answers = Vec::new();
            for channel in &channels {
                answers.push(ask(channel, method, Padded::of(size)).await);
            }
            if !answers.iter().all(|answer| answer.as_ref().is_err_and(is_due)) {
                differences.push(format!("{method}, {size} bytes: {answers:?}"));
            }
        }
    }
    for channel in &channels {
        ask(channel, "etcdserverpb.Maintenance/Status", Padded::default()).await.expect("still usable");
    }
    differences
}

//! Tests that keys are created in etcd's order, although a node fails or delays some puts of a stream.

use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use prost::Message;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::super::all_keys;
use super::super::source::{ImportData, Key};
use super::Target;
use crate::kv::Call;
use crate::kv::messages::{KeyValue, PutRequest};
use crate::proto::status;
use crate::proto::v1::commands_server::{Commands, CommandsServer};
use crate::proto::v1::{self, apply_stream_response};
use crate::{Client, Consistency, Error, Node, NodeConfig};

/// The keys, in the order of their creation.
const KEYS: [&str; 5] = ["e", "d", "c", "b", "a"];

/// The fate of the second put.
#[derive(Clone, Debug)]
enum Mishap {
    /// It fails, and later puts do not: the node has just finished its start, for example.
    Fails(Error),
    /// Later puts overtake it, as while it waits for a leader.
    ComesLast,
}

/// Serves a node's commands, with a mishap on the first stream.
struct UnsteadyNode {
    node: Node,
    mishap: Arc<Mutex<Option<Mishap>>>,
}

async fn apply_all(
    node: Node,
    requests: Streaming<v1::ApplyStreamRequest>,
    mishap: Option<Mishap>,
) -> Vec<v1::ApplyStreamResponse> {
    let mut requests: Vec<_> = requests.try_collect().await.unwrap();
    if let Some(Mishap::ComesLast) = mishap {
        requests[1..].rotate_left(1);
    }
    let mut answers = Vec::new();
    for v1::ApplyStreamRequest { id, machine, command, .. } in requests {
        let result = match (&mishap, id) {
            (Some(Mishap::Fails(why)), 1) => apply_stream_response::Result::Failure(status::to_failure(why)),
            _ => {
                let applied = node.apply(&machine, command).await.unwrap();
                apply_stream_response::Result::Applied((applied, None::<String>).into())
            }
        };
        answers.push(v1::ApplyStreamResponse { id, result: Some(result), leader: None });
    }
    answers
}

#[tonic::async_trait]
impl Commands for UnsteadyNode {
    type ApplyStreamStream = BoxStream<v1::ApplyStreamResponse>;
    type QueryStreamStream = BoxStream<v1::QueryStreamResponse>;

    async fn apply_stream(
        &self,
        requests: Request<Streaming<v1::ApplyStreamRequest>>,
    ) -> Result<Response<Self::ApplyStreamStream>, Status> {
        let answers = apply_all(self.node.clone(), requests.into_inner(), self.mishap.lock().take());
        Ok(Response::new(Box::pin(stream::once(answers).flat_map(stream::iter).map(Ok))))
    }

    async fn query(&self, request: Request<v1::QueryRequest>) -> Result<Response<v1::QueryResponse>, Status> {
        let v1::QueryRequest { machine, request, .. } = request.into_inner();
        let answered = self.node.query(&machine, request, Consistency::Linearizable).await;
        Ok(Response::new(answered.unwrap().into()))
    }

    async fn apply(&self, _: Request<v1::ApplyRequest>) -> Result<Response<v1::ApplyResponse>, Status> {
        Err(Status::unimplemented("an import sends its commands on streams"))
    }

    async fn query_stream(
        &self,
        _: Request<Streaming<v1::QueryStreamRequest>>,
    ) -> Result<Response<Self::QueryStreamStream>, Status> {
        Err(Status::unimplemented("an import sends single queries"))
    }
}

fn source() -> ImportData {
    let (mut spool, mut keys) = (tempfile::tempfile().unwrap(), Vec::new());
    for (created, key) in (2..).zip(KEYS) {
        let pair = KeyValue { key: key.into(), value: "new".into(), ..KeyValue::default() }.encode_to_vec();
        keys.insert(
            0,
            Key::spooled(key.into(), (created, 0), (spool.stream_position().unwrap(), pair.len())),
        );
        spool.write_all(&pair).unwrap();
    }
    ImportData::of_spool(9, keys, BTreeMap::new(), spool)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_key_is_created_before_an_earlier_one_that_fails_or_is_delayed() {
    let directory = tempfile::tempdir().unwrap();
    let config =
        NodeConfig { bootstrap: true, instances_max: 256, ..NodeConfig::new(directory.path(), "test") };
    let node = Node::open(config).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, next_mishap) = (listener.local_addr().unwrap().to_string(), Arc::new(Mutex::new(None)));
    let service = CommandsServer::new(UnsteadyNode { node: node.clone(), mishap: next_mishap.clone() });
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));

    let mishaps = [
        Mishap::Fails(Error::Unavailable("the node is starting".into())),
        Mishap::ComesLast,
        Mishap::Fails(Error::TooLarge("with its condition".into())),
    ];
    for (number, mishap) in mishaps.into_iter().enumerate() {
        let (machine, source) = (format!("m{number}"), source());
        node.create_machine(&machine, node.builtin("kv").await.unwrap(), Bytes::new()).await.unwrap();
        // A key that a merge finds in the machine must not count as written.
        let old = node.apply(&machine, PutRequest::new("c", "old").to_envelope().into()).await.unwrap();
        let client = Client::new([&address]).unwrap();
        let target = Target { client, machine, merge: true, revision_before: old.revision.0 as i64 };
        *next_mishap.lock() = Some(mishap.clone());
        target.put(&source, &source.in_order_of_creation()).await.unwrap();

        let mut pairs = target.range(&all_keys()).await.unwrap().kvs;
        pairs.sort_by_key(|pair| pair.create_revision);
        let created: String = pairs.iter().map(|pair| char::from(pair.key[0])).collect();
        assert_eq!(created, "cedba", "{mishap:?}");
        assert!(pairs.iter().all(|pair| pair.value == b"new"), "{mishap:?}: {pairs:?}");
    }
    node.shutdown().await;
}

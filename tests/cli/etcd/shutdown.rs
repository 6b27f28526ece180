//! The status of a node's streams when it stops. Clients take OK for a complete answer, and some do not
//! reconnect after it.

use std::pin::Pin;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use statehouse::NodeConfig;
use statehouse::api::Server;
use statehouse::client::Client;
use statehouse::config::{Limits, Listen};
use statehouse::error::Error;
use statehouse::messages::Consistency;
use statehouse::proto::etcd::etcdserverpb as pb;
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::v3electionpb as election;
use statehouse::proto::etcd::v3electionpb::election_client::ElectionClient;
use statehouse::proto::etcd::v3lockpb as lock;
use statehouse::proto::etcd::v3lockpb::lock_client::LockClient;
use statehouse::proto::v1;
use statehouse::proto::v1::watches_client::WatchesClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::{v1 as reflection, v1alpha as old_reflection};

use crate::etcd::{open_stream, watch_of};
use crate::harness::process::{Node, channel, directory};

/// Time limit for each wait. A node that waits for its streams stops after 5 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The status that ends a stream, or an error if that is OK.
type End = Pin<Box<dyn Future<Output = Result<Status, &'static str>> + Send>>;

/// Waits for the first answer of a stream. Returns a future that waits for its end.
async fn end_of<T: Send + 'static>(opened: Result<Response<Streaming<T>>, Status>) -> End {
    let mut answers = opened.expect("a stream").into_inner();
    answers.next().await.expect("an answer").expect("no error");
    Box::pin(async move {
        loop {
            match answers.next().await {
                Some(Ok(_)) => {}
                Some(Err(status)) => return Ok(status),
                None => return Err("the status OK"),
            }
        }
    })
}

/// Opens all long-lived streams of etcd's API, and calls that wait for a lock or a leadership.
async fn of_etcd(channel: &Channel) -> Vec<(&'static str, End)> {
    let mut leases = LeaseClient::new(channel.clone());
    let renewal = open_stream(pb::LeaseKeepAliveRequest { id: 4_711 });
    let mut elections = ElectionClient::new(channel.clone());
    let campaign = election::CampaignRequest { name: "e".into(), lease: 0, value: "me".into() };
    elections.campaign(campaign.clone()).await.expect("elected");
    let leader = election::LeaderRequest { name: "e".into() };
    let observed = elections.observe(leader).await;
    let mut locks = LockClient::new(channel.clone());
    let taken = lock::LockRequest { name: "l".into(), lease: 0 };
    locks.lock(taken.clone()).await.expect("locked");
    let waits_for_lock: End = Box::pin(async move { locks.lock(taken).await.err().ok_or("a lock") });
    let waits_for_turn: End =
        Box::pin(async move { elections.campaign(campaign).await.err().ok_or("a leader") });
    vec![
        ("LeaseKeepAlive", end_of(leases.lease_keep_alive(renewal).await).await),
        ("Watch", end_of(WatchClient::new(channel.clone()).watch(watch_of("a")).await).await),
        ("Observe", end_of(observed).await),
        ("Health.Watch", health(channel, "").await),
        ("Health.Watch of an unknown service", health(channel, "etcdserverpb.KV").await),
        ("Lock", waits_for_lock),
        ("Campaign", waits_for_turn),
    ]
}

async fn health(channel: &Channel, service: &str) -> End {
    let of = HealthCheckRequest { service: service.into() };
    end_of(HealthClient::new(channel.clone()).watch(of).await).await
}

/// Opens all long-lived streams of the native API, except those of commands.
async fn of_ours(channel: &Channel) -> Vec<(&'static str, End)> {
    let create = v1::CreateWatch { machine: "kv".into(), ..v1::CreateWatch::default() };
    let create = v1::WatchRequest { request: Some(v1::watch_request::Request::Create(create)) };
    let ask = reflection::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(reflection::server_reflection_request::MessageRequest::ListServices(
            String::new(),
        )),
    };
    let ask_old = old_reflection::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(old_reflection::server_reflection_request::MessageRequest::ListServices(
            String::new(),
        )),
    };
    let mut new = reflection::server_reflection_client::ServerReflectionClient::new(channel.clone());
    let mut old = old_reflection::server_reflection_client::ServerReflectionClient::new(channel.clone());
    vec![
        ("Watches.Watch", end_of(WatchesClient::new(channel.clone()).watch(open_stream(create)).await).await),
        ("our Health.Watch", health(channel, "statehouse.v1.Commands").await),
        ("ServerReflection v1", end_of(new.server_reflection_info(open_stream(ask)).await).await),
        ("ServerReflection v1alpha", end_of(old.server_reflection_info(open_stream(ask_old)).await).await),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn no_stream_ends_as_if_it_were_complete_when_the_node_stops() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let (etcd, own) = (channel(&node.etcd[0]).await, channel(&node.client).await);
    let mut ends = of_etcd(&etcd).await;
    ends.extend(of_ours(&own).await);
    for (name, end) in &mut ends {
        assert!(end.now_or_never().is_none(), "{name} ended before the node was stopped");
    }
    let client = Client::connect([&node.client]).await.expect("a client");
    let (commands, mut applied) = client.apply_stream().await.expect("a stream");
    let (queries, mut answered) = client.query_stream().await.expect("a stream");
    let (renewals, mut renewed) = client.keep_alive().await.expect("a stream");
    commands.send(1, "kv", "").await.expect("sent");
    queries.send(1, "kv", "", Consistency::Linearizable).await.expect("sent");
    renewals.send(1, "kv", vec![4_711]).await.expect("sent");
    assert!(applied.next().await.expect("no error").is_some());
    assert!(answered.next().await.expect("no error").is_some());
    assert!(renewed.next().await.expect("no error").is_some());

    node.signal(rustix::process::Signal::TERM);
    for (name, end) in ends {
        let ended = tokio::time::timeout(TIMEOUT, end).await;
        let status = ended.unwrap_or_else(|_| panic!("{name} does not end"));
        let status = status.unwrap_or_else(|message| panic!("{name} ends with {message}"));
        assert_eq!(status.code(), Code::Unavailable, "{name}: {status:?}");
    }
    let unavailable = |error: Option<Error>| matches!(error, Some(Error::Unavailable(_)));
    assert!(unavailable(applied.next().await.err()));
    assert!(unavailable(answered.next().await.err()));
    assert!(unavailable(renewed.next().await.err()));
    let (code, log) = node.end();
    assert_eq!(code, Some(0), "{log}");
    assert!(!log.contains("requests are still under way"), "a stream delayed the shutdown:\n{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_closed_at_the_deadline_and_not_when_the_process_ends() {
    let directory = directory();
    let config = NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "a") };
    let node = statehouse::Node::open(config).await.expect("a node");
    let listen = Listen { client: "127.0.0.1:0".into(), ..Listen::default() };
    let server = Server::bind(&listen).await.expect("a port");
    let mut stream = TcpStream::connect(server.addresses().client).await.expect("a connection");
    let running = server.start(node.clone(), Limits::default()).expect("a server");
    // The beginning of HTTP/2, from a client that never confirms a graceful end.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.expect("sent");
    stream.read_u8().await.expect("the server's settings");
    running.stop_within(Duration::from_millis(500)).await;
    // Sooner than the keepalive would close it.
    let closed = tokio::time::timeout(Duration::from_secs(15), stream.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "the connection is still open");
    node.shutdown().await;
}

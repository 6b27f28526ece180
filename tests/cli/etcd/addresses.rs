//! The addresses at which clients of etcd find nodes, and when these are ready.

use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use statehouse::kv::messages::PutRequest;
use statehouse::proto::etcd::etcdserverpb as pb;
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::etcd::{client_urls, get, with_metadata};
use crate::harness::cluster::{ports, serve};
use crate::harness::process::{Node, channel, directory, offline, page, run_with, serve_command};
use crate::harness::wait::Wait;
use crate::operations::{self, free_address};

/// Time limit for a node to become ready.
const TIMEOUT: Duration = Duration::from_secs(300);
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(2);

#[tokio::test(flavor = "multi_thread")]
async fn members_have_the_urls_that_they_were_given() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let listed = async |node: &Node| client_urls(channel(&node.etcd[0]).await, true).await;
    assert_eq!(listed(&node).await, [format!("http://{}", node.etcd[0])]);
    let urls = "http://a.example.com:2379,https://etcd.example.com:443/";
    let node = node.kill_and_restart(&["--etcd", "127.0.0.1:0", "--etcd-advertise", urls]);
    assert_eq!(listed(&node).await, ["http://a.example.com:2379", "https://etcd.example.com:443"]);
}

#[test]
fn a_node_whose_address_nobody_can_know_does_not_start() {
    let directory = directory();
    let start = |arguments: &[&str]| run_with(serve_command(directory.path()).args(arguments), b"");
    let refused = start(&["--etcd", "0.0.0.0:2379"]);
    refused.failed(2, &["--etcd 0.0.0.0:2379", "--etcd-advertise http://HOST:2379", "--advertise HOST"]);
    let refused = start(&["--etcd", "127.0.0.1:0", "--etcd-advertise", "http://0.0.0.0:2379"]);
    refused.failed(2, &["http://0.0.0.0:2379", "names no computer"]);
    start(&["--etcd-advertise", "http://a:2379"]).failed(2, &["--etcd-advertise", "add --etcd"]);
    assert!(!directory.path().join("identity").exists(), "the node has begun");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_says_it_is_ready_answers_clients_of_etcd() {
    let directory = directory();
    // The first start creates the machine, and the second opens it.
    for _ in 0..2 {
        ready_means_ready(directory.path()).await;
    }
}

#[test]
fn no_node_of_a_new_cluster_is_ready_before_the_first_machine() {
    let directory = directory();
    let (client, http) = (free_address(), free_address());
    let mut first =
        operations::serve(directory.path(), "a", &["--bootstrap", "--client", &client, "--http", &http]);
    let mut second = operations::serve(directory.path(), "b", &["--join", &client]);
    let put = |address: &str| offline(&["kv", "put", "a", "1", "--endpoints", address]);
    thread::scope(|scope| {
        let first = scope.spawn(|| Node::start(&mut first));
        let second = scope.spawn(|| {
            let node = Node::start(&mut second);
            put(&node.client).ok();
            node
        });
        WAIT.until("the port is open", || TcpStream::connect(&http).is_ok());
        let early = put(&client);
        assert!(!early.stderr.contains("no machine is called"), "{early:?}");
        WAIT.until("the node is ready", || page(&http, "/readyz").0 == 200);
        put(&client).ok();
        let _nodes = (second.join().expect("the second node serves"), first.join());
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarting_node_holds_requests_of_etcd_and_then_says_that_it_is_starting() {
    let directory = directory();
    let (client, etcd) = (free_address(), free_address());
    let mut first =
        operations::serve(directory.path(), "a", &["--bootstrap", "--client", &client, "--etcd", &etcd]);
    let mut second =
        operations::serve(directory.path(), "b", &["--join", &client, "--peer", &free_address()]);
    let (a, b) = (Node::start(&mut first), Node::start(&mut second));
    WAIT.until("both nodes vote", || {
        a.run(["machine", "show", "kv", "--json"]).text().contains("\"follower\"")
    });
    b.kill();
    WAIT.until("the majority is lost", || a.run(["doctor"]).text().contains("no majority: "));
    a.kill();

    // Without the second node, the first one cannot finish its start.
    let starting = thread::spawn(move || Node::start(&mut first));
    WAIT.until("the port is open", || TcpStream::connect(&etcd).is_ok());
    let channel = channel(&etcd).await;
    let (mut kv, mut maintenance) = (KvClient::new(channel.clone()), MaintenanceClient::new(channel));
    let begun = Instant::now();
    let read = kv.range(get("a"));
    let (read, status) = tokio::join!(read, maintenance.status(pb::StatusRequest {}));
    let waited = begun.elapsed();
    let listed = offline(&["machine", "list", "--endpoints", &client]);
    let _nodes = (Node::start(&mut second), starting.join().expect("the node starts"));
    assert!(waited >= Duration::from_secs(7), "{waited:?}");
    for error in [read.unwrap_err(), status.unwrap_err()] {
        assert!(error.code() == Code::Unavailable && error.message().contains("is starting"), "{error:?}");
    }
    listed.failed(1, &["is starting"]);
}

/// Starts a node on addresses that are known in advance, and sends requests as soon as it reports that it is
/// ready.
async fn ready_means_ready(root: &Path) {
    let (http, etcd) = (free_address(), free_address());
    let mut command = operations::serve(root, "a", &["--bootstrap", "--http", &http, "--etcd", &etcd]);
    let starting = thread::spawn(move || Node::start(&mut command));
    WAIT.every_ms(1)
        .until_async("the node is ready", async || {
            TcpStream::connect(&http).is_ok() && page(&http, "/readyz").0 == 200
        })
        .await;
    // Without a leader, this read is refused at once instead of waiting for one.
    let read = with_metadata(get("a"), "hasleader", "true");
    let channel = channel(&etcd).await;
    KvClient::new(channel.clone()).range(read).await.expect("a ready node answers");
    let health = HealthClient::new(channel).check(HealthCheckRequest::default()).await.expect("checked");
    assert_eq!(health.into_inner().status(), ServingStatus::Serving);
    starting.join().expect("the node starts").kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_answers_as_the_others_do() {
    let directory = directory();
    let ports = [ports(), ports()];
    let first = Node::start(&mut serve(directory.path(), 0, &ports));
    first.run(["machine", "create", "one", "--module", "builtin:kv", "--replicas", "1"]).ok();
    let mut command = serve(directory.path(), 1, &ports);
    let second = Node::start(command.args(["--etcd", "127.0.0.1:0", "--machine", "one"]));
    let channel = channel(&second.etcd[0]).await;
    KvClient::new(channel.clone()).put(PutRequest::new("a", "1")).await.expect("put");
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let status = maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    let header = status.header.expect("a header");
    assert!(status.leader != 0 && status.leader != header.member_id, "{status:?}");
    assert!(status.raft_term > 0 && status.raft_applied_index > 0 && !status.is_learner, "{status:?}");
    assert!(status.errors.is_empty() && header.revision == 2, "{status:?}");
    maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("a hash");
    maintenance.alarm(pb::AlarmRequest::default()).await.expect("no alarms");
    let mut snapshot = maintenance.snapshot(pb::SnapshotRequest {}).await.expect("a snapshot").into_inner();
    while snapshot.message().await.expect("no error").is_some() {}
    let mut leases = LeaseClient::new(channel);
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.expect("granted");
    leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true }).await.expect("shown");
    assert_eq!(page(&second.etcd[0], "/health").0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_requests_are_read_and_bounded_as_they_were_before() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let channel = channel(&node.etcd[0]).await;
    let mut kv = KvClient::new(channel.clone()).send_compressed(Gzip);
    let put = |size: usize| PutRequest::new("a", vec![b'v'; size]);
    kv.put(put(1 << 20)).await.expect("put");
    assert_eq!(kv.range(get("a")).await.expect("found").into_inner().kvs[0].value.len(), 1 << 20);
    let large = kv.put(put(64 << 20)).await.expect_err("it is too large once it is decompressed");
    assert_eq!(large.code(), tonic::Code::ResourceExhausted, "{large:?}");
    let mut leases = LeaseClient::new(channel).send_compressed(Gzip);
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 7 }).await.expect("granted");
    let own = Channel::from_shared(format!("http://{}", node.client)).expect("an address").connect().await;
    let mut commands = statehouse::proto::v1::nodes_client::NodesClient::new(own.expect("the node listens"));
    commands = commands.send_compressed(Gzip);
    commands.status(statehouse::proto::v1::StatusRequest {}).await.expect("a status");
}

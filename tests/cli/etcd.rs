//! etcd's API as its clients see it, tested without etcd. `tests/etcd` compares the answers with etcd's.

mod addresses;
mod deadlines;
mod import;
mod large;
mod shutdown;
mod three;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use statehouse::kv::messages::{
    CompactionRequest, DeleteRangeRequest, EventType, KeyValue, PutRequest, RangeRequest, Request, RequestOp,
    SortOrder, TxnRequest,
};
use statehouse::proto::etcd::authpb::Permission;
use statehouse::proto::etcd::etcdserverpb as pb;
use statehouse::proto::etcd::etcdserverpb::auth_client::AuthClient;
use statehouse::proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use statehouse::proto::etcd::v3electionpb as election;
use statehouse::proto::etcd::v3electionpb::election_client::ElectionClient;
use statehouse::proto::etcd::v3lockpb as lock;
use statehouse::proto::etcd::v3lockpb::lock_client::LockClient;
use tokio::sync::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::calls;
use crate::harness::process::{Node, channel, directory, program};
use crate::harness::wait::SOON;

/// A client of the node's first etcd port that accepts large answers.
pub async fn kv_client(node: &Node) -> KvClient<Channel> {
    KvClient::new(channel(&node.etcd[0]).await).max_decoding_message_size(64 << 20)
}

pub fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

pub fn everything() -> RangeRequest {
    RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() }
}

/// A client's stream that sends one message and stays open.
pub fn open_stream<T: Send + 'static>(first: T) -> impl Stream<Item = T> + Send + 'static {
    stream::iter([first]).chain(stream::pending())
}

/// A client's stream that creates a watch of one key and stays open.
pub fn watch_of(key: &'static str) -> impl Stream<Item = pb::WatchRequest> + Send + 'static {
    let create = pb::WatchCreateRequest { key: key.into(), ..pb::WatchCreateRequest::default() };
    open_stream(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

pub fn with_metadata<T>(message: T, name: &'static str, value: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(name, value.parse().expect("text"));
    request
}

#[track_caller]
pub fn said<T: std::fmt::Debug>(answer: Result<tonic::Response<T>, Status>, code: Code, text: &str) {
    let status = answer.expect_err("a refusal");
    assert_eq!((status.code(), status.message()), (code, text));
}

/// The client URLs in the list of members.
pub async fn client_urls(channel: Channel, linearizable: bool) -> Vec<String> {
    let listed = ClusterClient::new(channel).member_list(pb::MemberListRequest { linearizable }).await;
    listed.expect("listed").into_inner().members.into_iter().flat_map(|member| member.client_ur_ls).collect()
}

/// A client's stream of watches.
struct Watcher {
    requests: mpsc::Sender<pb::WatchRequest>,
    answers: Streaming<pb::WatchResponse>,
}

impl Watcher {
    async fn connect(channel: Channel) -> Watcher {
        let (requests, asked) = mpsc::channel::<pb::WatchRequest>(16);
        let asked = stream::unfold(asked, |mut asked| async { Some((asked.recv().await?, asked)) });
        let answers = WatchClient::new(channel).watch(asked).await.expect("a stream").into_inner();
        Watcher { requests, answers }
    }

    async fn ask(&self, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.expect("the stream is open");
    }

    async fn create(&self, create: pb::WatchCreateRequest) {
        self.ask(RequestUnion::CreateRequest(create)).await;
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let next = tokio::time::timeout(Duration::from_secs(120), self.answers.next()).await;
        next.expect("an answer in time").expect("an open stream").expect("no error")
    }
}

fn all_keys(start_revision: i64) -> pb::WatchCreateRequest {
    let all = pb::WatchCreateRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    pb::WatchCreateRequest { start_revision, ..all }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_put_read_deleted_and_compacted_as_in_etcd() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut kv = KvClient::new(channel(&node.etcd[0]).await);
    for (key, value, revision) in [("a", "1", 2), ("b", "2", 3), ("a", "3", 4)] {
        let put = PutRequest::new(key, value);
        let header = kv.put(put).await.expect("put").into_inner().header.expect("a header");
        assert_eq!(header.revision, revision);
        assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term > 0, "{header:?}");
    }
    let found = kv.range(get("a")).await.expect("found").into_inner();
    assert_eq!((found.count, found.more, found.kvs[0].value.as_slice()), (1, false, &b"3"[..]));
    assert_eq!((found.kvs[0].create_revision, found.kvs[0].mod_revision, found.kvs[0].version), (2, 4, 2));
    let past = RangeRequest { revision: 3, serializable: true, ..get("a") };
    assert_eq!(kv.range(past.clone()).await.expect("found").into_inner().kvs[0].value, b"1");

    let txn = TxnRequest::default().then([RequestOp::put("c", "4"), RequestOp::get("c")]);
    let done = kv.txn(txn).await.expect("done").into_inner();
    assert_eq!((done.succeeded, done.responses.len()), (true, 2));
    let delete = DeleteRangeRequest { key: "c".into(), ..DeleteRangeRequest::default() };
    assert_eq!(kv.delete_range(delete).await.expect("deleted").into_inner().deleted, 1);
    kv.compact(CompactionRequest { revision: 4, physical: true }).await.expect("compacted");

    let (invalid, range) = (Code::InvalidArgument, Code::OutOfRange);
    said(kv.put(PutRequest::new("", "1")).await, invalid, "etcdserver: key is not provided");
    said(kv.range(past).await, range, "etcdserver: mvcc: required revision has been compacted");
    let future = RangeRequest { revision: 99, ..get("a") };
    said(kv.range(future).await, range, "etcdserver: mvcc: required revision is a future revision");
    let sorted = RangeRequest { sort_target: 77, ..get("a") };
    said(kv.range(sorted).await, invalid, "etcdserver: invalid sort option");
    let leased = PutRequest { lease: 77, ..PutRequest::new("a", "1") };
    said(kv.put(leased).await, Code::NotFound, "etcdserver: requested lease not found");
    let large = PutRequest::new("a", "v".repeat(1_600 << 10));
    said(kv.put(large).await, invalid, "etcdserver: request is too large");
    let too_large = kv.put(PutRequest::new("a", "v".repeat(3 << 20))).await;
    let text = format!("grpc: received message larger than max ({} vs. 2097152)", (3 << 20) + 8);
    said(too_large, Code::ResourceExhausted, &text);
    // etcd 3.5 crashed when a transaction deleted all keys from one on, and then put one of them.
    let to_the_end = DeleteRangeRequest { key: "a".into(), range_end: vec![0], prev_kv: false };
    let again = PutRequest { ignore_value: true, ..PutRequest::new("b", "") };
    let steps = [RequestOp { request: Some(Request::RequestDeleteRange(to_the_end)) }, again.into()];
    let crash = kv.txn(TxnRequest::default().then(steps)).await;
    said(crash, invalid, "etcdserver: duplicate key given in txn request");

    let node = node.kill_and_restart(&["--etcd", "127.0.0.1:0"]);
    let mut kv = KvClient::new(channel(&node.etcd[0]).await);
    assert_eq!(kv.range(get("b")).await.expect("found").into_inner().kvs[0].value, b"2");
}

#[tokio::test(flavor = "multi_thread")]
async fn undecodable_requests_and_unknown_methods_get_etcds_errors() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let channel = channel(&node.etcd[0]).await;
    let methods = calls::methods();
    for (of, answer) in calls::unreadable(&channel).await {
        let streams = of.split(' ').next().and_then(|path| methods.get(path)).expect("a method");
        let due = match streams {
            true => "Internal grpc: failed to unmarshal the received message",
            false => "Internal grpc: error unmarshalling request",
        };
        assert_eq!(answer, due, "{of}");
    }
    // Only the machine decodes these fields, and so detects a wrong wire type.
    for (method, bytes) in [("Range", b"\x08\x01"), ("Put", b"\x08\x01"), ("Txn", b"\x08\x01")] {
        let path = format!("/etcdserverpb.KV/{method}");
        let answer = calls::said(&channel, &path, false, Bytes::from_static(bytes)).await;
        assert!(answer.starts_with("Internal grpc: error unmarshalling request: "), "{path}: {answer}");
    }
    for (path, answer) in calls::unknown(&channel).await {
        let due = match path[1..].rsplit_once('/') {
            None => format!("malformed method name: {path:?}"),
            Some((service, method))
                if methods.keys().any(|path| path[1..].starts_with(&format!("{service}/"))) =>
            {
                format!("unknown method {method} for service {service}")
            }
            Some((service, _)) => format!("unknown service {service}"),
        };
        assert_eq!(answer, format!("Unimplemented {due}"), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_report_that_the_node_serves() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut health = HealthClient::new(channel(&node.etcd[0]).await);
    let of = |service: &str| HealthCheckRequest { service: service.into() };
    // A separate task reports the first status, maybe after this request.
    let mut watched = health.watch(of("")).await.expect("a stream").into_inner();
    while watched.next().await.expect("a status").expect("no error").status() != ServingStatus::Serving {}
    assert_eq!(health.check(of("")).await.expect("checked").into_inner().status(), ServingStatus::Serving);
    said(health.check(of("etcdserverpb.KV")).await, Code::NotFound, "unknown service");
    let mut unknown = health.watch(of("etcdserverpb.KV")).await.expect("a stream").into_inner();
    let first = unknown.next().await.expect("a status").expect("no error");
    assert_eq!(first.status(), ServingStatus::ServiceUnknown);
    // An open stream does not delay the node's shutdown.
    node.signal(rustix::process::Signal::TERM);
    assert!(unknown.next().await.is_none_or(|answer| answer.is_err()), "the stream ends");
    assert_eq!(node.end().0, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_about_users_that_cannot_be_met_have_etcds_errors() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut auth = AuthClient::new(channel(&node.etcd[0]).await);
    let (invalid, failed) = (Code::InvalidArgument, Code::FailedPrecondition);
    said(auth.role_add(pb::AuthRoleAddRequest::default()).await, invalid, "etcdserver: role name is empty");
    said(auth.user_add(pb::AuthUserAddRequest::default()).await, invalid, "etcdserver: user name is empty");
    let nobody = auth.user_grant_role(pb::AuthUserGrantRoleRequest::default()).await;
    said(nobody, failed, "etcdserver: user name not found");
    for (key, range_end, code, text) in [
        ("", "", invalid, "etcdserver: invalid auth management"),
        ("b", "a", invalid, "etcdserver: invalid auth management"),
        ("b", "b", invalid, "etcdserver: invalid auth management"),
        ("b", "", failed, "etcdserver: role name not found"),
        ("b", "c", failed, "etcdserver: role name not found"),
        ("b", "\0", failed, "etcdserver: role name not found"),
    ] {
        let perm = Permission { key: key.into(), range_end: range_end.into(), ..Permission::default() };
        let asked = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
        said(auth.role_grant_permission(asked).await, code, text);
    }
    let nothing = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: None };
    said(auth.role_grant_permission(nothing).await, invalid, "etcdserver: permission not given");
}

#[tokio::test(flavor = "multi_thread")]
async fn more_than_the_machine_answers_at_once_is_put_together() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut kv = kv_client(&node).await;
    let value = "v".repeat(700 << 10);
    for number in 0..9 {
        kv.put(PutRequest::new(format!("k{number}"), value.as_str())).await.expect("put");
    }
    let all = everything();
    let found = kv.range(all.clone()).await.expect("found").into_inner();
    assert_eq!((found.kvs.len(), found.count, found.more), (9, 9, false));
    assert!(found.kvs.iter().enumerate().all(|(n, kv)| kv.key == format!("k{n}").into_bytes()));
    let found = kv.range(RangeRequest { limit: 8, ..all }).await.expect("found").into_inner();
    assert_eq!((found.kvs.len(), found.count, found.more), (8, 9, true));
    assert_eq!(found.header.expect("a header").revision, 10);
    let downwards = RangeRequest { sort_order: SortOrder::Descend.into(), ..everything() };
    let found = kv.range(downwards).await.expect("found").into_inner();
    let keys: Vec<String> = found.kvs.into_iter().map(|kv| String::from_utf8_lossy(&kv.key).into()).collect();
    assert_eq!(keys, (0..9).rev().map(|number| format!("k{number}")).collect::<Vec<_>>());

    // Also during writes, all parts are of one revision, which is in the header: clients start their watches
    // there.
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    let mut writer = kv.clone();
    let writing = tokio::spawn(async move {
        let mut written = 0;
        while stopped.try_recv().is_err() {
            writer.put(PutRequest::new(format!("z{written:06}"), "")).await.expect("put");
            written += 1;
        }
        written
    });
    for _ in 0..10 {
        let found = kv.range(everything()).await.expect("found").into_inner();
        let revision = found.header.expect("a header").revision;
        assert_eq!(found.kvs.len() as i64, revision - 1, "each key has a revision of its own");
    }
    stop.send(()).expect("the writer runs");
    assert!(writing.await.expect("no panic") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_machine_that_is_named_answers_and_has_the_same_keys_for_everybody() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0", "--machine", "settings"]);
    let mut kv = KvClient::new(channel(&node.etcd[0]).await);
    kv.put(PutRequest::new("a", "1")).await.expect("put");
    assert_eq!(node.run(["kv", "--machine", "settings", "get", "a"]).ok(), "1");
    node.run(["kv", "get", "a"]).failed(1, &["no machine is called \"kv\""]);
    node.run(["kv", "--machine", "settings", "put", "b", "2"]).ok();
    assert_eq!(kv.range(get("b")).await.expect("found").into_inner().kvs[0].value, b"2");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_begin_in_the_past_now_or_in_the_future_and_say_how_far_they_are() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let channel = channel(&node.etcd[0]).await;
    let mut kv = KvClient::new(channel.clone());
    let mut watcher = Watcher::connect(channel).await;
    kv.put(PutRequest::new("a", "1")).await.expect("put");
    kv.put(PutRequest::new("a", "2")).await.expect("put");

    watcher.create(pb::WatchCreateRequest { prev_kv: true, ..all_keys(2) }).await;
    let created = watcher.next().await;
    assert!(created.created && !created.canceled, "{created:?}");
    assert_eq!((created.watch_id, created.header.expect("a header").revision), (0, 3));
    let mut received = Vec::new();
    while received.len() < 2 {
        received.extend(watcher.next().await.events);
    }
    let value = |kv: Option<KeyValue>| kv.map(|kv| kv.value);
    let seen: Vec<_> = received.into_iter().map(|event| (value(event.kv), value(event.prev_kv))).collect();
    assert_eq!(seen, [(Some(b"1".to_vec()), None), (Some(b"2".to_vec()), Some(b"1".to_vec()))]);

    // This watch starts at revision 5, without puts.
    let filters = vec![pb::watch_create_request::FilterType::Noput.into()];
    watcher.create(pb::WatchCreateRequest { watch_id: 7, filters, ..all_keys(5) }).await;
    assert_eq!(watcher.next().await.watch_id, 7);
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    kv.delete_range(delete.clone()).await.expect("deleted");
    kv.put(PutRequest::new("a", "3")).await.expect("put");
    kv.delete_range(delete).await.expect("deleted");
    let mut of_seven = Vec::new();
    let mut of_zero = 0;
    while of_zero < 3 || of_seven.is_empty() {
        let answer = watcher.next().await;
        match answer.watch_id {
            0 => of_zero += answer.events.len(),
            _ => of_seven.extend(answer.events),
        }
    }
    let revision = of_seven[0].kv.as_ref().map(|kv| kv.mod_revision);
    assert_eq!((of_seven.len(), of_seven[0].r#type(), revision), (1, EventType::Delete, Some(6)));

    watcher.ask(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = watcher.next().await;
    assert_eq!((progress.watch_id, progress.header.expect("a header").revision), (-1, 6));
    watcher.ask(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 7 })).await;
    let canceled = watcher.next().await;
    assert!(canceled.canceled && canceled.watch_id == 7, "{canceled:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_goes_on_when_its_client_has_said_all() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let events = calls::half_closed(&channel(&node.etcd[0]).await).await;
    let values: Vec<_> = events.into_iter().filter_map(|event| Some(event.kv?.value)).collect();
    assert_eq!(values, [b"1", b"2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_are_too_large_for_a_message_come_in_parts() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let channel = channel(&node.etcd[0]).await;
    let mut kv = KvClient::new(channel.clone());
    let mut watchers = Vec::new();
    for fragment in [true, false] {
        let mut watcher = Watcher::connect(channel.clone()).await;
        watcher.create(pb::WatchCreateRequest { prev_kv: true, fragment, ..all_keys(0) }).await;
        assert!(watcher.next().await.created);
        watchers.push(watcher);
    }
    // With the previous values, two of these events exceed the size of a message.
    for value in ["1", "2"] {
        let steps = ["a", "b"].map(|key| RequestOp::put(key, value.repeat(700 << 10)));
        kv.txn(TxnRequest::default().then(steps)).await.expect("done");
    }
    let parts = async |watcher: &mut Watcher, parts: usize| {
        let mut seen = Vec::new();
        for _ in 0..parts {
            let part = watcher.next().await;
            let revision = part.header.expect("a header").revision;
            let events = part.events.iter().map(|event| {
                let key = event.kv.as_ref().expect("a key").key.clone();
                (String::from_utf8(key).expect("text"), event.prev_kv.is_some())
            });
            seen.push((revision, part.fragment, events.collect::<Vec<_>>()));
        }
        seen
    };
    let event = |key: &str, previous| (key.to_owned(), previous);
    let first = (2, false, vec![event("a", false), event("b", false)]);
    let in_parts = [(3, true, vec![event("a", true)]), (3, false, vec![event("b", true)])];
    assert_eq!(parts(&mut watchers[0], 3).await, [vec![first.clone()], in_parts.to_vec()].concat());
    let whole = (3, false, vec![event("a", true), event("b", true)]);
    assert_eq!(parts(&mut watchers[1], 2).await, [first, whole]);
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_of_compacted_revisions_and_empty_ranges_are_canceled() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let channel = channel(&node.etcd[0]).await;
    let mut kv = KvClient::new(channel.clone());
    let mut watcher = Watcher::connect(channel).await;
    for value in ["1", "2", "3", "4"] {
        kv.put(PutRequest::new("a", value)).await.expect("put");
    }
    kv.compact(CompactionRequest { revision: 5, physical: false }).await.expect("compacted");
    watcher.create(all_keys(2)).await;
    let created = watcher.next().await;
    assert!(created.created && created.watch_id == 0, "{created:?}");
    let canceled = watcher.next().await;
    assert_eq!((canceled.canceled, canceled.watch_id, canceled.compact_revision), (true, 0, 5));

    for (create, why) in [
        (pb::WatchCreateRequest { watch_id: 0, ..all_keys(-1) }, "required revision has been compacted"),
        (pb::WatchCreateRequest { range_end: "a".into(), key: "b".into(), ..all_keys(0) }, "range is empty"),
    ] {
        watcher.create(create).await;
        let refused = watcher.next().await;
        assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
        assert!(refused.cancel_reason.contains(why), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_keep_etcds_seconds_and_take_their_keys_along() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let channel = channel(&node.etcd[0]).await;
    let (mut leases, mut kv) = (LeaseClient::new(channel.clone()), KvClient::new(channel));
    let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 1, id: 6 }).await.expect("granted");
    // A shorter time to live than etcd's minimum is raised to it.
    assert_eq!((granted.get_ref().id, granted.get_ref().ttl), (6, 2));
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 8, id: 7 }).await.expect("granted");
    let again = leases.lease_grant(pb::LeaseGrantRequest { ttl: 5, id: 7 }).await;
    said(again, Code::FailedPrecondition, "etcdserver: lease already exists");
    let long = leases.lease_grant(pb::LeaseGrantRequest { ttl: 9_000_000_001, id: 8 }).await;
    said(long, Code::OutOfRange, "etcdserver: too large lease TTL");
    for key in ["a", "b"] {
        kv.put(PutRequest { lease: 7, ..PutRequest::new(key, "1") }).await.expect("put");
    }
    let asked = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let shown = leases.lease_time_to_live(asked).await.expect("shown").into_inner();
    assert_eq!((shown.granted_ttl, shown.keys), (8, vec!["a".into(), "b".into()]));
    let ids = [7, 99, 7].map(|id| pb::LeaseKeepAliveRequest { id });
    let kept = leases.lease_keep_alive(stream::iter(ids)).await.expect("a stream").into_inner();
    let kept: Vec<_> =
        kept.map(|kept| kept.map(|kept| (kept.id, kept.ttl)).expect("no error")).collect().await;
    assert_eq!(kept, [(7, 8), (99, 0), (7, 8)]);
    SOON.until_async("the lease ends", async || {
        kv.range(get("a")).await.expect("answered").into_inner().count != 1
    })
    .await;
    let shown = leases.lease_time_to_live(asked).await.expect("shown").into_inner();
    assert_eq!((shown.ttl, shown.granted_ttl), (-1, 0));
    let gone = leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await;
    said(gone, Code::NotFound, "etcdserver: requested lease not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_take_any_request_and_locks_and_elections_pass_on() {
    let directory = directory();
    let mut command = program();
    command.args(["dev", "--json", "--nodes", "3", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    command.args(["--etcd", "127.0.0.1:0", "--data-dir"]).arg(directory.path());
    let node = Node::start(&mut command);
    let mut channels = Vec::new();
    for address in &node.etcd {
        channels.push(channel(address).await);
    }
    let [one, two, three] = &channels[..] else { panic!("three nodes, not {:?}", node.etcd) };
    let mut addresses = client_urls(one.clone(), false).await;
    addresses.sort_unstable();
    let mut due: Vec<_> = node.etcd.iter().map(|address| format!("http://{address}")).collect();
    due.sort_unstable();
    assert_eq!(addresses, due);

    let mut watcher = Watcher::connect(three.clone()).await;
    watcher.create(all_keys(0)).await;
    assert!(watcher.next().await.created);
    KvClient::new(one.clone()).put(PutRequest::new("a", "1")).await.expect("put");
    let found = KvClient::new(two.clone()).range(get("a")).await.expect("found").into_inner();
    assert_eq!(found.kvs[0].value, b"1");
    assert_eq!(watcher.next().await.events.len(), 1);
    // All nodes have the same hash of a revision.
    let mut hashes = Vec::new();
    for channel in [one, two, three] {
        // After this read, the node has applied the revision.
        KvClient::new(channel.clone()).range(get("a")).await.expect("found");
        let asked = pb::HashKvRequest { revision: 2 };
        let hashed =
            MaintenanceClient::new(channel.clone()).hash_kv(asked).await.expect("hashed").into_inner();
        hashes.push((hashed.hash, hashed.hash_revision));
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0] && hash.1 == 2), "{hashes:?}");

    a_lock_passes_on([one, two, three]).await;
    leadership_passes_on([one, two, three]).await;
}

/// Checks that a second client waits for the lock until the first releases it.
async fn a_lock_passes_on([one, two, three]: [&Channel; 3]) {
    let held = LockClient::new(one.clone()).lock(lock::LockRequest { name: "l".into(), lease: 0 }).await;
    let held = held.expect("locked").into_inner().key;
    let mut second = LockClient::new(two.clone());
    let waiting =
        tokio::spawn(async move { second.lock(lock::LockRequest { name: "l".into(), lease: 0 }).await });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished(), "two clients hold the lock");
    LockClient::new(three.clone()).unlock(lock::UnlockRequest { key: held }).await.expect("unlocked");
    waiting.await.expect("no panic").expect("locked");
}

async fn leadership_passes_on([one, two, three]: [&Channel; 3]) {
    fn campaign(value: &'static str) -> election::CampaignRequest {
        election::CampaignRequest { name: "e".into(), lease: 0, value: value.into() }
    }
    let mut elections = ElectionClient::new(one.clone());
    let asked = election::LeaderRequest { name: "e".into() };
    said(elections.leader(asked.clone()).await, Code::Unknown, "election: no leader");
    let first = elections.campaign(campaign("first")).await.expect("elected").into_inner().leader;
    let mut seen =
        ElectionClient::new(three.clone()).observe(asked.clone()).await.expect("seen").into_inner();
    let mut leader = async || {
        let answer = seen.next().await.expect("an open stream").expect("no error");
        answer.kv.expect("a leader").value
    };
    assert_eq!(leader().await, b"first");
    let proclaim = election::ProclaimRequest { leader: first.clone(), value: "more".into() };
    elections.proclaim(proclaim.clone()).await.expect("proclaimed");
    assert_eq!(leader().await, b"more");
    let mut rival = ElectionClient::new(two.clone());
    let waiting = tokio::spawn(async move { rival.campaign(campaign("second")).await });
    elections.resign(election::ResignRequest { leader: first }).await.expect("resigned");
    waiting.await.expect("no panic").expect("elected");
    assert_eq!(leader().await, b"second");
    said(elections.proclaim(proclaim).await, Code::Unknown, "election: not leader");
}

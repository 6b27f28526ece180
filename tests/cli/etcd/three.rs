//! etcd's API on three nodes, tested without etcd: the answers of the last node when two are gone, and
//! changes of leadership and members.

use std::pin::Pin;
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use statehouse::kv::messages::{PutRequest, RangeRequest, Request as Step, RequestOp, TxnRequest};
use statehouse::proto::etcd::etcdserverpb as pb;
use statehouse::proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use statehouse::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::etcd::{open_stream, said, watch_of, with_metadata};
use crate::harness::cluster::{ThreeNodes, wait_for_replicas};
use crate::harness::process::{channel, page};
use crate::harness::wait::Wait;

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(60);
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(50);

const NO_LEADER: &str = "etcdserver: no leader";

/// The answers of a stream, without their content.
type Answers = Pin<Box<dyn Stream<Item = Result<(), Status>>>>;

/// Three nodes as processes, each with etcd's API and a replica of `kv`.
struct Three {
    nodes: ThreeNodes,
    channels: Vec<Channel>,
}

impl Three {
    async fn start() -> Three {
        let nodes = ThreeNodes::start_empty(&["--etcd", "127.0.0.1:0"]);
        wait_for_replicas(nodes.node(0), "kv");
        let mut channels = Vec::new();
        for node in nodes.running() {
            channels.push(channel(&node.etcd[0]).await);
        }
        let three = Three { nodes, channels };
        WAIT.until_async("each replica votes", async || {
            let mut voters = 0;
            for node in 0..3 {
                voters += usize::from(!three.status(node).await.is_learner);
            }
            voters == 3
        })
        .await;
        three
    }

    async fn status(&self, node: usize) -> pb::StatusResponse {
        let mut client = MaintenanceClient::new(self.channels[node].clone());
        client.status(pb::StatusRequest {}).await.expect("a status").into_inner()
    }

    fn kv(&self, node: usize) -> KvClient<Channel> {
        KvClient::new(self.channels[node].clone())
    }

    /// The ids of a node and of the leader that it knows, as etcd's clients see them.
    async fn leader(&self, node: usize) -> (u64, u64) {
        let status = self.status(node).await;
        (status.header.expect("a header").member_id, status.leader)
    }

    async fn move_leader(&self, node: usize, target_id: u64) -> Result<(), Status> {
        let mut client = MaintenanceClient::new(self.channels[node].clone());
        client.move_leader(pb::MoveLeaderRequest { target_id }).await.map(drop)
    }
}

fn put() -> PutRequest {
    PutRequest::new("a", "1")
}

fn get(serializable: bool) -> RangeRequest {
    RangeRequest { key: "a".into(), serializable, ..RangeRequest::default() }
}

fn txn(ranges: &[RangeRequest]) -> TxnRequest {
    let step = |range: &RangeRequest| RequestOp { request: Some(Step::RequestRange(range.clone())) };
    TxnRequest { success: ranges.iter().map(step).collect(), ..TxnRequest::default() }
}

/// A request that the node must refuse while it knows no leader.
fn led<T>(message: T) -> Request<T> {
    with_metadata(message, "hasleader", "true")
}

/// The status that ends a stream, or `None` if it is still open after [`TIMEOUT`].
async fn end(mut stream: Answers) -> Option<Status> {
    let ended = async {
        loop {
            match stream.next().await.expect("a status at the end") {
                Ok(_) => {}
                Err(status) => return status,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, ended).await.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_nodes_answers_only_requests_that_need_no_leader() {
    only_the_last_is_left(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn so_does_a_leader_that_lost_the_others() {
    only_the_last_is_left(2).await;
}

/// Kills the first two nodes while `leader` leads, and checks the answers of the last.
async fn only_the_last_is_left(leader: usize) {
    let mut three = Three::start().await;
    let (id, _) = three.leader(leader).await;
    WAIT.until_async("the chosen node leads", async || {
        let (_, leads) = three.leader(leader).await;
        let mut moved = leads == id;
        for node in 0..3 {
            // Refused by nodes that do not lead, and until the next leader has caught up.
            moved |= three.move_leader(node, id).await.is_ok();
        }
        moved
    })
    .await;
    three.kv(0).put(put()).await.expect("put");
    let found = || async { three.kv(2).range(get(true)).await.expect("answered").into_inner().count == 1 };
    WAIT.until_async("the key is on the last node", async || found().await).await;
    let last = three.channels[2].clone();
    let [renewed, watched, mut plain_watch] = streams(&last).await;
    let of_last = three.nodes.node(2).etcd[0].clone();
    let serves = (200, r#"{"health":"true","reason":""}"#.to_owned());
    assert_eq!(page(&of_last, "/health"), serves);

    (0..2).for_each(|node| three.nodes.kill(node));
    for ended in [end(renewed).await, end(watched).await] {
        let Some(status) = ended else {
            let (_, leads) = three.leader(2).await;
            let node = three.nodes.take(2);
            node.signal(rustix::process::Signal::TERM);
            panic!("the stream is still open; the node believes that {leads:x} leads:\n{}", node.end().1);
        };
        assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER));
    }
    // A watch that does not demand a leader waits for one.
    assert!(plain_watch.next().now_or_never().is_none(), "the watch without this demand was ended");
    let cut_off = (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#.to_owned());
    assert_eq!(page(&of_last, "/health"), cut_off);
    assert_eq!(page(&of_last, "/health?serializable=true"), serves);
    requests_that_require_a_leader_are_refused(&last).await;
    local_requests_are_answered(&last).await;
    requests_that_wait_for_a_leader_time_out(&last).await;
}

/// Opens renewals and a watch that demand a leader, and a watch that does not. Each has received one answer.
async fn streams(last: &Channel) -> [Answers; 3] {
    let mut leases = LeaseClient::new(last.clone());
    let lease = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.expect("granted");
    let renewal = pb::LeaseKeepAliveRequest { id: lease.into_inner().id };
    let mut renewed =
        leases.lease_keep_alive(led(open_stream(renewal))).await.expect("a stream").into_inner();
    assert_eq!(renewed.next().await.expect("an answer").expect("no error").ttl, 600);
    let mut watches = WatchClient::new(last.clone());
    let mut watched = watches.watch(led(watch_of("a"))).await.expect("a stream").into_inner();
    assert!(watched.next().await.expect("an answer").expect("no error").created);
    let mut plain_watch = watches.watch(watch_of("a")).await.expect("a stream").into_inner();
    assert!(plain_watch.next().await.expect("an answer").expect("no error").created);
    let renewed = renewed.map(|answer| answer.map(drop));
    let [watched, plain_watch] = [watched, plain_watch].map(|stream| stream.map(|answer| answer.map(drop)));
    [Box::pin(renewed), Box::pin(watched), Box::pin(plain_watch)]
}

async fn requests_that_require_a_leader_are_refused(last: &Channel) {
    let mut kv = KvClient::new(last.clone());
    said(kv.range(led(get(true))).await, Code::Unavailable, NO_LEADER);
    said(kv.put(led(put())).await, Code::Unavailable, NO_LEADER);
    let leases = LeaseClient::new(last.clone()).lease_leases(led(pb::LeaseLeasesRequest {})).await;
    said(leases, Code::Unavailable, NO_LEADER);
    let watching = WatchClient::new(last.clone()).watch(led(watch_of("a"))).await;
    said(watching, Code::Unavailable, NO_LEADER);
}

async fn local_requests_are_answered(last: &Channel) {
    let mut kv = KvClient::new(last.clone());
    let stale = kv.range(get(true)).await.expect("answered").into_inner();
    assert_eq!(stale.kvs[0].value, b"1");
    let stale = kv.txn(txn(&[get(true), get(true)])).await.expect("answered").into_inner();
    assert_eq!((stale.succeeded, stale.responses.len()), (true, 2));
    let asked = pb::MemberListRequest { linearizable: false };
    let listed = ClusterClient::new(last.clone()).member_list(asked).await.expect("listed");
    assert_eq!(listed.into_inner().members.len(), 3);
}

async fn requests_that_wait_for_a_leader_time_out(last: &Channel) {
    let kv = KvClient::new(last.clone());
    let leases = LeaseClient::new(last.clone());
    let (mut get_kv, mut txn_kv, mut put_kv) = (kv.clone(), kv.clone(), kv);
    let (mut asking, mut revoking) = (leases.clone(), leases);
    let mut cluster = ClusterClient::new(last.clone());
    let (range, mixed, written, revoked, asked, members) = tokio::join!(
        get_kv.range(get(false)),
        txn_kv.txn(txn(&[get(true), get(false)])),
        put_kv.put(put()),
        revoking.lease_revoke(pb::LeaseRevokeRequest { id: 7 }),
        asking.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: false }),
        cluster.member_list(pb::MemberListRequest { linearizable: true }),
    );
    let timed_out = "etcdserver: request timed out";
    said(range, Code::Unavailable, timed_out);
    said(mixed, Code::Unavailable, timed_out);
    said(members, Code::Unavailable, timed_out);
    // etcd's answer when a write cannot be committed.
    said(written, Code::DeadlineExceeded, "context deadline exceeded");
    said(revoked, Code::DeadlineExceeded, "context deadline exceeded");
    said(asked, Code::Unavailable, NO_LEADER);
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_and_a_member_leaves() {
    let three = Three::start().await;
    let mut ids = Vec::new();
    for node in 0..3 {
        ids.push(three.leader(node).await.0);
    }
    let leader = three.leader(0).await.1;
    let at = ids.iter().position(|id| *id == leader).expect("the leader is one of them");
    let (next, other) = ((at + 1) % 3, (at + 2) % 3);

    let not_leader = three.move_leader(next, ids[other]).await.map(Response::new);
    said(not_leader, Code::FailedPrecondition, "etcdserver: not leader");
    let nobody = three.move_leader(at, 4711).await.map(Response::new);
    said(nobody, Code::FailedPrecondition, "etcdserver: bad leader transferee");
    three.move_leader(at, ids[next]).await.expect("moved");
    WAIT.until_async("all know the new leader", async || {
        let mut known = 0;
        for node in 0..3 {
            known += usize::from(three.leader(node).await.1 == ids[next]);
        }
        known == 3
    })
    .await;
    three.kv(at).put(put()).await.expect("passed on to the new leader");
    revocations_return_their_revision(&three, next, at).await;

    let mut cluster = ClusterClient::new(three.channels[next].clone());
    let promoted = cluster.member_promote(pb::MemberPromoteRequest { id: ids[at] }).await;
    said(promoted, Code::FailedPrecondition, "etcdserver: can only promote a learner member");
    let nobody = cluster.member_remove(pb::MemberRemoveRequest { id: 4711 }).await;
    said(nobody, Code::NotFound, "etcdserver: member not found");
    let left = cluster.member_remove(pb::MemberRemoveRequest { id: ids[other] }).await.expect("removed");
    assert_eq!(sorted(left.get_ref().members.iter().map(|member| member.id)), sorted([ids[at], ids[next]]));
    let mut cluster = ClusterClient::new(three.channels[at].clone());
    WAIT.until_async("the member is gone everywhere", async || {
        let asked = pb::MemberListRequest { linearizable: true };
        let listed = cluster.member_list(asked).await.expect("listed").into_inner();
        sorted(listed.members.iter().map(|member| member.id)) == sorted([ids[at], ids[next]])
    })
    .await;
    let found = three.kv(at).range(get(false)).await.expect("found").into_inner();
    assert_eq!(found.kvs[0].value, b"1");
}

/// Checks this at a follower, which may not have applied a revocation when it answers.
async fn revocations_return_their_revision(three: &Three, leader: usize, follower: usize) {
    let mut leases = LeaseClient::new(three.channels[follower].clone());
    let mut revision = 0;
    for _ in 0..50 {
        let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.expect("granted");
        let granted = granted.into_inner();
        assert!(granted.header.expect("a header").revision >= revision, "the grant has an old revision");
        let leased = PutRequest { key: "leased".into(), lease: granted.id, ..put() };
        let written = three.kv(leader).put(leased).await.expect("put").into_inner();
        let revoked = leases.lease_revoke(pb::LeaseRevokeRequest { id: granted.id }).await.expect("revoked");
        revision = revoked.into_inner().header.expect("a header").revision;
        assert_eq!(revision, written.header.expect("a header").revision + 1, "the key was not deleted");
    }
}

fn sorted(ids: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let mut ids = Vec::from_iter(ids);
    ids.sort_unstable();
    ids
}

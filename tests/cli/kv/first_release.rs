//! Machines of `builtin:kv` that the first release created: they keep its component, continue to run with it,
//! and change to the current one only by `machine upgrade`.

use serde_json::json;
use statehouse::kv::messages::{
    PutRequest, RangeRequest, Request, RequestOp, Response, SortOrder, TxnRequest, TxnResponse,
};
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use tonic::transport::Channel;

use crate::etcd::kv_client;
use crate::harness::process::Node;
use crate::harness::wait::SOON;
use crate::upgrades::run;

/// The component that is built into the first release.
const COMPONENT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/kv-of-the-first-release.component.wasm");

/// Reads a key in a nested transaction. Returns the answer of the inner one.
async fn nested(kv: &mut KvClient<Channel>) -> TxnResponse {
    let inner = TxnRequest::default().then([RequestOp::get("leased")]);
    let txn = TxnRequest::default().then([RequestOp { request: Some(Request::RequestTxn(inner)) }]);
    let answer = kv.txn(txn).await.expect("done").into_inner();
    match answer.responses.into_iter().next().and_then(|step| step.response) {
        Some(Response::ResponseTxn(inner)) => inner,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_of_the_first_release_goes_on_and_changes_to_the_present_component() {
    let node = Node::temporary(&[]).with_machine("old", COMPONENT);
    node.run(["lease", "--machine", "old", "grant", "--ttl", "1h", "--id", "7"]).ok();
    node.run(["kv", "--machine", "old", "put", "leased", "1", "--lease", "7"]).ok();
    node.run(["kv", "--machine", "old", "put", "own", "1", "--ttl", "1h"]).ok();
    for value in ["1", "2", "3"] {
        node.run(["kv", "--machine", "old", "put", "k", value]).ok();
    }
    node.run(["kv", "--machine", "old", "compact", "4"]).ok();

    // The restart replays the writes.
    let node = node.kill_and_restart(&["--etcd", "127.0.0.1:0", "--machine", "old"]);
    // The old component serves etcd's clients, also with answers that are too large for one query.
    let mut kv = kv_client(&node).await;
    for key in ["z1", "z2", "z3", "z4", "z5"] {
        kv.put(PutRequest::new(key, vec![b'v'; 1 << 20])).await.expect("put");
    }
    let descending = RangeRequest {
        key: "z".into(),
        range_end: "{".into(),
        sort_order: SortOrder::Descend.into(),
        ..RangeRequest::default()
    };
    let found = kv.range(descending).await.expect("found").into_inner().kvs;
    assert_eq!(found.iter().map(|pair| &*pair.key).collect::<Vec<_>>(), [b"z5", b"z4", b"z3", b"z2", b"z1"]);
    assert!(nested(&mut kv).await.header.expect("a header").revision > 1, "the old component answers");

    let get = |words: &str| run(&node, &format!("kv --machine old get {words}"));
    let listed =
        || node.run(["kv", "--machine", "old", "get", "", "--prefix", "--json", "--limit", "3"]).json();
    let before = listed();
    node.run(["machine", "upgrade", "old", "--module", "builtin:kv"]).ok();
    assert_eq!(nested(&mut kv).await.header.expect("a header").revision, 0, "the current component answers");
    assert_eq!(listed(), before);
    assert_eq!(get("k --rev 5").ok(), "2");
    get("k --rev 3").failed(1, &["compacted"]);
    node.run(["watch", "old", "--from", "3"]).failed(1, &["first that is kept is 4"]);
    // Leases keep their keys across the upgrade.
    node.run(["lease", "--machine", "old", "revoke", "7"]).ok();
    SOON.until("the key of the lease is gone", || get("leased").code == 1);
    assert_eq!(get("own --json").json()["kvs"][0]["value"], json!("1"));
}

//! Requests to etcd's API that are too large for one input or query of the machine: answers over 4 MiB in
//! every sort order, and deletions of more than 10,000 keys.

use std::cmp::Reverse;

use statehouse::kv::messages::{
    DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use tonic::transport::Channel;

use crate::etcd::{everything, kv_client};
use crate::harness::process::{Node, json_lines};

/// Twelve keys of this size are 6 MB.
const VALUE_BYTES: usize = 500_000;

/// Sorts like etcd: pairs that compare equal stay in key order.
fn sorted(mut pairs: Vec<KeyValue>, target: SortTarget, order: SortOrder) -> Vec<KeyValue> {
    let number = |pair: &KeyValue| match target {
        SortTarget::Key | SortTarget::Value => 0,
        SortTarget::Version => pair.version,
        SortTarget::Create => pair.create_revision,
        SortTarget::Mod => pair.mod_revision,
    };
    let bytes = |pair: &KeyValue| match target {
        SortTarget::Key => pair.key.clone(),
        SortTarget::Value => pair.value.clone(),
        _ => Vec::new(),
    };
    match order {
        SortOrder::Descend => pairs.sort_by_key(|pair| Reverse((number(pair), bytes(pair)))),
        _ => pairs.sort_by_key(|pair| (number(pair), bytes(pair))),
    }
    pairs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_over_4_mib_comes_in_the_order_that_was_asked_for() {
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut kv = kv_client(&node).await;
    let mut all = Vec::new();
    for number in 0..12_u8 {
        // Neither the values nor the versions nor the revisions are in the order of the keys.
        let key = format!("{:02}", number * 5 % 12);
        for _ in 0..number % 4 {
            kv.put(PutRequest::new(key.clone(), "small")).await.expect("put");
        }
        kv.put(PutRequest::new(key.clone(), vec![b'a' + number * 7 % 12; VALUE_BYTES])).await.expect("put");
    }
    for number in 0..12 {
        let one = RangeRequest { key: format!("{number:02}").into(), ..RangeRequest::default() };
        all.extend(kv.range(one).await.expect("found").into_inner().kvs);
    }
    assert_eq!(all.len(), 12);
    let targets =
        [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];
    let revision = all.iter().map(|pair| pair.mod_revision).max().expect("twelve");
    for target in targets {
        for order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
            for limit in [0, 10] {
                let request = RangeRequest {
                    sort_target: target.into(),
                    sort_order: order.into(),
                    limit,
                    ..everything()
                };
                let mut due = all.clone();
                if limit > 0 && order == SortOrder::None {
                    // Without a sort order, etcd sorts only the keys that it fetched: one more than the
                    // limit.
                    due.truncate(11);
                }
                due = sorted(due, target, order);
                if limit > 0 {
                    due.truncate(10);
                }
                let found = kv.range(request).await.expect("found").into_inner();
                let keys = |pairs: &[KeyValue]| -> Vec<String> {
                    pairs.iter().map(|pair| String::from_utf8_lossy(&pair.key).into()).collect()
                };
                let label = format!("{target:?} {order:?} {limit}");
                assert_eq!(keys(&found.kvs), keys(&due), "{label}");
                assert!(found.kvs == due, "{label}: the values differ");
                assert_eq!((found.count, found.more), (12, limit > 0), "{label}");
                assert_eq!(found.header.expect("a header").revision, revision, "{label}");
            }
        }
    }
}

/// Puts `keys` keys, from `segment/00000` on, a hundred in each transaction.
async fn fill(kv: &mut KvClient<Channel>, keys: usize) {
    for some in (0..keys).collect::<Vec<_>>().chunks(100) {
        let puts = some.iter().map(|number| RequestOp::put(format!("segment/{number:05}"), "x"));
        kv.txn(TxnRequest::default().then(puts)).await.expect("put");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn more_keys_are_deleted_than_one_input_of_the_machine_changes() {
    const KEYS: usize = 12_000;
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut kv = kv_client(&node).await;
    fill(&mut kv, KEYS).await;
    for key in ["segment.", "segment0"] {
        kv.put(PutRequest::new(key, "stays")).await.expect("put");
    }
    let prefix =
        |prev_kv| DeleteRangeRequest { key: "segment/".into(), range_end: "segment0".into(), prev_kv };
    let before = kv.range(everything()).await.expect("found").into_inner().header.unwrap().revision;
    let done = kv.delete_range(prefix(false)).await.expect("deleted").into_inner();
    assert_eq!((done.deleted, done.header.unwrap().revision), (KEYS as i64, before + 1));
    let left = kv.range(everything()).await.expect("found").into_inner();
    assert_eq!(left.kvs.iter().map(|pair| &*pair.key).collect::<Vec<_>>(), [b"segment.", b"segment0"]);
    let then = RangeRequest { revision: before + 1, ..everything() };
    assert_eq!(kv.range(then).await.expect("found").into_inner().kvs, left.kvs);

    // The same with large values, which the answer returns.
    for number in 0..40 {
        let put = PutRequest::new(format!("segment/{number:02}"), vec![number; VALUE_BYTES]);
        kv.put(put).await.expect("put");
    }
    let done = kv.delete_range(prefix(true)).await.expect("deleted").into_inner();
    assert_eq!((done.deleted, done.prev_kvs.len()), (40, 40));
    let in_order =
        done.prev_kvs.iter().zip(0..).all(|(pair, number)| pair.value == vec![number; VALUE_BYTES]);
    assert!(in_order);
    assert_eq!(kv.range(everything()).await.expect("found").into_inner().count, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_reads_and_deletes_as_much() {
    const KEYS: usize = 12_000;
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut kv = kv_client(&node).await;
    fill(&mut kv, KEYS).await;
    for number in 0..10 {
        let put = PutRequest::new(format!("large/{number}"), vec![b'0' + number; VALUE_BYTES]);
        kv.put(put).await.expect("put");
    }
    let lines = |limit: &str| {
        let found = node.run(["kv", "get", "", "--prefix", "--limit", limit]);
        let keys: Vec<String> =
            found.ok().lines().map(|line| line.split('\t').next().unwrap_or_default().to_owned()).collect();
        assert!(keys.is_sorted());
        keys.len()
    };
    assert_eq!((lines("20000"), lines("7000"), lines("9")), (KEYS + 10, 7_000, 9));
    assert_eq!(node.run(["kv", "del", "", "--prefix"]).ok(), (KEYS + 10).to_string());
    assert_eq!(kv.range(everything()).await.expect("found").into_inner().count, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_beside_a_writer_has_one_revision_however_many_versions_there_are() {
    const KEYS: usize = 1_500;
    const VERSIONS: usize = 71;
    let node = Node::temporary(&["--etcd", "127.0.0.1:0"]);
    let mut kv = kv_client(&node).await;
    for first in (0..KEYS * VERSIONS).step_by(100) {
        let put = |number| RequestOp::put(format!("key/{:04}", number % KEYS), "old");
        kv.txn(TxnRequest::default().then((first..first + 100).map(put))).await.expect("written");
    }

    // The first and the last key always have the same value.
    let mut write_both = async move |value: u64| {
        let puts = ["a", "z"].map(|key| RequestOp::put(key, format!("written-{value}")));
        kv.txn(TxnRequest::default().then(puts)).await.expect("written");
    };
    write_both(0).await;
    let writer = tokio::spawn(async move {
        for value in 1.. {
            write_both(value).await;
        }
    });

    for _ in 0..3 {
        let mut pairs = json_lines(node.run(["kv", "export"]).ok());
        pairs.retain(|line| line["key"].is_string());
        assert_eq!(pairs.len(), KEYS + 2);
        assert_eq!(pairs[0]["value"].as_str().expect("a value"), pairs[KEYS + 1]["value"]);
    }
    assert!(!writer.is_finished());
    writer.abort();
}

//! Large ranges and watches of etcd's API, with clients that read and clients that do not.

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use statehouse::kv::messages::{DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, SortOrder};
use statehouse::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use statehouse::proto::etcd::etcdserverpb::raw::watch_client::WatchClient;
use statehouse::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use statehouse::proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tonic::Code;
use tonic::transport::Channel;

use super::{MIB, PeakMemory, parts, small_node};
use crate::etcd::{everything, get, kv_client};
use crate::harness::process::{Node, assert_has, channel};
use crate::harness::wait::SOON;
use crate::http::wire::Connection;

const VALUE_BYTES: usize = 1_000_000;

fn key(number: u8) -> String {
    format!("{number:03}")
}

/// Puts large values, and returns a client that accepts all of them at once.
async fn fill(node: &Node, keys: u8) -> KvClient<Channel> {
    let mut kv = kv_client(node).await.max_decoding_message_size(usize::MAX);
    for number in 0..keys {
        kv.put(PutRequest::new(key(number), vec![number; VALUE_BYTES])).await.unwrap();
    }
    kv
}

#[track_caller]
fn assert_filled(pairs: &[KeyValue], keys: u8) {
    assert_eq!(pairs.len(), usize::from(keys));
    for (pair, number) in pairs.iter().zip(0..) {
        assert!(pair.key == key(number).as_bytes() && pair.value == vec![number; VALUE_BYTES], "{number}");
    }
}

/// Sends a request to the gateway, and reads nothing.
fn post(node: &Node, path: &str, json: &str) -> Connection {
    let mut connection = Connection::open(&node.etcd[0]);
    connection.write(&format!("POST /v3/{path}"), &[], json.as_bytes());
    connection
}

fn read_long_json(mut connection: Connection) -> Value {
    connection.read().ok();
    serde_json::from_slice(&Vec::from_iter(std::iter::from_fn(|| connection.chunk())).concat()).unwrap()
}

const EVERYTHING: &str = r#"{"key":"AA==","range_end":"AA=="}"#;

/// Watches all keys from the first revision on. Like etcd's clients, it resumes after a reset: on a busy
/// computer, it may read nothing for so long that the node drops its response.
async fn watch_from_the_start(node: &Node, keys: u8) -> Vec<KeyValue> {
    let mut client = WatchClient::new(channel(&node.etcd[0]).await);
    let mut pairs = Vec::<KeyValue>::new();
    loop {
        let create = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: pairs.last().map_or(1, |pair| pair.mod_revision + 1),
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut answers = client.watch(stream::iter([request])).await.unwrap().into_inner();
        loop {
            match answers.message().await {
                Ok(answer) => pairs.extend(answer.unwrap().events.into_iter().map(|event| event.kv.unwrap())),
                Err(why) if why.code() == Code::Internal => break,
                Err(why) => panic!("{why}"),
            }
            if pairs.len() == usize::from(keys) {
                return pairs;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_and_watches_of_150_mb_stay_within_256_mib() {
    const KEYS: u8 = 150;
    let node = small_node();
    let mut kv = fill(&node, KEYS).await;

    let peak = PeakMemory::of(&node);
    let mut other = kv.clone();
    let (whole, streamed) = tokio::join!(kv.range(everything()), other.range_stream(everything()));
    let whole = whole.unwrap().into_inner();
    assert_filled(&whole.kvs, KEYS);
    assert_eq!((whole.count, whole.more), (i64::from(KEYS), false));
    let streamed = streamed.unwrap().into_inner().map(|part| part.unwrap().range_response.unwrap());
    let streamed = streamed.collect::<Vec<_>>().await;
    assert_eq!(streamed.last().map(|last| (last.header, last.count)), Some((whole.header, whole.count)));
    assert_filled(&Vec::from_iter(streamed.into_iter().flat_map(|part| part.kvs)), KEYS);
    peak.assert_within_budget("two ranges");

    let peak = PeakMemory::of(&node);
    let json = read_long_json(post(&node, "kv/range", EVERYTHING));
    assert_eq!((&json["count"], &json["header"]["revision"]), (&"150".into(), &"151".into()));
    let values = json["kvs"].as_array().unwrap().iter().map(|pair| pair["value"].as_str().unwrap().len());
    assert_eq!(Vec::from_iter(values), [VALUE_BYTES.div_ceil(3) * 4; KEYS as usize]);
    peak.assert_within_budget("a range through the gateway");

    let peak = PeakMemory::of(&node);
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..everything() };
    let refusal = kv.range(descending).await.map(drop).unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert_has(refusal.message(), &["memory can sort", "set a limit"]);
    peak.assert_within_budget("a sorted range");

    let peak = PeakMemory::of(&node);
    let watch = r#"{"create_request":{"key":"AA==","range_end":"AA==","start_revision":1}}"#;
    let _unread = Vec::from_iter((0..40).map(|_| post(&node, "watch", watch)));
    assert_filled(&watch_from_the_start(&node, KEYS).await, KEYS);
    peak.assert_within_budget("40 watches that are not read, and one that is");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_large_reads_at_once_take_turns() {
    let node = small_node();
    let kv = fill(&node, 3).await;

    let peak = PeakMemory::of(&node);
    let read = async |mut kv: KvClient<Channel>| kv.range(everything()).await.unwrap().into_inner().kvs.len();
    assert_eq!(join_all((0..100).map(|_| read(kv.clone()))).await, [3; 100]);
    peak.assert_within_budget("100 ranges of 3 MB");
    assert_eq!(parts(&node)["responses"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_range_is_dropped_when_its_memory_is_needed() {
    let node = small_node();
    let mut kv = fill(&node, 20).await;

    // Together they would hold over twice the share of 16 MiB. Each takes its memory only while its socket
    // fills, so the moments of the drops differ from run to run.
    let mut unread = Vec::new();
    let mut peak_bytes = 0;
    for _ in 0..16 {
        let mut connection = post(&node, "kv/range", EVERYTHING);
        connection.read().ok();
        unread.push(connection);
        peak_bytes = peak_bytes.max(parts(&node)["responses"]);
    }
    assert!((6 * MIB..28 * MIB).contains(&peak_bytes), "unread ranges held {peak_bytes} bytes");
    assert_eq!(kv.range(get("001")).await.unwrap().into_inner().kvs[0].value.len(), VALUE_BYTES);

    drop(unread);
    SOON.until("closed connections hold nothing", || parts(&node)["responses"] == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_not_read_keeps_no_other_watch_from_its_history() {
    let node = small_node();
    fill(&node, 10).await;

    let create = r#"{"create_request":{"key":"AA==","range_end":"AA==","start_revision":1}}"#;
    let mut unread = post(&node, "watch", &create.repeat(100));
    unread.read().ok();
    let watches = || crate::operations::metric(&node, "watches");
    SOON.until("the stream waits for its client", || watches() > 1 && parts(&node)["responses"] > 0);

    let pairs = watch_from_the_start(&node, 10);
    assert_filled(&tokio::time::timeout(crate::operations::TIMEOUT, pairs).await.unwrap(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_deletion_returns_its_values_also_through_the_gateway() {
    let node = small_node();
    let mut kv = fill(&node, 20).await;
    let all = DeleteRangeRequest { key: vec![0], range_end: vec![0], prev_kv: true };
    assert_filled(&kv.delete_range(all).await.unwrap().into_inner().prev_kvs, 20);

    fill(&node, 6).await;
    let request = r#"{"key":"AA==","range_end":"AA==","prev_kv":true}"#;
    let json = read_long_json(post(&node, "kv/deleterange", request));
    assert_eq!((&json["deleted"], json["prev_kvs"].as_array().unwrap().len()), (&"6".into(), 6));
}

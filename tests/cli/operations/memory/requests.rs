//! Requests whose messages stop halfway.

use axum::http::Request;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use statehouse::kv::messages::PutRequest;

use super::{PeakMemory, parts, small_node};
use crate::etcd::kv_client;
use crate::harness::wait::SOON;
use crate::operations::TIMEOUT;

const REQUESTS: usize = 300;
/// Twice the share holds fewer of them than this.
const KEPT_MAX: usize = 30;

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_messages_stay_within_their_share_and_keep_no_call_out() {
    let node = small_node();
    let most_of_a_message = Bytes::from([&[0][..], &1_000_000_u32.to_be_bytes(), &[0; 900_000]].concat());
    let most_of_json = Bytes::from([br#"{"value":""#, &[b'A'; 900_000][..]].concat());

    for (address, path, content_type, data) in [
        (&node.client, "statehouse.v1.Commands/Apply", "application/grpc", &most_of_a_message),
        (&node.etcd[0], "etcdserverpb.KV/Put", "application/grpc", &most_of_a_message),
        (&node.etcd[0], "v3/kv/put", "application/json", &most_of_json),
    ] {
        let peak = PeakMemory::of(&node);
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (client, connection) = h2::client::handshake(socket).await.unwrap();
        let connection = tokio::spawn(connection);
        let responses = FuturesUnordered::new();
        let mut bodies = Vec::new();
        for _ in 0..REQUESTS {
            let request = Request::post(format!("http://{address}/{path}"));
            let request = request.header("content-type", content_type).body(()).unwrap();
            let (response, mut body) =
                client.clone().ready().await.unwrap().send_request(request, false).unwrap();
            body.send_data(data.clone(), false).unwrap();
            responses.push(response);
            bodies.push(body);
        }

        let refusals = responses.take(REQUESTS - KEPT_MAX).for_each(|response| async move {
            let response = response.unwrap();
            let is_exhausted = response.headers().get("grpc-status").is_some_and(|code| code == "8");
            assert!(is_exhausted || response.status() == 429, "{path}: {response:?}");
        });
        let refused = tokio::time::timeout(TIMEOUT, refusals).await;
        peak.assert_within_budget(path);
        refused.unwrap();
        kv_client(&node).await.put(PutRequest::new("key", vec![1; 1_000_000])).await.unwrap();

        connection.abort();
        SOON.until("a closed connection holds nothing", || parts(&node)["requests"] == 0);
    }
}

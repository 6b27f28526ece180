//! A client that follows leader hints sends requests directly to the leader, and returns to its endpoints
//! when the leader is gone.

use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;

use crate::harness::cluster::{ThreeNodes, lead, wait_for_replicas};
use crate::harness::process::Node;
use crate::operations::metric;

/// The number of requests that a node forwarded to another.
fn forwarded(node: &Node) -> u64 {
    metric(node, "requests_forwarded_total")
}

fn put_of(number: u32) -> Vec<u8> {
    PutRequest::new("k", number.to_string()).to_envelope()
}

async fn put_often(client: &Client, count: u32) {
    for number in 0..count {
        client.apply("kv", put_of(number)).await.expect("applied");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_goes_to_the_leader_that_answers_name_and_back_when_it_is_gone() {
    let mut three = ThreeNodes::start_empty(&["--http", "127.0.0.1:0"]);
    three.node(0).run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    wait_for_replicas(three.node(0), "kv");
    lead(three.node(0), "kv", "n1");
    // The node forwards every request of a client that ignores the hints.
    let before = forwarded(three.node(2));
    let plain = Client::new([&three.node(2).client]).expect("an address");
    put_often(&plain, 5).await;
    assert!(forwarded(three.node(2)) >= before + 5);

    let before = forwarded(three.node(2));
    let client = Client::new([&three.node(2).client]).expect("an address").with_leader_hints();
    put_often(&client, 20).await;
    assert_eq!(forwarded(three.node(2)), before + 1, "only the first request was forwarded");

    // A busy client has a stream, whose answers name the next leader too.
    for (former, next) in [(1, "n0"), (0, "n1")] {
        lead(three.node(0), "kv", next);
        let before = forwarded(three.node(former));
        put_often(&client, 20).await;
        assert!(forwarded(three.node(former)) <= before + 3, "the client stayed with the former leader");
    }

    three.kill(1);
    // A command that leaves before the client notices the end of the connection has an unknown outcome.
    let first = client.apply("kv", put_of(0)).await;
    assert!(matches!(first, Ok(_) | Err(Error::Unknown(_))), "{first:?}");
    put_often(&client, 5).await;
    assert_eq!(three.node(0).run(["kv", "get", "k"]).ok(), "4");
}

//! A client that follows leader hints sends requests directly to the leader, and returns to its endpoints
//! when the leader is gone.

use statehouse::client::Client;
use statehouse::error::Error;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;

use crate::harness::cluster::{lead, ports, serve, wait_for_replicas};
use crate::harness::process::Node;

/// The number of requests that a node forwarded to another.
fn forwarded(node: &Node) -> u64 {
    let (status, page) = node.page("/metrics");
    assert_eq!(status, 200);
    let line = page.lines().find_map(|line| line.strip_prefix("statehouse_requests_forwarded_total "));
    line.expect("the metric").parse().expect("a number")
}

fn put_of(number: u32) -> Vec<u8> {
    PutRequest { key: b"k".into(), value: number.to_string().into(), ..Default::default() }.to_envelope()
}

async fn put(client: &Client, number: u32) {
    client.apply("kv", put_of(number)).await.expect("applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_goes_to_the_leader_that_answers_name_and_back_when_it_is_gone() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ports = [ports(), ports(), ports()];
    let mut nodes = Vec::new();
    for number in 0..3 {
        let mut command = serve(directory.path(), number, &ports);
        nodes.push(Node::start(command.args(["--http", "127.0.0.1:0"])));
    }
    nodes[0].run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    wait_for_replicas(&nodes[0], "kv");
    lead(&nodes[0], "kv", "n1");
    // The node forwards every request of a client that ignores the hints.
    let before = forwarded(&nodes[2]);
    let plain = Client::new([&nodes[2].client]).expect("an address");
    for number in 0..5 {
        put(&plain, number).await;
    }
    assert!(forwarded(&nodes[2]) >= before + 5);

    let before = forwarded(&nodes[2]);
    let client = Client::new([&nodes[2].client]).expect("an address").with_leader_hints();
    for number in 0..20 {
        put(&client, number).await;
    }
    assert_eq!(forwarded(&nodes[2]), before + 1, "only the first request was forwarded");

    // A busy client has a stream, whose answers name the next leader too.
    for (former, next) in [(1, "n0"), (0, "n1")] {
        lead(&nodes[0], "kv", next);
        let before = forwarded(&nodes[former]);
        for number in 0..20 {
            put(&client, number).await;
        }
        assert!(forwarded(&nodes[former]) <= before + 3, "the client stayed with the former leader");
    }

    nodes.remove(1).kill();
    // A command that leaves before the client notices the end of the connection has an unknown outcome.
    let first = client.apply("kv", put_of(0)).await;
    assert!(matches!(first, Ok(_) | Err(Error::Unknown(_))), "{first:?}");
    for number in 0..5 {
        put(&client, number).await;
    }
    assert_eq!(nodes[0].run(["kv", "get", "k"]).ok(), "4");
}

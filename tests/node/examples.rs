//! Runs the programs in `examples/`, and checks what they leave in the cluster.

#[path = "../../examples/embedded.rs"]
#[expect(dead_code, reason = "the test replaces its `main`")]
mod embedded;
#[path = "../../examples/lock.rs"]
#[expect(dead_code, reason = "the test replaces its `main`")]
mod lock;
#[path = "../../examples/machine.rs"]
#[expect(dead_code, reason = "the test replaces its `main`")]
mod machine;

use statehouse::{Consistency, NodeConfig, ServiceOptions};

use super::service::{ANY_PORT, on_own_runtime, start};
use super::{COUNTER, config};

#[test]
fn the_embedded_node_keeps_its_data_between_starts() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        on_own_runtime(embedded::run(directory.path(), ANY_PORT, async {})).unwrap();
    }
    on_own_runtime(async {
        let config = NodeConfig { name: "embedded".into(), ..config(&directory) };
        let (service, client) = start(config, ServiceOptions::default()).await;
        assert_eq!(client.kv("kv").get("address").await.unwrap().unwrap().version, 2);
        service.stop().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_add_to_a_counter_and_finish_jobs() {
    let directory = tempfile::tempdir().unwrap();
    let (service, client) = start(config(&directory), ServiceOptions::default()).await;

    for sum in ["55", "110"] {
        machine::run(&client, COUNTER.to_vec()).await.unwrap();
        let response = client.query("sum", "", Consistency::Linearizable).await.unwrap();
        assert_eq!(response.outcome, Ok(sum.into()));
    }

    let kv = client.kv("kv");
    kv.put("job/1", "queued").await.unwrap();
    kv.put("job/2", "cancelled").await.unwrap();
    lock::run(&client).await.unwrap();
    let jobs = kv.get_prefix("job/").await.unwrap().kvs;
    assert_eq!(Vec::from_iter(jobs.iter().map(|job| &job.value[..])), [&b"done"[..], b"cancelled"]);
    assert!(kv.get_prefix("worker/").await.unwrap().kvs.is_empty(), "the lock is released");
    kv.close().await.unwrap();
    service.stop().await;
}

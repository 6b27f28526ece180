//! The stream on which a busy client sends its calls: each call ends as it would alone.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use statehouse::{Client, Consistency, Error};

use crate::grpc::{node_with_sum, number};
use crate::harness::process::{Node, directory};
use crate::harness::wait::SOON;
use crate::users;

const TASKS: usize = 50;

async fn add_one(client: &Client) -> Result<i64, Error> {
    Ok(number(&client.apply("sum", "1").await?.outcome))
}

/// Sends enough commands in a short time for the client to open its stream.
async fn make_busy(client: &Client) {
    for _ in 0..3 {
        join_all((0..TASKS).map(|_| async { add_one(client).await.unwrap() })).await;
    }
}

/// Sends commands from many tasks until each has an error. Signals the node meanwhile. Returns the number of
/// acknowledged commands, and the errors.
async fn load_until(signal: Signal, node: &Node, client: &Client) -> (i64, Vec<Error>) {
    let task = async |_| {
        let mut acknowledged = 0;
        loop {
            match add_one(client).await {
                Ok(1_000) => node.signal(signal),
                Ok(_) => {}
                Err(error) => return (acknowledged, error),
            }
            acknowledged += 1;
        }
    };
    let (counts, errors): (Vec<i64>, _) = join_all((0..TASKS).map(task)).await.into_iter().unzip();
    (counts.iter().sum(), errors)
}

async fn sum_after_restart(directory: &tempfile::TempDir) -> i64 {
    let node = Node::serve(directory.path(), &[]);
    add_one(&Client::connect([&node.client]).await.unwrap()).await.unwrap() - 1
}

#[tokio::test]
async fn concurrent_calls_share_a_stream_and_each_gets_its_own_result() {
    let (directory, logs) = (directory(), directory());
    drop(node_with_sum(&directory).await);
    let log = logs.path().join("audit.log");
    let node = Node::serve(directory.path(), &["--audit-log", log.to_str().unwrap()]);
    let client = Client::connect([&node.client]).await.unwrap();
    let task = async |task: usize| {
        let mut sums = Vec::new();
        for _ in 0..20 {
            let applied = client.apply("sum", "1").await.unwrap();
            sums.push(number(&applied.outcome));
            let seen = client.query("sum", "", Consistency::Linearizable).await.unwrap();
            assert!(seen.index >= applied.index);
            let missing = format!("missing-{task}");
            let error = client.apply(&missing, "1").await.unwrap_err();
            assert!(matches!(&error, Error::NotFound(text) if text.contains(&format!("{missing:?}"))));
            // On a stream, no name would mean the machine of another caller.
            assert!(client.apply("", "1").await.is_err());
        }
        sums
    };
    let sums = BTreeSet::from_iter(join_all((0..TASKS).map(task)).await.into_iter().flatten());
    assert!(sums.into_iter().eq(1..=20 * TASKS as i64));
    let (large, small) = tokio::join!(client.apply("sum", vec![b'1'; 3 << 20]), add_one(&client));
    assert!(large.is_err() && small.is_ok(), "{large:?}, {small:?}");
    let streamed = || std::fs::read_to_string(&log).unwrap().matches("ApplyStream").count();
    SOON.until("most commands are logged as streamed", || streamed() > 20 * TASKS);
}

#[tokio::test]
async fn a_node_that_stops_leaves_no_command_in_doubt() {
    let directory = directory();
    let (node, client) = node_with_sum(&directory).await;
    let (acknowledged, errors) = load_until(Signal::TERM, &node, &client).await;
    assert!(errors.iter().all(|error| matches!(error, Error::Unavailable(_))), "{errors:?}");
    assert_eq!(tokio::task::spawn_blocking(|| node.end().0).await.unwrap(), Some(0));
    assert_eq!(sum_after_restart(&directory).await, acknowledged);
}

#[tokio::test]
async fn commands_that_a_dying_node_has_received_are_in_doubt() {
    let directory = directory();
    let (node, client) = node_with_sum(&directory).await;
    make_busy(&client).await;
    node.signal(Signal::STOP);
    // Its threads keep serving until one of them has taken the signal.
    let status = format!("/proc/{}/status", node.process.0.id());
    SOON.until("the node is paused", || std::fs::read_to_string(&status).unwrap().contains("(stopped)"));
    let kill = async {
        let hasty = client.clone().with_timeout(Duration::from_millis(300));
        let late = add_one(&hasty).await;
        assert!(matches!(late, Err(Error::DeadlineExceeded(_))), "{late:?}");
        node.signal(Signal::KILL);
    };
    let (results, ()) = tokio::join!(join_all((0..TASKS).map(|_| add_one(&client))), kill);
    assert!(results.iter().all(|result| matches!(result, Err(Error::Unknown(_)))), "{results:?}");
}

#[tokio::test]
async fn clones_with_other_tokens_do_not_get_the_rights_of_the_stream() {
    let directory = directory();
    let (node, anonymous) = node_with_sum(&directory).await;
    make_busy(&anonymous).await;
    let token = users::enable(&node);
    let root = anonymous.clone().with_token(&token).unwrap();
    let guest = anonymous.clone().with_token(&users::add(&node, &token, "guest", &[])).unwrap();
    for _ in 0..3 {
        assert!(matches!(add_one(&anonymous).await, Err(Error::Unauthenticated(_))));
        make_busy(&root).await;
        assert!(matches!(add_one(&guest).await, Err(Error::Denied(_))));
    }
    users::run_as(&node, &token, &["token", "revoke", "root"]).ok();
    assert!(matches!(add_one(&root).await, Err(Error::Unauthenticated(_))));
}

//! More machines loop in commands than there are apply threads, and the other machines do not wait for them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use statehouse::error::Error;
use statehouse::messages::Applied;
use statehouse::node::Node;
use tokio::task::JoinHandle;

use super::guests::*;

/// Twice the default number of apply threads.
const LOOPING: usize = 8;

/// Creates machines with the attacker's module, and sends each a command that loops.
async fn loop_in_commands(node: &Node) -> Vec<JoinHandle<Result<Applied, Error>>> {
    let module = push(node, &attacker()).await.unwrap().digest;
    for number in 0..LOOPING {
        node.create_machine(&format!("loops-{number}"), module, Bytes::new()).await.unwrap();
    }
    (0..LOOPING).map(|number| begin_loop(node, &format!("loops-{number}"))).collect()
}

async fn apply_threads(node: &Node) -> usize {
    metric(node, "statehouse_apply_threads").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eight_machines_that_loop_in_commands_leave_a_thread_to_the_others() {
    // Fuel for a quarter of an hour.
    let (_directory, node) = new_node_with(|config| config.input_fuel = 1_000_000_000_000).await;
    create_kv(&node).await;
    let commands = loop_in_commands(&node).await;
    WAIT.until_async("eight threads loop", async || apply_threads(&node).await >= LOOPING).await;

    let begun = Instant::now();
    let work = async {
        for round in 0..20 {
            must_put(&node, "k", &round.to_string()).await;
            assert_eq!(get(&node, "k").await.unwrap(), round.to_string().into_bytes());
        }
        // Creating a machine needs the apply queue of the catalog and that of the new machine.
        create(&node, "notes", NOTES).await;
    };
    let worked = tokio::time::timeout(Duration::from_secs(180), work).await;
    worked.unwrap_or_else(|_| panic!("the others waited for looping machines: {:?}", begun.elapsed()));
    assert!(commands.iter().all(|command| !command.is_finished()), "a command ended too early for this test");
    // On a busy computer, the worker of an ordinary machine may have been replaced too, and has yet to end.
    let is_bounded = async || (LOOPING..=LOOPING + 4).contains(&apply_threads(&node).await);
    WAIT.until_async("only the looping machines have additional threads", is_bounded).await;

    node.shutdown_within(Duration::from_millis(100)).await;
    for command in commands {
        assert!(matches!(command.await.unwrap(), Err(Error::Unknown(_))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn threads_that_stood_in_for_slow_ones_end() {
    let (_directory, node) = new_node().await;
    let commands = loop_in_commands(&node).await;
    WAIT.until_async("more threads than configured", async || apply_threads(&node).await > 4).await;
    for command in commands {
        command.await.unwrap().unwrap();
    }
    WAIT.until_async("as many threads as configured", async || apply_threads(&node).await == 4).await;
    create_kv(&node).await;
    must_put(&node, "k", "v").await;
    node.shutdown().await;
}

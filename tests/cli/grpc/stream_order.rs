//! The commands of one stream are applied in their order, also through a follower and when leaders change.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use statehouse::client::Client;
use statehouse::kv::Call;
use statehouse::kv::messages::PutRequest;

use crate::harness::cluster::{ThreeNodes, lead};

/// Commands in flight.
const WINDOW: u64 = 100;

/// Sends puts on one stream until `is_done`, and some more. Returns the revision of each, unless it failed.
async fn put_until(address: &str, is_done: &AtomicBool) -> Vec<Option<u64>> {
    let (sender, mut answers) = Client::new([address]).unwrap().apply_stream().await.unwrap();
    let (mut revisions, mut in_flight, mut left) = (Vec::new(), 0, 5 * WINDOW);
    while left + in_flight > 0 {
        if left > 0 && in_flight < WINDOW {
            sender.send(revisions.len() as u64, "kv", PutRequest::new("k", "v").to_envelope()).await.unwrap();
            revisions.push(None);
            in_flight += 1;
            left -= u64::from(is_done.load(Ordering::SeqCst));
        } else {
            let answer = tokio::time::timeout(Duration::from_secs(120), answers.next()).await;
            let (id, applied) = answer.unwrap().unwrap().unwrap();
            revisions[id as usize] = applied.ok().map(|applied| applied.revision.0);
            in_flight -= 1;
        }
    }
    revisions
}

fn assert_ordered(case: &str, address: &str, disturb: impl FnOnce() + Send) {
    let (runtime, is_done) = (tokio::runtime::Runtime::new().unwrap(), AtomicBool::new(false));
    let revisions = std::thread::scope(|scope| {
        let client = scope.spawn(|| runtime.block_on(put_until(address, &is_done)));
        let disturbed = scope.spawn(disturb).join();
        is_done.store(true, Ordering::SeqCst);
        disturbed.unwrap();
        client.join().unwrap()
    });
    let applied = Vec::from_iter(revisions.iter().flatten());
    let overtaken = applied.windows(2).filter(|pair| pair[0] >= pair[1]).count();
    let summary =
        format!("{case}: {} sent, {} applied, {overtaken} overtaken", revisions.len(), applied.len());
    println!("{summary}");
    assert!(overtaken == 0 && applied.len() as u64 >= WINDOW, "{summary}");
}

#[test]
fn commands_keep_their_order_through_a_follower_and_across_changes_of_the_leader() {
    let mut three = ThreeNodes::start();
    let address = three.node(2).client.clone();
    assert_ordered("forwarding", &address, || {});
    assert_ordered("transfers", &address, || {
        ["n1", "n2", "n0", "n2", "n1", "n0"].into_iter().for_each(|to| lead(three.node(1), "kv", to));
    });
    three.kill(0);
    assert_ordered("an election", &address, || {});
}

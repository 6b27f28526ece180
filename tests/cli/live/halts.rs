//! A halted replica ends its streams with an error after which clients subscribe again.

use statehouse::Error;

use super::stream::Subscriber;
use crate::harness::process::{Node, write_file};
use crate::harness::wait::SOON;
use crate::replication::memory::{SLACK_BYTES, error_of, large, limit_memory};

#[tokio::test(flavor = "multi_thread")]
async fn a_halt_ends_no_subscription_for_good() {
    let node = Node::temporary(&[]);
    let module = write_file(node.directory(), "large.wasm", large());
    let node = node.with_machine("m", &module);
    let mut subscriber = Subscriber::new("m", &["a"]).at(&node).await;
    limit_memory(&node, Some(SLACK_BYTES));
    let error = error_of(&node, "m").await;
    assert!(error.contains("cannot allocate memory"), "{error}");
    let ended = subscriber.end().await;
    let refused = Subscriber::new("m", &["a"]).open(&node.client).await.err();
    assert!(matches!(ended, Error::Unavailable(_)), "{ended:?}");
    assert!(matches!(refused, Some(Error::Unavailable(_))), "{refused:?}");
    limit_memory(&node, None);
    SOON.until_async("the stream resumes", async || subscriber.open(&node.client).await.is_ok()).await;
}

//! Finishes the jobs under `job/` while it holds a lock, so that only one worker runs at a time. Needs a
//! running node with the machine `kv`, such as `statehouse dev`.
//!
//!     statehouse kv put job/7 queued
//!     cargo run --example lock -- 127.0.0.1:7070

use std::error::Error;
use std::time::Duration;

use statehouse::Client;
use statehouse::kv::messages::{RequestOp, TxnRequest};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let addresses = std::env::args().nth(1).ok_or("usage: lock HOST:PORT[,HOST:PORT...]")?;
    run(&Client::connect(addresses.split(',')).await?).await
}

/// Waits for the lock `worker`, and marks all queued jobs as done.
pub async fn run(client: &Client) -> Result<(), Box<dyn Error>> {
    let kv = client.kv("kv");
    let lock = kv.lock("worker", Duration::from_secs(10)).await?;
    println!("holding the lock with token {}", lock.token());

    let mut pages = kv.pages("job/");
    while let Some(page) = pages.next().await? {
        for job in page.into_iter().filter(|job| job.value == b"queued") {
            // A worker that was paused may have lost the lock. The fence then prevents the write.
            let finish = TxnRequest::when([lock.fence()]).then([RequestOp::put(job.key.clone(), "done")]);
            if !kv.txn(finish).await?.succeeded {
                return Err("the lock was lost".into());
            }
            println!("finished {}", job.key.escape_ascii());
        }
    }

    lock.unlock().await?;
    Ok(kv.close().await?)
}

//! Locks in a store, so that one program does not delete the chunks that another is about to use.
//!
//! A contender writes an object of its own and then lists all of them; it has the lock if no other is fresh.
//! This needs no conditional writes, which not all stores have, and no clock but the store's.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::store::Objects;
use crate::error::Error;
use crate::time::{self, Clock};

/// The holder writes its object again after this time.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// The holder gives up if a renewal has not succeeded within this time after the one before.
const HELD_MS: u64 = 45_000;
/// Others ignore an object of this age.
const STALE_MS: i64 = 60_000;
/// How long a contender waits. Longer than the lock of a program that was killed lasts.
const PATIENCE_MS: u64 = 75_000;

/// Runs `work` with the lock called `lock`. A `holder` that restarts gets its own lock back at once.
///
/// # Errors
/// `AlreadyExists` if another program keeps the lock.
pub async fn locked<T>(
    objects: &Objects,
    (lock, holder): (&str, u64),
    work: Pin<Box<impl Future<Output = Result<T, Error>>>>,
) -> Result<T, Error> {
    let (folder, clock) = (format!("locks/{lock}"), Clock::start());
    let own = format!("{folder}/{holder:016x}");
    while !try_lock(objects, &folder, &own).await? {
        let waited_ms = clock.now().monotonic_ms;
        if waited_ms > PATIENCE_MS {
            let text = format!("another backup is being written to {}: try again later", objects.location);
            return Err(Error::AlreadyExists(text));
        }
        tokio::time::sleep(Duration::from_millis(waited_ms / 4 + time::seed() % 500)).await;
    }
    let result = tokio::select! {
        // After a pause of the process, the loss of the lock is noticed before the work continues.
        biased;
        lost = renew(objects, &own) => Err(lost),
        result = work => result,
    };
    let released = objects.delete(&own).await;
    result.and_then(|done| released.map(|()| done))
}

async fn try_lock(objects: &Objects, folder: &str, own: &str) -> Result<bool, Error> {
    objects.put(own, Bytes::new()).await?;
    let contenders = objects.list(folder).await?;
    let now_ms = contenders.iter().map(|(_, written_ms)| *written_ms).max().unwrap_or_default();
    for (other, written_ms) in contenders.iter().filter(|(name, _)| name != own) {
        if now_ms - written_ms < STALE_MS {
            objects.delete(own).await?;
            return Ok(false);
        }
        objects.delete(other).await?;
    }
    Ok(true)
}

/// Renews the lock until that fails.
async fn renew(objects: &Objects, own: &str) -> Error {
    loop {
        let renewal = async {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            objects.put(own, Bytes::new()).await
        };
        match tokio::time::timeout(Duration::from_millis(HELD_MS), renewal).await {
            Ok(Ok(_)) => {}
            Ok(Err(why)) => return why,
            Err(_) => {
                return Error::Unavailable(format!(
                    "the lock on {} was not renewed in time",
                    objects.location
                ));
            }
        }
    }
}

//! The clients of a soak. Each writes increasing numbers to its own keys, so that the final values show
//! whether an acknowledged write is missing.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::kv::Call;
use crate::kv::messages::{PutRequest, RangeRequest};
use anyhow::Context;
use bytes::Bytes;
use futures_util::future;
use indicatif::ProgressBar;
use parking_lot::Mutex;

use super::cluster::{Cluster, MACHINE};
use crate::error::Error;
use crate::machine::outcome::Outcome;
use crate::messages::Consistency;

#[derive(Default)]
pub struct Writers {
    writers: Vec<Mutex<SoakClient>>,
    acknowledged: AtomicU64,
    unknown: AtomicU64,
}

struct SoakClient {
    /// The last value that it wrote, acknowledged or not.
    last: u64,
    /// The last acknowledged value of each key; 0 if there is none.
    acknowledged: Vec<u64>,
}

impl Writers {
    /// Creates the writers, with `keys` keys each.
    pub fn new(writers: u64, keys: u64) -> Writers {
        let writer = |_| Mutex::new(SoakClient { last: 0, acknowledged: vec![0; keys as usize] });
        Writers { writers: (0..writers).map(writer).collect(), ..Writers::default() }
    }

    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// The number of writes whose fate is unknown.
    pub fn unknown(&self) -> u64 {
        self.unknown.load(Ordering::Relaxed)
    }

    /// Performs `writes` writes in total, with all writers concurrently. Each uses the nodes in turn.
    pub async fn write(&self, cluster: &Cluster, writes: u64, bar: &ProgressBar) -> anyhow::Result<()> {
        let left = AtomicU64::new(writes);
        let take =
            || left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        let writing = (0..self.writers.len()).map(|number| {
            let take = &take;
            async move {
                while take() {
                    let (place, value, command) = self.next(number);
                    let result = cluster.any(value).apply(MACHINE, command).await;
                    self.note(number, place, value, result.map(|applied| applied.outcome))?;
                    bar.inc(1);
                }
                anyhow::Ok(())
            }
        });
        future::try_join_all(writing).await.map(drop)
    }

    /// Returns a writer's next write: the number of its key, the value, and the command.
    pub fn next(&self, number: usize) -> (usize, u64, Bytes) {
        let mut writer = self.writers[number].lock();
        writer.last += 1;
        let (value, place) = (writer.last, writer.last as usize % writer.acknowledged.len());
        let put = PutRequest::new(key(number, place), value.to_string());
        (place, value, put.to_envelope().into())
    }

    /// Records the result of a write that [`next`](Writers::next) returned.
    pub fn note(
        &self,
        number: usize,
        place: usize,
        value: u64,
        result: Result<Outcome, Error>,
    ) -> anyhow::Result<()> {
        match result {
            Ok(Outcome::Ok(_)) => {
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
                let known = &mut self.writers[number].lock().acknowledged[place];
                *known = value.max(*known);
                Ok(())
            }
            // The write may or may not have been applied, for example if its leader stopped.
            Err(
                Error::Unknown(_) | Error::Unavailable(_) | Error::NotLeader { .. } | Error::Overloaded(_),
            ) => {
                self.unknown.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }
            Ok(other) => anyhow::bail!("a write of the soak had an unexpected outcome: {other:?}"),
            Err(why) => Err(why).context("a write of the soak failed"),
        }
    }

    /// Counts the keys that lack an acknowledged write. A later value is correct as well.
    pub async fn missing(&self, cluster: &Cluster) -> anyhow::Result<u64> {
        let mut missing = 0;
        for (number, writer) in self.writers.iter().enumerate() {
            let known = writer.lock().acknowledged.clone();
            for (place, value) in known.into_iter().enumerate() {
                let request = RangeRequest { key: key(number, place), ..RangeRequest::default() };
                let node = cluster.any((number + place) as u64);
                let answered =
                    node.query(MACHINE, request.to_envelope().into(), Consistency::Linearizable).await?;
                let answer = answered
                    .outcome
                    .map_err(|no| anyhow::anyhow!("the machine refused a read: {}", no.message))?;
                let found = RangeRequest::answer(&answer)?.kvs.pop();
                let found = found.and_then(|pair| String::from_utf8(pair.value).ok()?.parse::<u64>().ok());
                missing += u64::from(found.unwrap_or(0) < value);
            }
        }
        Ok(missing)
    }
}

fn key(writer: usize, place: usize) -> Vec<u8> {
    format!("{writer:04}/{place:06}").into_bytes()
}

//! Writes keys and leases to a kv machine.
//!
//! Puts are pipelined on one stream. A node that starts or waits for a leader may fail or delay one of them,
//! and apply later ones. So each put is conditional on the write of the key before it, which keeps the order
//! of creation. After a skipped or failed put, another stream continues there: a repeated put leaves the same
//! value.

#[cfg(test)]
mod order_tests;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

use crate::kv::messages::{
    Compare, CompareResult, PutRequest, RangeRequest, RangeResponse, TargetUnion, TxnRequest,
};
use crate::kv::{Call, VALUE_BYTES_MAX};
use anyhow::{Context, anyhow, bail};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use tokio::sync::Semaphore;

use super::source::{ImportData, Key};
use super::{all_keys, bar};
use crate::cli::output;
use crate::client::{ApplyAnswers, ApplySender, Client, is_temporary};
use crate::error::Error;
use crate::machine::lease::TTL_MS_MAX;
use crate::messages::{Applied, Consistency};
use crate::time::Clock;

/// Maximum size of all unanswered puts. A larger put is sent alone.
const UNDER_WAY_BYTES_MAX: usize = 32 << 20;
/// Size of a put without its key and value.
const PUT_BYTES: usize = 64;
/// Space for the numbers in a key's row.
const ROW_BYTES: usize = 64;
/// Maximum length of a key: the contract's limit, less what the row adds. A zero byte counts twice.
const KEY_BYTES_MAX: usize = (64 << 10) - 11;
/// Maximum number of bytes that messages show of a key that is too long.
const KEY_BYTES_SHOWN: usize = 40;
/// Maximum number of concurrent grants.
const GRANTS_AT_ONCE: usize = 64;
/// Maximum number of leases in one renewal request.
const RENEWED_AT_ONCE: usize = 10_000;
/// Renewals within the shortest time to live, and the minimum pause between them.
const RENEWALS: u32 = 3;
const RENEWAL_PAUSE_MIN: Duration = Duration::from_millis(300);
/// Maximum time for retries without progress, which a node's restart must fit in, and the pause before each.
const STALL_MAX: Duration = Duration::from_secs(120);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(500);

/// The kv machine to import into.
pub struct Target {
    client: Client,
    machine: String,
    /// Whether it may have keys and leases already.
    pub merge: bool,
    /// Its revision before the import.
    revision_before: i64,
}

impl Target {
    /// Checks that the machine can be imported into.
    ///
    /// # Errors
    /// The machine does not exist, runs another module, or has keys or leases while `merge` is false.
    pub async fn open(client: Client, machine: &str, merge: bool) -> anyhow::Result<Target> {
        let mut target = Target { client, machine: machine.to_owned(), merge, revision_before: 0 };
        let everything = RangeRequest { count_only: true, ..all_keys() };
        let found = target.range(&everything).await?;
        target.revision_before = found.revision();
        let keys = found.count;
        let leases = target.client.leases(machine).await?.len();
        if !merge && (keys > 0 || leases > 0) {
            bail!(
                "the machine {machine:?} has {keys} keys and {leases} leases already: create an empty one \
                 (statehouse machine create NAME --module builtin:kv) and use --machine NAME, or use --merge \
                 to overwrite keys with the same name"
            );
        }
        Ok(target)
    }

    /// Checks all keys and leases against the limits, before anything is written.
    pub fn check(&self, source: &ImportData) -> anyhow::Result<()> {
        if let Some((id, ttl)) = source.leases.iter().find(|(_, ttl)| ttl.as_millis() > TTL_MS_MAX.into()) {
            bail!(
                "the lease {id:016x} has a time to live of {} seconds, but the limit is {}; nothing was \
                 written",
                ttl.as_secs(),
                TTL_MS_MAX / 1_000
            );
        }
        let long = |key: &Key| key.key.len() + key.key.iter().filter(|byte| **byte == 0).count();
        let odd = |key: &&Key| long(key) > KEY_BYTES_MAX || key.bytes + ROW_BYTES > VALUE_BYTES_MAX;
        let Some(first) = source.keys.iter().find(odd) else { return Ok(()) };
        bail!(
            "{} keys are too large. The first is \"{}\" with {} bytes, {} with its value: the limit is \
             {KEY_BYTES_MAX} for a key (zero bytes count twice) and {VALUE_BYTES_MAX} with its value; \
             nothing was written",
            source.keys.iter().filter(odd).count(),
            output::printable(&first.key[..first.key.len().min(KEY_BYTES_SHOWN)]),
            first.key.len(),
            first.bytes,
        )
    }

    /// Continues above etcd's revision, so that fencing tokens keep rising, and old watches get a
    /// compaction error. A machine that has keys and is ahead of etcd keeps its history.
    pub async fn skip_revisions(&mut self, source: &ImportData) -> anyhow::Result<()> {
        let everything = RangeRequest { count_only: true, ..all_keys() };
        if self.revision_before > source.revision && self.range(&everything).await?.count > 0 {
            return Ok(());
        }
        self.client.skip_revisions(&self.machine).await?;
        self.revision_before = self.range(&everything).await?.revision();
        anyhow::ensure!(
            self.revision_before > source.revision,
            "etcd's revision {} is above {}, which follows from the cluster's clock, so fencing tokens would \
             fall: check the clock; no key was written",
            source.revision,
            self.revision_before
        );
        Ok(())
    }

    /// Reads keys, linearizably.
    pub async fn range(&self, request: &RangeRequest) -> anyhow::Result<RangeResponse> {
        let asked = self.client.query(&self.machine, request.to_envelope(), Consistency::Linearizable);
        let outcome = asked.await?.outcome.into();
        let odd =
            || format!("the machine {:?} does not answer like one of the module builtin:kv", self.machine);
        let answer = output::answer(&outcome).with_context(odd)?;
        RangeRequest::answer(answer).with_context(odd)
    }

    /// Grants all leases, with their ids in etcd.
    pub async fn grant(&self, source: &ImportData) -> anyhow::Result<()> {
        let progress = bar(source.leases.len(), "leases", "granting leases")?;
        let grants = stream::iter(&source.leases).map(|(&id, &ttl)| {
            let progress = &progress;
            async move {
                match self.client.grant_lease(&self.machine, ttl, Some(id)).await {
                    Ok(_) => {}
                    Err(Error::AlreadyExists(_)) if self.merge => self.check_lease(id, ttl).await?,
                    Err(why) => return Err(anyhow!(why).context(format!("cannot grant the lease {id:016x}"))),
                }
                progress.inc(1);
                Ok(())
            }
        });
        let done: anyhow::Result<()> = grants.buffer_unordered(GRANTS_AT_ONCE).try_collect().await;
        progress.finish_and_clear();
        done
    }

    /// Checks that an existing lease equals the one to import.
    async fn check_lease(&self, id: u64, ttl: Duration) -> anyhow::Result<()> {
        let there = self.client.lease(&self.machine, id).await;
        let there = there.with_context(|| format!("the lease {id:016x} has just ended: try again"))?;
        if u128::from(there.ttl_ms) == ttl.as_millis() && !there.of_machine && !there.is_session {
            return Ok(());
        }
        bail!("the machine has another lease with the id {id:016x}: import into another machine")
    }

    /// Keeps the leases alive. Returns only when that is impossible, with the reason.
    pub async fn keep_alive(&self, source: &ImportData) -> anyhow::Error {
        let ids: Vec<u64> = source.leases.keys().copied().collect();
        let Some(shortest) = source.leases.values().min() else { return std::future::pending().await };
        let pause = (*shortest / RENEWALS).max(RENEWAL_PAUSE_MIN);
        loop {
            tokio::time::sleep(pause).await;
            for some in ids.chunks(RENEWED_AT_ONCE) {
                // A missing lease is not granted yet, or has ended, which the final comparison detects.
                // Temporary errors are retried.
                match self.client.renew_leases(&self.machine, some).await {
                    Err(why @ (Error::NotFound(_) | Error::Invalid(_))) => return why.into(),
                    Err(why) => tracing::warn!(%why, "cannot renew the leases; retrying"),
                    Ok(_) => {}
                }
            }
        }
    }

    /// Returns the leases of the machine: their ids and times to live.
    pub async fn leases(&self) -> anyhow::Result<Vec<(u64, Duration)>> {
        let leases = self.client.leases(&self.machine).await?;
        Ok(leases.into_iter().map(|lease| (lease.id, Duration::from_millis(lease.ttl_ms))).collect())
    }

    /// Writes the keys, in the order of the positions in `order`.
    pub async fn put(&self, source: &ImportData, order: &[usize]) -> anyhow::Result<()> {
        let progress = bar(order.len(), "keys", "writing")?;
        let (mut done, mut stalled) = (0, Clock::start());
        while done < order.len() {
            let run = PutStream::new(source, &order[done..], &progress);
            let ended = run.to_its_end(self).await;
            let acknowledged = run.acknowledged();
            done += acknowledged;
            progress.set_position(done as u64);
            if acknowledged > 0 {
                stalled = Clock::start();
            }
            let Err(why) = ended else { continue };
            let is_stuck = Duration::from_nanos(stalled.elapsed_ns()) > STALL_MAX;
            if is_stuck || !why.downcast_ref::<Error>().is_some_and(is_temporary) {
                return Err(why.context(format!("{done} of {} keys are written", order.len())));
            }
            tracing::warn!(why = format!("{why:#}"), done, "the stream of keys broke; retrying");
            tokio::time::sleep(ATTEMPT_PAUSE).await;
            // A stream goes to the node that answered last, and a query finds one that is up.
            if let Err(why) = self.range(&RangeRequest { key: vec![0], ..RangeRequest::default() }).await {
                tracing::debug!(%why, "no node answers yet");
            }
        }
        progress.finish_and_clear();
        Ok(())
    }
}

/// The puts of one stream.
struct PutStream<'s> {
    source: &'s ImportData,
    order: &'s [usize],
    progress: &'s ProgressBar,
    /// The space left for unanswered puts, in bytes.
    room: Semaphore,
    under_way: RefCell<UnderWay>,
}

/// The first unanswered put, and the puts after it.
#[derive(Default)]
struct UnderWay {
    /// The position of the first unanswered put.
    first: usize,
    /// Whether each put from `first` on was answered.
    answered: VecDeque<bool>,
}

impl<'s> PutStream<'s> {
    fn new(source: &'s ImportData, order: &'s [usize], progress: &'s ProgressBar) -> PutStream<'s> {
        let room = Semaphore::new(UNDER_WAY_BYTES_MAX);
        PutStream { source, order, progress, room, under_way: RefCell::default() }
    }

    /// The number of puts before the first unanswered one.
    fn acknowledged(&self) -> usize {
        self.under_way.borrow().first
    }

    /// Writes keys up to the last one, or up to the first that is skipped. Succeeds only with progress.
    async fn to_its_end(&self, target: &Target) -> anyhow::Result<()> {
        let (sender, answers) = target.client.apply_stream().await?;
        let send = async {
            match self.send(sender, target).await {
                // The stream has ended, and `receive` returns the reason.
                Err(why) if why.downcast_ref::<Error>().is_some() => Ok(()),
                sent => sent,
            }
        };
        tokio::select! {
            // After the last answer, no more puts can be sent.
            received = self.receive(answers) => received,
            Err(why) = send => Err(why),
        }
    }

    async fn send(&self, sender: ApplySender, target: &Target) -> anyhow::Result<()> {
        let mut reader = self.source.reader();
        for (id, &place) in self.order.iter().enumerate() {
            let key = &self.source.keys[place];
            let put = PutRequest::new(key.key.clone(), reader.value(key)?).with_lease(key.lease);
            let command = match self.order[..id].last() {
                // All earlier keys are acknowledged.
                None => put.to_envelope(),
                Some(&previous) => {
                    let before = TargetUnion::ModRevision(target.revision_before);
                    let previous = self.source.keys[previous].key.clone();
                    let is_written = Compare::new(previous, CompareResult::Greater, before);
                    TxnRequest::when([is_written]).then([put.into()]).to_envelope()
                }
            };
            self.room.acquire_many(weight(key)).await?.forget();
            self.under_way.borrow_mut().answered.push_back(false);
            sender.send(id as u64, &target.machine, command).await?;
        }
        Ok(())
    }

    async fn receive(&self, mut answers: ApplyAnswers) -> anyhow::Result<()> {
        let mut end = self.order.len() as u64;
        while (self.acknowledged() as u64) < end {
            let ended_early = || Error::Unavailable("the stream of keys ended early".into());
            let (id, result) = answers.next().await?.ok_or_else(ended_early)?;
            let key = usize::try_from(id).ok().and_then(|id| self.order.get(id));
            let Some(key) = key.map(|&place| &self.source.keys[place]) else {
                bail!("the node answered a put that was never sent: it may run a newer version");
            };
            let failed = || format!("cannot put the key \"{}\"", output::printable(&key.key));
            if !was_written(result, id > 0).with_context(failed)? {
                end = end.min(id);
                continue;
            }
            self.room.add_permits(weight(key) as usize);
            self.under_way.borrow_mut().answer(id);
            self.progress.inc(1);
        }
        Ok(())
    }
}

/// Whether a put took effect. If not, it must be the first one of another stream.
fn was_written(result: Result<Applied, Error>, is_conditional: bool) -> anyhow::Result<bool> {
    let applied = match result {
        // It may fit without its condition.
        Err(Error::TooLarge(_)) if is_conditional => return Ok(false),
        result => result?,
    };
    let answer = output::answer(&applied.outcome)?;
    Ok(!is_conditional || TxnRequest::answer(answer)?.succeeded)
}

impl UnderWay {
    fn answer(&mut self, id: u64) {
        let behind = usize::try_from(id).ok().and_then(|id| id.checked_sub(self.first));
        if let Some(answered) = behind.and_then(|behind| self.answered.get_mut(behind)) {
            *answered = true;
        }
        while self.answered.front() == Some(&true) {
            self.answered.pop_front();
            self.first += 1;
        }
    }
}

/// The space that a put takes of [`UNDER_WAY_BYTES_MAX`].
fn weight(key: &Key) -> u32 {
    // No truncation: the limit is 32 MiB.
    (key.bytes + PUT_BYTES).min(UNDER_WAY_BYTES_MAX) as u32
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn only_a_gapless_prefix_of_answers_is_acknowledged() {
        let mut under_way = UnderWay { first: 0, answered: VecDeque::from([false; 5]) };
        for (answered, first) in [(1, 0), (4, 0), (0, 2), (0, 2), (9, 2), (2, 3), (3, 5)] {
            under_way.answer(answered);
            assert_eq!(under_way.first, first, "after the answer to {answered}");
        }
    }

    #[tokio::test]
    async fn oversized_data_is_found_before_anything_is_written() {
        let client = Client::new(["127.0.0.1:1"]).unwrap();
        let target = Target { client, machine: "kv".into(), merge: false, revision_before: 0 };
        let source = |key: Vec<u8>, bytes: usize, ttl: u64| {
            let key = Key::spooled(key, (1, 0), (0, bytes));
            let leases = BTreeMap::from([(7, Duration::from_secs(ttl))]);
            ImportData::of_spool(1, vec![key], leases, tempfile::tempfile().unwrap())
        };
        let check = |source: &ImportData| target.check(source).map_err(|why| why.to_string());
        check(&source(vec![b'k'; KEY_BYTES_MAX], VALUE_BYTES_MAX - ROW_BYTES, TTL_MS_MAX / 1_000)).unwrap();
        for (odd, words) in [
            (source(vec![b'k'; KEY_BYTES_MAX + 1], 9, 9), "65526 bytes"),
            (source(vec![0; KEY_BYTES_MAX / 2 + 1], 9, 9), "count twice"),
            (source(b"k".to_vec(), VALUE_BYTES_MAX, 9), "4194304 with its value"),
            (source(b"k".to_vec(), 9, TTL_MS_MAX / 1_000 + 1), "the lease 0000000000000007"),
        ] {
            let why = check(&odd).unwrap_err();
            assert!(why.contains(words) && why.contains("nothing was written"), "{why}");
        }
    }
}

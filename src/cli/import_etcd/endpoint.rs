//! Reads a running etcd: its keys as of one revision, page by page, and then its leases.
//!
//! Values go to an unnamed temporary file, which the system deletes when the process ends. Nothing is written
//! to the etcd.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::time::Duration;

use crate::kv::messages::{KeyValue, RangeRequest, RangeResponse};
use anyhow::{Context, anyhow};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::source::{ImportData, Key, granted};
use super::{all_keys, bar};
use crate::client::Peer;
use crate::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use crate::proto::etcd::etcdserverpb::raw::kv_client::KvClient;
use crate::proto::etcd::etcdserverpb::{LeaseLeasesRequest, LeaseTimeToLiveRequest};

/// Number of keys on the first page, and maximum for all pages.
const PAGE_KEYS_FIRST: i64 = 100;
const PAGE_KEYS_MAX: i64 = 10_000;
/// Intended size of a page. The number of keys on a page depends on the size of those on the last one.
const PAGE_BYTES: usize = 4 << 20;
/// Maximum number of concurrent requests for leases.
const LEASES_AT_ONCE: usize = 64;
/// The error of an etcd with authentication for a request without a user.
const NO_USER: &str = "user name is empty";

/// Reads an etcd. Each request may take as long as `timeout`.
pub async fn read(etcd: Peer, timeout: Duration) -> anyhow::Result<ImportData> {
    let keys = read_keys(etcd.channel.clone(), timeout).await;
    let (revision, keys, spool) = keys.map_err(|why| explain(&etcd, why))?;
    // Leases are read after the keys: if one is missing by then, its keys were deleted with it.
    let leases = read_leases(etcd.channel.clone(), timeout).await.map_err(|why| explain(&etcd, why))?;
    Ok(ImportData::of_spool(revision, keys, leases, spool))
}

fn within<M>(timeout: Duration, message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

/// Adds the remedy to an error of etcd.
fn explain(etcd: &Peer, why: anyhow::Error) -> anyhow::Error {
    let (address, status) = (&etcd.address, why.downcast_ref::<Status>());
    if let Some(why) = status.and_then(|status| etcd.no_connection(status)) {
        // The options for the certificates of an etcd have names of their own.
        let why = why.replace("(--ca)", "(--etcd-ca)").replace("--client-", "--etcd-");
        return anyhow!("no etcd answers at {address}: {why}");
    }
    let advice = match status {
        Some(status) if status.message().contains(NO_USER) => {
            "it requires authentication: import a file from `etcdctl snapshot save`"
        }
        Some(status) if status.code() == Code::OutOfRange => {
            "it was compacted during the import; nothing was written: try again"
        }
        Some(status) if status.code() == Code::Unimplemented => "there is no etcd of version 3",
        _ => "nothing was written",
    };
    why.context(format!("cannot read the etcd at {address}: {advice}"))
}

/// Reads all keys into a spool. Returns their revision as well.
async fn read_keys(channel: Channel, timeout: Duration) -> anyhow::Result<(i64, Vec<Key>, File)> {
    // The limit of each request bounds its page. etcd itself has no limit on the size of an answer.
    let mut client = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut spool = Spool::new()?;
    let mut request = RangeRequest { limit: PAGE_KEYS_FIRST, ..all_keys() };
    let mut page = client.range(within(timeout, request.clone())).await?.into_inner();
    // All other pages are read at the same revision.
    request.revision = page.revision();
    let progress = bar(usize::try_from(page.count).unwrap_or_default(), "keys", "reading etcd")?;
    while let Some(last) = spool.take(&page, &progress)?.filter(|_| page.more) {
        request.key = [last, &[0]].concat();
        request.limit = next_limit(&page);
        page = client.range(within(timeout, request.clone())).await?.into_inner();
    }
    progress.finish_and_clear();
    let (keys, file) = spool.finish()?;
    Ok((request.revision, keys, file))
}

/// Chooses the number of keys on the next page, for about [`PAGE_BYTES`].
fn next_limit(page: &RangeResponse) -> i64 {
    let each = page.encoded_len().div_ceil(page.kvs.len().max(1)).max(1);
    i64::try_from(PAGE_BYTES / each).unwrap_or(PAGE_KEYS_MAX).clamp(1, PAGE_KEYS_MAX)
}

/// A temporary file of encoded key-values, and the keys in it.
struct Spool {
    file: BufWriter<File>,
    bytes: u64,
    keys: Vec<Key>,
}

impl Spool {
    fn new() -> anyhow::Result<Spool> {
        let file = tempfile::tempfile().context("cannot create a temporary file for values")?;
        Ok(Spool { file: BufWriter::with_capacity(1 << 20, file), bytes: 0, keys: Vec::new() })
    }

    /// Writes a page to the file. Returns its last key.
    fn take<'p>(
        &mut self,
        page: &'p RangeResponse,
        progress: &ProgressBar,
    ) -> anyhow::Result<Option<&'p [u8]>> {
        for pair in &page.kvs {
            self.put(pair).context("cannot write values to a temporary file; TMPDIR sets its directory")?;
            progress.inc(1);
        }
        Ok(page.kvs.last().map(|pair| &pair.key[..]))
    }

    fn put(&mut self, pair: &KeyValue) -> std::io::Result<()> {
        let encoded = pair.encode_to_vec();
        self.file.write_all(&encoded)?;
        // An id is the same 64 bits on both sides.
        let facts = (pair.create_revision, pair.lease as u64);
        self.keys.push(Key::spooled(pair.key.clone(), facts, (self.bytes, encoded.len())));
        self.bytes += encoded.len() as u64;
        Ok(())
    }

    fn finish(self) -> anyhow::Result<(Vec<Key>, File)> {
        let file = self
            .file
            .into_inner()
            .map_err(|e| anyhow!("cannot write values to a temporary file: {}", e.error()))?;
        Ok((self.keys, file))
    }
}

/// Reads the current leases: their ids and times to live.
async fn read_leases(channel: Channel, timeout: Duration) -> anyhow::Result<BTreeMap<u64, Duration>> {
    let mut client = LeaseClient::new(channel).max_decoding_message_size(usize::MAX);
    let listed = client.lease_leases(within(timeout, LeaseLeasesRequest {})).await?.into_inner().leases;
    let progress = bar(listed.len(), "leases", "reading leases")?;
    let asked = stream::iter(listed).map(|lease| {
        let (mut client, progress) = (client.clone(), &progress);
        async move {
            let asked = LeaseTimeToLiveRequest { id: lease.id, keys: false };
            let answer = client.lease_time_to_live(within(timeout, asked)).await?.into_inner();
            progress.inc(1);
            // A lease without remaining time has ended, or is about to.
            let lives = answer.ttl > 0;
            let found = lives.then(|| granted(answer.id, answer.granted_ttl)).transpose()?;
            anyhow::Ok(found.map(|granted| (answer.id as u64, granted)))
        }
    });
    let leases: Vec<Option<(u64, Duration)>> = asked.buffer_unordered(LEASES_AT_ONCE).try_collect().await?;
    progress.finish_and_clear();
    Ok(leases.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weight_of_a_page_chooses_the_keys_of_the_next() {
        let page = |count: usize, value_bytes: usize| {
            let pair = KeyValue { key: b"k".into(), value: vec![0; value_bytes], ..KeyValue::default() };
            RangeResponse { kvs: vec![pair; count], ..RangeResponse::default() }
        };
        assert_eq!(next_limit(&page(100, 10)), PAGE_KEYS_MAX);
        assert_eq!(next_limit(&page(2, 8 << 20)), 1);
        let middle = next_limit(&page(100, 10_000));
        assert!((400..430).contains(&middle), "{middle}");
        assert_eq!(next_limit(&page(0, 0)), PAGE_KEYS_MAX);
    }

    #[test]
    fn spooled_keys_are_read_back_without_those_of_ended_leases() {
        let pair = |key: &str, create_revision, lease| KeyValue {
            key: key.into(),
            value: format!("value of {key}").into(),
            create_revision,
            lease,
            ..KeyValue::default()
        };
        let kvs = vec![pair("a", 9, 0), pair("b", 4, 7), pair("c", 5, 8)];
        let page = RangeResponse { kvs, ..RangeResponse::default() };
        let mut spool = Spool::new().unwrap();
        assert_eq!(spool.take(&page, &ProgressBar::hidden()).unwrap(), Some(&b"c"[..]));
        let (keys, file) = spool.finish().unwrap();
        let leases = BTreeMap::from([(7, Duration::from_secs(60))]);
        let source = ImportData::of_spool(9, keys, leases, file);
        assert_eq!((source.keys.len(), source.ended), (2, 1));
        assert_eq!(source.in_order_of_creation(), [1, 0]);
        let mut reader = source.reader();
        for key in &source.keys {
            let expected = format!("value of {}", String::from_utf8_lossy(&key.key));
            assert_eq!(reader.value(key).unwrap(), expected.as_bytes());
        }
    }
}

//! Splits requests that are too large for the machine: it reads ranges in pages of one revision, and deletes
//! ranges of any size.
//!
//! The machine bounds an answer to 4 MiB and an input to 10,000 keys; etcd bounds neither. Ranges are sorted
//! here as in etcd, as far as the budget of memory allows.

use std::cmp::Ordering;
use std::sync::LazyLock;

use crate::kv::messages::{
    DeleteManyRequest, DeleteRangeRequest, DeleteRangeResponse, KeyValue, RangeRequest, RangeResponse,
    SortOrder, SortTarget,
};
use crate::kv::{Call, Kind};
use prost::Message;
use tokio::sync::Semaphore;
use tonic::Status;

use super::context::{EtcdContext, consistency, unexpected_response};
use super::pages::{Pages, is_too_large};
use super::spool::Spool;
use super::status;
use crate::memory::Share;
use crate::responses::{self, Reservation};

/// Field numbers of the keys in a `RangeResponse`, and in a `DeleteRangeResponse`.
pub const RANGE_KVS: u32 = 2;
const DELETED_KVS: u32 = 3;

/// Maximum size of the keys and values of one answer.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// The memory of a page while the machine writes it, and while it is decoded and encoded again.
const PAGE_BYTES: usize = 16 << 20;

/// Permits to work on a page.
static PAGE_PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new((Share::Responses.planned_bytes() / PAGE_BYTES).clamp(1, 4)));

/// Maximum number of keys in a part of a deletion. Parts with large values have fewer.
const PART_KEYS: i64 = 5_000;

/// Attempts to read a range of the present while compactions remove its revision.
const RANGE_ATTEMPTS: usize = 3;

/// Approximate memory that a key takes besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 100;

/// An answer that may be of any size: the encoded fields before its keys, the keys, and the fields after
/// them.
pub struct LongAnswer {
    pub head: Vec<u8>,
    pub keys: Option<Spool>,
    pub tail: Vec<u8>,
}

impl EtcdContext {
    /// Answers a range that is too large for one answer of the machine.
    pub(super) async fn large_range(&self, request: &[u8]) -> Result<LongAnswer, Status> {
        let request = RangeRequest::decode(request).map_err(unexpected_response)?;
        for _ in 1..RANGE_ATTEMPTS {
            match self.range_in_pages(request.clone()).await {
                Err(why) if request.revision <= 0 && status::COMPACTED.is(&why) => {}
                answered => return answered,
            }
        }
        self.range_in_pages(request).await
    }

    async fn range_in_pages(&self, mut request: RangeRequest) -> Result<LongAnswer, Status> {
        // First, because the revision could be compacted during the wait.
        let mut keys = Spool::new(self.node(), RANGE_KVS).await;

        let count = RangeRequest { count_only: true, ..request.clone() }.encode_to_vec();
        let answer = self.query(Kind::Range, &count, consistency(request.serializable)).await?;
        let counted = RangeRequest::answer(&answer).map_err(unexpected_response)?;
        if request.revision <= 0 {
            // Clients watch from the header's revision on, so all pages are of that one.
            request.revision = counted.header.unwrap_or_default().revision;
            request.live_only = true;
        }

        let mut kept = KeptKeys::new(&request, Share::Responses.full_bytes().min(ANSWER_BYTES_MAX));
        let mut pages = Pages::of(self, kept.fetch(&request));
        loop {
            let _permit = PAGE_PERMITS.acquire().await;
            let Some(page) = pages.next().await? else { break };
            keys.extend(kept.add(page.kvs)?).await?;
            if keys.bytes() > ANSWER_BYTES_MAX {
                return Err(Status::resource_exhausted(status::ours(format_args!(
                    "the answer is over {ANSWER_BYTES_MAX} bytes: set a limit and continue after the last key"
                ))));
            }
        }
        keys.extend(kept.finish()).await?;

        let header = Some(self.header_at(counted.header.unwrap_or_default().revision));
        let head = RangeResponse { header, ..RangeResponse::default() };
        let tail = RangeResponse { more: kept.more, count: counted.count, ..RangeResponse::default() };
        Ok(LongAnswer { head: head.encode_to_vec(), keys: Some(keys), tail: tail.encode_to_vec() })
    }

    /// Deletes more keys than a plain deletion can, at one revision.
    ///
    /// # Errors
    /// `why`, with which the machine refused the whole deletion, if that is of a single key; otherwise those
    /// of any change.
    pub(super) async fn large_delete(&self, request: &[u8], why: Status) -> Result<LongAnswer, Status> {
        let request = DeleteRangeRequest::decode(request).map_err(unexpected_response)?;
        if request.range_end.is_empty() {
            return Err(why);
        }
        let many = DeleteManyRequest::of(&request);
        let done = match self.apply(Kind::DeleteRange, &many.encode_to_vec()).await {
            Err(why) if is_too_large(&why) => return self.delete_in_parts(request).await,
            answered => DeleteManyRequest::answer(&answered?).map_err(unexpected_response)?,
        };

        let revision = done.header.unwrap_or_default().revision;
        let (deleted, keys) = match done.deleted {
            0 => (0, None),
            _ => self.read_deleted(many.deleted_keys(revision), request.prev_kv).await.map_err(|why| {
                let problem = why.message();
                Status::new(why.code(), format!("the keys are deleted, but cannot be listed: {problem}"))
            })?,
        };
        let head =
            DeleteRangeResponse { header: Some(self.header_at(revision)), deleted, prev_kvs: Vec::new() };
        Ok(LongAnswer { head: head.encode_to_vec(), keys, tail: Vec::new() })
    }

    /// Counts the keys that a deletion has ended, and reads them if their values are wanted.
    async fn read_deleted(
        &self,
        keys: RangeRequest,
        has_values: bool,
    ) -> Result<(i64, Option<Spool>), Status> {
        let count = RangeRequest { count_only: true, ..keys.clone() }.encode_to_vec();
        let answer = self.query(Kind::Range, &count, consistency(false)).await?;
        let deleted = RangeRequest::answer(&answer).map_err(unexpected_response)?.count;
        if !has_values {
            return Ok((deleted, None));
        }
        let mut previous = Spool::new(self.node(), DELETED_KVS).await;
        let mut pages = Pages::of(self, RangeRequest { uncounted: true, ..keys });
        loop {
            let _permit = PAGE_PERMITS.acquire().await;
            let Some(page) = pages.next().await? else { return Ok((deleted, Some(previous))) };
            keep_deleted(&mut previous, page.kvs, deleted).await?;
        }
    }

    /// Deletes keys in key order, for a machine that still has the component of release 0.6.0. Each part
    /// takes a revision, and keys that were deleted before an error stay deleted.
    async fn delete_in_parts(&self, mut rest: DeleteRangeRequest) -> Result<LongAnswer, Status> {
        let mut previous = if rest.prev_kv { Some(Spool::new(self.node(), DELETED_KVS).await) } else { None };
        let mut deleted = 0;
        let mut part_keys = PART_KEYS;
        loop {
            let (keys, next) = self.next_part(&rest, part_keys).await?;
            let part = match &next {
                Some(next) => DeleteRangeRequest { range_end: next.clone(), ..rest.clone() },
                None => rest.clone(),
            };
            let done = match self.apply(Kind::DeleteRange, &part.encode_to_vec()).await {
                Err(why) if is_too_large(&why) && keys > 1 => {
                    part_keys = keys / 2;
                    continue;
                }
                answered => DeleteRangeRequest::answer(&answered?).map_err(unexpected_response)?,
            };
            part_keys = PART_KEYS.min(keys + keys / 4 + 1);
            deleted += done.deleted;
            if let Some(previous) = &mut previous {
                keep_deleted(previous, done.prev_kvs, deleted).await?;
            }

            let Some(next) = next else {
                let header = Some(self.header_at(done.header.unwrap_or_default().revision));
                let head = DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() };
                return Ok(LongAnswer { head: head.encode_to_vec(), keys: previous, tail: Vec::new() });
            };
            rest.key = next;
        }
    }

    /// Returns the number of keys in the next part of a deletion, at most `keys_max`, and the end of that
    /// part if others follow. It reads the values too, so that a part is no larger than a page.
    async fn next_part(
        &self,
        span: &DeleteRangeRequest,
        keys_max: i64,
    ) -> Result<(i64, Option<Vec<u8>>), Status> {
        let request = RangeRequest {
            key: span.key.clone(),
            range_end: span.range_end.clone(),
            limit: keys_max,
            uncounted: true,
            ..RangeRequest::default()
        };
        let _permit = PAGE_PERMITS.acquire().await;
        let page = Pages::of(self, request).next().await?.unwrap_or_default();
        let keys = page.kvs.len() as i64;
        let last = page.kvs.into_iter().next_back().filter(|_| page.more);
        Ok((keys, last.map(|pair| [&pair.key[..], &[0]].concat())))
    }
}

fn size(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len() + KEY_OVERHEAD_BYTES
}

/// Keeps the former values of a part of a deletion, which has removed `deleted` keys so far.
async fn keep_deleted(previous: &mut Spool, pairs: Vec<KeyValue>, deleted: i64) -> Result<(), Status> {
    let problem = match previous.extend(pairs).await {
        Ok(()) if previous.bytes() <= ANSWER_BYTES_MAX => return Ok(()),
        Ok(()) => status::ours(format_args!("the deleted values are over {ANSWER_BYTES_MAX} bytes")),
        Err(why) => why.message().to_owned(),
    };
    Err(Status::resource_exhausted(format!(
        "{problem}, and {deleted} keys are deleted: delete the rest without prev_kv, or in smaller ranges"
    )))
}

/// Selects and sorts the keys of an answer. They are added in key order.
struct KeptKeys {
    target: SortTarget,
    /// None: they stay in key order.
    order: Option<SortOrder>,
    /// 0: no limit.
    limit: usize,
    /// Whether the values are fetched only to sort by them.
    drop_values: bool,
    /// The keys that have passed without a sort.
    passed: usize,
    /// The keys that wait for the sort, their size, and its limit.
    pairs: Vec<KeyValue>,
    bytes: usize,
    bytes_max: usize,
    reservation: Option<Reservation>,
    more: bool,
}

impl KeptKeys {
    fn new(request: &RangeRequest, bytes_max: usize) -> KeptKeys {
        let target = request.sort_target();
        let order = match (target, request.sort_order()) {
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
            (_, SortOrder::Descend) => Some(SortOrder::Descend),
            _ => Some(SortOrder::Ascend),
        };
        KeptKeys {
            target,
            order,
            limit: usize::try_from(request.limit.max(0)).unwrap_or(0),
            drop_values: request.keys_only && target == SortTarget::Value,
            passed: 0,
            pairs: Vec::new(),
            bytes: 0,
            bytes_max,
            reservation: None,
            more: false,
        }
    }

    /// Returns the request that fetches the keys. As in etcd, a range without an order is sorted after the
    /// limit was applied, unless it filters revisions.
    fn fetch(&self, request: &RangeRequest) -> RangeRequest {
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let cut_first = self.order.is_none() || request.sort_order() == SortOrder::None && filters == [0; 4];
        RangeRequest {
            limit: if cut_first && self.limit > 0 { request.limit.saturating_add(1) } else { 0 },
            sort_order: SortOrder::None.into(),
            sort_target: SortTarget::Key.into(),
            keys_only: request.keys_only && !self.drop_values,
            uncounted: true,
            ..request.clone()
        }
    }

    /// Adds a page, and returns the keys that need no sort.
    fn add(&mut self, mut page: Vec<KeyValue>) -> Result<Vec<KeyValue>, Status> {
        if self.order.is_none() {
            if self.limit > 0 && self.passed + page.len() > self.limit {
                page.truncate(self.limit - self.passed);
                self.more = true;
            }
            self.passed += page.len();
            return Ok(page);
        }

        self.bytes += page.iter().map(size).sum::<usize>();
        self.pairs.append(&mut page);
        if self.limit > 0 && (self.bytes > self.bytes_max || self.pairs.len() / 2 > self.limit) {
            self.sort();
        }
        self.reserve()?;
        Ok(Vec::new())
    }

    /// Counts the keys against the budget. It does not wait, because two sorts could wait for each other.
    fn reserve(&mut self) -> Result<(), Status> {
        if self.bytes > self.bytes_max {
            return Err(Status::resource_exhausted(status::ours(format_args!(
                "the range is over {} bytes, the most that this node's memory can sort: set a limit, ask for \
                 the keys in ascending order, or give the node more memory",
                self.bytes_max
            ))));
        }

        self.reservation = None;
        self.reservation = Reservation::within(self.bytes, 2 * Share::Responses.full_bytes());
        if self.reservation.is_none() {
            responses::drop_stalled();
            return Err(status::TOO_MANY_REQUESTS.into());
        }
        Ok(())
    }

    /// Sorts the keys and drops those beyond the limit. Equal ones stay in key order.
    fn sort(&mut self) {
        match self.order {
            None => {}
            Some(SortOrder::Descend) => self.pairs.sort_by(|a, b| compare(self.target, b, a)),
            Some(_) => self.pairs.sort_by(|a, b| compare(self.target, a, b)),
        }
        if self.limit > 0 && self.pairs.len() > self.limit {
            self.pairs.truncate(self.limit);
            self.more = true;
        }
        self.bytes = self.pairs.iter().map(size).sum();
    }

    /// Returns the sorted keys.
    fn finish(&mut self) -> Vec<KeyValue> {
        self.sort();
        if self.drop_values {
            self.pairs.iter_mut().for_each(|pair| pair.value.clear());
        }
        std::mem::take(&mut self.pairs)
    }
}

fn compare(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys `a` to `e` with the values 2, 1, 2, 3 and 1.
    fn pairs() -> Vec<KeyValue> {
        let pair =
            |(key, value): (u8, u8)| KeyValue { key: vec![key], value: vec![value], ..KeyValue::default() };
        [(b'a', 2), (b'b', 1), (b'c', 2), (b'd', 3), (b'e', 1)].map(pair).into()
    }

    fn sorted(request: &RangeRequest) -> (String, bool) {
        let mut kept = KeptKeys::new(request, ANSWER_BYTES_MAX);
        let limit = usize::try_from(kept.fetch(request).limit).unwrap();
        let fetched = if limit == 0 { usize::MAX } else { limit };
        let pages = pairs().into_iter().take(fetched).map(|pair| vec![pair]);
        let mut pairs = Vec::from_iter(pages.flat_map(|page| kept.add(page).unwrap()));
        pairs.extend(kept.finish());
        (pairs.iter().map(|pair| char::from(pair.key[0])).collect(), kept.more)
    }

    #[test]
    fn keys_come_in_the_order_of_etcd_with_equals_by_key() {
        let request = |target: SortTarget, order: SortOrder, limit| RangeRequest {
            sort_target: target.into(),
            sort_order: order.into(),
            limit,
            ..RangeRequest::default()
        };
        for (target, order, limit, keys, more) in [
            (SortTarget::Key, SortOrder::None, 0, "abcde", false),
            (SortTarget::Key, SortOrder::Ascend, 2, "ab", true),
            (SortTarget::Key, SortOrder::Descend, 0, "edcba", false),
            (SortTarget::Key, SortOrder::Descend, 2, "ed", true),
            (SortTarget::Value, SortOrder::Ascend, 0, "beacd", false),
            (SortTarget::Value, SortOrder::Descend, 3, "dac", true),
            (SortTarget::Value, SortOrder::Ascend, 5, "beacd", false),
            // Without an order the limit comes first, and one key more than it is sorted.
            (SortTarget::Value, SortOrder::None, 0, "beacd", false),
            (SortTarget::Value, SortOrder::None, 2, "ba", true),
        ] {
            let found = sorted(&request(target, order, limit));
            assert_eq!(found, (keys.to_owned(), more), "{target:?} {order:?} {limit}");
        }
        let filtered = RangeRequest { min_mod_revision: 1, ..request(SortTarget::Value, SortOrder::None, 2) };
        assert_eq!(sorted(&filtered), ("be".into(), true));
    }
}

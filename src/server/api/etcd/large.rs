//! Splits requests that are too large for the machine: it reads ranges in pages of one revision, and deletes
//! keys in parts.
//!
//! The machine bounds an answer to 4 MiB and an input to 10,000 keys; etcd bounds neither. Ranges are sorted
//! here as in etcd. Each part of a deletion takes a revision of its own, so other clients can see it half
//! done.

use std::cmp::Ordering;

use crate::kv::messages::{
    DeleteRangeRequest, DeleteRangeResponse, KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget,
};
use crate::kv::{Call, Kind};
use bytes::Bytes;
use prost::Message;
use tonic::Status;

use super::context::{EtcdContext, consistency, unexpected_response};
use super::pages::{Pages, is_too_large};
use super::status;

/// Maximum size of the keys and values of one answer.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// A sorted range may hold this much before it drops the keys beyond its limit.
const SORT_BYTES_MAX: usize = ANSWER_BYTES_MAX + ANSWER_BYTES_MAX / 2;

/// Maximum number of keys in a part of a deletion. Parts with large values have fewer.
const PART_KEYS: i64 = 5_000;

/// Attempts to read a range of the present while compactions remove its revision.
const RANGE_ATTEMPTS: usize = 3;

/// Approximate memory that a key takes besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 100;

impl EtcdContext {
    /// Answers a range that is too large for one answer of the machine.
    pub(super) async fn large_range(&self, request: &[u8]) -> Result<Bytes, Status> {
        let request = RangeRequest::decode(request).map_err(unexpected_response)?;
        for _ in 1..RANGE_ATTEMPTS {
            match self.range_in_pages(request.clone()).await {
                Err(why) if request.revision <= 0 && status::COMPACTED.is(&why) => {}
                answered => return answered,
            }
        }
        self.range_in_pages(request).await
    }

    async fn range_in_pages(&self, mut request: RangeRequest) -> Result<Bytes, Status> {
        let count = RangeRequest { count_only: true, ..request.clone() }.encode_to_vec();
        let answer = self.query(Kind::Range, &count, consistency(request.serializable)).await?;
        let counted = RangeRequest::answer(&answer).map_err(unexpected_response)?;
        if request.revision <= 0 {
            // Clients watch from the header's revision on, so all pages are of that one.
            request.revision = counted.header.unwrap_or_default().revision;
            request.live_only = true;
        }
        let mut kept = KeptKeys::new(&request);
        let mut pages = Pages::of(self, kept.fetch(&request));
        while let Some(page) = pages.next().await? {
            page.kvs.into_iter().try_for_each(|pair| kept.add(pair))?;
        }
        let (kvs, more) = kept.finish()?;
        let whole = RangeResponse { header: counted.header, kvs, more, count: counted.count };
        Ok(whole.encode_to_vec().into())
    }

    /// Deletes more keys than one input of the machine can, in key order.
    ///
    /// # Errors
    /// `why`, with which the machine refused the whole deletion, if that is of a single key; otherwise those
    /// of any change. Keys that were deleted before an error stay deleted.
    pub(super) async fn large_delete(&self, request: &[u8], why: Status) -> Result<Bytes, Status> {
        let mut rest = DeleteRangeRequest::decode(request).map_err(unexpected_response)?;
        if rest.range_end.is_empty() {
            return Err(why);
        }
        let mut whole = DeleteRangeResponse::default();
        let (mut part_keys, mut bytes) = (PART_KEYS, 0);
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
            bytes += done.prev_kvs.iter().map(size).sum::<usize>();
            if bytes > ANSWER_BYTES_MAX {
                return Err(Status::resource_exhausted(status::ours(format_args!(
                    "the deleted values are over {ANSWER_BYTES_MAX} bytes, and {} keys are deleted: delete \
                     the rest without prev_kv, or in smaller ranges",
                    whole.deleted + done.deleted
                ))));
            }
            whole.header = done.header;
            whole.deleted += done.deleted;
            whole.prev_kvs.extend(done.prev_kvs);
            match next {
                Some(next) => rest.key = next,
                None => return Ok(whole.encode_to_vec().into()),
            }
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
        let page = Pages::of(self, request).next().await?.unwrap_or_default();
        let keys = page.kvs.len() as i64;
        let last = page.kvs.into_iter().next_back().filter(|_| page.more);
        Ok((keys, last.map(|pair| [&pair.key[..], &[0]].concat())))
    }
}

fn size(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len() + KEY_OVERHEAD_BYTES
}

fn check_size(bytes: usize) -> Result<(), Status> {
    if bytes <= ANSWER_BYTES_MAX {
        return Ok(());
    }
    Err(Status::resource_exhausted(status::ours(format_args!(
        "the answer is over {ANSWER_BYTES_MAX} bytes: set a limit and continue after the last key"
    ))))
}

/// Collects the keys of an answer. They are added in key order.
struct KeptKeys {
    target: SortTarget,
    /// None: they stay in key order.
    order: Option<SortOrder>,
    /// 0: no limit.
    limit: usize,
    /// Whether the values are fetched only to sort by them.
    drop_values: bool,
    pairs: Vec<KeyValue>,
    bytes: usize,
    more: bool,
}

impl KeptKeys {
    fn new(request: &RangeRequest) -> KeptKeys {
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
            pairs: Vec::new(),
            bytes: 0,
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

    fn add(&mut self, pair: KeyValue) -> Result<(), Status> {
        self.bytes += size(&pair);
        self.pairs.push(pair);
        let thins = self.order.is_some() && self.limit > 0;
        if thins && self.bytes <= SORT_BYTES_MAX && self.pairs.len() / 2 <= self.limit {
            return Ok(());
        }
        if thins {
            self.sort();
        }
        check_size(self.bytes)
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

    /// Returns the keys, and whether the limit left others out.
    fn finish(mut self) -> Result<(Vec<KeyValue>, bool), Status> {
        self.sort();
        check_size(self.bytes)?;
        if self.drop_values {
            self.pairs.iter_mut().for_each(|pair| pair.value.clear());
        }
        Ok((self.pairs, self.more))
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
        let mut kept = KeptKeys::new(request);
        let limit = usize::try_from(kept.fetch(request).limit).unwrap();
        let fetched = if limit == 0 { usize::MAX } else { limit };
        pairs().into_iter().take(fetched).for_each(|pair| kept.add(pair).unwrap());
        let (pairs, more) = kept.finish().unwrap();
        (pairs.iter().map(|pair| char::from(pair.key[0])).collect(), more)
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

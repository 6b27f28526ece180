//! Splits requests that are too large for the machine: ranges are read in pages at one revision, and deleted
//! without the limit of a plain deletion.

use super::{Kv, KvError, span};
use crate::error::Error;
use crate::id::Index;
use crate::kv::messages::{
    DeleteManyRequest, DeleteRangeRequest, DeleteRangeResponse, KeyValue, RangeRequest, RangeResponse,
    ResponseHeader,
};
use crate::messages::Consistency;

/// Maximum number of keys in a part. There are fewer if the values are large.
const KEYS_MAX: i64 = 5_000;

/// The number of keys in the next part of a request, adapted to the sizes of their values.
#[derive(Debug)]
struct PartSize(i64);

impl PartSize {
    /// Enlarges the next part again, in smaller steps than `shrink` reduces it.
    fn grow(&mut self) {
        self.0 = KEYS_MAX.min(self.0 + self.0 / 4 + 1);
    }

    /// Halves the next part if the last one was refused as too large, and otherwise returns the error.
    fn shrink(&mut self, why: KvError) -> Result<(), KvError> {
        if self.0 == 1 || !why.asks_for_parts() {
            return Err(why);
        }
        self.0 /= 2;
        Ok(())
    }
}

/// Reads a range of keys in pages, in key order and at the revision of the first page. Only a key whose lease
/// or time to live ends meanwhile is left out of later pages.
///
/// ```no_run
/// # use statehouse_internal_client as statehouse;
/// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
/// let mut pages = kv.pages("user/");
/// while let Some(page) = pages.next().await? {
///     println!("{} users at revision {}", page.len(), pages.revision());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct KvPages {
    /// Has the consistency of the next query.
    kv: Kv,
    /// The keys that were not read yet.
    rest: RangeRequest,
    /// How many more keys the request's limit allows.
    allowed: i64,
    /// Whether the range has further keys.
    more: bool,
    size: PartSize,
}

impl KvPages {
    /// Prepares to read the keys of a request in key order.
    #[doc(hidden)]
    pub fn new(kv: &Kv, request: RangeRequest) -> KvPages {
        let allowed = if request.limit > 0 { request.limit } else { i64::MAX };
        KvPages { kv: kv.clone(), rest: request, allowed, more: true, size: PartSize(KEYS_MAX) }
    }

    /// Reads the next page: at least one key and at most 5,000, in at most 4 MiB. Returns `None` after the
    /// last page. May be called again after an error.
    ///
    /// # Errors
    /// `FailedPrecondition` if the revision was compacted meanwhile; `NotFound`; `Denied`; `Unavailable`.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        Ok(self.read().await?)
    }

    /// The revision of all pages; 0 until [`next`](KvPages::next) has succeeded once.
    pub fn revision(&self) -> i64 {
        self.rest.revision
    }

    /// Like [`next`](KvPages::next), with refusals as they are.
    #[doc(hidden)]
    pub async fn read(&mut self) -> Result<Option<Vec<KeyValue>>, KvError> {
        if !self.more || self.allowed == 0 {
            return Ok(None);
        }
        let (kv, size) = (&self.kv, &mut self.size);
        let (page, index) = kv.first_keys(&self.rest, self.allowed, size, kv.consistency).await?;
        size.grow();
        self.pin(&page, index);
        self.more = page.more && !page.kvs.is_empty();
        self.allowed -= page.kvs.len() as i64;
        let Some(last) = page.kvs.last() else { return Ok(None) };
        self.rest.key = successor(&last.key);
        Ok(Some(page.kvs))
    }

    /// Reads all remaining pages into one answer, without a count.
    pub(super) async fn collect(mut self) -> Result<RangeResponse, KvError> {
        let mut kvs = Vec::new();
        while let Some(page) = self.read().await? {
            kvs.extend(page);
        }
        let header = ResponseHeader { revision: self.revision(), ..ResponseHeader::default() };
        Ok(RangeResponse { header: Some(header), kvs, more: self.more, count: 0 })
    }

    /// Makes later pages show the same revision as an answer that was read at the log index `index`.
    fn pin(&mut self, answer: &RangeResponse, index: Index) {
        if self.rest.revision == 0 {
            self.rest.revision = answer.revision();
            self.rest.live_only = true;
        }
        self.kv.consistency = Consistency::Local { min_index: index };
    }
}

impl Kv {
    /// Prepares to read the keys that begin with `prefix` in pages; see the example of [`KvPages`].
    pub fn pages(&self, prefix: impl Into<Vec<u8>>) -> KvPages {
        let (key, range_end) = span(prefix, true);
        KvPages::new(self, RangeRequest { key, range_end, ..RangeRequest::default() })
    }

    /// Counts and reads all keys of a range as of one revision.
    #[doc(hidden)]
    pub async fn range_in_pages(&self, request: RangeRequest) -> Result<RangeResponse, KvError> {
        let count = RangeRequest { count_only: true, ..request.clone() };
        let (counted, index) = self.query(&count, self.consistency).await?;
        let mut pages = KvPages::new(self, request);
        pages.pin(&counted, index);
        Ok(RangeResponse { header: counted.header, count: counted.count, ..pages.collect().await? })
    }

    /// Deletes any number of keys at one revision.
    #[doc(hidden)]
    pub async fn delete_range(&self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, KvError> {
        let many = match self.apply(request).await {
            Err(why) if why.asks_for_parts() && !request.range_end.is_empty() => {
                DeleteManyRequest::of(request)
            }
            answer => return answer,
        };
        let done = self.apply(&many).await?;
        if done.deleted == 0 {
            return Ok(done);
        }
        let keys = many.deleted_keys(done.header.unwrap_or_default().revision);
        match self.query(&RangeRequest { count_only: true, ..keys }, Consistency::Linearizable).await {
            Ok((counted, _)) => Ok(DeleteRangeResponse { deleted: counted.count, ..done }),
            Err(why) => {
                let why = Error::from(why);
                Err(Error::Unknown(format!("the keys are deleted, but cannot be counted: {why}")).into())
            }
        }
    }

    /// Deletes a range with several commands, for a machine that still has the component of release 0.6.0.
    /// Calls `on_part` with the number of keys in each part. Keys that were deleted before an error stay
    /// deleted.
    #[doc(hidden)]
    pub async fn delete_in_parts(
        &self,
        request: DeleteRangeRequest,
        mut on_part: impl FnMut(u64),
    ) -> Result<DeleteRangeResponse, KvError> {
        let DeleteRangeRequest { key, range_end, .. } = request;
        let mut rest = RangeRequest { key, range_end, ..RangeRequest::default() };
        let (mut size, mut deleted) = (PartSize(KEYS_MAX), 0);
        loop {
            // The values are read too, so that a part is never larger than an answer can be.
            let (page, _) = self.first_keys(&rest, i64::MAX, &mut size, Consistency::Linearizable).await?;
            let next = page.kvs.last().filter(|_| page.more).map(|last| successor(&last.key));
            let range_end = next.clone().unwrap_or_else(|| rest.range_end.clone());
            let part = DeleteRangeRequest { key: rest.key.clone(), range_end, prev_kv: false };
            let done = match self.apply(&part).await {
                Ok(done) => done,
                Err(why) => {
                    size.shrink(why)?;
                    continue;
                }
            };
            size.grow();
            on_part(done.deleted.unsigned_abs());
            deleted += done.deleted;
            match next {
                Some(next) => rest.key = next,
                None => return Ok(DeleteRangeResponse { deleted, ..done }),
            }
        }
    }

    /// Reads the first keys of a range: at most `limit`, and no more than fit into one answer.
    async fn first_keys(
        &self,
        range: &RangeRequest,
        limit: i64,
        size: &mut PartSize,
        consistency: Consistency,
    ) -> Result<(RangeResponse, Index), KvError> {
        loop {
            let page = RangeRequest { limit: limit.min(size.0), uncounted: true, ..range.clone() };
            match self.query(&page, consistency).await {
                Err(why) => size.shrink(why)?,
                answer => return answer,
            }
        }
    }
}

/// The first key after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

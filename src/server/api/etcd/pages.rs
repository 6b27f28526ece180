//! Reads many keys in pages of one revision, because the machine bounds its answers.

use crate::kv::messages::{RangeRequest, RangeResponse, SortOrder, SortTarget};
use crate::kv::{Call, Kind, Refusal};
use prost::Message;
use tonic::Status;

use super::context::{EtcdContext, STALE, unexpected_response};
use crate::messages::Consistency;

/// Maximum number of keys in a page.
const KEYS_MAX: i64 = 5_000;

/// Reads the keys of a range in pages.
pub struct Pages<'f> {
    etcd: &'f EtcdContext,
    /// The request for the remaining keys; `None` after the last page.
    request: Option<RangeRequest>,
    revision: i64,
    /// How many more keys are wanted; 0: all.
    limit: i64,
    /// Maximum number of keys in the next page. Smaller where values are large.
    page_keys: i64,
}

impl<'f> Pages<'f> {
    /// Reads all keys at a revision (0: the latest that this node knows).
    pub async fn of_all(etcd: &'f EtcdContext, revision: i64) -> Result<Pages<'f>, Status> {
        let revision = if revision > 0 { revision } else { etcd.revision().await? };
        let all =
            RangeRequest { key: vec![0], range_end: vec![0], uncounted: true, ..RangeRequest::default() };
        Ok(Pages::of(etcd, RangeRequest { revision, ..all }))
    }

    /// Reads the keys of a request in key order, whatever order it asks for. If it names no revision, each
    /// page has the latest one at its time.
    pub fn of(etcd: &'f EtcdContext, request: RangeRequest) -> Pages<'f> {
        let (revision, limit) = (request.revision, request.limit.max(0));
        let in_order = RangeRequest {
            sort_order: SortOrder::None.into(),
            sort_target: SortTarget::Key.into(),
            ..request
        };
        Pages { etcd, request: Some(in_order), revision, limit, page_keys: KEYS_MAX }
    }

    /// The revision of all pages.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The next page; `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<RangeResponse>, Status> {
        let Some(mut request) = self.request.take() else { return Ok(None) };
        let page = loop {
            request.limit = if self.limit == 0 { self.page_keys } else { self.page_keys.min(self.limit) };
            // This node's replica already has the revision; that of another node may not.
            let consistency = match self.etcd.replica() {
                Some(_) if self.revision > 0 => STALE,
                _ => Consistency::Linearizable,
            };
            match self.etcd.query(Kind::Range, &request.encode_to_vec(), consistency).await {
                Ok(answer) => break RangeRequest::answer(&answer).map_err(unexpected_response)?,
                Err(why) if is_too_large(&why) && request.limit > 1 => self.page_keys = request.limit / 2,
                Err(why) => return Err(why),
            }
        };
        let taken = page.kvs.len() as i64;
        let wanted = self.limit == 0 || taken < self.limit;
        if self.limit > 0 {
            self.limit -= taken;
        }
        if page.more
            && wanted
            && let Some(last) = page.kvs.last()
        {
            let mut key = last.key.clone();
            key.push(0);
            self.request = Some(RangeRequest { key, uncounted: true, ..request });
        }
        // If it grew as fast as it shrinks, half of the pages would be refused.
        self.page_keys = KEYS_MAX.min(self.page_keys + self.page_keys / 4 + 1);
        Ok(Some(page))
    }
}

/// Whether the machine refused a request because it is too much at once. A node that is overloaded answers
/// with the same code.
pub fn is_too_large(why: &Status) -> bool {
    Refusal::asks_for_parts(why.code() as u32, why.message())
}

//! Splits requests that are too large for the machine: ranges are read in pages at one revision, and deleted
//! with several commands, from the first key on.

use anyhow::Context;

use crate::cli::output;
use crate::client::Client;
use crate::id::Index;
use crate::kv::messages::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};
use crate::kv::{Call, Refusal};
use crate::machine::outcome::Outcome;
use crate::node::types::Consistency;

/// Maximum number of keys in a part. There are fewer if the values are large.
const KEYS_MAX: i64 = 5_000;

/// Whether the machine refused a request because it is too large.
pub fn asks_for_parts(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Refused(refusal) => Refusal::asks_for_parts(refusal.code, &refusal.message),
        _ => false,
    }
}

/// Sends the parts of a request to a machine, one after another.
pub struct Parts<'c> {
    client: &'c Client,
    machine: &'c str,
    /// The number of keys in the next part.
    keys: i64,
}

impl<'c> Parts<'c> {
    pub fn of(client: &'c Client, machine: &'c str) -> Parts<'c> {
        Parts { client, machine, keys: KEYS_MAX }
    }

    /// Enlarges the next part again, in smaller steps than `shrink` reduces it.
    fn grow(&mut self) {
        self.keys = KEYS_MAX.min(self.keys + self.keys / 4 + 1);
    }

    /// Halves the next part if the last one was refused as too large. Returns whether to try again.
    fn shrink(&mut self, outcome: &Outcome) -> bool {
        let may_help = self.keys > 1 && asks_for_parts(outcome);
        if may_help {
            self.keys /= 2;
        }
        may_help
    }

    /// Reads all keys of a range as of one revision.
    pub async fn range(
        mut self,
        mut request: RangeRequest,
        consistency: Consistency,
    ) -> anyhow::Result<RangeResponse> {
        let count = RangeRequest { count_only: true, ..request.clone() };
        let counted = self.client.query(self.machine, count.to_envelope(), consistency).await?;
        let (index, outcome) = (counted.index, counted.outcome.into());
        let mut whole = RangeRequest::answer(output::answer(&outcome)?)?;
        if request.revision == 0 {
            request.revision = whole.header.unwrap_or_default().revision;
            request.live_only = true;
        }
        let wanted = if request.limit > 0 { request.limit } else { i64::MAX };
        loop {
            let left = wanted - whole.kvs.len() as i64;
            let page = self.page(&request, left, Consistency::Local { min_index: index }).await?.0;
            whole.more = page.more;
            whole.kvs.extend(page.kvs);
            match whole.kvs.last() {
                Some(last) if page.more && (whole.kvs.len() as i64) < wanted => {
                    request.key = [&last.key[..], &[0]].concat();
                }
                _ => return Ok(whole),
            }
        }
    }

    /// Reads the first keys of a range: at most `limit`, and no more than fit into one answer. Also returns
    /// the log index of the state that was read.
    pub async fn page(
        &mut self,
        range: &RangeRequest,
        limit: i64,
        consistency: Consistency,
    ) -> anyhow::Result<(RangeResponse, Index)> {
        loop {
            let page = RangeRequest { limit: limit.min(self.keys), uncounted: true, ..range.clone() };
            let answered = self.client.query(self.machine, page.to_envelope(), consistency).await?;
            let outcome = answered.outcome.into();
            if !self.shrink(&outcome) {
                self.grow();
                return Ok((RangeRequest::answer(output::answer(&outcome)?)?, answered.index));
            }
        }
    }

    /// Deletes all keys of a range. Also returns the number of parts. Keys that were deleted before an error
    /// stay deleted.
    pub async fn delete(
        mut self,
        mut rest: DeleteRangeRequest,
    ) -> anyhow::Result<(DeleteRangeResponse, u64)> {
        let (mut whole, mut parts) = (DeleteRangeResponse::default(), 0);
        let progress = super::progress("deleted")?;
        loop {
            let (done, next) = self.delete_part(&rest).await.with_context(|| {
                format!("stopped after deleting {} keys (repeat the command for the rest)", whole.deleted)
            })?;
            parts += 1;
            progress.inc(done.deleted.unsigned_abs());
            whole.header = done.header;
            whole.deleted += done.deleted;
            match next {
                Some(next) => rest.key = next,
                None => return Ok((whole, parts)),
            }
        }
    }

    /// Deletes the first keys of a range with one command. Also returns where the remaining keys begin.
    async fn delete_part(
        &mut self,
        rest: &DeleteRangeRequest,
    ) -> anyhow::Result<(DeleteRangeResponse, Option<Vec<u8>>)> {
        loop {
            let next = self.next_part(rest).await?;
            let range_end = next.clone().unwrap_or_else(|| rest.range_end.clone());
            let part = DeleteRangeRequest { range_end, ..rest.clone() };
            let applied = self.client.apply(self.machine, part.to_envelope()).await?;
            if !self.shrink(&applied.outcome) {
                self.grow();
                return Ok((DeleteRangeRequest::answer(output::answer(&applied.outcome)?)?, next));
            }
        }
    }

    /// Returns the end of the next part of a deletion, or `None` if no keys follow it. The values are read
    /// too, so that a part is never larger than an answer can be.
    async fn next_part(&mut self, span: &DeleteRangeRequest) -> anyhow::Result<Option<Vec<u8>>> {
        loop {
            let request = RangeRequest {
                key: span.key.clone(),
                range_end: span.range_end.clone(),
                limit: self.keys,
                uncounted: true,
                ..RangeRequest::default()
            };
            let asked = self.client.query(self.machine, request.to_envelope(), Consistency::Linearizable);
            let outcome = asked.await?.outcome.into();
            if self.shrink(&outcome) {
                continue;
            }
            let page = RangeRequest::answer(output::answer(&outcome)?)?;
            let last = page.kvs.into_iter().next_back().filter(|_| page.more);
            return Ok(last.map(|pair| [&pair.key[..], &[0]].concat()));
        }
    }
}

//! The methods of [`Node`] for live queries.

use bytes::Bytes;

use super::Node;
use crate::error::Error;
use crate::gzip;
use crate::id::Index;
use crate::node::live::{AcceptedEncodings, LiveFeed, LivePermit, UpdateEncoder, run_encoding};
use crate::node::work::WorkKind;

impl Node {
    /// Opens a stream of live queries. `after` is the position of an earlier one, or empty.
    pub(crate) async fn live(&self, machine: &str, after: &str, min_index: Index) -> Result<LiveFeed, Error> {
        self.parts.live.open(self.work_account(), machine, after, min_index).await
    }

    /// Returns the encoder for a stream of live queries.
    pub(crate) fn update_encoder(&self, machine: &str, accepted: AcceptedEncodings) -> UpdateEncoder {
        UpdateEncoder::new(self.parts.live.clone(), self.work_account(), &self.principal(machine), accepted)
    }

    /// Compresses an answer with gzip, if that makes it smaller. The time counts as a stranger's work.
    pub(crate) async fn compress(&self, answer: Bytes) -> Option<Vec<u8>> {
        let bytes = answer.len();
        let compress = move || Some(gzip::compress(&answer)).filter(|compressed| compressed.len() < bytes);
        run_encoding(self.work_account(), WorkKind::Query, bytes, compress).await
    }

    /// Counts the calls of a stream, until the permit is dropped.
    pub(crate) fn count_subscriptions(&self, calls: usize) -> Result<LivePermit, Error> {
        self.parts.live.count_subscriptions(&self.requester, calls)
    }

    /// Refuses the call of a stranger at its limit on crashes.
    pub(crate) fn check_crashes(&self, machine: &str, request: &[u8]) -> Result<(), Error> {
        self.requester.check_crashes(machine, request)
    }

    /// Counts a crash against a stranger's limit.
    pub(crate) fn count_crash(&self, machine: &str, request: &[u8]) {
        self.requester.count_crash(machine, request);
    }
}

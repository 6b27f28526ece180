//! The method of [`Node`] for replays.

use super::Node;
use crate::error::Error;
use crate::node::rpc::{ReplayAnswer, ReplayQuery};

impl Node {
    /// Records a replay file, on a node whose replica has the range.
    pub(crate) async fn record_replay(&self, query: ReplayQuery) -> Result<ReplayAnswer, Error> {
        self.parts.replays.record(query).await
    }
}

//! Wakes a stream when the rules change or its token expires, so that it checks its rights again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::Stream;
use tokio::time::Sleep;
use tokio_stream::wrappers::WatchStream;

use super::Caller;
use crate::node::{ClusterClock, Node};

/// Longest time between two checks of a token's expiry. Tokens expire by the wall clock, which can jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The moments at which a caller may lose rights.
pub struct RightsChanges {
    changes: WatchStream<u64>,
    /// Completes when the token has to be checked again. `None` without a token, and before the first poll.
    expiry: Option<Pin<Box<Sleep>>>,
    expires_ms: Option<u64>,
    clock: Arc<ClusterClock>,
}

impl RightsChanges {
    /// Follows the changes from now on. Create it before the first check.
    pub fn new(node: &Node, caller: &Caller) -> RightsChanges {
        let changes = WatchStream::from_changes(node.rules_changes());
        RightsChanges {
            changes,
            expiry: None,
            expires_ms: caller.expires_ms(),
            clock: node.cluster_clock().clone(),
        }
    }

    /// Checks the token if that is due. Returns whether it was found expired.
    fn poll_expiry(&mut self, context: &mut Context<'_>) -> bool {
        let Some(expires_ms) = self.expires_ms else { return false };
        while self.expiry.as_mut().is_none_or(|timer| timer.as_mut().poll(context).is_ready()) {
            let left = Duration::from_millis(expires_ms.saturating_sub(self.clock.token_ms()));
            if left.is_zero() {
                // Streams go on while users are disabled. Enabling them is a change of the rules.
                self.expiry = Some(Box::pin(tokio::time::sleep(EXPIRY_CHECK_INTERVAL)));
                return true;
            }
            self.expiry = Some(Box::pin(tokio::time::sleep(left.min(EXPIRY_CHECK_INTERVAL))));
        }
        false
    }

    /// Ready if the rights may have changed since the last call.
    pub fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut changed = self.poll_expiry(context);
        while let Poll::Ready(Some(_)) = Pin::new(&mut self.changes).poll_next(context) {
            changed = true;
        }
        if changed { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Waits until the rights may have changed. Cancelling it loses no change.
    pub async fn changed(&mut self) {
        std::future::poll_fn(|context| self.poll_changed(context)).await;
    }
}

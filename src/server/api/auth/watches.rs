//! Ends the watches of a stream whose user has lost the right to them, or whose token has expired.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::Stream;
use tokio::time::Sleep;
use tokio_stream::wrappers::WatchStream;

use super::{Caller, Refusal};
use crate::api::audit::StreamEntries;
use crate::limit::Permit;
use crate::messages::KeySpan;
use crate::node::Node;
use crate::time::Clock;

/// Longest time between two checks of a token's expiry. Tokens expire by the wall clock, which can jump.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Follows the rules for the watches of a stream, by their ids on it.
pub struct WatchRights<Id> {
    node: Node,
    caller: Caller,
    entries: StreamEntries,
    changes: WatchStream<u64>,
    /// Completes when the token has to be checked again. `None` without a token, and before the first poll.
    expiry: Option<Pin<Box<Sleep>>>,
    watched: HashMap<Id, (Arc<str>, KeySpan, Option<Permit>)>,
    lost: VecDeque<(Id, Refusal)>,
}

impl<Id: Copy + Eq + Hash> WatchRights<Id> {
    /// Follows the rules for the client of the stream that the current call opens.
    pub fn new(node: Node, caller: Caller) -> WatchRights<Id> {
        let changes = WatchStream::from_changes(node.rules_changes());
        WatchRights {
            expiry: None,
            node,
            caller,
            entries: StreamEntries::of_call(),
            changes,
            watched: HashMap::new(),
            lost: VecDeque::new(),
        }
    }

    /// Checks a new watch, and follows its right.
    pub fn add(&mut self, id: Id, machine: &str, span: &KeySpan) -> Result<(), Refusal> {
        let permit = self.entries.follow_at_once(|| {
            self.caller.check_watch(&self.node, machine, span)?;
            self.caller.count_watch(&self.node)
        })?;
        self.watched.insert(id, (machine.into(), span.clone(), permit));
        Ok(())
    }

    /// Forgets a watch that has ended.
    pub fn remove(&mut self, id: Id) {
        self.watched.remove(&id);
    }

    /// Checks the token if that is due. Returns whether it was found expired.
    fn poll_expiry(&mut self, context: &mut Context<'_>) -> bool {
        let Caller::User { expires_ms: Some(expires_ms), .. } = self.caller else { return false };
        while self.expiry.as_mut().is_none_or(|timer| timer.as_mut().poll(context).is_ready()) {
            let left = Duration::from_millis(expires_ms.saturating_sub(Clock::start().now().wall_ms));
            if left.is_zero() {
                // Watches go on while users are disabled. Enabling them is a change of the rules.
                self.expiry = Some(Box::pin(tokio::time::sleep(EXPIRY_CHECK_INTERVAL)));
                return true;
            }
            self.expiry = Some(Box::pin(tokio::time::sleep(left.min(EXPIRY_CHECK_INTERVAL))));
        }
        false
    }

    /// Returns the next watch that is not allowed any more.
    pub fn poll_lost(&mut self, context: &mut Context<'_>) -> Poll<(Id, Refusal)> {
        let mut changed = self.poll_expiry(context);
        while let Poll::Ready(Some(_)) = Pin::new(&mut self.changes).poll_next(context) {
            changed = true;
        }
        if changed {
            for (id, (machine, span, _)) in &self.watched {
                if let Err(refusal) = self.caller.check_watch(&self.node, machine, span) {
                    self.lost.push_back((*id, refusal));
                }
            }
        }
        let Some((id, refusal)) = self.lost.pop_front() else { return Poll::Pending };
        self.watched.remove(&id);
        Poll::Ready((id, refusal))
    }
}

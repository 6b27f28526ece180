//! Lets a request or an unsigned webhook be sent at most once, by recording its attempt in the log before it
//! begins.
//!
//! The machine stores the first claim of a request, and refuses all others. Only the leader that has made
//! that claim sends the request. Any other finds it, and ends the request as `unknown`.
//!
//! Promises: neither a change of leader, nor a restart, a restore or a rollback leads to a second attempt.

use super::webhooks::{in_doubt, settle};
use super::{Deliveries, Sender};
use crate::error::Error;
use crate::machine::outbox::{self, Claim, Entry, Receipt, Step};
use crate::time;

/// The result of a claim.
pub(super) enum Claimed {
    /// This attempt may begin, and has this token.
    Won(u64),
    /// An earlier attempt may have arrived, and this step ends the request.
    Lost(Step),
    /// The request has ended or changed, or this node no longer leads.
    Outdated,
}

impl Deliveries {
    pub(super) async fn claim(&self, sender: &Sender, entry: &Entry) -> Result<Claimed, Error> {
        let forks = sender.replica.forks();
        let summary = outbox::summary(&*sender.replica.read_state().view)?.unwrap_or_default();
        if !entry.is_claimable(&summary) {
            if entry.request.is_none() && entry.claim == 0 {
                // Lets `outbox retry` know that the webhook needs a new start.
                self.record(sender, Step::Claim(Claim { id: entry.id, token: Claim::SPENT }), forks).await;
            }
            let why = "the request is not sent again, because its service ignores idempotency keys";
            let code = entry.request.as_ref().map_or(0, |request| request.last_code);
            return Ok(Claimed::Lost(settle(Receipt { code, ..in_doubt(entry.id, why, &[]) })));
        }
        let token = time::seed().max(Claim::SPENT + 1);
        self.record(sender, Step::Claim(Claim { id: entry.id, token }), forks).await;
        // The state decides, because a proposal that has failed may still have been applied.
        let stored = outbox::find(&*sender.replica.read_state().view, entry.id)?;
        let is_won = stored.is_some_and(|it| it.claim == token) && sender.replica.forks() == forks;
        Ok(if is_won { Claimed::Won(token) } else { Claimed::Outdated })
    }
}

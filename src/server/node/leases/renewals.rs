//! Batches lease renewals: those that arrive together become one operation in the log.
//!
//! A renewal is sent at once if none of its machine is in progress. Renewals that arrive meanwhile are
//! collected and sent together afterwards; if there are many, not before [`GATHER`] has passed since the last
//! operation began. So a single client never waits, and tens of thousands of leases cost a few operations per
//! second.
//!
//! Promises: each request gets the result for its own leases, in its own order; if the sending task ends
//! early, the requests are dropped and their callers get an error. Must never hold a lock while it waits.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::oneshot;

use super::Leases;
use super::renewal_batch::{LEASES_MAX, RenewalResult, Request, send_results};
use crate::error::Error;
use crate::id::GroupId;
use crate::machine::batch::{Act, Renew, RenewOutcome};
use crate::machine::lease;
use crate::machine::outcome::{HostCode, Outcome};
use crate::messages::Consistency;
use crate::node::replica::machine::Machine;
use crate::node::requester::Requester;
use crate::time::Clock;

/// Shortest time between the starts of two operations when many leases are renewed.
const GATHER: Duration = Duration::from_millis(50);

/// Up to this many waiting leases are sent at once, without waiting for `GATHER`.
const FEW: usize = 8;

/// Attempts for an operation whose outcome is unknown. Renewing twice does no harm.
const TRIES_MAX: u32 = 3;

/// Guard of a group's sending task. If the task ends early, the waiting requests are dropped, and their
/// callers get an error.
struct RenewalTaskGuard {
    leases: Arc<Leases>,
    group: GroupId,
    done: bool,
}

impl Drop for RenewalTaskGuard {
    fn drop(&mut self) {
        if !self.done {
            self.leases.renewals.drop_waiting(self.group);
        }
    }
}

impl Leases {
    /// The remaining time of each lease, if all exist and were renewed recently through this node.
    pub(super) async fn cached_remaining(&self, machine: &Machine, leases: &[u64]) -> Option<Vec<u64>> {
        let group = machine.record.group();
        let clock = &self.context.clock;
        self.renewed.left_ms(group, leases, clock.now().monotonic_ms)?;
        // A lease may have been revoked meanwhile, through another node. Errors are ignored here: the renewal
        // that follows reports them.
        let replica = &machine.serving().ok()?.replica;
        self.router.wait_current(replica, Consistency::Lease).await.ok()?;
        let view = &replica.read_state().view;
        let mut found = None;
        for &id in leases {
            if found != Some(id) {
                let lease = lease::find_in(&**view, id).ok()??;
                // Another lease may have been granted under the same id, for a shorter time.
                if !self.renewed.was_for(group, id, lease.ttl_ms) {
                    return None;
                }
                found = Some(id);
            }
        }
        self.renewed.left_ms(group, leases, clock.now().monotonic_ms)
    }

    /// Renews leases of a group. Returns for each its new time to live in milliseconds; 0 if there is no such
    /// lease, or it belongs to the machine.
    pub(super) async fn renew_gathered(
        self: &Arc<Self>,
        requester: &Requester,
        group: GroupId,
        leases: &[u64],
    ) -> RenewalResult {
        let mut answers = Vec::new();
        for part in leases.chunks(LEASES_MAX) {
            let (reply, answer) = oneshot::channel();
            if self.renewals.add(group, Request { leases: part.to_vec(), reply }) {
                let duty = RenewalTaskGuard { leases: self.clone(), group, done: false };
                // The task ends by itself, at the latest when the node stops.
                drop(self.lifecycle.spawn(run_batches(duty, requester.clone())));
            }
            answers.push(answer);
        }
        let mut ttls_ms = Vec::with_capacity(leases.len());
        for answer in answers {
            let stopped = || Error::Unavailable("the node is stopping; renew at another node".into());
            ttls_ms.extend(answer.await.map_err(|_| stopped())??);
        }
        Ok(ttls_ms)
    }

    async fn renew_together(&self, requester: &Requester, group: GroupId, leases: Vec<u64>) -> RenewalResult {
        let began_ms = self.context.clock.now().monotonic_ms;
        let act = Act::Renew(Renew { leases: leases.clone() });
        let mut tries = 0;
        let applied = loop {
            tries += 1;
            match self.router.propose(requester, group, act.clone().into()).await {
                Err(Error::Unknown(why)) if tries < TRIES_MAX => {
                    tracing::debug!(%group, why, "renewing leases again, because the outcome is unknown");
                }
                ended => break ended?,
            }
        };
        match applied.outcome {
            Outcome::Ok(answer) => match RenewOutcome::decode(answer) {
                Ok(RenewOutcome { ttls_ms }) if ttls_ms.len() == leases.len() => {
                    self.renewed.note(group, began_ms, &leases, &ttls_ms);
                    Ok(ttls_ms)
                }
                _ => Err(Error::Unknown("unexpected answer to a lease renewal".into())),
            },
            Outcome::Host(HostCode::NotCreated) => Err(Error::NotFound("the machine was not created".into())),
            other => Err(Error::Unknown(format!("unexpected answer to a lease renewal: {other:?}"))),
        }
    }
}

/// Sends the waiting renewals of a group until there are none, in the name of the first requester.
async fn run_batches(mut duty: RenewalTaskGuard, requester: Requester) {
    loop {
        let clock = Clock::start();
        let Some(mut requests) = duty.leases.renewals.take(duty.group) else {
            duty.done = true;
            return;
        };
        let leases = requests.iter_mut().flat_map(|request| request.leases.iter().copied()).collect();
        send_results(requests, duty.leases.renew_together(&requester, duty.group, leases).await);
        if duty.leases.renewals.count(duty.group) > FEW {
            tokio::time::sleep(GATHER.saturating_sub(Duration::from_nanos(clock.elapsed_ns()))).await;
        }
    }
}

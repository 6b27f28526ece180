//! Posts webhooks to their destinations, within the node's limits on requests, and logs each result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use super::http::{Attempt, Clients};
use super::{Deliveries, Sender, check_room, is_held};
use crate::catalog::Destination;
use crate::error::Error;
use crate::fd_limit;
use crate::machine::outbox::{self, Due, Entry, Postponement, Receipt, Receipts, Status, Step};
use crate::node::background;

/// The most requests of a node at the same time, if it may open enough files.
const REQUESTS_MAX: usize = 256;
/// One destination gets at most this part of them, so that one that hangs leaves room for the others.
const DESTINATION_SHARE: usize = 4;
/// The pause before a result is proposed again. Giving up would repeat the request.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(100);

/// The node's HTTP clients, and the permits for requests.
pub(super) struct Poster {
    /// Created for the first webhook, because that reads the system's certificates.
    clients: OnceCell<Clients>,
    requests_max: usize,
    requests: Semaphore,
    by_destination: Mutex<HashMap<String, Arc<Semaphore>>>,
}

impl Default for Poster {
    fn default() -> Poster {
        let requests_max = fd_limit::for_webhooks(REQUESTS_MAX);
        let requests = Semaphore::new(requests_max);
        Poster { clients: OnceCell::new(), requests_max, requests, by_destination: Mutex::default() }
    }
}

impl Poster {
    fn permits_of(&self, destination: &str) -> Arc<Semaphore> {
        let mut all = self.by_destination.lock();
        all.retain(|_, permits| Arc::strong_count(permits) > 1);
        let new = || Arc::new(Semaphore::new(self.requests_max / DESTINATION_SHARE));
        all.entry(destination.to_owned()).or_insert_with(new).clone()
    }
}

impl Deliveries {
    /// Makes one attempt of a webhook.
    pub(super) async fn post(&self, sender: &Sender, name: String, due: Due) -> Result<(), Error> {
        let Some(step) = self.attempt(sender, &name, due).await? else { return Ok(()) };
        while let Err(why) = self.propose(sender, step.clone()).await {
            if !sender.is_leading() {
                return Err(why);
            }
            tokio::time::sleep(PROPOSAL_PAUSE).await;
        }
        Ok(())
    }

    /// Sends the request, and returns the step that records its result. `None` if it is no longer due.
    async fn attempt(&self, sender: &Sender, name: &str, due: Due) -> Result<Option<Step>, Error> {
        check_room(sender)?;
        let permits = self.poster.permits_of(name);
        let _of_destination = permits.acquire().await;
        let _of_node = self.poster.requests.acquire().await;
        let is_admitted = |destination: &Arc<Destination>| destination.admits(&sender.record.name);
        if !self.destination(name).as_ref().is_some_and(is_admitted) {
            // It may just have been set through another node.
            self.router.confirm_catalog().await?;
        }
        let Some(entry) = still_due(sender, due)? else { return Ok(None) };
        let attempt = match self.destination(name) {
            Some(destination) if is_admitted(&destination) => {
                let create = || async { background::blocking("creating HTTP clients", Clients::new).await? };
                let clients = self.poster.clients.get_or_try_init(create).await?;
                clients
                    .post(&destination, &webhook_id(sender, &entry), entry.payload, self.context.clock)
                    .await
            }
            unusable => return Ok(Some(settle(refusal(&entry, unusable.is_some())))),
        };
        Ok(Some(match attempt {
            Attempt::Ended { status, code, body } => {
                settle(Receipt { code: code.into(), ..Receipt::new(due.id, status, body) })
            }
            Attempt::Failed { reason, retry_after_ms } => {
                tracing::warn!(
                    machine = sender.record.name,
                    destination = name,
                    id = due.id,
                    reason,
                    "a webhook failed"
                );
                Step::Postpone(Postponement { id: due.id, due_ms: due.due_ms, reason, retry_after_ms })
            }
        }))
    }

    fn destination(&self, name: &str) -> Option<Arc<Destination>> {
        self.catalog.load().destinations.get(name).cloned()
    }
}

/// The entry, unless an operator has changed it or paused the outbox while it waited for a permit.
fn still_due(sender: &Sender, due: Due) -> Result<Option<Entry>, Error> {
    let state = sender.replica.read_state();
    if is_held(sender, &state)? {
        return Ok(None);
    }
    Ok(outbox::find(&*state.view, due.id)?.filter(|entry| entry.due_ms == due.due_ms))
}

fn settle(receipt: Receipt) -> Step {
    Step::Settle(Receipts::from(vec![receipt]))
}

/// The outcome of a webhook whose destination does not exist, or does not admit its machine.
fn refusal(entry: &Entry, exists: bool) -> Receipt {
    let name = &entry.target;
    let (status, why) = match exists {
        true => (Status::Denied, format!("the destination {name:?} is not open to this machine")),
        false => (Status::UnknownReceiver, format!("no destination is called {name:?}")),
    };
    match entry.reason.is_empty() {
        true => Receipt::new(entry.id, status, why),
        false => {
            Receipt::new(entry.id, Status::Unknown, format!("{why}, but an earlier attempt may have arrived"))
        }
    }
}

/// The key against duplicates. It is the same in every attempt, also after a restore. The time tells apart
/// the entries of different clusters.
fn webhook_id(sender: &Sender, entry: &Entry) -> String {
    let parts = [sender.record.seed_group().0, entry.created_ms, entry.id].map(u64::to_be_bytes);
    format!("msg_{}", hex::encode(&blake3::hash(parts.as_flattened()).as_bytes()[..16]))
}

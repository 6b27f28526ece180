//! Posts webhooks to their destinations, and logs each result.
//!
//! Promises: a webhook that may have arrived in an earlier attempt ends only as `answered` or `unknown`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::Abortable;

use super::claims::Claimed;
use super::gates::{Gate, Permit};
use super::http::{Attempt, Clients, Dispatch, Reach};
use super::requests::AttemptFacts;
use super::throttle::Condition;
use super::{Deliveries, Sender, check_room, is_held, requests, throttle};
use crate::catalog::Destination;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::machine::outbox::{
    self, Due, Entry, Kind, Lane, Postponement, RESPONSE_BYTES_MAX, Receipt, Receipts, Status, Step,
    is_refusal,
};
use crate::machine::random::SecretSeed;
use crate::node::background;
use crate::time;

/// The pause before a result is proposed again. Giving up would repeat the request.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(100);
/// The pause before a lane is read again that had an overdue request.
const OVERDUE_PAUSE: Duration = Duration::from_millis(10);

impl Deliveries {
    /// Makes one attempt of a webhook.
    pub(super) async fn post(&self, sender: &Sender, name: String, due: Due) -> Result<(), Error> {
        let forks = sender.replica.forks();
        let work = async {
            match self.usable_destination(sender, &name) {
                Some(_) => self.attempt(sender, &name, due).await,
                None => Box::pin(self.refuse(sender, &name, due)).await,
            }
        };
        let step = Abortable::new(work, sender.flights.begin(due.id)).await.unwrap_or(Ok(None));
        if let Ok(Some(step)) = &step {
            self.record(sender, step.clone(), forks).await;
        }
        sender.flights.end(due.id);
        step.map(drop)
    }

    /// Proposes a result until it is applied. `forks` is the replica's count from before the work.
    pub(super) async fn record(&self, sender: &Sender, step: Step, forks: u64) {
        // Another leader may have made another attempt, and after a rollback the id may be another entry's.
        while sender.is_leading()
            && sender.replica.forks() == forks
            && Box::pin(self.propose(sender, step.clone())).await.is_err()
        {
            tokio::time::sleep(PROPOSAL_PAUSE).await;
        }
    }

    /// Sends the request, and returns the step that records its result. `None` if the entry or its
    /// destination has changed meanwhile.
    async fn attempt(&self, sender: &Sender, name: &str, due: Due) -> Result<Option<Step>, Error> {
        let create = || async { background::blocking("creating HTTP clients", Clients::new).await? };
        let clients = self.clients.get_or_try_init(create).await?;
        let full_name = &*sender.resolve(name);
        let gate = self.gates.of(full_name);
        report_obstacles(sender, name, gate.clone());
        let permit = self.gates.enter(full_name, &gate).await;
        let Some(destination) = self.usable_destination(sender, name) else { return Ok(None) };
        let Some(entry) = still_due(sender, name, due)? else { return Ok(None) };
        if self.is_over(sender, &entry) {
            // It stays in its lane until the job for deadlines has ended it.
            drop(permit);
            tokio::time::sleep(OVERDUE_PAUSE).await;
            return Ok(None);
        }
        if let Err(reason) = destination.bounds().check(entry.request.as_deref()) {
            drop(permit);
            if gate.take_warning() {
                let machine = &sender.record.name;
                tracing::warn!(machine, destination = full_name, id = due.id, reason, "a request is denied");
            }
            return Box::pin(self.refuse(sender, name, due)).await;
        }
        // Boxed, so that the futures of waiting webhooks stay small.
        Box::pin(self.send(sender, clients, (&gate, permit), &destination, &entry)).await
    }

    /// Makes an attempt that has passed its gate.
    async fn send(
        &self,
        sender: &Sender,
        clients: &Clients,
        (gate, permit): (&Gate, Permit<'_>),
        destination: &Destination,
        entry: &Entry,
    ) -> Result<Option<Step>, Error> {
        self.catalog.check_unfenced()?;
        let token = match &destination.oauth {
            Some(oauth) => gate.tokens.get(clients.of(&oauth.token_url), oauth).await.map(Some),
            None => Ok(None),
        };
        // The wait for a token may have been long.
        self.catalog.check_unfenced()?;
        let mut claim = 0;
        let mut is_in_doubt = may_have_arrived(sender, entry);
        let attempt = match &token {
            Ok(token) => {
                let id = webhook_id(sender, entry)?;
                let is_sent_once = self.sends_once(destination, entry);
                let sent = Dispatch { destination, entry, id: &id, token: token.as_ref(), is_sent_once };
                if is_sent_once {
                    match self.claim(sender, entry).await? {
                        // No earlier attempt has had a claim, whichever node has led.
                        Claimed::Won(token) => (claim, is_in_doubt) = (token, false),
                        Claimed::Lost(step) => return Ok(Some(step)),
                        Claimed::Outdated => return Ok(None),
                    }
                }
                sender.flights.set_sent(entry.id, true);
                clients.send(&sent, &self.context.cluster_clock).await
            }
            Err(why) => Attempt::unsent(Condition::Overloaded(0), why.clone()),
        };
        sender.flights.set_sent(entry.id, !matches!(attempt.reach, Reach::Unsent));
        permit.finish(destination, &attempt);
        if let (Ok(Some(token)), Reach::Failed { code: 401, .. } | Reach::Ended { code: 401, .. }) =
            (&token, &attempt.reach)
        {
            gate.tokens.forget(token);
        }
        warn(sender, gate, entry, &attempt);
        // A rewind may have happened meanwhile.
        is_in_doubt |= claim == 0 && may_have_arrived(sender, entry);
        let Some(request) = &entry.request else {
            return Ok(Some(step_after(attempt, entry, is_in_doubt, claim)));
        };
        let keeps_response = has_room_for_response(sender);
        let facts = AttemptFacts { is_in_doubt, claim, keeps_response };
        Ok(Some(requests::step_after(attempt, entry, request, facts)))
    }

    /// Whether an entry must arrive at most once.
    fn sends_once(&self, destination: &Destination, entry: &Entry) -> bool {
        // Nodes of 0.6.0 repeat a POST unless the destination forbids that.
        let is_default = self.catalog.load().version() >= ClusterVersion::SAFE_DEFAULTS;
        let is_single = match (&destination.rules, &entry.request) {
            (Some(rules), Some(request)) => {
                (is_default || rules.idempotency_keys.is_some()) && rules.sends_once(&request.method)
            }
            // Only a receiver of Standard Webhooks, which has a secret, is known to heed their ids.
            _ => is_default && destination.secrets.is_empty(),
        };
        // This node may not have learned yet of the setting under which another has made its claim.
        is_single || entry.claim != 0
    }

    /// The step that ends a webhook whose destination does not exist, or does not admit it or its machine.
    async fn refuse(&self, sender: &Sender, name: &str, due: Due) -> Result<Option<Step>, Error> {
        // It may just have been set through another node.
        self.router.confirm_catalog().await?;
        let full_name = &*sender.resolve(name);
        let Some(entry) = still_due(sender, name, due)? else { return Ok(None) };
        if self.is_over(sender, &entry) {
            tokio::time::sleep(OVERDUE_PAUSE).await;
            return Ok(None);
        }
        let (status, why) = match self.catalog.load().destinations.get(full_name) {
            Some(destination) if destination.admits(&sender.record.name) => {
                match destination.bounds().check(entry.request.as_deref()) {
                    Ok(()) => return Ok(None),
                    Err(why) => (Status::Denied, why),
                }
            }
            Some(_) => (Status::Denied, format!("the destination {full_name:?} is not open to this machine")),
            None => (Status::UnknownReceiver, format!("no destination is called {full_name:?}")),
        };
        Ok(Some(match may_have_arrived(sender, &entry) {
            true => settle(in_doubt(entry.id, &why, &[])),
            false => settle(Receipt::new(entry.id, status, why)),
        }))
    }

    /// The destination with this name in the sender's environment, if it admits the sender.
    pub(super) fn usable_destination(&self, sender: &Sender, name: &str) -> Option<Arc<Destination>> {
        self.catalog
            .load()
            .destinations
            .get(&*sender.resolve(name))
            .filter(|found| found.admits(&sender.record.name))
            .cloned()
    }
}

/// Logs an attempt that has failed, or whose response was masked.
fn warn(sender: &Sender, gate: &Gate, entry: &Entry, Attempt { reach, reason, masked, .. }: &Attempt) {
    let (machine, destination) = (&sender.record.name, &*sender.resolve(&entry.target));
    if !matches!(reach, Reach::Ended { .. }) && gate.take_warning() {
        tracing::warn!(machine, destination, id = entry.id, reason, "a webhook failed");
    } else if !masked.all.is_empty() && gate.take_warning() {
        tracing::warn!(machine, destination, id = entry.id, parts = ?masked.all, "a response was masked");
    }
}

/// Whether the outbox is within its limit. No command has paid for the responses that it keeps.
fn has_room_for_response(sender: &Sender) -> bool {
    let state = sender.replica.read_state();
    let limit = state.applied.settings.in_force().outbox_bytes;
    // A view that cannot be read shows elsewhere.
    outbox::summary(&*state.view).is_ok_and(|summary| summary.unwrap_or_default().bytes <= limit)
}

/// Lets operators see the obstacles of a destination, while the sender has webhooks for it.
fn report_obstacles(sender: &Sender, name: &str, gate: Arc<Gate>) {
    let (replica, lane) = (Arc::downgrade(&sender.replica), Lane::Destination(name.to_owned()));
    let check = move || {
        let obstacle = gate.obstacle()?;
        let state = replica.upgrade()?.read_state();
        // A view that cannot be read shows elsewhere.
        let waiting = outbox::due(&*state.view, &lane, (0, u64::MAX), 1).ok()?;
        (!waiting.is_empty()).then_some(obstacle)
    };
    sender.replica.outbox.set_check(Lane::Destination(name.to_owned()), Arc::new(check));
}

/// The entry, unless an operator has changed it or paused the outbox while it waited.
fn still_due(sender: &Sender, name: &str, due: Due) -> Result<Option<Entry>, Error> {
    check_room(sender)?;
    let state = sender.replica.read_state();
    if is_held(sender, &state)? {
        return Ok(None);
    }
    let is_same =
        |entry: &Entry| entry.kind() == Kind::Webhook && entry.target == name && entry.due_ms == due.due_ms;
    Ok(outbox::find(&*state.view, due.id)?.filter(is_same))
}

/// Whether an earlier attempt may have reached the destination.
///
/// The log has only the ends of attempts, because their starts would cost each webhook another commit. So any
/// entry from before the leader's term is in doubt. A restart, a restore and a rollback of the state also
/// reset `term_began`. An entry from the future is from before a rewind.
pub(super) fn may_have_arrived(sender: &Sender, entry: &Entry) -> bool {
    let applied = sender.replica.read_state().applied;
    entry.is_in_doubt()
        || sender.replica.outbox.is_inherited(entry.id)
        || !(applied.term_began.0..=applied.time.0).contains(&entry.created_ms)
}

/// The step that records an attempt.
fn step_after(Attempt { reach, reason, .. }: Attempt, entry: &Entry, is_in_doubt: bool, claim: u64) -> Step {
    let (asked_ms, is_unsent) = match reach {
        Reach::Unsent => (0, !is_in_doubt),
        Reach::Failed { code, .. } if claim != 0 && !is_refusal(code) => {
            return settle(in_doubt(entry.id, &reason, &[]));
        }
        Reach::Failed { retry_after_ms, .. } => (retry_after_ms, claim != 0),
        Reach::Ended { status, code, shown } => {
            // Only the machine gets the body. Without a reply, it would become the reason in listings.
            let body = if entry.reply.is_some() { shown.body } else { Bytes::new() };
            return settle(match status {
                Status::Unknown => in_doubt(entry.id, &reason, &body),
                Status::Refused if is_in_doubt || code >= 500 => in_doubt(entry.id, &reason, &body),
                _ => Receipt { code: code.into(), ..Receipt::new(entry.id, status, body) },
            });
        }
    };
    let retry_after_ms = throttle::retry_pause_ms(entry.attempts, asked_ms, time::seed());
    Step::Postpone(Postponement {
        id: entry.id,
        due_ms: entry.due_ms,
        reason,
        retry_after_ms,
        is_unsent,
        claim,
        ..Postponement::default()
    })
}

/// The outcome of a webhook that ends without success, but may have had an effect.
pub(super) fn in_doubt(id: u64, reason: &str, response: &[u8]) -> Receipt {
    let mut text = format!("{reason}, but an attempt may have taken effect");
    if !response.is_empty() {
        text = format!("{text}: {}", String::from_utf8_lossy(response));
        text.truncate(text.floor_char_boundary(RESPONSE_BYTES_MAX));
    }
    Receipt::new(id, Status::Unknown, text)
}

pub(super) fn settle(receipt: Receipt) -> Step {
    Step::Settle(Receipts::from(vec![receipt]))
}

/// The key against duplicates. It is the same in every attempt, also after a restore.
fn webhook_id(sender: &Sender, entry: &Entry) -> Result<String, Error> {
    let seed =
        if entry.lineage.is_empty() { None } else { SecretSeed::read(&*sender.replica.read_state().view)? };
    let key = match seed {
        Some(seed) => seed.outgoing_key(&entry.lineage),
        None => {
            // The time tells apart the entries of different clusters.
            let parts = [sender.record.seed_group().0, entry.created_ms, entry.id].map(u64::to_be_bytes);
            blake3::hash(parts.as_flattened()).into()
        }
    };
    Ok(format!("msg_{}", hex::encode(&key[..16])))
}

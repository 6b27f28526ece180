//! Fires a test's timers, and ends its messages and webhooks.

use std::panic::resume_unwind;

use super::guest::Input;
use super::outbox::{Entry, EntryKind};
use super::simulated::Origin;
use super::{Ended, TestHost, globals};
use crate::{Answer, Outcome, Response, Status};

/// How often timers may set further timers for the same millisecond.
const ROUNDS_MAX: u32 = 10_000;
/// The most of an outcome's body that the reason of a failure quotes.
const QUOTED_BYTES_MAX: usize = 200;
/// The library's own timers, which a node discards if a later module refuses them as unknown.
const LIBRARY_STEPS: [&[u8]; 2] = [br#"{"$migrate":{}}"#, br#"{"$index":{}}"#];
const UNKNOWN_COMMAND: u32 = 2;

/// Something that happens because time passes.
#[allow(clippy::large_enum_variant, reason = "only tests create it")]
pub enum Occurrence {
    LeaseEnd { ended: Ended, deadline_ms: u64 },
    Attempt(Attempt),
}

/// The firing of a timer or reply, or the end of a message or webhook that has no reply.
pub struct Attempt {
    pub id: u64,
    pub kind: EntryKind,
    pub at_ms: u64,
    /// The entry that a failure has left.
    pub failure: Option<Entry>,
}

impl TestHost {
    /// Advances the clock, fires the timers that become due, and ends the leases that expire. Returns these
    /// leases in order.
    ///
    /// The clock stops at each timer and at the target, and leases end at the first stop after their
    /// deadline. If the command of a timer or reply panics, it is undone and tried again later, as on a node;
    /// [`outbox`](TestHost::outbox) shows this. A request that is cancelled or overdue ends as `Unknown`.
    ///
    /// # Panics
    /// If timers keep setting timers that are due at once.
    pub fn advance(&mut self, ms: u64) -> Vec<Ended> {
        let lease_end = |occurrence| match occurrence {
            Occurrence::LeaseEnd { ended, .. } => Some(ended),
            Occurrence::Attempt(_) => None,
        };
        self.pass_time(ms).into_iter().filter_map(lease_end).collect()
    }

    pub(super) fn pass_time(&mut self, ms: u64) -> Vec<Occurrence> {
        let (until_ms, mut passed, mut rounds) = (self.time_ms() + ms, Vec::new(), 0);
        loop {
            let next = self.host.entries().next_due(until_ms);
            let (time_ms, ids) = next.unwrap_or((until_ms, Vec::new()));
            rounds = if time_ms > self.time_ms() { 1 } else { rounds + 1 };
            assert!(
                rounds <= ROUNDS_MAX,
                "timers have set timers for the same time {ROUNDS_MAX} times in a row: give them a delay"
            );
            self.host.set_time(time_ms);
            while let Some((deadline_ms, lease)) = self.host.next_due(time_ms) {
                passed.extend(self.end_lease(lease).map(|ended| Occurrence::LeaseEnd { ended, deadline_ms }));
            }
            passed.extend(ids.into_iter().filter_map(|id| self.fire(id)).map(Occurrence::Attempt));
            let has_timers = self.host.entries().next_due(until_ms).is_some();
            if time_ms == until_ms && !has_timers && self.host.next_due(until_ms).is_none() {
                return passed;
            }
        }
    }

    /// Fires one timer ahead of its time. Only for the tests that compare the libraries.
    #[doc(hidden)]
    pub fn fire_timer(&mut self, id: u64) {
        self.fire(id);
    }

    /// The entries of the outbox that wait or have failed, in the order of their ids.
    pub fn outbox(&self) -> Vec<Entry> {
        self.host.entries().all()
    }

    /// Changes the setting `outbox_bytes`, for a test of a full outbox.
    pub fn set_outbox_bytes(&mut self, bytes: usize) {
        self.host.entries().bytes_max = bytes;
    }

    /// Sends the next commands as messages from this machine, or as a client's again. If a user is set, their
    /// user is `machine:NAME`.
    pub fn set_sender(&mut self, machine: Option<&str>) {
        self.sender = machine.map(str::to_owned);
    }

    /// Ends a message, webhook or request with this outcome, and applies its reply, if it has one.
    ///
    /// # Panics
    /// If no message or webhook with this id is waiting.
    pub fn settle(&mut self, id: u64, status: Status, code: u32, body: impl AsRef<[u8]>) {
        self.respond(id, status, code, body, Response::default());
    }

    /// Like [`settle`](TestHost::settle), with the rest of a request's response.
    ///
    /// # Panics
    /// Also if a cut response is `Answered`, which a node never reports.
    pub fn respond(
        &mut self,
        id: u64,
        status: Status,
        code: u32,
        body: impl AsRef<[u8]>,
        response: Response,
    ) {
        let sent = self.sent(id).unwrap_or_else(|why| panic!("{why}"));
        self.end(sent, Outcome { id, status, code, body: body.as_ref().to_vec() }, response);
    }

    /// The waiting message or webhook with this id.
    pub(super) fn sent(&self, id: u64) -> Result<Entry, String> {
        let sent = self.host.entries().get(id).filter(|entry| entry.is_under_way()).cloned();
        sent.ok_or_else(|| format!("no message or webhook with the id {id} is waiting"))
    }

    pub(super) fn end(&mut self, sent: Entry, outcome: Outcome, response: Response) -> Attempt {
        let is_possible = !response.is_cut || outcome.status != Status::Answered;
        assert!(is_possible, "a cut response is never `answered`: use `unknown`");
        let (id, kind) = (sent.id, if sent.reply.is_some() { EntryKind::Reply } else { sent.kind });
        self.host.entries().remove(id);
        if let Some(payload) = sent.reply {
            let (outcome, response) = (Some(outcome), sent.request.is_some().then_some(response));
            self.run_once(Entry {
                kind,
                payload,
                reply: None,
                request: None,
                start_ms: 0,
                outcome,
                response,
                ..sent
            });
        } else if outcome.status != Status::Answered {
            let failed = sent.failed(reason(outcome.status, outcome.code, &outcome.body), self.time_ms());
            self.host.entries().insert(failed);
        }
        self.attempt(id, kind)
    }

    /// Fires a timer or reply, unless it has been cancelled.
    fn fire(&mut self, id: u64) -> Option<Attempt> {
        let entry = self.host.entries().get(id).cloned()?;
        if entry.request.is_some() {
            let why =
                if entry.is_cancelled { "the request was cancelled" } else { "the deadline has passed" };
            let outcome = Outcome { id, status: Status::Unknown, code: 0, body: why.into() };
            return Some(self.end(entry, outcome, Response::default()));
        }
        let kind = entry.kind;
        if entry.interval_ms > 0 {
            self.tick(entry);
        } else {
            // The command may need the room for its next timer.
            self.host.entries().remove(id);
            self.run_once(entry);
        }
        Some(self.attempt(id, kind))
    }

    /// Reads the result of an attempt from the entry that it has left.
    fn attempt(&self, id: u64, kind: EntryKind) -> Attempt {
        let has_failed = |entry: &&Entry| entry.is_failed || !entry.reason.is_empty();
        let failure = self.host.entries().get(id).filter(has_failed).cloned();
        Attempt { id, kind, at_ms: self.time_ms(), failure }
    }

    /// Applies a timer or reply that is not stored, and stores it unless it succeeds.
    fn run_once(&mut self, entry: Entry) {
        let entry = match self.run_command(&entry) {
            Some(Ok(_)) => return,
            Some(Err(refusal))
                if refusal.code == UNKNOWN_COMMAND && LIBRARY_STEPS.contains(&&*entry.payload) =>
            {
                return;
            }
            Some(refused) if self.host.awaits_index(&refused) => {
                entry.postponed(reason_of(&refused), self.time_ms())
            }
            Some(refused) => entry.failed(reason_of(&refused), self.time_ms()),
            None => entry.crashed(self.time_ms()),
        };
        self.host.entries().insert(entry);
    }

    /// Applies a repeating timer. It stays stored meanwhile, so that its command can cancel it.
    fn tick(&mut self, timer: Entry) {
        let answer = self.run_command(&timer);
        if self.host.entries().remove(timer.id).is_none() {
            return;
        }
        let timer = match answer {
            Some(answer) if self.host.awaits_index(&answer) => {
                timer.postponed(reason_of(&answer), self.time_ms())
            }
            Some(answer) => timer.ticked(reason_of(&answer), self.time_ms()),
            None => timer.crashed(self.time_ms()),
        };
        self.host.entries().insert(timer);
    }

    /// Applies the command of a timer or reply. `None` if it crashed.
    fn run_command(&mut self, entry: &Entry) -> Option<Answer> {
        let reply = |outcome| Origin::Reply(outcome, entry.response.clone());
        let origin = entry.outcome.clone().map_or(Origin::Timer(entry.id), reply);
        match self.try_input(&Input::Command(&entry.payload), origin) {
            Err(panic) if globals::is_finding(&*panic) => resume_unwind(panic),
            answer => answer.ok(),
        }
    }
}

/// The reason that operators see for a refusal; empty for an answer.
fn reason_of(answer: &Answer) -> String {
    let refusal = answer.as_ref().err();
    refusal
        .map(|refusal| reason(Status::Refused, refusal.code, refusal.message.as_bytes()))
        .unwrap_or_default()
}

fn reason(status: Status, code: u32, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES_MAX)]);
    if status == Status::Refused { format!("refused with code {code}: {text}") } else { text.into_owned() }
}

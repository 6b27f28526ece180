//! The outbox of a machine in memory: fires its timers, and lets the caller stand in for other machines and
//! for destinations. Nothing is delivered anywhere.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::host::{Done, Host};
use crate::error::{Error, Fault};
use crate::machine::apply::Note;
use crate::machine::batch::{Act, Operation};
use crate::machine::outbox::{
    self, Delivery, Entry, Envelope, Ids, Kind, Lane, PAYLOAD_BYTES_MAX, Receipt, Receipts, Status, Step,
};
use crate::machine::outcome::{Outcome, Refusal};

/// The firing of a timer or reply, or the end of a message or webhook that has no reply.
#[derive(Debug)]
pub struct Attempt {
    pub id: u64,
    pub kind: Kind,
    pub at_ms: u64,
    /// `None` after a success.
    pub failure: Option<AttemptFailure>,
}

/// Why an attempt failed, and when the next one is due.
#[derive(Debug)]
pub struct AttemptFailure {
    pub reason: String,
    /// `None` if the entry is kept as failed.
    pub next_ms: Option<u64>,
}

impl Host {
    /// The entries that wait or have failed, by id.
    pub fn outbox(&self) -> Result<Vec<Entry>, Fault> {
        let mut entries = Vec::new();
        for is_failed in [false, true] {
            outbox::list(&*self.view(), is_failed, 0, |entry| {
                entries.push(entry);
                ControlFlow::Continue(())
            })?;
        }
        entries.sort_by_key(|entry| entry.id);
        Ok(entries)
    }

    /// The message or webhook with this id.
    ///
    /// # Errors
    /// `NotFound` unless it waits.
    pub fn sent(&self, id: u64) -> Result<Entry, Error> {
        let is_sent = |entry: &Entry| matches!(entry.kind(), Kind::Message | Kind::Webhook);
        let missing = || Error::NotFound(format!("no message or webhook {id} waits; `outbox` lists them"));
        outbox::find(&*self.view(), id)?.filter(is_sent).ok_or_else(missing)
    }

    /// Ends a message or webhook with this outcome, and applies its reply.
    pub fn settle(&mut self, receipt: Receipt) -> Result<(Attempt, Done), Error> {
        let sent = self.sent(receipt.id)?;
        let kind = if sent.reply.is_some() { Kind::Reply } else { sent.kind() };
        self.attempt(sent.id, kind, Step::Settle(Receipts::from(vec![receipt])))
    }

    /// Applies a command as a message from the machine `sender`. The batch has the command's own outcome. If
    /// commands have a user, the message has the sender's, as in a cluster with users.
    pub fn receive(&mut self, sender: &str, command: Bytes) -> Result<Done, Error> {
        if command.len() > PAYLOAD_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the command has {} bytes, but a message has at most {PAYLOAD_BYTES_MAX}",
                command.len()
            )));
        }
        // The index rises as ids must, and returns with the receiver's last id when a snapshot is restored.
        let message = Envelope { id: self.head().index.next().0, command, wants_answer: true };
        let delivery = Delivery { sender: sender.to_owned(), messages: vec![message], ..Delivery::default() };
        let user = if self.user.is_empty() { String::new() } else { outbox::user_of(sender) };
        let mut done = self.submit(vec![Operation { user, ..Act::Deliver(delivery).into() }])?;
        done.outcomes[0].outcome = outcome_of_message(&done)?;
        Ok(done)
    }

    /// The timer or reply that is due first, unless that is after `until_ms`. A request counts as due at its
    /// deadline.
    pub(super) fn next_timer(&self, until_ms: u64) -> Result<Option<Entry>, Fault> {
        if outbox::summary(&*self.view())?.is_none_or(|summary| summary.is_paused) {
            return Ok(None);
        }
        let first = |lane| outbox::due(&*self.view(), &lane, (0, until_ms), 1);
        let firsts = [first(Lane::Timers)?, first(Lane::Deadlines)?].concat();
        match firsts.iter().map(|due| (due.due_ms, due.id)).min() {
            Some((due_ms, id)) => Ok(outbox::find(&*self.view(), id)?.map(|entry| Entry { due_ms, ..entry })),
            None => Ok(None),
        }
    }

    /// Fires a timer or reply that is due. An overdue request ends as `unknown`, the hardest case.
    pub fn fire(&mut self, entry: &Entry) -> Result<(Attempt, Done), Error> {
        if let Some(request) = &entry.request {
            return self.settle(Receipt::new(entry.id, Status::Unknown, request.ending()));
        }
        self.attempt(entry.id, entry.kind(), Step::Fire(Ids { ids: vec![entry.id] }))
    }

    /// Applies a step, and reads its result from the entry that it leaves.
    fn attempt(&mut self, id: u64, kind: Kind, step: Step) -> Result<(Attempt, Done), Error> {
        let done = self.submit(vec![step.into()])?;
        let mut left = outbox::find(&*self.view(), id)?.filter(|entry| !entry.reason.is_empty());
        outbox::list(&*self.view(), true, id - 1, |failed| {
            if failed.id == id {
                left = Some(failed);
            }
            ControlFlow::Break(())
        })?;
        let failure = left.map(|entry| AttemptFailure {
            next_ms: (!entry.is_failed).then_some(entry.due_ms),
            reason: entry.reason,
        });
        Ok((Attempt { id, kind, at_ms: self.now_ms(), failure }, done))
    }
}

/// The outcome of the only message of a delivery, as a client would get it.
fn outcome_of_message(done: &Done) -> Result<Outcome, Error> {
    let Outcome::Ok(answer) = &done.last().outcome else { return Ok(done.last().outcome.clone()) };
    let receipt = Receipts::decode(answer.clone()).ok().and_then(|mut ended| ended.receipts.pop());
    let receipt = receipt.ok_or_else(|| Fault::new("a delivery has no outcome; please report this bug"))?;
    let crash = done.notes.iter().find_map(|note| match note {
        Note::Unattended(_, _, code) => Some(*code),
        _ => None,
    });
    match (receipt.status(), crash) {
        (Status::Answered, _) => Ok(Outcome::Ok(receipt.body)),
        (Status::Refused, _) => {
            let message = String::from_utf8_lossy(&receipt.body).into_owned();
            Ok(Outcome::Refused(Refusal { code: receipt.code, message }))
        }
        (_, Some(code)) => Ok(Outcome::Host(code)),
        (_, None) => Err(Error::Guest(format!("the sender gets no answer: {receipt}"))),
    }
}

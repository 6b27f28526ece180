//! The operations on a machine's own outbox. Each checks the entries that it names, so one that is early,
//! late or repeated does no harm.

use bytes::Bytes;
use prost::Message;

use super::accounts::LogPoint;
use super::calls::Origin;
use super::entry::{Entry, Kind, Receipt, Receipts, Status};
use super::lineage::Lineage;
use super::rows::{self, Outbox};
use super::ticks::Ticks;
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::apply::{Abort, BatchRun, done};
use crate::machine::batch::{Act, Operation};
use crate::machine::crashes::Source;
use crate::machine::erasure::ErasedPart;
use crate::machine::guest::Input;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::quota::Owner;
use crate::machine::table_editor::shown;
use crate::machine::triggers::FailedOccurrence;

/// The pause after the first failed attempt. Each further one doubles it.
const PAUSE_MS_FIRST: u64 = 1_000;
const PAUSE_MS_MAX: u64 = 60 * 60 * 1_000;
/// The longest pause that a destination can ask for: a day.
const RETRY_AFTER_MS_MAX: u64 = 24 * PAUSE_MS_MAX;
/// A fork continues the ids at this many for each millisecond since the Unix epoch, as it does revisions.
const IDS_PER_MS: u64 = 1_000;

/// An operation on a machine's outbox.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct OutboxStep {
    #[prost(oneof = "Step", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub step: Option<Step>,
    /// The owners of its entries whose limits have changed since. From cluster version 9 on.
    #[prost(message, repeated, tag = "30")]
    pub owners: Vec<Owner>,
}

/// The kinds of [`OutboxStep`].
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Step {
    /// Applies the commands of those timers and replies that are due, in this order.
    #[prost(message, tag = "1")]
    Fire(Ids),
    /// Ends messages or webhooks, and applies their replies.
    #[prost(message, tag = "2")]
    Settle(Receipts),
    /// Records a failed attempt of a webhook.
    #[prost(message, tag = "3")]
    Postpone(Postponement),
    /// Pauses the outbox, or resumes it.
    #[prost(bool, tag = "4")]
    Pause(bool),
    /// Makes entries due at once whose last attempt failed. The answer has the [`Ids`] of those.
    #[prost(message, tag = "5")]
    Retry(Ids),
    /// Deletes entries, except replies that were never tried. The answer has the [`Ids`] of those deleted.
    #[prost(message, tag = "6")]
    Drop(Ids),
    /// Treats the outbox as a fork does, in a restore that keeps the history.
    #[prost(message, tag = "7")]
    Fork(()),
    /// Follows a fork: skips the ids up to this one, which receivers have seen. From cluster version 9 on.
    #[prost(uint64, tag = "8")]
    SkipIds(u64),
    /// Records the start of an attempt, unless the request may have arrived. From cluster version 11 on.
    #[prost(message, tag = "9")]
    Claim(Claim),
    /// Ends an occurrence of a schedule whose command crashes, and keeps it as a failed timer. From cluster
    /// version 12 on.
    #[prost(message, tag = "10")]
    KeepOccurrence(Box<FailedOccurrence>),
}

impl From<Step> for Operation {
    fn from(step: Step) -> Operation {
        Act::Outbox(OutboxStep { step: Some(step), owners: Vec::new() }).into()
    }
}

/// The ids of entries.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Ids {
    #[prost(uint64, repeated, tag = "1")]
    pub ids: Vec<u64>,
}

/// The start of an attempt of a request or webhook that is sent at most once.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Claim {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// A random number other than 0, by which the leader recognizes its own claim.
    #[prost(fixed64, tag = "2")]
    pub token: u64,
}

impl Claim {
    /// The token for a webhook that gets no attempt, because an unrecorded one may have arrived.
    pub const SPENT: u64 = 1;
}

/// A failed attempt of a webhook.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Postponement {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The entry's due time when the attempt began. It identifies the attempt.
    #[prost(uint64, tag = "2")]
    pub due_ms: u64,
    #[prost(string, tag = "3")]
    pub reason: String,
    /// The least pause, which the destination asked for or the leader chose.
    #[prost(uint64, tag = "4")]
    pub retry_after_ms: u64,
    /// Whether no attempt so far got a connection. Ignored before cluster version 9.
    #[prost(bool, tag = "5")]
    pub is_unsent: bool,
    /// For a request: the HTTP status; 0 without a response.
    #[prost(uint32, tag = "6")]
    pub code: u32,
    /// The token of the attempt's claim, which ends with it; 0 without one.
    #[prost(fixed64, tag = "7")]
    pub claim: u64,
    /// For a request: the response, which the reply gets if no later one follows.
    #[prost(message, optional, boxed, tag = "8")]
    pub response: Option<Box<Receipt>>,
}

impl BatchRun<'_> {
    /// Applies [`Act::Outbox`].
    pub(in crate::machine) fn outbox_step(&mut self, step: &OutboxStep) -> Result<Outcome, Abort> {
        self.deferred.owners.clone_from(&step.owners);
        match &step.step {
            Some(Step::Fire(due)) => due.ids.iter().try_for_each(|id| self.fire(*id))?,
            Some(Step::Settle(ended)) => {
                ended.receipts.iter().try_for_each(|receipt| self.settle(receipt, ended.source))?
            }
            Some(Step::Postpone(postponement)) => self.postpone(postponement)?,
            Some(Step::Pause(true)) => self.outbox().update(|summary| summary.is_paused = true)?,
            Some(Step::Pause(false)) => self.outbox().resume()?,
            Some(Step::Retry(named)) => return Ok(self.change_each(named, retry)?),
            Some(Step::Drop(named)) => return Ok(self.change_each(named, drop_entry)?),
            Some(Step::Fork(())) => self.fork_outbox()?,
            Some(Step::SkipIds(seen)) => self.outbox().update(|summary| summary.skip_to(*seen))?,
            Some(Step::Claim(claim)) => self.claim(*claim)?,
            Some(Step::KeepOccurrence(occurrence)) => self.keep_occurrence(occurrence)?,
            None => return Ok(Outcome::Host(HostCode::Invalid)),
        }
        Ok(done())
    }

    /// Pauses the outbox of a restored or recovered machine, and skips the ids that its lost history may have
    /// used: receivers would take new messages with those for repetitions.
    pub(in crate::machine) fn fork_outbox(&mut self) -> Result<(), Fault> {
        let Some(summary) = self.outbox().summary()? else { return Ok(()) };
        let last_id = self.skip(summary.last_id, IDS_PER_MS);
        let has_accounts = self.version >= ClusterVersion::ACCOUNTS;
        self.outbox().update(|summary| {
            if has_accounts {
                summary.skip_to(last_id);
            }
            (summary.last_id, summary.is_paused) = (last_id, true);
        })
    }

    pub(super) fn outbox(&mut self) -> Outbox<'_> {
        let (now_ms, version) = (self.time_ms, self.version);
        Outbox { overlay: self.host_rows().0, now_ms, version }
    }

    fn is_paused(&mut self) -> Result<bool, Fault> {
        Ok(self.outbox().summary()?.is_some_and(|summary| summary.is_paused))
    }

    fn fire(&mut self, id: u64) -> Result<(), Abort> {
        if !self.may_run_deferred() {
            return Ok(());
        }
        let Some(entry) = self.outbox().find(id)? else { return Ok(()) };
        let is_command = matches!(entry.kind(), Kind::Timer | Kind::Reply);
        if !is_command || entry.is_failed || entry.due_ms > self.time_ms || self.is_paused()? {
            return Ok(());
        }
        if entry.interval_ms > 0 {
            return self.tick(entry);
        }
        // The command may need the room for its next timer.
        self.outbox().remove(&entry)?;
        self.run_once(entry)
    }

    /// Applies a timer or reply that is not stored, and stores it unless it succeeds.
    fn run_once(&mut self, entry: Entry) -> Result<(), Abort> {
        let receipt = self.run_command(&entry)?;
        if self.is_obsolete_step(&entry, &receipt) {
            self.note_warning("a migration has stopped, because the present module does not have it".into());
            return Ok(());
        }
        self.count_lost_task(&entry, &receipt);
        let entry = match receipt.status() {
            Status::Answered => return Ok(()),
            Status::Refused if self.is_index_missing(receipt.code)? => {
                let due_ms = self.next_attempt_ms(entry.start_ms.max(entry.created_ms));
                Entry { due_ms, reason: receipt.to_string(), ..entry }
            }
            Status::Refused => failed(entry, &receipt),
            _ => self.after_failure(entry, receipt.to_string(), 0),
        };
        self.outbox().insert(entry)?;
        Ok(())
    }

    /// Applies a repeating timer. It stays stored meanwhile, so that its command can cancel it.
    fn tick(&mut self, timer: Entry) -> Result<(), Abort> {
        let receipt = self.run_command(&timer)?;
        if self.outbox().find(timer.id)?.is_none() {
            return Ok(());
        }
        self.outbox().remove(&timer)?;
        let ticks = self.time_ms.saturating_sub(timer.start_ms) / timer.interval_ms + 1;
        let due_ms = timer.start_ms + ticks * timer.interval_ms;
        if self.is_index_missing(receipt.code)? {
            let due_ms = self.next_attempt_ms(due_ms - timer.interval_ms);
            self.outbox().insert(Entry { due_ms, ..timer })?;
            return Ok(());
        }
        let timer = Entry { ticks: self.count_tick(&timer, &receipt), ..timer };
        let timer = match receipt.status() {
            Status::Answered => Entry { due_ms, attempts: 0, reason: String::new(), ..timer },
            Status::Refused => Entry { due_ms, attempts: 0, reason: receipt.to_string(), ..timer },
            _ => self.after_failure(timer, receipt.to_string(), 0),
        };
        self.outbox().insert(timer)?;
        Ok(())
    }

    fn run_command(&mut self, entry: &Entry) -> Result<Receipt, Abort> {
        let (source, origin) = match &entry.receipt {
            Some(receipt) => (Source::Reply, Origin::Reply(receipt.clone())),
            None => (Source::Timer, Origin::Timer(entry.id)),
        };
        self.charge_owner_of(entry);
        // The ticks of a repeating timer would all have the same one.
        let lineage = if entry.interval_ms == 0 { Lineage::read(&entry.lineage) } else { None };
        let lineage = lineage.map(|it| entry.receipt.as_ref().map_or(it, |receipt| it.after(receipt)));
        let sender = self.call_state().packed_user().to_owned();
        if !entry.schedule.is_empty() {
            self.call_state().set_user(&entry.schedule);
        }
        let receipt = self.command_from(source, origin, lineage, entry.id, entry.payload.clone())?;
        self.call_state().set_user(&sender);
        if entry.attempts == 0 && receipt.status() == Status::Failed && is_limit(&receipt.body) {
            let owner =
                entry.owner.as_ref().map(|owner| format!(" of {}", shown(&owner.user))).unwrap_or_default();
            self.note_warning(format!(
                "the {} {}{owner} is blocked: {receipt}",
                entry.kind().name(),
                entry.id
            ));
        }
        Ok(receipt)
    }

    /// Applies the command of the entry `id`, which is this machine's or its sender's.
    pub(super) fn command_from(
        &mut self,
        source: Source,
        origin: Origin,
        lineage: Option<Lineage>,
        id: u64,
        command: Bytes,
    ) -> Result<Receipt, Abort> {
        self.call_state().set_origin(origin);
        self.call_state().set_lineage(lineage);
        let command_bytes = command.len();
        let outcome = self.unattended_input(source, Input::Command(command))?;
        self.count_deferred(command_bytes, &outcome);
        self.call_state().set_origin(Origin::Other);
        self.call_state().set_lineage(None);
        Ok(match outcome {
            Outcome::Ok(answer) => Receipt::new(id, Status::Answered, answer),
            Outcome::Refused(refusal) => {
                Receipt { code: refusal.code, ..Receipt::new(id, Status::Refused, refusal.message) }
            }
            Outcome::Host(code) => Receipt::new(id, Status::Failed, reason_of(code)),
        })
    }

    /// The entry after an attempt that may succeed later: postponed, or failed if it has no attempt left.
    fn after_failure(&self, entry: Entry, reason: String, pause_ms_min: u64) -> Entry {
        let attempts = entry.attempts + 1;
        if u64::from(attempts) >= self.settings.in_force().delivery_attempts {
            return Entry { attempts, reason, is_failed: true, due_ms: 0, ..entry };
        }
        let pause_ms = (PAUSE_MS_FIRST << entry.attempts.min(20)).min(PAUSE_MS_MAX).max(pause_ms_min);
        Entry { attempts, reason, due_ms: self.time_ms + pause_ms, ..entry }
    }

    fn settle(&mut self, receipt: &Receipt, source: Option<LogPoint>) -> Result<(), Abort> {
        let is_sent =
            |entry: &Entry| matches!(entry.kind(), Kind::Message | Kind::Webhook) && !entry.is_failed;
        let Some(entry) = self.outbox().find(receipt.id)?.filter(is_sent) else { return Ok(()) };
        // The receiver keeps the outcome for the next delivery. A later reply could overtake a stored one.
        if entry.kind() == Kind::Message && !self.may_run_deferred() {
            return Ok(());
        }
        self.outbox().remove(&entry)?;
        let is_applied = self.outbox().confirm(&entry, receipt, source)?;
        match reply_to(&entry, receipt.clone()) {
            Some(reply) if self.is_paused()? || !self.may_run_deferred() => {
                self.outbox().insert(reply)?;
            }
            Some(reply) => self.run_once(reply)?,
            None if is_applied || receipt.status() == Status::Answered => {}
            None => drop(self.outbox().insert(failed(entry, receipt))?),
        }
        Ok(())
    }

    fn keep_occurrence(&mut self, occurrence: &FailedOccurrence) -> Result<(), Fault> {
        let FailedOccurrence { user, previous_ms, at_ms, command } = occurrence;
        if self.pass_occurrence(user, *previous_ms, *at_ms)? {
            let timer = Entry {
                payload: command.clone(),
                schedule: user.clone(),
                created_ms: self.time_ms,
                start_ms: *at_ms,
                ..Entry::default()
            };
            let receipt = Receipt::new(
                0,
                Status::Failed,
                format!("an occurrence of {user} crashed until the next was due"),
            );
            self.outbox().insert(failed(timer, &receipt))?;
        }
        Ok(())
    }

    fn claim(&mut self, Claim { id, token }: Claim) -> Result<(), Fault> {
        let summary = self.outbox().summary()?.unwrap_or_default();
        let has_webhooks = self.version >= ClusterVersion::SAFE_DEFAULTS;
        let may_claim = |entry: &Entry| match (&entry.request, token) {
            (Some(_), _) => entry.is_claimable(&summary),
            (None, Claim::SPENT) => has_webhooks && entry.kind() == Kind::Webhook && entry.claim == 0,
            (None, _) => has_webhooks && !entry.is_failed && entry.is_claimable(&summary),
        };
        let Some(entry) = self.outbox().find(id)?.filter(may_claim) else { return Ok(()) };
        self.outbox().remove(&entry)?;
        self.outbox().insert(Entry { claim: token, ..entry }).map(drop)
    }

    fn postpone(&mut self, postponement: &Postponement) -> Result<(), Fault> {
        let Postponement { id, due_ms, reason, retry_after_ms, is_unsent, code, claim, response } =
            postponement;
        // A cancellation or a rewind changes the due time of a request, whose attempt must count even so.
        // A claim changes the due time of a webhook, but names the attempt.
        let is_current = |entry: &Entry| {
            entry.due_ms == *due_ms || entry.request.is_some() || (*claim != 0 && entry.claim == *claim)
        };
        let keeps_doubts = self.version >= ClusterVersion::SAFE_DEFAULTS;
        let is_meant = |entry: &Entry| {
            entry.kind() == Kind::Webhook && !entry.is_failed && (keeps_doubts || is_current(entry))
        };
        let Some(mut entry) = self.outbox().find(*id)?.filter(is_meant) else { return Ok(()) };
        self.outbox().remove(&entry)?;
        if !is_current(&entry) {
            // A retry has overtaken the attempt, of which only the doubt counts.
            let claim = if entry.claim == *claim { 0 } else { entry.claim };
            let entry = Entry { claim, is_unsent: entry.is_unsent && *is_unsent, ..entry };
            return self.outbox().insert(entry).map(drop);
        }
        if let Some(request) = &mut entry.request {
            if *code != 0 {
                request.last_code = *code;
                entry.last_response.clone_from(response);
            }
            if entry.claim == *claim {
                entry.claim = 0;
            }
            // Only its deadline limits its attempts, so it is never kept as failed.
            let (attempts, is_unsent) =
                (entry.attempts.saturating_add(1), *is_unsent && !entry.is_in_doubt());
            let due_ms = self.time_ms + RETRY_AFTER_MS_MAX.min(*retry_after_ms);
            let entry = Entry { attempts, is_unsent, due_ms, reason: reason.clone(), ..entry };
            return self.outbox().insert(entry).map(drop);
        }
        if entry.claim == *claim {
            entry.claim = 0;
        }
        let entry = self.after_failure(entry, reason.clone(), RETRY_AFTER_MS_MAX.min(*retry_after_ms));
        let is_unsent = *is_unsent && self.version >= ClusterVersion::DEFERRED_LIMITS;
        self.outbox().insert(Entry { is_unsent, ..entry }).map(drop)
    }

    /// Drops or counts a stored entry, if it belongs to the erased user.
    pub(in crate::machine) fn erase_entry(
        &mut self,
        user: &str,
        row: Bytes,
        drops_timers: bool,
        part: &mut ErasedPart,
    ) -> Result<(), Fault> {
        let entry: Entry = rows::decode(row)?;
        if entry.owner.as_ref().is_none_or(|owner| owner.user != user) {
            return Ok(());
        }
        if drops_timers && entry.kind() == Kind::Timer && !super::is_library_step(&entry.payload) {
            part.timers += 1;
            return self.outbox().remove(&entry);
        }
        part.entries_left += 1;
        Ok(())
    }

    /// Applies an operator's change to each entry, and answers with the ids of those that it has changed.
    fn change_each(
        &mut self,
        named: &Ids,
        change: fn(&mut Outbox, Entry) -> Result<bool, Fault>,
    ) -> Result<Outcome, Fault> {
        let (mut outbox, mut changed) = (self.outbox(), Ids::default());
        for &id in &named.ids {
            if let Some(entry) = outbox.find(id)?
                && change(&mut outbox, entry)?
            {
                changed.ids.push(id);
            }
        }
        Ok(Outcome::Ok(changed.encode_to_vec().into()))
    }
}

fn retry(outbox: &mut Outbox, entry: Entry) -> Result<bool, Fault> {
    if entry.failures() == 0 {
        return Ok(false);
    }
    outbox.remove(&entry)?;
    // The receiver has seen the id of a failed message, and would not apply it again.
    let id = if entry.kind() == Kind::Message { 0 } else { entry.id };
    let ticks = entry.ticks.map(|ticks| Ticks { refusals: 0, ..ticks });
    // An attempt may be under way. Before cluster version 12, its failure is recorded only for a request.
    let is_recorded = entry.request.is_some() || outbox.version >= ClusterVersion::SAFE_DEFAULTS;
    let entry = Entry { ticks, is_unsent: entry.is_unsent && is_recorded, ..entry };
    // A webhook that is sent at most once gets a new id, because the operator asks for a second attempt.
    let (id, entry) = match entry.is_failed && entry.claim != 0 {
        true => (0, Entry { claim: 0, is_unsent: true, ..entry }),
        false => (id, entry),
    };
    outbox.insert(Entry { id, due_ms: 0, attempts: 0, is_failed: false, ..entry })?;
    Ok(true)
}

fn drop_entry(outbox: &mut Outbox, entry: Entry) -> Result<bool, Fault> {
    // A repeated drop must not delete the reply that the first one made.
    if entry.kind() == Kind::Reply && entry.reason.is_empty() {
        return Ok(false);
    }
    outbox.remove(&entry)?;
    let receipt = Receipt::new(entry.id, Status::Unknown, "an operator dropped it");
    // With an id of its own, the reply is also safe from a repetition after it has crashed.
    let id = if outbox.version >= ClusterVersion::DEFERRED_LIMITS { 0 } else { entry.id };
    reply_to(&entry, receipt).map(|reply| outbox.insert(Entry { id, ..reply })).transpose()?;
    Ok(true)
}

/// The reply to a message or webhook, if its sender asked for one.
fn reply_to(sent: &Entry, mut receipt: Receipt) -> Option<Entry> {
    if sent.request.is_some() {
        receipt.response.get_or_insert_default();
    }
    Some(Entry {
        id: sent.id,
        kind: Kind::Reply as i32,
        payload: sent.reply.clone()?,
        target: sent.target.clone(),
        created_ms: sent.created_ms,
        receipt: Some(receipt),
        owner: sent.owner.clone(),
        lineage: sent.lineage.clone(),
        ..Entry::default()
    })
}

/// The entry after an attempt that a repetition would not change.
fn failed(entry: Entry, receipt: &Receipt) -> Entry {
    Entry { attempts: entry.attempts + 1, reason: receipt.to_string(), is_failed: true, due_ms: 0, ..entry }
}

/// Whether the reason of a failed attempt is a limit of the machine or of a user.
pub fn is_limit(reason: &[u8]) -> bool {
    [HostCode::StateFull, HostCode::UserStateFull]
        .into_iter()
        .any(|code| reason_of(code).as_bytes() == reason)
}

/// The reason for a host code. It is replicated, so its wording must stay.
fn reason_of(code: HostCode) -> &'static str {
    match code {
        HostCode::Trapped => "the command crashed",
        HostCode::Exhausted => "the command ran out of fuel",
        HostCode::StateFull => "the command would exceed the setting `state_bytes_max`",
        _ => "the command would exceed a limit of its user",
    }
}

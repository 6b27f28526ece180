//! The steps for timers, messages, webhooks and requests.
//!
//! Promises: a machine's timers fire in the order of their times, and never early. The messages to a receiver
//! arrive at most once and in order, and so do their outcomes. A webhook or request that has taken effect
//! ends as `answered` or `unknown`.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::{Map, Value};

use super::script::{EntryName, Settlement, StepAction};
use super::world::{SimulatedWorld, outcome_text};
use crate::cli::duration;
use crate::interface::migrations::{MIGRATIONS_QUERY, table_migrations};
use crate::machine::outbox::{Entry, Kind, Lane, Receipt, Status};
use crate::machine::outcome::Outcome;
use crate::tables::INDEX_NOT_READY_CODE;
use crate::trial::{Attempt, Done, START_MS};

/// The name under which the commands of a machine without types are counted.
pub const UNTYPED: &str = "(commands)";
const MIGRATE: &str = "$migrate";

#[derive(Clone)]
pub struct WaitingEntry {
    pub name: EntryName,
    pub entry: Entry,
    /// The outcome at the receiver, once it has arrived there.
    pub arrival: Option<Receipt>,
    /// How often it has arrived. A request that was over from its start has no attempts left.
    pub attempts: usize,
    /// For an event: the changes of its hook's machine at the last refusal.
    pub refused_at: Option<u64>,
}

impl WaitingEntry {
    pub fn is_timer(&self) -> bool {
        self.name.target.is_empty()
    }

    /// The ways in which it can go wrong. Without a reply, those would leave it to an operator.
    pub fn faults(&self) -> &'static [Settlement] {
        let is_request = self.entry.request.is_some();
        match (&self.entry.reply, &self.arrival, self.entry.kind()) {
            (None, ..) => &[],
            (_, Some(_), _) if is_request => &[Settlement::Unknown, Settlement::Cut],
            (_, None, _) if is_request && self.attempts > 0 => &[Settlement::Failed, Settlement::Unknown],
            (_, None, _) if is_request => {
                &[Settlement::Refused, Settlement::Failed, Settlement::Unknown, Settlement::Cut]
            }
            (_, Some(_), _) => &[Settlement::Unknown],
            (_, None, Kind::Webhook) => &[Settlement::Refused, Settlement::Unknown],
            (_, None, _) => &[Settlement::Failed, Settlement::Unknown],
        }
    }
}

impl SimulatedWorld<'_> {
    /// Names a machine's new entries after the present step, and forgets those that have ended.
    pub fn read_outbox(&mut self, position: usize) -> Result<()> {
        let machine = &mut self.machines[position];
        let mut known = std::mem::take(&mut machine.waiting);
        for entry in machine.host.outbox()?.into_iter().filter(|entry| !entry.is_failed) {
            let waiting = match known.remove(&entry.id).filter(|it| it.entry.kind == entry.kind) {
                Some(waiting) => WaitingEntry { entry, ..waiting },
                None => {
                    let target =
                        if entry.lane() == Lane::Timers { String::new() } else { entry.target.clone() };
                    let name = EntryName { machine: position, target, cause: self.label, ordinal: 0 };
                    let ordinal = self.ordinals.entry(name.clone()).or_default();
                    *ordinal += 1;
                    let name = EntryName { ordinal: *ordinal, ..name };
                    let is_over = entry.request.as_ref().is_some_and(|it| it.is_over(self.now_ms));
                    let attempts = if is_over { usize::MAX } else { 0 };
                    WaitingEntry { name, entry, arrival: None, attempts, refused_at: None }
                }
            };
            machine.waiting.insert(waiting.entry.id, waiting);
        }
        Ok(())
    }

    fn find(&self, name: &EntryName) -> Option<&WaitingEntry> {
        self.machines[name.machine].waiting.values().find(|it| it.name == *name)
    }

    /// The next timer of each machine.
    pub fn next_timers(&self) -> impl Iterator<Item = &WaitingEntry> {
        self.machines.iter().filter_map(|machine| {
            machine.waiting.values().filter(|it| it.is_timer()).min_by_key(|it| it.entry.due_ms)
        })
    }

    /// The webhooks, and the first message of each lane. With `is_delivery`, only those that can arrive.
    pub fn next_sent(&self, is_delivery: bool) -> impl Iterator<Item = &WaitingEntry> {
        let mut lanes = BTreeSet::new();
        let sent =
            self.machines.iter().flat_map(|machine| machine.waiting.values()).filter(|it| !it.is_timer());
        sent.filter(move |it| !self.is_held(it) && (!is_delivery || self.may_arrive(it))).filter(move |&it| {
            it.entry.kind() == Kind::Webhook || lanes.insert((it.name.machine, &it.name.target))
        })
    }

    /// The next step towards an idle application; `None` if it is idle.
    pub fn unfinished(&self) -> Option<StepAction> {
        let timer = self.next_timers().find(|it| it.entry.due_ms <= self.now_ms);
        let sent = self.next_sent(false).next().map(|it| match self.hook_of(it) {
            Some(_) => StepAction::Deliver(it.name.clone()),
            None => StepAction::Settle(it.name.clone(), Settlement::Normal(0)),
        });
        sent.or_else(|| timer.map(|it| StepAction::Fire(it.name.clone())))
            .or_else(|| self.next_occurrence(self.now_ms))
    }

    /// A step that must come before this one.
    pub fn predecessor(&self, action: &StepAction) -> Option<StepAction> {
        let earlier = |name: &EntryName, is_delivery: bool| {
            let own = &self.find(name).filter(|it| it.entry.kind() == Kind::Message)?.entry;
            let mut others = self.next_sent(is_delivery).filter(|it| it.name.machine == name.machine);
            others.find(|it| it.entry.lane() == own.lane() && it.entry.id < own.id).map(|it| it.name.clone())
        };
        match action {
            StepAction::Fire(name) => {
                let first =
                    self.find(name).and(self.next_timers().find(|it| it.name.machine == name.machine))?;
                (first.name != *name).then(|| StepAction::Fire(first.name.clone()))
            }
            StepAction::Deliver(name) => earlier(name, true).map(StepAction::Deliver),
            StepAction::Settle(name, _) => {
                earlier(name, false).map(|it| StepAction::Settle(it, Settlement::Normal(0)))
            }
            StepAction::Upgrade(at) => {
                self.machines[..*at].iter().position(|it| it.is_former).map(StepAction::Upgrade)
            }
            _ => None,
        }
    }

    pub fn fire(&mut self, name: &EntryName) -> Result<Option<String>> {
        let Some(WaitingEntry { entry, .. }) = self.find(name).cloned() else { return Ok(None) };
        self.move_clock(entry.due_ms)?;
        if self.find(name).is_none() {
            return Ok(Some("the end of a lease has cancelled it".into()));
        }
        let attempt = self.machines[name.machine].host.fire(&entry)?;
        self.after_task(name.machine, &entry.payload, attempt)?;
        let time = match self.now_ms - START_MS {
            0 => String::new(),
            ms => format!(" at {}", duration::shown(ms)),
        };
        Ok(Some(format!("{}{time}", String::from_utf8_lossy(&entry.payload))))
    }

    pub fn deliver(&mut self, name: &EntryName) -> Result<Option<String>> {
        let waiting = self.find(name).filter(|it| self.may_arrive(it)).cloned();
        let Some(mut sent) = waiting.or_else(|| self.take_late_request(name)) else { return Ok(None) };
        if let Some(hook) = self.hook_of(&sent) {
            return self.send_event(&sent, hook).map(Some);
        }
        let receipt = self.attempt(&mut sent)?;
        let comment = comment(&sent.entry, &receipt);
        if self.find(name).is_some() {
            self.machines[name.machine].waiting.insert(receipt.id, sent);
        }
        Ok(Some(comment))
    }

    pub fn settle(&mut self, name: &EntryName, settlement: Settlement) -> Result<Option<String>> {
        let is_possible = |it: &&WaitingEntry| {
            self.hook_of(it).is_none()
                && (matches!(settlement, Settlement::Normal(_)) || it.faults().contains(&settlement))
        };
        let Some(mut sent) = self.find(name).filter(is_possible).cloned() else { return Ok(None) };
        let receipt = self.outcome(&mut sent, settlement)?;
        let comment = comment(&sent.entry, &receipt);
        self.end(&sent, receipt)?;
        Ok(Some(comment))
    }

    /// Gives an entry's outcome to its sender.
    pub fn end(&mut self, WaitingEntry { name, entry, .. }: &WaitingEntry, receipt: Receipt) -> Result<()> {
        let (attempt, done) = self.machines[name.machine].host.settle(receipt)?;
        if let Some(reply) = &entry.reply {
            self.after_task(name.machine, reply, (attempt, done))?;
        } else {
            self.read_outbox(name.machine)?;
            // An upgraded receiver must still take the messages of a former sender.
            let upgraded = self
                .receiver(entry)
                .filter(|at| !self.machines[*at].is_former && self.blueprint.machines[*at].former.is_some());
            if let Some(failure) = attempt.failure {
                let (sender, kind) = (&self.blueprint.machines[name.machine].name, entry.kind().name());
                let title = format!("A {kind} from {sender} to {} fails, and has no reply", entry.target);
                self.record(upgraded.unwrap_or(name.machine), title, vec![failure.reason]);
            }
        }
        Ok(())
    }

    fn receiver(&self, entry: &Entry) -> Option<usize> {
        self.blueprint.machines.iter().position(|it| entry.kind() == Kind::Message && it.name == entry.target)
    }

    /// The bodies that the file gives to the stand-in for an entry's target.
    pub fn responses(&self, entry: &Entry) -> &[String] {
        let bodies = self.blueprint.application.simulation.responses.get(&entry.target);
        bodies.filter(|_| self.receiver(entry).is_none()).map_or(&[], Vec::as_slice)
    }

    /// Lets an entry arrive, and notes the outcome in it.
    pub fn attempt(&mut self, sent: &mut WaitingEntry) -> Result<Receipt> {
        let receipt = self.arrive(sent)?;
        (sent.arrival, sent.attempts) = (Some(receipt.clone()), sent.attempts + 1);
        Ok(receipt)
    }

    fn arrive(&mut self, sent: &WaitingEntry) -> Result<Receipt> {
        let WaitingEntry { name, entry, .. } = sent;
        let sender = &self.blueprint.machines[name.machine].name;
        let Some(receiver) = self.receiver(entry) else { return self.arrive_outside(sender, sent) };
        let function = self.function_of(receiver, &entry.payload);
        let host = &mut self.machines[receiver].host;
        host.set_user(sender);
        let done = host.receive(sender, entry.payload.clone())?;
        self.count(receiver, &function, &done.last().outcome);
        self.after_batch(receiver, &function, &done)?;
        Ok(match done.last().outcome.clone() {
            Outcome::Ok(answer) => Receipt::new(entry.id, Status::Answered, answer),
            Outcome::Refused(it) => {
                Receipt { code: it.code, ..Receipt::new(entry.id, Status::Refused, it.message) }
            }
            failed => Receipt::new(entry.id, Status::Failed, outcome_text(&failed)),
        })
    }

    /// Counts a timer or reply, and reports its failure.
    fn after_task(&mut self, machine: usize, call: &[u8], (attempt, done): (Attempt, Done)) -> Result<()> {
        let (function, reason) = (self.function_of(machine, call), attempt.failure.map(|it| it.reason));
        self.after_batch(machine, &function, &done)?;
        if self.machines[machine].is_former {
            return Ok(());
        }
        self.coverage.count(machine, &function, reason.clone());
        // The host tries a task again once the index that it needs is complete.
        let awaits_index = self.machines[machine].waiting.contains_key(&attempt.id)
            && reason
                .as_ref()
                .is_some_and(|it| it.starts_with(&format!("refused with code {INDEX_NOT_READY_CODE}:")));
        if let Some(reason) = reason.filter(|_| !awaits_index) {
            self.report(machine, &function, "fails as a task", vec![reason]);
        } else if function == MIGRATE
            && let Outcome::Ok(answer) = self.query(machine, "", MIGRATE, MIGRATIONS_QUERY)?
            && let Some(migration) = table_migrations(&answer).into_iter().find(|it| it.failed > 0)
        {
            let rows = migration.failures.iter().map(|(key, why)| format!("row {key}: {why}"));
            self.report(machine, &migration.table, "has rows that cannot be converted", rows.collect());
        }
        Ok(())
    }

    fn function_of(&self, machine: usize, call: &[u8]) -> String {
        let call = self.machines[machine]
            .module
            .interface()
            .and(serde_json::from_slice::<Map<String, Value>>(call).ok());
        call.and_then(|call| call.into_iter().next()).map_or_else(|| UNTYPED.into(), |(name, _)| name)
    }
}

fn comment(entry: &Entry, receipt: &Receipt) -> String {
    let payload = String::from_utf8_lossy(&entry.payload);
    if let Some(request) = &entry.request {
        let note = if request.is_cancelled { ", cancelled" } else { "" };
        return match receipt.code {
            0 => format!("{request}{note}: {receipt}"),
            code => format!("{request}{note}: {code} {}", String::from_utf8_lossy(&receipt.body)),
        };
    }
    match receipt.status() {
        Status::Refused if entry.kind() == Kind::Message => format!("{payload}, {receipt}"),
        Status::Answered if entry.kind() == Kind::Webhook => format!("{payload}, answered {receipt}"),
        _ => payload.into_owned(),
    }
}

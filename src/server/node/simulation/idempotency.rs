//! Clients with idempotency keys. They send each command again, to any node, until they know its outcome, and
//! now and then long afterwards. Two users choose the same keys, and some commands reuse a key.

use std::collections::BTreeMap;

use super::model::Done;
use super::{Counts, Propose};
use crate::machine::batch::{Act, Operation};
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::machine::principal::{self, CallerKind};
use crate::raft::simulation::Rng;
use crate::raft::simulation::workload::{Asked, Token};

/// How long the machine keeps a key.
pub(super) const KEY_TTL_MS: u64 = 3_000;
/// Limit on the commands in flight.
const IN_FLIGHT_MAX: usize = 4;
/// A command without an answer is sent again after this time.
const RESEND_AFTER_MS: u64 = 600;
const USERS: [&str; 2] = ["ann", "bob"];

/// A command of a client. Each has another text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyedCommand {
    user: u64,
    key: u64,
    variant: u64,
}

impl KeyedCommand {
    /// Each attempt has other claims.
    fn operation(self, now_ms: u64) -> Operation {
        let KeyedCommand { user, key, variant } = self;
        let command = format!("emit idempotent {user}/{key}/{variant}; answer {user}/{key}/{variant}");
        let claims = format!(r#"{{"time":{now_ms}}}"#);
        let user = principal::pack(CallerKind::EndUser, USERS[user as usize], &["bidder"], &claims);
        Operation { user, idempotency_key: key.to_string(), ..Operation::command(command.into()) }
    }

    /// The command that an operation carries. Its text decides, because a mistake may have changed the rest.
    fn of(operation: &Operation) -> Option<KeyedCommand> {
        let Some(Act::Command(command)) = &operation.act else { return None };
        let text = std::str::from_utf8(command.strip_prefix(b"emit idempotent ")?).ok()?;
        let mut numbers = text.split(['/', ';']).map(|number| number.parse().ok());
        Some(KeyedCommand { user: numbers.next()??, key: numbers.next()??, variant: numbers.next()?? })
    }
}

/// The first use of a key.
struct FirstUse {
    command: KeyedCommand,
    time_ms: u64,
    outcome: OutcomeAt,
}

/// The clients of one group, and a model of their keys.
#[derive(Default)]
pub(super) struct KeySenders {
    last_key: u64,
    /// Commands without an outcome, and when each was last sent.
    open: BTreeMap<KeyedCommand, u64>,
    pending: BTreeMap<Token, KeyedCommand>,
    /// By user and key.
    used: BTreeMap<(u64, u64), FirstUse>,
    pub(super) counts: Counts,
}

impl KeySenders {
    pub(super) fn want(&mut self, asked: &Asked, rng: &mut Rng, propose: &mut Propose) {
        if !asked.busy || !rng.one_in(if asked.leader_clock.is_some() { 8 } else { 60 }) {
            return;
        }
        if self.open.len() < IN_FLIGHT_MAX && !asked.calm {
            self.last_key += rng.below(2);
            let age = if rng.one_in(4) { rng.below(40) } else { 0 };
            let (key, variant) = (self.last_key.saturating_sub(age), u64::from(rng.one_in(6)));
            self.open.insert(KeyedCommand { user: rng.below(2), key, variant }, 0);
        }
        for (&command, sent_ms) in &mut self.open {
            if asked.now_ms >= *sent_ms + RESEND_AFTER_MS {
                *sent_ms = asked.now_ms;
                self.pending.insert(propose(command.operation(asked.now_ms)), command);
            }
        }
    }

    /// Checks the effects of an entry against the guarantees for keys.
    pub(super) fn see(&mut self, done: &Done) {
        let mut applied = 0;
        for (operation, outcome) in &done.operations {
            let Some(command @ KeyedCommand { user, key, variant }) = KeyedCommand::of(operation) else {
                continue;
            };
            let name = format!("{user}/{key}/{variant}");
            match self.used.get(&(user, key)).filter(|first| done.time.0 < first.time_ms + KEY_TTL_MS) {
                Some(first) if first.command == command => {
                    assert!(*outcome == first.outcome, "{name} does not have its first outcome: {outcome:?}");
                    self.counts.add("first outcome of a key returned again");
                }
                Some(_) => {
                    assert_eq!(outcome.outcome, Outcome::Host(HostCode::KeyReused), "{name} reuses a key");
                    self.counts.add("reused key refused");
                }
                None => {
                    let is_applied =
                        outcome.index == done.index && outcome.outcome == Outcome::Ok(name.clone().into());
                    assert!(is_applied, "{name} is new, but ends with {outcome:?}");
                    let first = FirstUse { command, time_ms: done.time.0, outcome: outcome.clone() };
                    let has_expired = self.used.insert((user, key), first).is_some();
                    self.counts.add_times("expired key used again", usize::from(has_expired));
                    applied += 1;
                }
            }
        }
        let events = done.events.iter().filter(|event| event.key == b"idempotent".as_slice()).count();
        assert_eq!(events, applied, "only the first use of a key has effects");
    }

    pub(super) fn note_result(&mut self, token: Token, has_outcome: bool) {
        if let Some(command) = self.pending.remove(&token).filter(|_| has_outcome) {
            self.open.remove(&command);
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.open.is_empty()
    }
}

//! Clients with sessions. Each has several numbered commands in flight, and sends them again, to any node,
//! until it knows the outcome. Another user tries to take their numbers.

use std::collections::{BTreeMap, BTreeSet};

use super::model::Done;
use super::{Counts, Propose};
use crate::id::ClusterVersion;
use crate::machine::batch::{Act, Grant, Operation, Renew, SequenceInfo};
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::machine::principal::{self, CallerKind};
use crate::raft::simulation::Rng;
use crate::raft::simulation::workload::{Asked, Token};

/// Clients of one group.
const CALLERS: usize = 3;
/// Limit on the commands that one client has in flight.
const IN_FLIGHT_MAX: usize = 5;
/// Time to live of a session.
const TTL_MS: u64 = 4_000;
/// A client renews its session at this interval.
const RENEW_MS: u64 = 1_000;
/// A command without an answer is sent again after this time.
const RESEND_AFTER_MS: u64 = 600;

/// The user of the clients.
const OWNER: &str = "owner";
/// The command that another user sends in their sessions.
const FOREIGN_COMMAND: &str = "answer stranger";

/// The clients of one group.
#[derive(Default)]
pub(super) struct Callers {
    callers: Vec<Caller>,
    /// The client, session and command number of each request; number 0 if it is no command.
    pending: BTreeMap<Token, (usize, u64, u64)>,
    /// Applied commands, by session and number.
    applied: BTreeSet<(u64, u64)>,
    /// The sessions that were opened with an owner.
    owned: BTreeSet<u64>,
    pub(super) counts: Counts,
}

#[derive(Default)]
struct Caller {
    /// The session's id; 0 if there is none.
    session: u64,
    opening: Option<Token>,
    renewed_ms: u64,
    last_number: u64,
    /// The client knows the outcomes of all commands up to this number.
    acknowledged: u64,
    /// Commands without an outcome, and when each was last sent.
    open: BTreeMap<u64, u64>,
}

impl Callers {
    pub(super) fn want(&mut self, asked: &Asked, rng: &mut Rng, propose: &mut Propose) {
        if !asked.busy {
            return;
        }
        self.callers.resize_with(CALLERS, Caller::default);
        for number in 0..CALLERS {
            if rng.one_in(if asked.leader_clock.is_some() { 5 } else { 60 }) {
                self.ask(number, asked, rng, propose);
            }
        }
    }

    fn ask(&mut self, number: usize, asked: &Asked, rng: &mut Rng, propose: &mut Propose) {
        let caller = &mut self.callers[number];
        let session = caller.session;
        if self.owned.contains(&session) && rng.one_in(20) {
            let acknowledged = caller.last_number;
            let numbered = SequenceInfo { session, number: acknowledged + 1, acknowledged };
            let operation = Operation::numbered(FOREIGN_COMMAND.into(), numbered);
            propose(Operation { user: "stranger".into(), ..operation });
        }
        let mut send = |command: u64, operation: Operation| {
            // The roles change between the attempts of a command.
            let user = principal::pack(CallerKind::Trusted, OWNER, &[asked.now_ms.to_string()], "");
            let token = propose(Operation { user, ..operation });
            self.pending.insert(token, (number, session, command));
            token
        };
        if caller.session == 0 {
            // After the faults have stopped no client opens a session, or the run would never end.
            if caller.opening.is_none() && !asked.calm {
                let open = Act::OpenSession(Grant { ttl_ms: TTL_MS, id: 0 }).into();
                caller.opening = Some(send(0, open));
            }
            return;
        }
        if asked.now_ms >= caller.renewed_ms + RENEW_MS {
            caller.renewed_ms = asked.now_ms;
            send(0, Act::Renew(Renew { leases: vec![caller.session] }).into());
        }
        if caller.open.len() < IN_FLIGHT_MAX && !asked.calm && rng.one_in(2) {
            caller.last_number += 1;
            caller.open.insert(caller.last_number, 0);
        }
        let acknowledged = caller.acknowledged;
        for (&number, sent_ms) in &mut caller.open {
            if asked.now_ms >= *sent_ms + RESEND_AFTER_MS || rng.one_in(20) {
                self.counts.add_times("command sent again", usize::from(*sent_ms > 0));
                *sent_ms = asked.now_ms;
                let value = format!("{session}.{number}");
                let command = match number % 5 {
                    0 => format!("emit s{} {value}; refuse 7 no", number % 7),
                    1 => format!("attach {session} s{session}; emit s{} {value}", number % 7),
                    _ => format!("emit s{} {value}; answer {value}", number % 7),
                };
                let numbered = SequenceInfo { session, number, acknowledged };
                send(number, Operation::numbered(command.into(), numbered));
            }
        }
    }

    /// Checks the effects of an entry against the guarantees for sessions.
    pub(super) fn see(&mut self, done: &Done) {
        for (operation, first) in &done.operations {
            match (&operation.act, &first.outcome) {
                (Some(Act::OpenSession(_)), Outcome::Ok(answer))
                    if done.version >= ClusterVersion::OWNERS =>
                {
                    self.owned.extend(Operation::granted(answer));
                }
                (Some(Act::Command(command)), outcome) if command == FOREIGN_COMMAND => match outcome {
                    Outcome::Host(HostCode::ForeignSession) => {
                        self.counts.add("command of a stranger refused")
                    }
                    Outcome::Host(HostCode::UnknownSession) => {}
                    other => panic!("a stranger's command ends with {other:?}"),
                },
                _ => {}
            }
        }
        let again = |(operation, first): &&(Operation, OutcomeAt)| {
            operation.numbered.is_some() && first.index != done.index
        };
        self.counts.add_times("first outcome returned again", done.operations.iter().filter(again).count());
        for event in done.events.iter().filter(|event| event.key.starts_with(b"s")) {
            let value = std::str::from_utf8(&event.value).expect("clients write text");
            let Some((session, number)) = value.split_once('.') else { continue };
            let command = (session.parse().expect("a session"), number.parse().expect("a number"));
            assert!(self.applied.insert(command), "{command:?} is applied twice");
        }
    }

    pub(super) fn note_result(&mut self, token: Token, outcome: Option<&OutcomeAt>) {
        let Some((caller, session, number)) = self.pending.remove(&token) else { return };
        let caller = &mut self.callers[caller];
        if caller.opening == Some(token) {
            caller.opening = None;
            if let Some(Outcome::Ok(answer)) = outcome.map(|first| &first.outcome) {
                let session = Operation::granted(answer).expect("the answer to a grant is an id");
                *caller = Caller { session, ..Caller::default() };
            }
            return;
        }
        // The command may already be answered through another attempt, or the session may have ended.
        let open = caller.session == session && caller.open.contains_key(&number);
        let Some(OutcomeAt { outcome, .. }) = outcome.filter(|_| open) else { return };
        match outcome {
            Outcome::Host(HostCode::UnknownSession) => {
                self.counts.add("session expired with commands in flight");
                *caller = Caller::default();
                return;
            }
            Outcome::Ok(answer) if number % 5 > 1 => {
                assert_eq!(*answer, format!("{session}.{number}").as_bytes(), "outcome of another command");
                assert!(
                    self.applied.contains(&(session, number)),
                    "{number} is answered, but was not applied"
                );
            }
            Outcome::Ok(_) if number % 5 == 1 => {}
            Outcome::Refused(refusal) if number % 5 == 0 && refusal.code == 7 => {}
            other => panic!("command {number} of session {session} ends with {other:?}"),
        }
        caller.open.remove(&number);
        self.counts.add("command acknowledged");
        let first_open = caller.open.keys().next().copied().unwrap_or(caller.last_number + 1);
        caller.acknowledged = first_open - 1;
    }

    pub(super) fn is_settled(&self) -> bool {
        self.callers.iter().all(|caller| caller.open.is_empty() && caller.opening.is_none())
    }
}

//! Sessions: numbered commands, each applied at most once. An outcome is kept until the client has
//! acknowledged it, so that a command that is sent again is answered and not applied again. The rows in
//! `Table::Leases`:
//!
//! | row | meaning |
//! | --- | --- |
//! | `s` id | the session: its owner, and the last number that its client has acknowledged |
//! | `o` id number | the first outcome of a numbered command |
//! | `As` name | the bytes of an end user's large answers in all sessions; from cluster version 10 on |
//!
//! A session is a lease with numbered commands: it has the lease's id, and ends with it, as do its rows.
//! Numbers start at 1. The window begins at the first number that is not acknowledged; the commands in it may
//! arrive in any order. Outcomes below the window are deleted, and commands above it are rejected.
//!
//! A session belongs to the user who opened it: another user could take its next number, or read its
//! outcomes. A session that was opened without a user, or before cluster version 7, belongs to the first user
//! who sends a command in it.
//!
//! The method is that of RIFL (Lee, Park, Kejriwal, Matsushita, Ousterhout: Implementing Linearizability at
//! Large Scale and Low Latency, SOSP 2015), with the records in the replicated state.

use std::collections::BTreeMap;

use prost::Message;

use super::batch::SequenceInfo;
use super::outcome::{HostCode, OutcomeAt, OutcomeRow};
use super::overlay::Overlay;
use super::prefixes::{self, rows_of};
use super::quota::Quota;
use super::settings::{SESSION_WINDOW_MAX, Settings};
use super::view::{Span, Table, View};
use crate::error::{Fault, REPAIR};

/// Answers up to this size are limited only by the number of sessions and their windows.
const SMALL_ANSWER_BYTES_MAX: u64 = 1 << 10;

/// The stored form of a session.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct SessionState {
    /// The last acknowledged number. Outcomes up to it are deleted.
    #[prost(uint64, tag = "1")]
    pub acknowledged: u64,
    /// The user that it belongs to; empty if there is none.
    #[prost(string, tag = "2")]
    pub owner: String,
    /// The sizes of an end user's large answers, by their numbers.
    #[prost(btree_map = "uint64, uint64", tag = "3")]
    pub held: BTreeMap<u64, u64>,
}

/// The decision on a numbered command.
#[derive(Debug, PartialEq, Eq)]
pub enum DedupDecision {
    /// Apply it, then [`keep`] its outcome.
    Apply,
    /// It was applied before, with this outcome.
    Again(OutcomeAt),
    /// Do not apply it; answer with this code.
    Refuse(HostCode),
}

/// Opens the session of a new lease.
pub fn open(overlay: &mut Overlay, id: u64) {
    overlay.put(Table::Leases, session_key(id), Some(SessionState::default().encode_to_vec().into()));
}

/// Returns whether `user` may use the session `id`. With `may_claim`, a session without an owner becomes the
/// user's. Operations without a user may use any session: the cluster has no users then.
pub(super) fn admit(overlay: &mut Overlay, id: u64, user: &str, may_claim: bool) -> Result<bool, Fault> {
    if user.is_empty() {
        return Ok(true);
    }
    let Some(row) = overlay.get(Table::Leases, &session_key(id))? else { return Ok(true) };
    let mut session = SessionState::decode(row).map_err(|_| damaged())?;
    if !session.owner.is_empty() {
        return Ok(session.owner == user);
    }
    if may_claim {
        session.owner = user.to_owned();
        overlay.put(Table::Leases, session_key(id), Some(session.encode_to_vec().into()));
    }
    Ok(true)
}

/// The owner of the session `id` in a view; empty if there is none.
pub fn owner_in(view: &dyn View, id: u64) -> Result<String, Fault> {
    let row = view.get(Table::Leases, &session_key(id))?.unwrap_or_default();
    Ok(SessionState::decode(row.as_slice()).map_err(|_| damaged())?.owner)
}

/// What a view knows about the command of `user` with this number. `Apply` means that it has no outcome yet.
pub fn decision_in(view: &dyn View, numbered: &SequenceInfo, user: &str) -> Result<DedupDecision, Fault> {
    let Some(row) = view.get(Table::Leases, &session_key(numbered.session))? else {
        return Ok(DedupDecision::Refuse(HostCode::UnknownSession));
    };
    let session = SessionState::decode(row.as_slice()).map_err(|_| damaged())?;
    if !user.is_empty() && !session.owner.is_empty() && session.owner != user {
        return Ok(DedupDecision::Refuse(HostCode::ForeignSession));
    }
    if numbered.number <= session.acknowledged {
        return Ok(DedupDecision::Refuse(HostCode::NumberPassed));
    }
    match view.get(Table::Leases, &outcome_key(numbered.session, numbered.number))? {
        Some(row) => OutcomeRow::read(&row).map(DedupDecision::Again).ok_or_else(damaged),
        None => Ok(DedupDecision::Apply),
    }
}

/// Records what the client has acknowledged, and decides on its command. The session's lease must be live.
pub fn turn(
    overlay: &mut Overlay,
    numbered: &SequenceInfo,
    settings: &Settings,
) -> Result<DedupDecision, Fault> {
    let SequenceInfo { session: id, number, acknowledged } = *numbered;
    let Some(row) = overlay.get(Table::Leases, &session_key(id))? else {
        return Ok(DedupDecision::Refuse(HostCode::UnknownSession));
    };
    if acknowledged >= number {
        return Ok(DedupDecision::Refuse(HostCode::Invalid));
    }
    let mut session = SessionState::decode(row.as_ref()).map_err(|_| damaged())?;
    let window = settings.in_force().session_window;
    if acknowledged > session.acknowledged {
        // All kept outcomes are within the largest window that a session can have had. They are not read
        // first: deleting a missing row costs less than looking for it.
        let kept_up_to = acknowledged.min(session.acknowledged.saturating_add(SESSION_WINDOW_MAX));
        for seen in session.acknowledged + 1..=kept_up_to {
            overlay.put(Table::Leases, outcome_key(id, seen), None);
        }
        session.acknowledged = acknowledged;
        release(overlay, &mut session, acknowledged)?;
        overlay.put(Table::Leases, session_key(id), Some(session.encode_to_vec().into()));
    }
    if number <= session.acknowledged {
        return Ok(DedupDecision::Refuse(HostCode::NumberPassed));
    }
    if let Some(row) = overlay.get(Table::Leases, &outcome_key(id, number))? {
        return OutcomeRow::read(&row).map(DedupDecision::Again).ok_or_else(damaged);
    }
    if number - session.acknowledged > window {
        return Ok(DedupDecision::Refuse(HostCode::NumberAhead));
    }
    Ok(DedupDecision::Apply)
}

/// Stores the outcome of a command.
pub fn keep(overlay: &mut Overlay, numbered: &SequenceInfo, first: &OutcomeAt) {
    let key = outcome_key(numbered.session, numbered.number);
    overlay.put(Table::Leases, key, Some(OutcomeRow::of(first).encode_to_vec().into()));
}

/// The bytes of unacknowledged answers from which the sessions of an end user take no further command.
pub fn held_bytes_max(quota: Quota) -> u64 {
    if quota.is_frozen() { 16 << 20 } else { 256 << 20 }
}

/// The bytes of an end user's large answers that are not acknowledged.
pub(super) fn held_bytes(overlay: &Overlay, user: &str) -> Result<u64, Fault> {
    u64::decode(overlay.get(Table::Leases, &held_key(user))?.unwrap_or_default()).map_err(|_| damaged())
}

/// Counts a stored answer for the owner of its session, if it is large.
pub(super) fn hold(overlay: &mut Overlay, numbered: &SequenceInfo, bytes: u64) -> Result<(), Fault> {
    if bytes <= SMALL_ANSWER_BYTES_MAX {
        return Ok(());
    }
    let mut session = read(overlay, numbered.session)?;
    session.held.insert(numbered.number, bytes);
    let held = held_bytes(overlay, &session.owner)? + bytes;
    overlay.put(Table::Leases, held_key(&session.owner), Some(held.encode_to_vec().into()));
    overlay.put(Table::Leases, session_key(numbered.session), Some(session.encode_to_vec().into()));
    Ok(())
}

/// Stops counting the answers up to the number `last`.
fn release(overlay: &mut Overlay, session: &mut SessionState, last: u64) -> Result<(), Fault> {
    let bytes: u64 = session.held.range(..=last).map(|(_, bytes)| bytes).sum();
    if bytes > 0 {
        session.held.retain(|number, _| *number > last);
        let left = held_bytes(overlay, &session.owner)?.checked_sub(bytes).ok_or_else(damaged)?;
        overlay.put(Table::Leases, held_key(&session.owner), (left > 0).then(|| left.encode_to_vec().into()));
    }
    Ok(())
}

fn read(overlay: &Overlay, id: u64) -> Result<SessionState, Fault> {
    let row = overlay.get(Table::Leases, &session_key(id))?;
    SessionState::decode(row.unwrap_or_default()).map_err(|_| damaged())
}

/// The ids of all sessions, in ascending order.
pub fn ids(overlay: &Overlay) -> Result<Vec<u64>, Fault> {
    let id_of = |key: &[u8]| key[1..].try_into().map(u64::from_be_bytes).map_err(|_| damaged());
    overlay.map_keys(Table::Leases, rows_of!(prefixes::SESSION), id_of)?.into_iter().collect()
}

/// Deletes a session with its outcomes.
pub fn remove(overlay: &mut Overlay, id: u64) -> Result<(), Fault> {
    let mut session = read(overlay, id)?;
    release(overlay, &mut session, u64::MAX)?;
    overlay.put(Table::Leases, session_key(id), None);
    let (start, mut end) = (outcome_key(id, 0), outcome_key(id, u64::MAX));
    end.push(0);
    for key in overlay.map_keys(Table::Leases, Span { start: &start, end: Some(&end) }, <[u8]>::to_vec)? {
        overlay.put(Table::Leases, key, None);
    }
    Ok(())
}

fn damaged() -> Fault {
    Fault::new(format!("a session row is damaged. {REPAIR}"))
}

fn session_key(id: u64) -> Vec<u8> {
    [prefixes::SESSION, &id.to_be_bytes()].concat()
}

fn held_key(user: &str) -> Vec<u8> {
    [prefixes::SESSION_BYTES, user.as_bytes()].concat()
}

fn outcome_key(id: u64, number: u64) -> Vec<u8> {
    [prefixes::SESSION_OUTCOME, &id.to_be_bytes(), &number.to_be_bytes()].concat()
}

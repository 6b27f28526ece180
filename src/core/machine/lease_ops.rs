//! Lease operations of a batch: grants, renewals, revocations and expiry.

use bytes::Bytes;
use prost::Message;

use super::apply::{Abort, BatchRun, done};
use super::batch::{Expire, Grant, Renew, RenewOutcome};
use super::crashes::Source;
use super::guest::Input;
use super::lease::{self, Lease};
use super::outcome::{HostCode, Outcome};
use super::session;
use crate::error::Fault;
use crate::id::ClusterVersion;

impl BatchRun<'_> {
    /// Grants a lease or a session to a client. For an id of 0 the host assigns one that it never assigned
    /// before.
    pub(super) fn grant(&mut self, grant: &Grant, is_session: bool) -> Result<Outcome, Abort> {
        if grant.id > lease::CHOSEN_ID_MAX {
            return Ok(Outcome::Host(HostCode::Invalid));
        }
        if let Some(code) = self.refuse_grant(grant, is_session)? {
            return Ok(Outcome::Host(code));
        }
        let lease = Lease { is_session, ..self.new_lease(grant) };
        let (overlay, tally) = self.host_rows();
        let id = match grant.id {
            0 => lease::insert(overlay, tally, lease)?,
            chosen if chosen <= tally.last || lease::find(overlay, chosen)?.is_some() => {
                return Ok(Outcome::Host(HostCode::LeaseInUse));
            }
            chosen => {
                lease::insert_as(overlay, tally, chosen, lease);
                chosen
            }
        };
        self.call_state().charge_lease(id, is_session)?;
        if is_session {
            let user = self.call_state().principal().account().to_owned();
            self.admit(id, &user)?;
        }
        Ok(granted(id))
    }

    /// Returns whether `user` may use a session, and makes the user the owner of one that has none.
    pub(super) fn admit(&mut self, session: u64, user: &str) -> Result<bool, Fault> {
        let may_claim = self.version >= ClusterVersion::OWNERS;
        session::admit(self.host_rows().0, session, user, may_claim)
    }

    /// Grants a lease under the requested id, if no lease has it.
    pub(super) fn grant_as(&mut self, grant: &Grant) -> Result<Outcome, Abort> {
        if grant.id == 0 {
            return Ok(Outcome::Host(HostCode::Invalid));
        }
        if let Some(code) = self.refuse_grant(grant, false)? {
            return Ok(Outcome::Host(code));
        }
        let lease = self.new_lease(grant);
        let (overlay, tally) = self.host_rows();
        if lease::find(overlay, grant.id)?.is_some() {
            return Ok(Outcome::Host(HostCode::LeaseInUse));
        }
        lease::insert_as(overlay, tally, grant.id, lease);
        self.call_state().charge_lease(grant.id, false)?;
        Ok(granted(grant.id))
    }

    fn new_lease(&self, grant: &Grant) -> Lease {
        Lease { extensions_left: self.extensions(), ..Lease::granted(self.time_ms, grant.ttl_ms) }
    }

    /// The extensions of a lease that this batch grants or renews. Earlier versions count none.
    fn extensions(&self) -> Option<u32> {
        (self.version >= ClusterVersion::OWNERS).then_some(lease::EXTENSIONS_MAX)
    }

    /// The reason to refuse this grant under any id.
    fn refuse_grant(&mut self, grant: &Grant, is_session: bool) -> Result<Option<HostCode>, Fault> {
        let settings = self.settings.in_force();
        let (_, tally) = self.host_rows();
        Ok(if grant.ttl_ms == 0 || grant.ttl_ms > lease::TTL_MS_MAX {
            Some(HostCode::Invalid)
        } else if tally.live >= settings.leases_max {
            Some(HostCode::TooManyLeases)
        } else if is_session && tally.sessions >= settings.sessions_max {
            Some(HostCode::TooManySessions)
        } else if !self.call_state().may_grant()?
            || is_session && !self.call_state().may_open_session(settings.sessions_max)?
        {
            Some(HostCode::TooManyUserLeases)
        } else {
            None
        })
    }

    /// Renews each of the leases that is live and belongs to a client.
    pub(super) fn renew(&mut self, renew: &Renew) -> Result<Outcome, Abort> {
        let now_ms = self.time_ms;
        let mut ttls_ms = Vec::with_capacity(renew.leases.len());
        for &id in &renew.leases {
            let lease = self.clients(id)?;
            if let Some(lease) = &lease {
                let extensions = self.extensions().or(lease.extensions_left);
                lease::renew_with(self.host_rows().0, id, lease, now_ms, extensions);
            }
            ttls_ms.push(lease.map_or(0, |lease| lease.ttl_ms));
        }
        Ok(Outcome::Ok(RenewOutcome { ttls_ms }.encode_to_vec().into()))
    }

    /// Ends a client's lease, even if the guest then refuses the input or traps.
    pub(super) fn revoke(&mut self, id: u64) -> Result<Outcome, Abort> {
        let Some(lease) = self.clients(id)? else { return Ok(Outcome::Host(HostCode::UnknownLease)) };
        self.end(id, &lease)?;
        Ok(done())
    }

    /// Ends the listed leases that have expired by the batch's timestamp, each as a separate input. For the
    /// others, reschedules the check for expiry.
    pub(super) fn expire(&mut self, expire: &Expire) -> Result<Outcome, Abort> {
        let (now_ms, term_began_ms) = (self.time_ms, self.term_began_ms);
        let extensions = self.extensions();
        let mut ended = Vec::new();
        for &id in &expire.leases {
            let (overlay, _) = self.host_rows();
            let Some(lease) = lease::find(overlay, id)? else { continue };
            let end_ms = lease.end_ms(term_began_ms);
            if end_ms <= now_ms {
                ended.push((end_ms, id));
            } else if end_ms > lease.due_ms && lease.due_ms <= now_ms {
                let extensions_left = lease.extensions_left.or(extensions);
                let lease = Lease { extensions_left, ..lease }.extended(term_began_ms);
                lease::put_off(overlay, id, &lease, lease.end_ms(term_began_ms));
            }
        }
        ended.sort_unstable();
        for (_, id) in ended {
            // The guest may have revoked it while it handled the end of the one before.
            if let Some(lease) = lease::find(self.host_rows().0, id)? {
                self.end(id, &lease)?;
            }
        }
        Ok(done())
    }

    /// Ends all sessions, each as a separate input.
    pub(super) fn end_sessions(&mut self) -> Result<(), Abort> {
        for id in session::ids(self.host_rows().0)? {
            if let Some(lease) = lease::find(self.host_rows().0, id)? {
                self.end(id, &lease)?;
            }
        }
        Ok(())
    }

    /// Whether the lease `id` is live.
    pub(super) fn lives(&mut self, id: u64) -> Result<bool, Fault> {
        let (now_ms, term_began_ms) = (self.time_ms, self.term_began_ms);
        let found = lease::find(self.host_rows().0, id)?;
        Ok(found.is_some_and(|lease| lease.lives(now_ms, term_began_ms)))
    }

    /// The lease `id`, if it is live and belongs to a client.
    fn clients(&mut self, id: u64) -> Result<Option<Lease>, Fault> {
        let (now_ms, term_began_ms) = (self.time_ms, self.term_began_ms);
        let found = lease::find(self.host_rows().0, id)?;
        Ok(found.filter(|lease| !lease.of_machine && lease.lives(now_ms, term_began_ms)))
    }

    fn end(&mut self, id: u64, lease: &Lease) -> Result<(), Abort> {
        self.blame_owner_of(id)?;
        let keys = self.call_state().remove_lease(id, lease)?;
        let input = Input::LeaseEnded { lease: id, keys: keys.clone() };
        let outcome = self.unattended_input(Source::LeaseEnd, input)?;
        if self.awaits_index(&outcome)? {
            self.end_later(id, lease, &keys)?;
        }
        Ok(())
    }

    /// Puts a lease back as one that has expired, so that the guest receives its end again.
    fn end_later(&mut self, id: u64, lease: &Lease, keys: &[Vec<u8>]) -> Result<(), Fault> {
        let deadline_ms = lease.deadline_ms.min(self.time_ms);
        let due_ms = self.next_attempt_ms(deadline_ms);
        let expired = Lease { deadline_ms, due_ms, is_session: false, extensions_left: Some(0), ..*lease };
        let (overlay, tally) = self.host_rows();
        lease::insert_as(overlay, tally, id, expired);
        keys.iter().try_for_each(|key| lease::attach(overlay, id, key))
    }
}

/// The answer to a grant.
fn granted(id: u64) -> Outcome {
    Outcome::Ok(Bytes::copy_from_slice(&id.to_be_bytes()))
}

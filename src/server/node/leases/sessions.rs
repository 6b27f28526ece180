//! Opens and closes sessions, which are leases.
//!
//! Must never open a session under an id that a client chose: if an id were used twice, a delayed copy of an
//! old command could be applied in the new session.

use std::time::Duration;

use super::{Leases, check_ttl, drawn_id};
use crate::error::{Error, Fault};
use crate::machine::batch::{Act, Grant, Operation};
use crate::machine::outcome::{HostCode, Outcome};
use crate::messages::Opened;
use crate::node::requester::Requester;

impl Leases {
    /// Opens a session of a machine, which expires if it is not renewed for `ttl`.
    pub async fn open_session(
        &self,
        requester: &Requester,
        machine: &str,
        ttl: Duration,
    ) -> Result<Opened, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        check_ttl(ttl_ms)?;
        let found = self.router.find_ready(machine).await?;
        let grant = Act::OpenSession(Grant { ttl_ms, id: drawn_id() });
        let applied = self.router.propose(requester, found.record.group(), grant.into()).await?;
        let session = match &applied.outcome {
            Outcome::Ok(answer) => Operation::granted(answer),
            outcome => return Err(unexpected("opening a session", outcome)),
        };
        let session = session.ok_or_else(|| Fault::new("a granted session has no id"))?;
        let window = self.router.settings_of(&found, applied.index).await?.in_force().session_window;
        Ok(Opened { session, ttl: Duration::from_millis(ttl_ms), window })
    }

    /// Closes a session: its stored outcomes are deleted, and no command in it is applied from now on.
    pub async fn close_session(
        &self,
        requester: &Requester,
        machine: &str,
        session: u64,
    ) -> Result<(), Error> {
        let found = self.router.find_ready(machine).await?;
        let ended = || {
            Error::NotFound(format!(
                "the machine {machine:?} has no session {session}: it has ended, or never existed"
            ))
        };
        match self.lease(machine, session).await {
            Ok(lease) if lease.is_session => {}
            Ok(_) => {
                return Err(Error::NotFound(format!(
                    "lease {session} of {machine:?} is no session: `statehouse lease revoke` ends it, and \
                     deletes its keys"
                )));
            }
            Err(Error::NotFound(_)) => return Err(ended()),
            Err(why) => return Err(why),
        }
        let applied =
            self.router.propose(requester, found.record.group(), Act::Revoke(session).into()).await?;
        match applied.outcome {
            Outcome::Ok(_) => Ok(()),
            Outcome::Host(HostCode::UnknownLease) => Err(ended()),
            outcome => Err(unexpected("closing a session", &outcome)),
        }
    }
}

fn unexpected(subject: &str, outcome: &Outcome) -> Error {
    match outcome {
        Outcome::Host(HostCode::NotCreated) => Error::Unavailable("the machine is being created".into()),
        outcome => Error::FailedPrecondition(format!("{subject} ended as {outcome:?}")),
    }
}

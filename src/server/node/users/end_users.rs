//! Bans and erases end users.

use futures_util::future::try_join_all;
use prost::Message;

use super::Users;
use crate::access::v1::{EraseRequest, EraseResponse, UserBan};
use crate::access::{self, RulesChange};
use crate::catalog::BanChange;
use crate::error::Error;
use crate::machine::batch::Act;
use crate::machine::erasure::{ErasedPart, ErasureStep};
use crate::machine::outcome::Outcome;
use crate::machine::versions::VersionAct;
use crate::node::requester::Requester;

const REASON_BYTES_MAX: usize = 255;
/// The most sessions that are revoked at a time.
const REVOCATIONS_MAX: usize = 100;

impl Users {
    /// Bans an end user. Returns the nodes that do not have the ban yet.
    pub async fn ban(&self, requester: &Requester, ban: UserBan) -> Result<Vec<String>, Error> {
        self.router.confirm_catalog().await?;
        let issuer = self.issuer_in(&ban.user)?;
        if self.catalog.issuer(issuer).is_none() {
            return Err(Error::NotFound(format!(
                "there is no issuer {issuer:?}: see `statehouse issuer list`. If it was removed, `statehouse \
                 user erase --drop-timers` stops the timers of its users"
            )));
        }
        if ban.reason.len() > REASON_BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "the reason has {} bytes, the limit is {REASON_BYTES_MAX}: shorten it",
                ban.reason.len()
            )));
        }
        let since_ms = self.context.cluster_clock.wall_ms();
        self.change_bans(requester, BanChange::Ban(UserBan { since_ms, ..ban })).await
    }

    /// Lifts a ban. Returns the nodes that still have it.
    pub async fn unban(&self, requester: &Requester, user: String) -> Result<Vec<String>, Error> {
        access::check_name("user", &user).map_err(Error::Invalid)?;
        self.change_bans(requester, BanChange::Lift(user)).await
    }

    async fn change_bans(&self, requester: &Requester, change: BanChange) -> Result<Vec<String>, Error> {
        let (_, index) = self.router.command_catalog(requester, change.command()).await?;
        self.reports.wait_catalog_applied(index).await
    }

    /// Takes one step of an erasure. The user's issuer may have been removed.
    pub async fn erase(&self, request: EraseRequest) -> Result<EraseResponse, Error> {
        let EraseRequest { user, machine, cursor, drops_timers, keeps_data } = request;
        self.router.confirm_catalog().await?;
        let issuer = self.issuer_in(&user)?;
        if self.catalog.issuer(issuer).is_none() && !self.catalog.load().removed_issuers.contains_key(issuer)
        {
            return Err(Error::Invalid(format!(
                "there is no issuer {issuer:?}: see `statehouse issuer list`. If an earlier release or \
                 another cluster had it, add it again first"
            )));
        }
        let group = self.router.find_ready(&machine).await?.record.group();
        let step = VersionAct::Erase(Box::new(ErasureStep { user, cursor, drops_timers, keeps_data }));
        let part = match self.router.propose(Requester::NONE, group, step.into()).await?.outcome {
            Outcome::Ok(answer) => ErasedPart::decode(answer)
                .map_err(|why| Error::Unknown(format!("cannot decode the result of the erasure: {why}")))?,
            outcome => return Err(Error::FailedPrecondition(format!("the erasure ended as {outcome:?}"))),
        };
        let ErasedPart { next, answers, timers, entries_left, rows_left, sessions, has_kept_state } = part;
        for ids in sessions.chunks(REVOCATIONS_MAX) {
            let mut revocations = Vec::new();
            for id in ids {
                revocations.push(self.router.propose(Requester::NONE, group, Act::Revoke(*id).into()));
            }
            try_join_all(revocations).await?;
        }
        let sessions = sessions.len() as u64;
        Ok(EraseResponse { next, answers, sessions, timers, entries_left, rows_left, has_kept_state })
    }

    /// The issuer in the name of an end user. Fails for any other name.
    fn issuer_in<'a>(&self, user: &'a str) -> Result<&'a str, Error> {
        access::check_name("user", user).map_err(Error::Invalid)?;
        if self.catalog.rules().users.contains_key(user) {
            return Err(Error::Invalid(format!(
                "{user:?} is a user of the cluster, not an end user: use `statehouse user remove` or \
                 `statehouse token revoke`"
            )));
        }
        match user.split_once(':') {
            Some((issuer, subject)) if !issuer.is_empty() && !subject.is_empty() => Ok(issuer),
            _ => {
                Err(Error::Invalid(format!("{user:?} is not the name of an end user: write ISSUER:SUBJECT")))
            }
        }
    }

    /// Fails with the remedy if a change for users of the cluster names an end user.
    pub(super) fn refuse_end_user(&self, action: &RulesChange) -> Result<(), Error> {
        let (user, remedy) = match action {
            RulesChange::RemoveUser(user) | RulesChange::RevokeTokens(user) => (
                user,
                "`statehouse user ban` refuses all tokens of this user, and `statehouse user erase` removes \
                 the host's data",
            ),
            RulesChange::LimitUser(limits) => (
                &limits.user,
                "`statehouse issuer set --limit` limits each user of the issuer, and `statehouse user ban` \
                 stops this user",
            ),
            RulesChange::GrantRole(membership) | RulesChange::RevokeRole(membership) => {
                (&membership.user, "`statehouse issuer set` changes the roles of end users")
            }
            RulesChange::SetPassword(record) => (&record.name, "the login provider has the password"),
            _ => return Ok(()),
        };
        match self.issuer_in(user).ok().and_then(|issuer| self.catalog.issuer(issuer)) {
            Some(_) => {
                Err(Error::NotFound(format!("{user:?} is an end user, not a user of the cluster: {remedy}")))
            }
            None => Ok(()),
        }
    }
}

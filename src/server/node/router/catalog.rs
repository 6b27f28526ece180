//! Proposes changes of the catalog, and waits until this node's copy has those of other nodes.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Router;
use crate::catalog::{BalanceChange, Change, RefusalCode};
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::machine::batch::Operation;
use crate::machine::outcome::{HostCode, Outcome, Refusal};
use crate::node::peers::addresses::LocatedNodes;
use crate::node::requester::Requester;

impl Router {
    /// Changes the catalog, and returns the answer.
    pub async fn change_catalog(&self, requester: &Requester, change: Change) -> Result<Bytes, Error> {
        self.command_catalog(requester, change.command()).await.map(|(answer, _)| answer)
    }

    /// Changes the catalog's records for balancing, and returns the answer once this node has the change.
    pub async fn change_balance(&self, requester: &Requester, change: BalanceChange) -> Result<Bytes, Error> {
        let (answer, index) = self.command_catalog(requester, change.command()).await?;
        self.wait_applied(&self.catalog.replica, index).await?;
        Ok(answer)
    }

    /// Proposes an encoded command, and returns the answer and its place in the log.
    pub async fn command_catalog(
        &self,
        requester: &Requester,
        command: Bytes,
    ) -> Result<(Bytes, Index), Error> {
        let applied = self.propose(requester, GroupId::CATALOG, Operation::command(command)).await?;
        match applied.outcome {
            Outcome::Ok(answer) => Ok((answer, applied.index)),
            Outcome::Refused(refusal) => Err(catalog_refusal(refusal)),
            Outcome::Host(HostCode::NotCreated) => {
                Err(Error::Unavailable("the catalog is being created".into()))
            }
            Outcome::Host(code) => {
                Err(Fault::new(format!("a change of the catalog ended with {code:?}")).into())
            }
        }
    }

    /// Waits until this node's catalog has every change that was acknowledged before the call.
    pub async fn confirm_catalog(&self) -> Result<(), Error> {
        let point = self.read_point(GroupId::CATALOG, false).await?;
        self.wait_readable(&self.catalog.replica, point.index).await
    }

    /// Waits until the catalog here has every change that was committed before this call. Retries while there
    /// is no leader: the other nodes may start later.
    pub async fn catch_up(&self) -> Result<(), Error> {
        loop {
            match self.read_point(GroupId::CATALOG, false).await {
                Ok(point) => return self.catalog.replica.wait_applied(point.index).await,
                Err(Error::Unavailable(why)) => {
                    tracing::info!(why, "waiting for the other nodes of the cluster");
                    // The catalog may have received more addresses meanwhile.
                    self.peers.locate_nodes(&mut LocatedNodes::default(), &self.catalog.load());
                    self.lifecycle.check_alive()?;
                    if *self.lifecycle.stopping.borrow() {
                        return Err(Error::Unavailable("the node is stopping".into()));
                    }
                }
                Err(why) => return Err(why),
            }
        }
    }
}

fn catalog_refusal(refusal: Refusal) -> Error {
    let codes: BTreeMap<u32, fn(String) -> Error> = BTreeMap::from([
        (RefusalCode::BadName as u32, Error::Invalid as fn(String) -> Error),
        (RefusalCode::NameTaken as u32, Error::AlreadyExists),
        (RefusalCode::UnknownModule as u32, Error::NotFound),
        (RefusalCode::UnknownNode as u32, Error::NotFound),
        (RefusalCode::NodeRemoved as u32, Error::FailedPrecondition),
        (RefusalCode::AddressTaken as u32, Error::AlreadyExists),
        (RefusalCode::LastNode as u32, Error::FailedPrecondition),
        (RefusalCode::VotersFull as u32, Error::FailedPrecondition),
        (RefusalCode::UnknownUser as u32, Error::NotFound),
        (RefusalCode::UnknownRole as u32, Error::NotFound),
        (RefusalCode::LastAdministrator as u32, Error::FailedPrecondition),
        (RefusalCode::TooMany as u32, Error::LimitReached),
    ]);
    codes.get(&refusal.code).copied().unwrap_or(Error::Invalid)(refusal.message)
}

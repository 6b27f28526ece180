//! The methods of [`Node`] for end users and anonymous callers.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use tokio::task::JoinSet;

use super::Node;
use crate::error::Error;
use crate::limit::Permit;
use crate::messages::{Consistency, QueryResponse};
use crate::node::allowance::Stranger;
use crate::node::requester::CommandAdmission;
use crate::node::work::WorkAccount;

impl Node {
    /// A handle for the requests of a stranger, which counts them against its limits.
    pub(crate) fn for_stranger(&self, stranger: Stranger<'_>) -> Node {
        Node { parts: self.parts.clone(), requester: self.parts.users.requester_of(&stranger) }
    }

    /// A handle for one command, which was admitted at `rules_revision`. If the rules have changed when its
    /// turn comes, or `expires_ms` has passed, `admit_again` refuses it, or returns a handle with the
    /// caller's present roles.
    pub(crate) fn with_admission<F>(
        &self,
        rules_revision: u64,
        expires_ms: Option<u64>,
        admit_again: impl Fn() -> F + Send + Sync + 'static,
    ) -> Node
    where
        F: Future<Output = Result<Node, Error>> + Send + 'static,
    {
        let repeat = Box::new(move || admit_again().map_ok(|node| node.requester.clone()).boxed());
        let requester =
            self.requester.with_admission(CommandAdmission { rules_revision, expires_ms, repeat });
        Node { parts: self.parts.clone(), requester }
    }

    /// The user as a machine sees it now, with the roles and claims.
    pub(crate) fn principal(&self, machine: &str) -> String {
        self.requester.principal(&self.parts.base.catalog, machine).into_owned()
    }

    /// Counts work for a stranger that costs as much as a query, such as a linearizable read.
    pub(crate) fn count_stranger_read(&self) -> Result<(), Error> {
        self.requester.count_query()
    }

    /// Counts an open watch of a stranger, until the permit is dropped.
    pub(crate) fn count_stranger_watch(&self) -> Result<Option<Permit>, Error> {
        self.requester.count_watch()
    }

    /// The account of a stranger's work at this node.
    pub(crate) fn work_account(&self) -> Option<Arc<WorkAccount>> {
        self.requester.account(&self.parts.base.context.work)
    }

    /// Runs a stranger's query on a task of its own, which ends when the caller leaves.
    pub(super) fn query_counted(
        &self,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
    ) -> BoxFuture<'static, Result<QueryResponse, Error>> {
        let (Node { parts, requester }, machine) = (self.clone(), machine.to_owned());
        let (account, mut task) = (self.work_account(), JoinSet::new());
        task.spawn(async move {
            requester.check_crashes(&machine, &request)?;
            requester.count_query()?;
            let _in_progress = account.as_ref().map(|it| it.begin_call(request.len())).transpose()?;
            let mut answered = parts.commands.query(&requester, &machine, request, consistency).await?;
            if let Some(account) = account {
                answered.outcome = answered.outcome.map(|answer| account.count_unsent(answer));
            }
            Ok(answered)
        });
        Box::pin(async move {
            let ended = task.join_next().await.and_then(Result::ok);
            ended.unwrap_or_else(|| Err(Error::Unavailable("the query was not answered: try again".into())))
        })
    }
}

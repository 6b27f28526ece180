//! The methods of [`Node`] for end users and anonymous callers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt};
use tokio::task::JoinSet;

use super::Node;
use crate::error::Error;
use crate::limit::Permit;
use crate::machine::batch::SequenceInfo;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::principal::{CallerKind, Principal};
use crate::messages::{Applied, Consistency, QueryResponse};
use crate::node::allowance::Stranger;
use crate::node::requester::CommandAdmission;
use crate::node::router::stream_order;
use crate::node::work::WorkAccount;
use crate::trace::TraceContext;

/// Anonymous callers share their idempotency keys, so only chance keeps those apart.
const ANONYMOUS_KEY_BYTES_MIN: usize = 20;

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

    /// Sends a stranger's command, with a sequence number, an idempotency key or neither.
    pub(super) fn apply_counted(
        &self,
        machine: &str,
        command: Bytes,
        (numbered, key): (Option<SequenceInfo>, Option<&str>),
        trace: Option<TraceContext>,
    ) -> CountedCall<(Applied, Option<String>)> {
        let (node, machine, key) = (self.clone(), machine.to_owned(), key.map(str::to_owned));
        CountedCall(Some(Box::pin(async move {
            let Node { parts, requester } = &node;
            requester.check_crashes(&machine, &command)?;
            requester.count_command()?;
            let call = command.clone();
            let (applied, reason) = match key.as_deref() {
                None => parts.commands.send_command(requester, &machine, call, (numbered, ""), trace).await?,
                Some(text) => {
                    check_anonymous_key(requester.text(), text)?;
                    node.send_with_key(&machine, call, text, trace).await?
                }
            };
            if matches!(applied.outcome, Outcome::Host(HostCode::Trapped | HostCode::Exhausted)) {
                requester.count_crash(&machine, &command);
            }
            Ok((applied, reason))
        })))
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
    ) -> BoxedCall<QueryResponse> {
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

fn check_anonymous_key(user: &str, key: &str) -> Result<(), Error> {
    if Principal::of(user).kind != CallerKind::Anonymous || key.len() >= ANONYMOUS_KEY_BYTES_MIN {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the idempotency key has {} bytes, and needs at least {ANONYMOUS_KEY_BYTES_MIN}, because all \
         anonymous callers share their keys: use a random UUID",
        key.len()
    )))
}

type BoxedCall<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// A call that runs to its end even if it is dropped, so that a client cannot hide a crash by leaving.
pub(super) struct CountedCall<T: Send + 'static>(Option<BoxedCall<T>>);

impl<T: Send + 'static> Future for CountedCall<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.0.as_mut().expect("the call has not ended").as_mut().poll(context));
        self.0 = None;
        Poll::Ready(result)
    }
}

impl<T: Send + 'static> Drop for CountedCall<T> {
    fn drop(&mut self) {
        if let Some(call) = self.0.take().filter(|_| !std::thread::panicking())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(stream_order::abandoned(call));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_call_whose_client_has_left_runs_to_its_end() {
        let (sender, receiver) = oneshot::channel();
        drop(CountedCall(Some(Box::pin(async move { Ok(sender.send(())) }))));
        receiver.await.unwrap();
    }
}

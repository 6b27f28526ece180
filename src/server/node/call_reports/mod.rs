//! Collects the log and the figures of a machine's calls from all its replicas.
//!
//! Promises: it needs neither a leader nor a majority, wakes no machine, and keeps no state for a client.
//!
//! # Layout
//! - `log`, `figures`: merge the replicas' answers; `users`: the heaviest users of all nodes

mod figures;
mod log;
mod users;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message;

use super::base::Base;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::replica::Replica;
use super::replica::context::NodeContext;
use super::replica::machine::NotOpen;
use super::router::Router;
use super::rpc::{CallLogPosition, CallsAnswer, CallsQuery, RpcMethod, RpcResult};
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::id::{Index, NodeId};
use crate::messages::calls::{
    GetFiguresResponse, ListHeaviestUsersResponse, ReadLogRequest, ReadLogResponse,
};
use crate::time;

/// A replica that takes longer counts as missing.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// More than the position of any machine needs.
const POSITION_BYTES_MAX: usize = 4 << 10;

struct ReplicaAnswer {
    node: NodeId,
    name: String,
    /// `None` if the replica did not answer.
    answer: Option<CallsAnswer>,
}

pub(in crate::node) struct CallReports {
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    /// Random, so that a reader notices a restart of the node.
    start_id: u64,
}

impl CallReports {
    pub fn new(base: &Base, router: &Arc<Router>) -> CallReports {
        let (catalog, lifecycle) = (base.catalog.clone(), base.lifecycle.clone());
        CallReports {
            context: base.context.clone(),
            catalog,
            lifecycle,
            router: router.clone(),
            start_id: time::seed().max(1),
        }
    }

    pub async fn log(&self, request: ReadLogRequest) -> Result<ReadLogResponse, Error> {
        let _inside = self.lifecycle.enter()?;
        let after = Some(request.after).filter(|bytes| bytes.len() <= POSITION_BYTES_MAX);
        let mut position = after.and_then(|bytes| CallLogPosition::decode(bytes).ok()).ok_or_else(|| {
            Error::Invalid("`after` is not the position of an earlier response: leave it empty".into())
        })?;
        let mut machine = self.router.find(&request.machine).await?;
        if log::is_of_another(&position, &machine.record) {
            // The position may come from a node that knows a later catalog.
            machine = self.router.find_in_catalog(&request.machine).await?;
        }
        let mut records = Vec::from_iter(log::begin(&mut position, &machine.record));
        let replicas = self.ask_all(&machine.record, Some(position.clone())).await;
        if replicas.iter().flat_map(|replica| &replica.answer).all(|answer| answer.log.applied == 0) {
            return Err(Error::Unavailable(format!("no replica of {:?} answers", request.machine)));
        }
        records.extend(log::merge(&mut position, replicas));
        Ok(ReadLogResponse { records, position: position.encode_to_vec().into() })
    }

    pub async fn figures(&self, name: &str) -> Result<GetFiguresResponse, Error> {
        let _inside = self.lifecycle.enter()?;
        let machine = self.router.find(name).await?;
        Ok(figures::merge(self.ask_all(&machine.record, None).await))
    }

    /// Answers for this node's replica, also if it is halted or has yet to open.
    pub fn answer(&self, query: &CallsQuery) -> Result<RpcResult, Error> {
        if query.is_for_users {
            let users = self.context.work.heaviest();
            let heaviest = Some(ListHeaviestUsersResponse { users, missing_nodes: Vec::new() });
            return Ok(RpcResult::Calls(Box::new(CallsAnswer { heaviest, ..CallsAnswer::default() })));
        }
        let replica = self.replica_of(query)?;
        Ok(RpcResult::Calls(Box::new(match &query.after {
            None => replica.map_or_else(CallsAnswer::default, |replica| CallsAnswer {
                core_share: Some(replica.busy.lock().share(self.context.clock.elapsed_ns())),
                ..replica.calls.figures.read()
            }),
            Some(position) => {
                let after = (Index(position.index), position.at_node(self.router.id().0));
                let part = replica.map(|it| it.calls.read_log(after, it.read_state().applied.index));
                let mut part = part.unwrap_or_default();
                log::mark_start(&mut part, after.1, self.start_id, &self.catalog.node_name(self.router.id()));
                CallsAnswer { log: part, ..CallsAnswer::default() }
            }
        })))
    }

    /// `None` until this node has learned of its replica and compiled the module: it has run no call then.
    fn replica_of(&self, query: &CallsQuery) -> Result<Option<Arc<Replica>>, Error> {
        let machine = match self.router.find_local(&query.machine) {
            Err(Error::NotFound(_)) => return Ok(None),
            found => found?,
        };
        match &machine.open {
            Ok(open) if open.replica.group.0 == query.group => Ok(Some(open.replica.clone())),
            Err(NotOpen::Waiting) => Ok(None),
            _ => Err(Error::Unavailable("the replica is not open".into())),
        }
    }

    async fn ask_all(&self, record: &MachineRecord, after: Option<CallLogPosition>) -> Vec<ReplicaAnswer> {
        let query =
            CallsQuery { machine: record.name.clone(), group: record.group, after, is_for_users: false };
        let asked = Vec::from_iter(record.replicas.iter().map(|replica| self.ask(replica.node(), &query)));
        join_all(asked).await
    }

    async fn ask(&self, node: NodeId, query: &CallsQuery) -> ReplicaAnswer {
        let result = match node == self.router.id() {
            true => self.answer(query),
            false => self.router.ask(node, RpcMethod::Calls(Box::new(query.clone())), ANSWER_TIMEOUT).await,
        };
        let answer = if let Ok(RpcResult::Calls(answer)) = result { Some(*answer) } else { None };
        ReplicaAnswer { node, name: self.catalog.node_name(node), answer }
    }
}

//! Operators' reads and writes of the tables that a module describes.
//!
//! Promises: a read sees one state, with the module of that state. Only the guest's library writes rows.
//!
//! # Layout
//! - `state`: one state of a machine; `snapshots`: the states that exports keep
//! - `conversion`: has the next module read rows
//! - `pages`: finds rows; `values`: turns them into JSON; `status`: counts and progress
//! - `writes`: the commands for the library; `mended`: failed rows that were mended

mod conversion;
mod mended;
mod pages;
mod snapshots;
mod state;
mod status;
mod values;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

pub(super) use self::mended::unconverted_rows;
use self::snapshots::TableSnapshots;
pub(super) use self::state::TableState;
pub(crate) use self::writes::TableWrite;
use super::background;
use super::base::Base;
use super::commands::Commands;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::module_cache::components::Pools;
use super::modules::Modules;
use super::replica::machine::Machine;
use super::router::Router;
use super::rpc::{RpcMethod, RpcResult, TablesAnswer, TablesCall, TablesQuery};
use crate::error::Error;
use crate::id::NodeId;
use crate::machine::versions;
use crate::messages::tables::{OpenSnapshotResponse, SnapshotId};
use crate::messages::{Consistency, World};

/// The most rows of one request.
const ROWS_MAX: usize = 10_000;
/// The most reads that a node runs at the same time.
const READS_MAX: usize = 4;
/// Timeout for the answer of the node that has a snapshot.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads and writes tables for operators.
pub(in crate::node) struct Tables {
    config: Arc<NodeConfig>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    commands: Arc<Commands>,
    turns: Arc<Semaphore>,
    pub snapshots: Arc<TableSnapshots<Arc<TableState>>>,
}

impl Tables {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        commands: &Arc<Commands>,
    ) -> Tables {
        Tables {
            config: base.config.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            modules: modules.clone(),
            commands: commands.clone(),
            turns: Arc::new(Semaphore::new(READS_MAX)),
            snapshots: Arc::new(TableSnapshots::new()),
        }
    }

    /// Answers a request here, or on the node that has its snapshot or a replica.
    pub async fn read(&self, query: TablesQuery) -> Result<TablesAnswer, Error> {
        let _inside = self.lifecycle.enter()?;
        let (name, snapshot) = query.target();
        // An open snapshot is from before the fence.
        if snapshot.is_none() {
            self.catalog.check_unfenced()?;
        }
        let machine = self.find(name).await?;
        let forwarded = || RpcMethod::Tables(Box::new(TablesCall { query: Some(query.clone()) }));
        if let Some(node) = snapshot.map(|id| NodeId(id.node)).filter(|node| *node != self.router.id()) {
            return match self.router.ask(node, forwarded(), ANSWER_TIMEOUT).await {
                Err(Error::NotLeader { .. }) => Err(Error::Unavailable(format!(
                    "the node {}, which has the snapshot, cannot be reached",
                    self.catalog.node_name(node)
                ))),
                answer => answer?.tables(),
            };
        }
        if snapshot.is_some() || !machine.is_read_elsewhere() {
            match self.read_here(&machine, query.clone()).await {
                Err(Error::NotLeader { .. }) => {}
                answer => return answer,
            }
        }
        self.router.ask_any(&machine.record, forwarded()).await?.tables()
    }

    /// Answers the request of another node.
    pub async fn answer(&self, call: TablesCall) -> Result<RpcResult, Error> {
        let unknown = || Error::Invalid("this node does not know the request about tables".into());
        let query = call.query.ok_or_else(unknown)?;
        let machine = self.router.find_ready(query.target().0).await?;
        Ok(RpcResult::Tables(Box::new(self.read_here(&machine, query).await?)))
    }

    async fn find(&self, name: &str) -> Result<Arc<Machine>, Error> {
        let machine = self.router.find_ready(name).await?;
        if machine.world == World::Stored { Ok(machine) } else { Err(undescribed(name)) }
    }

    async fn read_here(&self, machine: &Machine, query: TablesQuery) -> Result<TablesAnswer, Error> {
        let (group, mut answer) = (machine.record.group(), TablesAnswer::default());
        let state = match query.target().1 {
            Some(id) => self.snapshots.get(group, id.number)?,
            None => machine.read_here(self.latest_state(machine)).await?,
        };
        match query {
            TablesQuery::List(request) => {
                answer.list = self.run(move || status::list(&state, &request)).await?;
            }
            TablesQuery::Read(request) => {
                answer.page = self.run(move || pages::read(&state, &request)).await?
            }
            TablesQuery::Open(_) => {
                let (description, index) = (state.description.to_json(), state.applied.index.0);
                let id = SnapshotId { node: self.router.id().0, number: self.snapshots.open(group, state)? };
                answer.opened = OpenSnapshotResponse { snapshot: Some(id), description, index };
            }
            TablesQuery::Close(request) => {
                self.snapshots.close(group, request.snapshot.unwrap_or_default().number)
            }
        }
        Ok(answer)
    }

    /// The state after all writes that were acknowledged before the call.
    async fn latest_state(&self, machine: &Machine) -> Result<Arc<TableState>, Error> {
        let open = machine.serving()?;
        self.router.wait_current(&open.replica, Consistency::Linearizable).await?;
        let (applied, view) = {
            let state = open.replica.read_state();
            (state.applied, state.view.clone())
        };
        if applied.is_rolling_back {
            return Err(versions::rolling_back());
        }
        let module =
            applied.module.ok_or_else(|| Error::Unavailable("the machine is being created".into()))?;
        let description = self.modules.description(module).await?;
        let description = description.ok_or_else(|| undescribed(&machine.record.name))?;
        let (pools, budget) = (Pools::new(open.components.clone()), self.config.query_budget());
        Ok(Arc::new(TableState { applied, view, module, description, pools, budget }))
    }

    /// Runs a read on a thread that may block. It keeps its turn even if the client has gone.
    async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let turn = self.turns.clone().acquire_owned().await;
        let work = move || {
            let _turn = turn;
            read()
        };
        background::blocking("reading a table", work).await?
    }
}

fn undescribed(machine: &str) -> Error {
    Error::FailedPrecondition(format!(
        "the module of {machine:?} does not describe its tables: run `statehouse module update` in the \
         project of a typed machine, build it, and upgrade the machine"
    ))
}

fn check_row_count(rows: usize) -> Result<(), Error> {
    if rows <= ROWS_MAX {
        return Ok(());
    }
    Err(Error::TooLarge(format!("the request is for {rows} rows, the limit is {ROWS_MAX}: split it")))
}

//! Reads the accounts that machines keep of their messages, wherever their replicas are.
//!
//! Must never fail because another machine cannot be read: a restore or a rollback may be its remedy.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};

use super::Router;
use crate::catalog::MachineRecord;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::machine::outbox::{Accounts, LogPoint};
use crate::machine::versions::rolling_back;
use crate::messages::{Consistency, MessageEffects, PairEffect};
use crate::node::background;
use crate::node::rpc::{AccountsAnswer, AccountsQuery, RpcMethod, RpcResult};
use crate::time::Clock;

/// The time for the search on the other nodes, and again for reading all machines that it has found.
const STAGE_TIMEOUT: Duration = Duration::from_secs(5);
const READS_AT_A_TIME: usize = 64;
/// The most machines whose errors are reported one by one.
const ERRORS_MAX: usize = 10;

impl Router {
    /// Names an entry of a log in this cluster.
    pub fn log_point(&self, group: GroupId, index: Index) -> LogPoint {
        LogPoint { cluster: self.peers.cluster(), group: group.0, index: index.0 }
    }

    /// The messages that are lost or repeated if a machine returns to an `earlier` state, or without one is
    /// deleted.
    pub async fn compare_messages(&self, present: Accounts, earlier: Option<Accounts>) -> MessageEffects {
        let (own, mut unchecked) = ([present.name.clone()], Vec::new());
        let confirmation = tokio::time::timeout(STAGE_TIMEOUT, self.confirm_catalog());
        if !present.peers.is_empty() && !matches!(confirmation.await, Ok(Ok(()))) {
            unchecked.push("cannot confirm the list of machines".to_owned());
        }
        let named = present.peers.iter().filter(|(_, peer)| earlier.is_some() || !peer.waiting.is_empty());
        let mut names = BTreeSet::from_iter(named.map(|(name, _)| name.clone()));
        if earlier.is_some() {
            // The search adds only differences that exist already, so it need not be complete.
            names.extend(self.search_accounts(&own).await.0);
        }
        let others = self.read_accounts(names, &own, &mut unchecked).await;
        let pairs = match earlier {
            Some(earlier) => {
                let again = self.read_accounts(own.into(), &[], &mut unchecked).await.pop();
                let later = again.unwrap_or_else(|| present.clone());
                PairEffect::of_rollback([present, later], earlier, &others)
            }
            None => PairEffect::of_deletion(&present, &others),
        };
        MessageEffects { pairs, unchecked }
    }

    /// The accounts of other machines with these, and the reasons why some may be missing.
    pub async fn accounts_with(&self, mut machines: Vec<String>) -> (Vec<Accounts>, Vec<String>) {
        machines.sort_unstable();
        let (mut names, searched) = self.search_accounts(&machines).await;
        let catalog = self.catalog.load_full();
        // A replica that lags may lack a machine's first message.
        let is_searched =
            |record: &MachineRecord| searched.get(&record.group) >= Some(&record.replicas.len());
        let left = catalog.machines.values().filter(|record| record.ready && !is_searched(record));
        names.extend(left.map(|record| record.name.clone()));
        let mut unchecked = Vec::new();
        let mut found = self.read_accounts(names, &machines, &mut unchecked).await;
        found.retain(|accounts| !accounts.peers.is_empty());
        (found, unchecked)
    }

    /// All accounts of a machine, with everything that was acknowledged before the call.
    pub async fn accounts(&self, record: &MachineRecord) -> Result<Accounts, Error> {
        self.accounts_of(record, &[]).await
    }

    async fn accounts_of(&self, record: &MachineRecord, peers: &[String]) -> Result<Accounts, Error> {
        let query = AccountsQuery { group: Some(record.group), peers: peers.to_vec() };
        let local = self.registry.by_group(record.group());
        let serves = local.is_some_and(|machine| machine.serving().is_ok() && !machine.is_read_elsewhere());
        let result = if serves || self.peers.replicas_elsewhere(record).is_empty() {
            self.accounts_here(query).await
        } else {
            self.ask_any(record, RpcMethod::Accounts(query)).await
        };
        Ok(accounts_answer(result)?.accounts)
    }

    /// Reads the accounts with `peers` of those named machines that exist, and are not among the peers.
    async fn read_accounts(
        &self,
        mut names: BTreeSet<String>,
        peers: &[String],
        unchecked: &mut Vec<String>,
    ) -> Vec<Accounts> {
        names.retain(|name| peers.binary_search(name).is_err());
        let (catalog, clock) = (&self.catalog.load_full(), &Clock::start());
        let read = |name: String| async move {
            let record = catalog.machines.get(name.as_str())?;
            let left = STAGE_TIMEOUT.saturating_sub(Duration::from_millis(clock.now().monotonic_ms));
            let result = match tokio::time::timeout(left, self.accounts_of(record, peers)).await {
                Ok(result) => result.map_err(|why| why.to_string()),
                Err(_) => Err(format!("it did not answer within {STAGE_TIMEOUT:?}")),
            };
            Some(result.map_err(|why| format!("cannot read the machine {name:?}: {why}")))
        };
        let results: Vec<_> =
            stream::iter(names).map(read).buffer_unordered(READS_AT_A_TIME).boxed().collect().await;
        let mut found = Vec::new();
        for result in results.into_iter().flatten() {
            match result {
                Ok(accounts) => found.push(accounts),
                Err(why) => unchecked.push(why),
            }
        }
        if unchecked.len() > ERRORS_MAX {
            let more = unchecked.split_off(ERRORS_MAX).len();
            unchecked.push(format!("cannot read {more} more of the machines"));
        }
        found.sort_by(|one, other| one.name.cmp(&other.name));
        found
    }

    /// The machines that have accounts with `peers`, and the number of searched replicas of each group.
    async fn search_accounts(&self, peers: &[String]) -> (BTreeSet<String>, HashMap<u64, usize>) {
        let query = AccountsQuery { group: None, peers: peers.to_vec() };
        let mut asked = Vec::new();
        for node in self.peers.other_nodes() {
            if self.peers.is_reachable(node) {
                asked.push(self.ask(node, RpcMethod::Accounts(query.clone()), STAGE_TIMEOUT));
            }
        }
        let (own, others) = tokio::join!(self.accounts_here(query), join_all(asked));
        let (mut found, mut searched) = (BTreeSet::new(), HashMap::new());
        for answer in others.into_iter().chain([own]).flat_map(accounts_answer) {
            found.extend(answer.found);
            answer.searched.into_iter().for_each(|group| *searched.entry(group).or_default() += 1);
        }
        (found, searched)
    }

    /// Answers a query from this node's replicas.
    pub async fn accounts_here(&self, query: AccountsQuery) -> Result<RpcResult, Error> {
        let AccountsQuery { group, peers } = query;
        let is_wanted = move |name: &String| peers.is_empty() || peers.binary_search(name).is_ok();
        let mut answer = Box::<AccountsAnswer>::default();
        let Some(group) = group else {
            let machines = self.registry.all();
            let search = move || {
                for machine in machines.iter().filter(|machine| !machine.is_read_elsewhere()) {
                    let Ok(open) = machine.serving() else { continue };
                    let accounts = Accounts::read(&*open.replica.read_state().view, &machine.record.name)?;
                    answer.searched.push(machine.record.group);
                    if accounts.peers.keys().any(&is_wanted) {
                        answer.found.push(accounts.name);
                    }
                }
                Ok::<_, Error>(RpcResult::Accounts(answer))
            };
            return background::blocking("searching accounts", search).await?;
        };
        let machine = self.registry.by_group(GroupId(group));
        let machine =
            machine.ok_or_else(|| Error::Unavailable("the machine is not open on this node".into()))?;
        let replica = machine.serving().map_err(|why| Error::Unavailable(why.to_string()))?.replica.clone();
        self.wait_consistent(&replica, Consistency::Linearizable).await?;
        let state = replica.read_state();
        if state.applied.is_rolling_back {
            return Err(rolling_back());
        }
        let read = move || Accounts::read(&*state.view, &machine.record.name);
        answer.accounts = background::blocking("reading accounts", read).await??;
        answer.accounts.peers.retain(|name, _| is_wanted(name));
        Ok(RpcResult::Accounts(answer))
    }
}

fn accounts_answer(result: Result<RpcResult, Error>) -> Result<AccountsAnswer, Error> {
    match result? {
        RpcResult::Accounts(answer) => Ok(*answer),
        _ => Err(Fault::new("another node sent an unexpected answer").into()),
    }
}

//! Collects the heaviest users from all nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::CallReports;
use crate::error::Error;
use crate::messages::calls::{ListHeaviestUsersResponse, UserLoad};
use crate::node::rpc::CallsQuery;
use crate::node::work;

impl CallReports {
    pub async fn heaviest_users(&self) -> Result<ListHeaviestUsersResponse, Error> {
        let _inside = self.lifecycle.enter()?;
        let query = CallsQuery { is_for_users: true, ..CallsQuery::default() };
        let mut nodes = Vec::from_iter(self.catalog.load().nodes.keys().copied());
        nodes.retain(|node| *node != self.router.id());
        nodes.push(self.router.id());
        let asked = Vec::from_iter(nodes.into_iter().map(|node| self.ask(node, &query)));
        let (mut users, mut missing_nodes) = (BTreeMap::<String, UserLoad>::new(), Vec::new());
        for node in join_all(asked).await {
            let Some(heaviest) = node.answer.and_then(|answer| answer.heaviest) else {
                missing_nodes.push(node.name);
                continue;
            };
            for load in heaviest.users {
                let sum = users.entry(load.user.clone()).or_default();
                sum.user = load.user;
                sum.commands += load.commands;
                sum.queries += load.queries;
                sum.live += load.live;
                sum.timers += load.timers;
                sum.memory_bytes += load.memory_bytes;
            }
        }
        Ok(ListHeaviestUsersResponse { users: work::heaviest(users.into_values()), missing_nodes })
    }
}

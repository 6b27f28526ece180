//! Adds the cause to the error of a request whose machine waits for its module to be compiled.

use std::time::Duration;

use futures_util::future::join_all;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, NodeId};
use crate::node::replica::machine::{COMPILING, Machine};
use crate::node::rpc::RpcMethod;

/// Timeout for another node to say whether it compiles.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Adds to an error for lack of a leader or of time which of the group's nodes still compile its module.
    pub async fn explain_compiling(&self, group: GroupId, mut error: Error) -> Error {
        let (Error::Unavailable(text) | Error::DeadlineExceeded(text)) = &mut error else { return error };
        let machine = self.registry.by_group(group).filter(|_| !text.contains(COMPILING));
        let Some(machine) = machine else { return error };
        let mut members = self.peers.members();
        members.retain(|member| member.reachable && machine.record.replica_on(member.node).is_some());
        let compiles = join_all(members.iter().map(|member| self.compiles(member.node, &machine))).await;
        let names = members.iter().zip(compiles).filter(|(_, compiles)| *compiles);
        let names: Vec<&str> = names.map(|(member, _)| member.name.as_str()).collect();
        if !names.is_empty() {
            let (nodes, name) = (names.join(", "), &machine.record.name);
            text.push_str(&format!(
                ". The machine's module {COMPILING} on {nodes}; `statehouse machine verify {name}` waits for \
                 that"
            ));
        }
        error
    }

    /// Whether a node's replica of a machine waits for the module.
    async fn compiles(&self, node: NodeId, machine: &Machine) -> bool {
        if node == self.id {
            return !self.module_cache.is_settled(machine.module);
        }
        let log = self.ask(node, RpcMethod::ReplicaLog(machine.record.group), ANSWER_TIMEOUT).await;
        matches!(log, Err(Error::Unavailable(why)) if why.contains(COMPILING))
    }
}

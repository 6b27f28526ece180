//! Detects a node that starts with an old copy of its data directory. Such a node has forgotten votes that it
//! gave and entries that it acknowledged, and the other nodes count on both: as a voter, it can silently lose
//! commands that clients were told were done.
//!
//! Each node has a durable rollback counter, its age. It increments the counter with each start, here called
//! a life, and every minute, and reports it to the other nodes. They remember it, and the catalog records it
//! at each start and every hour. A node that starts with a value that an earlier life had already is rejected
//! for good, and stops with the reason. Starting it again does not help: a life that the catalog has not
//! recorded does not increment the counter.
//!
//! Not detected are: a copy that was made within the last minute before the node's data was lost, or that is
//! newer than everything that the running nodes have heard; the old copy of the only node of a cluster; and
//! old copies of all nodes together, which are a cluster that went back in time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::ClusterMembership;
use crate::catalog::{Catalog, Change, NodeRecord};
use crate::error::Error;
use crate::id::NodeId;
use crate::net::{AdmissionError, DataAge};
use crate::node::background;
use crate::node::requester::Requester;

/// Time between two increments of the counter while the node runs.
const INTERVAL: Duration = Duration::from_secs(60);

/// The catalog is updated after this many increments.
const RECORD_EVERY: u64 = 60;

/// The rollback counters that other nodes have reported.
#[derive(Default)]
pub struct KnownCounters {
    of_nodes: Mutex<HashMap<NodeId, DataAge>>,
}

impl KnownCounters {
    /// Checks whether a node may connect with this rollback counter.
    ///
    /// # Errors
    /// The reason to send to a node that comes with an old copy.
    pub fn admit(&self, node: NodeId, age: DataAge, catalog: &Catalog) -> Result<(), AdmissionError> {
        let mut of_nodes = self.of_nodes.lock();
        let heard = of_nodes.get(&node).copied();
        let recorded = catalog.nodes.get(&node).map(|record| (record.age, record.life));
        let known = recorded.into_iter().chain(heard.map(|heard| (heard.age, heard.life)));
        if let Some((known_age, known_life)) = known.max_by_key(|(age, _)| *age) {
            let same_life = age.life == known_life;
            if age.age < known_age
                && same_life
                && heard.is_none_or(|heard| heard.incarnation != age.incarnation)
            {
                // Either an earlier process of this life, reported late, or a copy that was made in this
                // life. Only the copy tries again.
                return Err(AdmissionError::ForNow(old_copy(node, age.age, known_age)));
            }
            if age.age <= known_age && !same_life {
                return Err(AdmissionError::ForGood(old_copy(node, age.age, known_age)));
            }
        }
        // An older value of the same process may arrive later, on another connection.
        if heard.is_none_or(|heard| heard.age < age.age || heard.incarnation != age.incarnation) {
            of_nodes.insert(node, age);
        }
        Ok(())
    }

    /// Forgets a node that was removed: it never returns under this id.
    pub fn forget(&self, node: NodeId) {
        self.of_nodes.lock().remove(&node);
    }
}

/// The message for a node that starts with an old copy of its data.
fn old_copy(node: NodeId, age: u64, known: u64) -> String {
    format!(
        "node {node} comes with an old copy of its data: its rollback counter is {age}, and the cluster has \
         seen {known}. The copy lacks what the node has acknowledged since, so the node could lose commands \
         that were answered, and it is rejected. Start it with its newest data directory; if that is lost, \
         remove the node (statehouse member remove) and start this computer with an empty data directory and \
         --join"
    )
}

impl ClusterMembership {
    /// Increments this node's rollback counter every minute, as long as it runs.
    pub async fn advance_counter(self: Arc<Self>) {
        let Some(net) = self.context.net.clone() else { return };
        let mut stopping = self.lifecycle.stopping.subscribe();
        for count in 1_u64.. {
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let directory = self.directory.clone();
            let increment = move || directory.increment_rollback_counter();
            match background::blocking("incrementing the rollback counter", increment).await {
                Ok(Ok(age)) => age.into_iter().for_each(|age| net.set_rollback_count(age.count)),
                // Not fatal: it only becomes a little harder to detect an old copy.
                Ok(Err(error)) => tracing::warn!(%error, "cannot increment the rollback counter"),
                Err(panic) => tracing::error!(%panic, "cannot increment the rollback counter"),
            }
            if count % RECORD_EVERY == 0
                && let Err(why) = self.record_age().await
            {
                tracing::info!(%why, "cannot record the rollback counter in the catalog; retrying later");
            }
        }
    }

    /// Records this node's present rollback counter in the catalog.
    async fn record_age(&self) -> Result<(), Error> {
        let known = self.catalog.load().nodes.get(&self.id).cloned();
        match (known, &self.context.net) {
            (Some(known), Some(net)) => {
                let DataAge { life, age, .. } = net.age();
                self.router
                    .change_catalog(Requester::NONE, Change::AddNode(NodeRecord { life, age, ..known }))
                    .await?;
            }
            _ => tracing::debug!("this node is not in the catalog yet"),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(3);

    /// The data of a life, in a process of the same number.
    fn age(life: u64, age: u64) -> DataAge {
        DataAge { incarnation: life, life, age }
    }

    fn is_old_copy(result: Result<(), AdmissionError>) -> bool {
        match result {
            Err(AdmissionError::ForGood(text)) => {
                assert!(text.contains("old copy") && text.contains("member remove"), "{text}");
                true
            }
            other => {
                assert_eq!(other, Ok(()));
                false
            }
        }
    }

    #[test]
    fn a_later_life_must_be_older_than_the_one_before() {
        let (ages, catalog) = (KnownCounters::default(), Catalog::default());
        assert!(!is_old_copy(ages.admit(NODE, age(1, 5), &catalog)));
        assert!(!is_old_copy(ages.admit(NODE, age(1, 7), &catalog)));
        // A message of the same life that comes late.
        assert!(!is_old_copy(ages.admit(NODE, age(1, 6), &catalog)));
        assert!(
            is_old_copy(ages.admit(NODE, age(2, 7), &catalog)),
            "a late message does not lower the counter"
        );
        assert!(is_old_copy(ages.admit(NODE, age(2, 1), &catalog)));
        assert!(!is_old_copy(ages.admit(NODE, age(2, 8), &catalog)));
        assert!(!is_old_copy(ages.admit(NodeId(4), age(2, 1), &catalog)));
        // The life before is over, whatever still comes of it.
        assert!(is_old_copy(ages.admit(NODE, age(1, 7), &catalog)));
    }

    #[test]
    fn a_life_that_goes_on_in_another_process_comes_back_and_a_copy_made_in_it_does_not() {
        let (ages, catalog) = (KnownCounters::default(), Catalog::default());
        let life = |incarnation, age| DataAge { incarnation, life: 1, age };
        assert_eq!(ages.admit(NODE, life(1, 5), &catalog), Ok(()));
        assert_eq!(ages.admit(NODE, life(2, 5), &catalog), Ok(()));
        assert_eq!(ages.admit(NODE, life(2, 6), &catalog), Ok(()));
        assert_eq!(ages.admit(NODE, life(2, 5), &catalog), Ok(()), "it was said before");
        assert!(matches!(ages.admit(NODE, life(3, 5), &catalog), Err(AdmissionError::ForNow(_))));
    }

    #[test]
    fn the_catalogs_counter_applies_after_all_other_nodes_restarted() {
        let mut catalog = Catalog::default();
        let record = NodeRecord { node: NODE.0, age: 9, life: 1, ..NodeRecord::default() };
        catalog.nodes.insert(NODE, record);
        assert!(is_old_copy(KnownCounters::default().admit(NODE, age(2, 9), &catalog)));
        assert!(!is_old_copy(KnownCounters::default().admit(NODE, age(1, 9), &catalog)));
        assert!(!is_old_copy(KnownCounters::default().admit(NODE, age(2, 10), &catalog)));
    }
}

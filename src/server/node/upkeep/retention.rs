//! Trims the event history of the machines that this node leads: proposes the cuts that
//! [`machine::retention`](crate::machine::retention) finds.
//!
//! Must cost nothing for idle machines: such a machine is checked again only when its oldest events expire.

use std::collections::HashMap;
use std::ops::Range;

use crate::error::Fault;
use crate::id::{GroupId, Revision};
use crate::machine::batch::Act;
use crate::machine::retention::{self, Found};
use crate::machine::settings::Settings;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::Machine;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::sweep::Visit;
use crate::storage::damage::unless_bad_read;

/// Remembers the last check of each machine, to skip those that need none.
#[derive(Default)]
pub struct Retention {
    looked: HashMap<GroupId, RetentionCheck>,
}

/// The result of the last check of a machine.
struct RetentionCheck {
    /// The last revision, the first one that is kept, and the settings. Together with the time, they decide
    /// how much of the history is kept.
    at: (Revision, Revision, Settings),
    /// At these times, an unchanged machine has nothing to trim. Only a rewind leads to an earlier one.
    quiet_ms: Range<u64>,
}

impl Retention {
    /// Checks all machines that have changed, or whose oldest events have expired.
    pub fn round(&mut self, visit: &Visit, context: &NodeContext) -> Result<(), Fault> {
        visit.forget_closed(&mut self.looked);
        visit.machines.iter().try_for_each(|machine| unless_bad_read(self.look(machine, context)).map(drop))
    }

    fn look(&mut self, machine: &Machine, context: &NodeContext) -> Result<(), Fault> {
        let Ok(parts) = machine.serving() else { return Ok(()) };
        let replica = &parts.replica;
        let (group, read_state) = (replica.group, replica.read_state());
        // Until a leader has applied an entry of its own term, its state may lack settings that keep more.
        if replica.leading_term() != Some(read_state.term) {
            return Ok(());
        }
        let (applied_state, now_ms) = (&read_state.applied, replica.time_ms(&read_state, &context.clock));
        let at = (applied_state.revision, applied_state.history_first, applied_state.settings);
        if self.looked.get(&group).is_some_and(|last| last.at == at && last.quiet_ms.contains(&now_ms)) {
            return Ok(());
        }
        let until_ms = match retention::look(&*read_state.view, applied_state, now_ms)? {
            Found::Within { until_ms } => until_ms,
            Found::Cut(_) => {
                // The clock may have jumped since the last batch, and only the next one records that. So the
                // cut goes by the time in the log. If that gives none, an empty trim advances it.
                let first = match retention::look(&*read_state.view, applied_state, applied_state.time.0)? {
                    Found::Cut(first) => first,
                    Found::Within { .. } => applied_state.history_first,
                };
                let operation = Act::Trim(first.0).into();
                context.raft_loop.send(RaftRequest::of_host(group, operation));
                // Check again in every round, until the cut is applied.
                0
            }
        };
        self.looked.insert(group, RetentionCheck { at, quiet_ms: now_ms..until_ms });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::time::Duration;

    use crate::kv::Call;
    use crate::kv::messages::PutRequest;
    use bytes::Bytes;

    use super::*;
    use crate::error::Error;
    use crate::id::Term;
    use crate::machine::event;
    use crate::messages::{KeySpan, WatchSpec, Watched};
    use crate::node::Node;
    use crate::node::config::NodeConfig;
    use crate::node::requester::Requester;
    use crate::raft::RoleChange;

    async fn put(node: &Node, number: u64) {
        let put = PutRequest { key: b"k".into(), value: number.to_string().into(), ..Default::default() };
        node.apply("kv", put.to_envelope().into()).await.unwrap();
    }

    /// The first revision whose events are kept, and the first whose events are there.
    fn kept(node: &Node) -> (Revision, Option<Revision>) {
        let replica = node.parts.base.registry.get("kv").unwrap().replica().unwrap().clone();
        let read_state = replica.read_state();
        let mut there = None;
        event::visit_from(&*read_state.view, Revision(1), &mut |event| {
            there = Some(event.revision);
            ControlFlow::Break(())
        })
        .unwrap();
        (read_state.applied.history_first, there)
    }

    async fn refused(node: &Node, from: u64) -> Error {
        let spec = WatchSpec { from: Some(Revision(from)), ..WatchSpec::of(KeySpan::all()) };
        node.watch("kv", spec).await.err().expect("it is refused")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_trims_nothing_before_it_has_applied_the_entries_of_earlier_terms() {
        let directory = tempfile::tempdir().unwrap();
        let config = NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "test") };
        let node = Node::open(config).await.unwrap();
        node.create_machine("kv", node.builtin("kv").await.unwrap(), Bytes::new()).await.unwrap();
        put(&node, 0).await;
        let replica = node.parts.base.registry.get("kv").unwrap().replica().unwrap().clone();
        let (role, clock) = (replica.role().unwrap(), node.parts.base.context.clock);
        // From here on, the entries look like those that a new leader still has to replay.
        replica.set_role(RoleChange { term: Term(role.term.0 + 1), ..role }, None, clock.now());
        let settings = Settings { history_revisions: Some(4), ..Settings::default() };
        node.parts
            .router
            .propose(Requester::NONE, replica.group, Act::Configure(settings).into())
            .await
            .unwrap();
        for number in 1..20 {
            put(&node, number).await;
        }
        // The history is checked once a second.
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(kept(&node).1, Some(Revision(2)));

        replica.set_role(role, None, clock.now());
        let cutting = async {
            while kept(&node).1 == Some(Revision(2)) {
                put(&node, 0).await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), cutting).await.expect("it is cut");
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn history_beyond_its_bounds_is_trimmed_and_watches_of_it_get_the_first_kept_revision() {
        let directory = tempfile::tempdir().unwrap();
        let config = || NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "test") };
        let node = Node::open(config()).await.unwrap();
        let kv = node.builtin("kv").await.unwrap();
        node.create_machine("kv", kv, Bytes::new()).await.unwrap();
        let mut watch = node.watch("kv", WatchSpec::of(KeySpan::all())).await.unwrap();
        let settings = Settings { history_revisions: Some(40), ..Settings::default() };
        let group = node.parts.base.registry.get("kv").unwrap().record.group();
        node.parts.router.propose(Requester::NONE, group, Act::Configure(settings).into()).await.unwrap();
        for number in 0..200 {
            put(&node, number).await;
            // A watch that keeps up misses nothing.
            let Watched::Events(batch) = watch.next().await.unwrap() else { panic!("nobody asked") };
            assert_eq!(batch.revision, Revision(number + 2));
        }
        // The last revision is 201; 40 are kept, and up to an eighth more. Each put has a row of its own.
        let cutting = async {
            while kept(&node).0 < Revision(202 - 45) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), cutting).await.expect("it is cut");
        let (first, there) = kept(&node);
        assert!(first <= Revision(202 - 40) && there == Some(first), "{first}, and {there:?} is there");
        for from in [1, 2, first.0 - 1] {
            let asked = Revision(from.max(2));
            match refused(&node, from).await {
                Error::Compacted { asked: a, first: f } => assert_eq!((a, f), (asked, first)),
                other => panic!("{other:?}"),
            }
        }
        node.shutdown().await;
        drop((node, watch));

        // The history is as short after a restart.
        let node = Node::open(config()).await.unwrap();
        assert_eq!(kept(&node).0, first);
        assert!(matches!(refused(&node, first.0 - 1).await, Error::Compacted { .. }));
        let spec = WatchSpec { from: Some(first), ..WatchSpec::of(KeySpan::all()) };
        let mut watch = node.watch("kv", spec).await.unwrap();
        for revision in first.0..202 {
            let Watched::Events(batch) = watch.next().await.unwrap() else { panic!("nobody asked") };
            assert_eq!(batch.revision, Revision(revision));
        }
        node.shutdown().await;
    }
}

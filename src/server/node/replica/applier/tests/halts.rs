//! A replica that cannot run says so all the time, because moves rely on its reports.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Rig, until};
use crate::error::Fault;
use crate::id::{Digest, StateHash};
use crate::machine::guest::{Components, Guest, Unready};
use crate::machine::resident::Resident;
use crate::machine::stored::Stored;
use crate::node::module_cache::components::MachineComponents;
use crate::node::replica::Replica;
use crate::node::replica::applier::Executor;
use crate::node::replica::consistency_check::HashAt;

/// The components of a machine on a computer that has no memory for them at first.
#[derive(Clone)]
struct ShortOfMemory {
    components: MachineComponents,
    replica: Weak<Replica>,
    has_memory: Arc<AtomicBool>,
    /// Whether the replica was halted during each attempt.
    attempts: Arc<Mutex<Vec<bool>>>,
}

impl ShortOfMemory {
    fn on(rig: &Rig) -> ShortOfMemory {
        let ((replica, components), (has_memory, attempts)) = (rig.machine(), Default::default());
        ShortOfMemory { components, replica: Arc::downgrade(&replica), has_memory, attempts }
    }

    /// Ends the shortage after a failed retry, and checks that the replica was halted during all retries.
    async fn end(&self, replica: &Replica) {
        until("a retry fails", async || self.attempts.lock().len() >= 2).await;
        self.has_memory.store(true, Ordering::SeqCst);
        until("the machine runs again", async || replica.halted().is_none()).await;
        let attempts = self.attempts.lock();
        assert!(attempts.len() >= 3 && !attempts[1..].contains(&false), "{attempts:?}");
    }
}

impl Components for ShortOfMemory {
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready> {
        let has_memory = self.has_memory.load(Ordering::SeqCst);
        self.attempts.lock().push(self.replica.upgrade().unwrap().halted().is_some());
        if has_memory {
            self.components.component(module)
        } else {
            Err(Unready::Fault(Fault::new("no memory")))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_stays_halted_until_a_retry_has_applied_the_entry() {
    let rig = Rig::start("courier", |_| {}).await;
    rig.node.create_replicated("m", rig.module, Bytes::new(), 1).await.unwrap();
    let (replica, shortage) = (rig.machine().0, ShortOfMemory::on(&rig));
    replica.applier().executor = Executor::Stored(Stored::new(Box::new(shortage.clone())));
    rig.node.apply("m", "add 1".into()).await.unwrap_err();
    until("a retry fails", async || shortage.attempts.lock().len() >= 2).await;
    let log = rig.node.parts.reports.replica_log(replica.group).await.unwrap();
    assert!(log.halted.is_some() && log.applied < log.committed, "{log:?}");
    shortage.end(&replica).await;
    assert!(replica.read_state().applied.index.0 > log.applied);
    rig.node.apply("m", "add 1".into()).await.unwrap();
    rig.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resident_replica_without_memory_for_its_snapshot_is_halted() {
    let rigs = Rig::three("counter").await;
    let (replica, shortage) = (rigs[2].machine().0, ShortOfMemory::on(&rigs[2]));
    replica.applier().executor = Executor::Resident(Resident::new(Box::new(shortage.clone())));
    let error = rigs[2].node.parts.consistency.reseed_here(replica.group).await.unwrap_err();
    assert!(error.to_string().contains("no memory"), "{error}");
    shortage.end(&replica).await;
    for rig in rigs {
        rig.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_a_wrong_hash_in_the_log_has_halted_run_again_by_their_own_votes() {
    let rigs = Rig::three("courier").await;
    let replicas = Vec::from_iter(rigs.iter().map(|rig| rig.machine().0));
    let index = rigs[0].node.apply("m", "add 1".into()).await.unwrap().index;
    let wrong = HashAt { index, hash: StateHash([9; 32]) }.beacon();
    let leader = replicas.iter().position(|replica| replica.is_leader()).unwrap();
    let error = rigs[leader].node.parts.router.propose_here(replicas[0].group, &wrong).await.err().unwrap();
    assert!(error.to_string().contains("no longer in lockstep"), "{error}");

    let runs =
        |replica: &Arc<Replica>| replica.halted().is_none() && replica.read_state().applied.index > index;
    until("all replicas have passed the check", async || replicas.iter().all(runs)).await;
    for rig in rigs {
        assert_eq!(rig.node.parts.base.context.state.halted_note(replicas[0].group).unwrap(), None);
        rig.node.shutdown().await;
    }
}

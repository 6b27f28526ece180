//! Runs the background tasks that other threads of the node have queued.

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::node::parts::NodeParts;
use crate::node::replica::background_tasks::BackgroundTask;

/// Runs background tasks until the node stops. Keeps the parts, and so the node's threads, alive until then.
pub(in crate::node) async fn run(parts: Arc<NodeParts>, mut queue: mpsc::UnboundedReceiver<BackgroundTask>) {
    let NodeParts { base, modules, snapshot_transfers, consistency, deliveries, safeguards, .. } = &*parts;
    let lifecycle = &base.lifecycle;
    let mut stopping = lifecycle.stopping.subscribe();
    loop {
        let task = tokio::select! {
            task = queue.recv() => task,
            _ = stopping.wait_for(|stopping| *stopping) => None,
        };
        let Some(task) = task else { return };
        match task {
            BackgroundTask::Send(wanted) => {
                let (consistency, group) = (consistency.clone(), wanted.group);
                let vote = async move { consistency.confirm_own_state(group).await.map(drop) };
                snapshot_transfers.start_sending(wanted, Box::pin(vote));
            }
            BackgroundTask::Seed(wanted, waiter) => {
                lifecycle.spawn(snapshot_transfers.clone().send_seed(wanted, waiter));
            }
            BackgroundTask::CheckHash(group, own) => {
                lifecycle.spawn(consistency.clone().check_hash(group, own));
            }
            BackgroundTask::Explain(group) => {
                lifecycle.spawn(consistency.clone().explain_halt(group));
            }
            BackgroundTask::Fetch(group, module) => {
                lifecycle.spawn(modules.clone().fetch_for(group, module));
            }
            BackgroundTask::Resume(group, pause) => {
                let modules = modules.clone();
                lifecycle.spawn(async move {
                    tokio::time::sleep(pause).await;
                    modules.resume_machine(group);
                });
            }
            BackgroundTask::AwaitDecision(group, index) => {
                lifecycle.spawn(consistency.clone().await_decision(group, index));
            }
            BackgroundTask::Deliver(group, term) => {
                lifecycle.spawn(deliveries.clone().serve(group, term));
            }
            BackgroundTask::VersionStep(group) => {
                lifecycle.spawn(safeguards.clone().serve(group));
            }
            BackgroundTask::DropStaged(group, index) => snapshot_transfers.drop_staged(group, index).await,
        }
    }
}

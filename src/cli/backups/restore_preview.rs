//! Finds the messages that a restore would lose or repeat, without changing the cluster.

use std::collections::{BTreeSet, HashSet};

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;

use super::restore::new_node;
use crate::backup::{OnProgress, RestorePlan};
use crate::catalog::Destination;
use crate::cli::lifecycle::NODE_NAME;
use crate::cli::temporary_directory::TemporaryDirectory;
use crate::client::Client;
use crate::machine::outbox::Accounts;
use crate::messages::backup::Manifest;
use crate::messages::{MessageEffects, PairEffect};
use crate::wasm::validate;

const READS_AT_A_TIME: usize = 8;

/// Compares the planned machines with each other, and with the other machines of a running cluster. Adds the
/// ids that those have seen to the plan, and the warning about webhooks.
pub async fn preview(
    plan: &mut RestorePlan<'_>,
    running: Option<&(Client, Manifest)>,
    progress: OnProgress<'_>,
) -> anyhow::Result<MessageEffects> {
    let (others, mut unchecked) = match running {
        Some((client, present)) => other_machines(plan, client, present).await,
        _ => Default::default(),
    };
    plan.skip_ids_seen_by(&others);
    let present = running.map(|(_, present)| present);
    let destinations = open_destinations(plan, present)?;
    plan.warn_of_webhooks(&destinations);
    let plan = &*plan;
    if plan.is_copy() {
        // The count of its waiting messages does not depend on the others.
        unchecked.clear();
    }
    let has_accounts = others.iter().any(|other| !other.peers.is_empty());
    let joins_others = plan.machines.len() == 1 && !others.is_empty();
    if plan.is_consistent && !has_accounts && !joins_others && !plan.is_partial() {
        return Ok(MessageEffects { pairs: Vec::new(), unchecked });
    }
    let reads = stream::iter(0..plan.machines.len()).map(|at| plan.saved_accounts(&plan.machines[at]));
    let mut earlier: Vec<Accounts> = reads.buffered(READS_AT_A_TIME).try_collect().await?;
    let mut named: HashSet<&String> = earlier.iter().chain(&others).flat_map(|it| it.peers.keys()).collect();
    // The first message of a pair may have followed the saved states.
    named.extend(plan.machines.iter().flat_map(|machine| &machine.participants));
    let takes_part = |state: &Accounts| match plan.is_copy() {
        true => state.peers.values().any(|peer| peer.sent.first_id.is_some() || !peer.waiting.is_empty()),
        false => !state.peers.is_empty() || named.contains(&state.name),
    };
    let replayed =
        (0..earlier.len()).filter(|at| plan.machines[*at].replays_log() && takes_part(&earlier[*at]));
    let mut replayed = Vec::from_iter(replayed);
    // A first message that still waits shows neither in the saved state nor in the entries.
    if let [machine] = &plan.machines[..]
        && replayed.is_empty()
        && machine.replays_log()
        && plan
            .has_component(machine, |component| {
                validate::imports(component, "messages") || validate::imports(component, "requests")
            })
            .await?
    {
        replayed.push(0);
    }
    if !replayed.is_empty()
        && let Err(why) = replay(plan, replayed, &mut earlier, progress).await
    {
        // The cluster may well have the room that this computer lacks.
        let directory = std::env::temp_dir();
        unchecked.push(format!("cannot replay the log in {} (TMPDIR): {why:#}", directory.display()));
        return Ok(MessageEffects { pairs: Vec::new(), unchecked });
    }
    unchecked.extend(plan.missing_receivers(&earlier, present));
    let pairs = if plan.is_copy() && running.is_some() {
        unchecked.extend(earlier.iter().filter_map(deferred_work_of_copy));
        earlier.iter().flat_map(PairEffect::of_copy).collect()
    } else {
        PairEffect::of_restore(&earlier, &others)
    };
    Ok(MessageEffects { pairs, unchecked })
}

/// Warns of a copy that has used its outbox. Only its module knows which timers and replies send messages.
fn deferred_work_of_copy(copy: &Accounts) -> Option<String> {
    (copy.since_ms > 0).then(|| {
        format!(
            "the timers and replies that wait in the copy {name} run again, and may send what the original \
             has sent: check them with `statehouse outbox list {name}` before you resume its outbox",
            name = copy.name
        )
    })
}

/// The destinations of the backup and of the `present` cluster that are open to a restored machine.
fn open_destinations(plan: &RestorePlan<'_>, present: Option<&Manifest>) -> anyhow::Result<Vec<String>> {
    let mut open = BTreeSet::new();
    for (name, record) in present.into_iter().chain([&plan.backup]).flat_map(|it| &it.destinations) {
        let destination = Destination::decode(&record[..])
            .with_context(|| format!("cannot decode the destination {name:?}"))?;
        if plan.machines.iter().any(|machine| destination.admits(&machine.saved.name)) {
            open.insert(destination.name);
        }
    }
    Ok(Vec::from_iter(open))
}

/// The accounts of the machines that the restore leaves as they are, and the reasons why some are missing.
async fn other_machines(
    plan: &RestorePlan<'_>,
    client: &Client,
    present: &Manifest,
) -> (Vec<Accounts>, Vec<String>) {
    let restored = Vec::from_iter(plan.machines.iter().map(|machine| machine.saved.name.clone()));
    let mut names: HashSet<&String> = present.machines.iter().map(|machine| &machine.name).collect();
    for name in &restored {
        names.remove(name);
    }
    if names.is_empty() || restored.is_empty() {
        return Default::default();
    }
    let (mut found, unchecked) = match client.accounts_with(restored).await {
        Ok(read) => read,
        Err(why) => return (Vec::new(), vec![format!("cannot read the other machines: {why}")]),
    };
    if unchecked.is_empty() {
        // The rest know of no messages, which may contradict the restored machines too.
        for accounts in &found {
            names.remove(&accounts.name);
        }
        found.extend(names.into_iter().map(|name| Accounts { name: name.clone(), ..Accounts::default() }));
    }
    (found, unchecked)
}

/// Brings the accounts at these positions to the end of their logs. Only the modules know which entries send
/// or refuse messages, so the machines are restored in a temporary directory, with their outboxes paused.
async fn replay(
    plan: &RestorePlan<'_>,
    positions: Vec<usize>,
    accounts: &mut [Accounts],
    progress: OnProgress<'_>,
) -> anyhow::Result<()> {
    let directory = TemporaryDirectory::create()?;
    let node = new_node(&directory.path.join("data"), NODE_NAME).await?;
    let work = async {
        let restored = plan.restore_machines(&node, positions.clone(), progress).await?;
        for (machine, &at) in restored.iter().zip(&positions) {
            let replayed = node.accounts(&machine.name).await?;
            accounts[at] = Accounts { saved_ms: accounts[at].saved_ms, ..replayed };
        }
        Ok(())
    };
    let result = node.all_or_nothing(Box::pin(work)).await;
    node.shutdown().await;
    Ok(result?)
}

//! Pauses and resumes the outboxes of many machines.

use futures_util::stream::{self, StreamExt};
use serde_json::json;

use crate::cli::Global;
use crate::client::Client;
use crate::error::Error;
use crate::proto::v1::ListOutboxRequest;

/// The machines whose outboxes are changed at the same time.
const MACHINES_AT_A_TIME: usize = 64;
/// The command stops after this many machines that did not answer, because each takes a whole timeout.
const UNANSWERED_MAX: usize = 2 * MACHINES_AT_A_TIME;
/// A message names at most this many machines.
const NAMES_MAX: usize = 10;

/// Tells the user about outboxes that a restore or a recovery pauses. `state` follows "The outbox of NAME".
pub fn paused_notices(machines: &[&String], state: &str) -> Vec<String> {
    let notice = |subject: String, argument: &str| {
        format!(
            "The outbox of {subject}{state}: no timer fires and nothing is delivered until\n  statehouse \
             outbox resume {argument}"
        )
    };
    match machines.len() {
        ..=NAMES_MAX => machines.iter().map(|name| notice(name.to_string(), name)).collect(),
        count => vec![notice(format!("each of {count} machines"), "--all")],
    }
}

/// Pauses or resumes the outboxes of these machines.
pub async fn set_paused(
    global: &Global,
    client: &Client,
    machines: Vec<String>,
    is_paused: bool,
) -> anyhow::Result<()> {
    let change = async |machine: &str| {
        if is_paused {
            client.pause_outbox(machine).await?
        } else {
            client.resume_outbox(machine).await?
        }
        Ok(true)
    };
    change_each(&machines, change).await?;
    global.print_if_json(json!({ "paused": is_paused }))
}

/// Resumes the paused outboxes among the machines that the user can see.
pub async fn resume_all(global: &Global, client: &Client) -> anyhow::Result<()> {
    let machines = Vec::from_iter(client.machines().await?.into_iter().map(|machine| machine.name));
    // Resuming any other outbox would only wake its machine and write to its log.
    let resume_if_paused = async |machine: &str| -> Result<bool, Error> {
        let request = ListOutboxRequest { machine: machine.into(), failed: true, after: 0, limit: 1 };
        let is_paused = client.outbox_page(request).await?.status.is_some_and(|status| status.paused);
        if is_paused {
            client.resume_outbox(machine).await?;
        }
        Ok(is_paused)
    };
    let change = async |machine: &str| match resume_if_paused(machine).await {
        // The machine was deleted meanwhile.
        Err(Error::NotFound(_)) => Ok(false),
        result => result,
    };
    let count = change_each(&machines, change).await?;
    global.print(json!({ "paused": false, "resumed": count }), format_args!("resumed {count}"))
}

/// Returns the number of machines for which `change` has returned true. A failure does not stop the others.
async fn change_each(
    machines: &[String],
    change: impl AsyncFn(&str) -> Result<bool, Error>,
) -> anyhow::Result<usize> {
    let results = stream::iter(machines).map(async |machine| (machine, change(machine).await));
    let mut results = std::pin::pin!(results.buffer_unordered(MACHINES_AT_A_TIME));
    let (mut changed, mut done, mut unanswered, mut failures) = (0, 0, 0, Vec::new());
    while unanswered < UNANSWERED_MAX
        && let Some((machine, result)) = results.next().await
    {
        match result {
            Ok(is_changed) => (changed, done) = (changed + usize::from(is_changed), done + 1),
            Err(why) => {
                let is_unanswered = matches!(
                    why,
                    Error::Unavailable(_)
                        | Error::NotLeader { .. }
                        | Error::Unknown(_)
                        | Error::DeadlineExceeded(_)
                );
                unanswered += usize::from(is_unanswered);
                failures.push((machine, why));
            }
        }
    }
    failures.sort_by_key(|(machine, _)| *machine);
    let named = Vec::from_iter(failures.iter().take(NAMES_MAX).map(|(machine, _)| format!("{machine:?}")));
    let Some((_, why)) = failures.into_iter().next() else { return Ok(changed) };
    if machines.len() == 1 {
        return Err(why.into());
    }
    let (left, count) = (machines.len() - done, machines.len());
    let summary = format!(
        "{left} of {count} machines are left, among them {} (outboxes changed: {changed}); the first error",
        named.join(", ")
    );
    Err(anyhow::Error::from(why).context(summary))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn refusals_do_not_stop_the_other_machines_but_a_silent_cluster_does() {
        let machines = Vec::from_iter((0..1_000).map(|number| number.to_string()));
        let refuse_even = async |machine: &str| match machine.parse::<u32>().unwrap() % 2 {
            0 => Err(Error::Denied("no right".into())),
            _ => Ok(true),
        };
        let text = format!("{:#}", change_each(&machines, refuse_even).await.unwrap_err());
        assert!(text.starts_with("500 of 1000 machines are left") && text.contains("changed: 500"), "{text}");

        let asked = Cell::new(0);
        let silent = async |_: &str| {
            asked.set(asked.get() + 1);
            Err(Error::Unavailable("no leader".into()))
        };
        let text = format!("{:#}", change_each(&machines, silent).await.unwrap_err());
        assert!(text.contains("1000 of 1000") && text.contains("no leader"), "{text}");
        assert!(asked.get() <= UNANSWERED_MAX + MACHINES_AT_A_TIME);
    }
}

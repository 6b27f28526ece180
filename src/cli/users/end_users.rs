//! `statehouse user ban`, `unban`, `bans` and `erase`: the commands for single end users.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use anyhow::Context;
use clap::Subcommand;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::auth::changed;
use crate::access::v1::{EraseRequest, EraseResponse, UserBan};
use crate::cli::input::confirmation::confirm;
use crate::cli::{Global, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::messages::{MachineInfo, World};

/// The most machines that are worked on at a time, and the failures after which no further machine is tried.
const MACHINES_AT_A_TIME: usize = 16;

#[derive(Debug, Subcommand)]
pub enum EndUserCommand {
    /// Refuse all calls of an end user, and end the user's streams
    #[command(after_help = "Examples:\n  statehouse user ban shop:eve --reason spam\n  \
        statehouse user ban shop:eve --drop-timers")]
    Ban {
        /// The end user, as ISSUER:SUBJECT
        name: String,
        /// A note for other operators; the user does not see it
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Also delete the timers that the user's commands have started, in all machines and for good
        #[arg(long)]
        drop_timers: bool,
    },
    /// Lift the ban of an end user
    #[command(after_help = "Examples:\n  statehouse user unban shop:eve")]
    Unban {
        /// The end user, as ISSUER:SUBJECT
        name: String,
    },
    /// List the banned end users
    #[command(after_help = "Examples:\n  statehouse user bans --json")]
    Bans,
    /// Remove the stored answers, sessions and counters of an end user; asks first
    #[command(after_help = "The rows of your machines stay: delete them first. Exits with 1 while timers, \
        messages or webhooks of the user are left.\n\n\
        Examples:\n  statehouse user erase shop:ann\n  statehouse user erase shop:ann --drop-timers --yes")]
    Erase {
        /// The end user, as ISSUER:SUBJECT
        name: String,
        /// Only in these machines, separated by commas [default: all]
        #[arg(long = "machine", value_name = "MACHINE", value_delimiter = ',')]
        machines: Vec<String>,
        /// Also delete the timers that the user's commands have started
        #[arg(long)]
        drop_timers: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

impl EndUserCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        match self {
            EndUserCommand::Ban { name, reason, drop_timers } => {
                let late_nodes = client.ban(&name, &reason.unwrap_or_default()).await?;
                if !drop_timers {
                    return changed(global, &late_nodes);
                }
                if !global.json {
                    changed(global, &late_nodes)?;
                }
                let request = EraseRequest {
                    user: name,
                    drops_timers: true,
                    keeps_data: true,
                    ..EraseRequest::default()
                };
                let erased = erase(client, &request, Vec::new()).await;
                let erased = erased.context("the user is banned, but may still have timers")?;
                let timers: u64 = erased.values().map(|counts| counts.timers).sum();
                if let Some(left) = entries_left(&erased) {
                    output::notice(format_args!("warning: {left}, and their replies may start new timers"));
                }
                let done = json!({ "done": true, "late_nodes": late_nodes, "timers": timers });
                global.print(done, format_args!("dropped timers: {timers}"))
            }
            EndUserCommand::Unban { name } => changed(global, &client.unban(&name).await?),
            EndUserCommand::Bans => list(global, &client.bans().await?),
            EndUserCommand::Erase { name, machines, drop_timers, yes } => {
                let is_confirmed = yes || io::stdin().is_terminal() && confirm(&format!("Erase {name:?}?"))?;
                anyhow::ensure!(is_confirmed, "nothing was erased: confirm on a terminal, or give --yes");
                let request =
                    EraseRequest { user: name, drops_timers: drop_timers, ..EraseRequest::default() };
                let erased = erase(client, &request, machines.clone()).await?;
                warn_of_freed_memory(client, &machines).await?;
                report(global, &erased)
            }
        }
    }
}

fn list(global: &Global, bans: &[UserBan]) -> anyhow::Result<()> {
    let since = |ban: &UserBan| output::time(LogTime(ban.since_ms));
    if global.json {
        let json = |ban: &UserBan| json!({ "user": ban.user, "since": since(ban), "reason": ban.reason });
        return Ok(output::json(&bans.iter().map(json).collect())?);
    }
    output::table_of(&["USER", "SINCE", "REASON"], bans, |ban: &UserBan| {
        vec![output::printable(ban.user.as_bytes()), since(ban), output::printable(ban.reason.as_bytes())]
    })
}

/// The sums of all steps, for each machine that has anything to report.
type Erased = BTreeMap<String, EraseResponse>;

/// Erases a user in the named machines or, without any, in all. One failure does not stop the other machines.
async fn erase(client: &Client, request: &EraseRequest, mut machines: Vec<String>) -> anyhow::Result<Erased> {
    let is_named = !machines.is_empty();
    if !is_named {
        machines.extend(client.machines().await?.into_iter().map(|machine| machine.name));
    }
    machines.sort_unstable();
    machines.dedup();
    let erase_one = |machine: String| async move {
        (machine.clone(), erase_in(client, EraseRequest { machine, ..request.clone() }).await)
    };
    let mut results = stream::iter(machines).map(erase_one).buffer_unordered(MACHINES_AT_A_TIME);
    let (mut erased, mut failed, mut cause) = (Erased::new(), Vec::new(), None);
    while failed.len() < MACHINES_AT_A_TIME
        && let Some((machine, result)) = results.next().await
    {
        match result {
            Ok(counts) => erased.extend((counts != EraseResponse::default()).then_some((machine, counts))),
            // The machine was deleted meanwhile.
            Err(Error::NotFound(_)) if !is_named => {}
            Err(why @ (Error::Invalid(_) | Error::Denied(_))) => return Err(why.into()),
            Err(why) => {
                failed.push(machine);
                cause.get_or_insert(why);
            }
        }
    }
    let context = || format!("run the command again, because it has failed in {}", failed.join(", "));
    cause.map_or(Ok(erased), Err).with_context(context)
}

async fn erase_in(client: &Client, mut request: EraseRequest) -> Result<EraseResponse, Error> {
    let mut sum = EraseResponse::default();
    loop {
        let EraseResponse { next, answers, sessions, timers, entries_left, rows_left, has_kept_state } =
            client.erase(request.clone()).await?;
        sum.answers += answers;
        sum.sessions += sessions;
        sum.timers += timers;
        sum.entries_left += entries_left;
        sum.rows_left += rows_left;
        if next.is_empty() {
            return Ok(EraseResponse { has_kept_state, ..sum });
        }
        request.cursor = next;
    }
}

/// Names the resident machines among those `named`, or among all if none is.
async fn warn_of_freed_memory(client: &Client, named: &[String]) -> anyhow::Result<()> {
    for MachineInfo { name, world, module, .. } in client.machines().await? {
        if world == World::Resident && (named.is_empty() || named.contains(&name)) {
            output::notice(format_args!(
                "warning: the freed memory of {name} may have the user's data: `statehouse machine upgrade \
                 {name} --module {module} --keep 0` keeps only what the machine saves"
            ));
        }
    }
    Ok(())
}

fn report(global: &Global, erased: &Erased) -> anyhow::Result<()> {
    let sum = |count: fn(&EraseResponse) -> u64| erased.values().map(count).sum::<u64>();
    let (answers, sessions, timers) = (sum(|it| it.answers), sum(|it| it.sessions), sum(|it| it.timers));
    let machines = erased.iter().map(|(machine, counts)| {
        json!({
            "machine": machine,
            "entries_left": counts.entries_left,
            "rows_left": counts.rows_left,
            "has_kept_state": counts.has_kept_state,
        })
    });
    let machines: Value = machines.collect();
    global.print(
        json!({ "answers": answers, "sessions": sessions, "timers": timers, "machines": machines }),
        format_args!("erased: answers {answers}, sessions {sessions}, timers {timers}"),
    )?;
    for (machine, EraseResponse { rows_left, has_kept_state, .. }) in erased.iter().filter(|_| !global.json) {
        if *rows_left > 0 {
            output::notice(format_args!(
                "{machine} keeps {rows_left} of the rows, index entries and counts that the user has written"
            ));
        }
        if *has_kept_state {
            output::notice(format_args!(
                "warning: {machine} keeps its state from before an upgrade, which may have the user's data: \
                 `statehouse machine confirm {machine}` discards it"
            ));
        }
    }
    let Some(left) = entries_left(erased) else { return Ok(()) };
    anyhow::bail!(
        "{left}. Run the command again once they have ended. --drop-timers deletes the timers, and \
         `statehouse outbox drop` any entry that `statehouse outbox list` shows"
    )
}

fn entries_left(erased: &Erased) -> Option<String> {
    let left = erased.iter().filter(|(_, counts)| counts.entries_left > 0);
    let left = Vec::from_iter(left.map(|(machine, counts)| format!("{} in {machine}", counts.entries_left)));
    (!left.is_empty()).then(|| format!("outboxes still have entries of the user ({})", left.join(", ")))
}

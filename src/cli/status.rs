//! `statehouse status`: shows the state of a node, its cluster and the machines.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::machine::Names;
use super::{Global, balance, doctor, machine, member, output};
use crate::client::RemoteStatus;
use crate::diagnosis::{self, hold_of, lag, upgrade_advice};
use crate::id::{ClusterVersion, LogTime};
use crate::messages::{ClusterUpgrade, DiskUse, MachineInfo, NodeOverview, NodeReport};
use crate::proto::v1::{BalanceStatus, StandbyStatus};
use crate::time::Clock;

/// The text lists the machines up to this number. The problems name those that need attention.
const LISTED_MAX: u64 = 50;

/// Show the state of a node, all nodes of the cluster, and the machines
#[derive(Debug, Args)]
#[command(after_help = "LAG: how many log entries the node's slowest replica is behind.\n\n\
        Examples:\n  \
        statehouse status\n  \
        statehouse status --endpoints 10.0.0.1:7070 --json | jq .not_ready")]
pub struct Status {}

/// Fails if the cluster is too old for this program. A node that is starting does not know its version yet.
pub(super) fn check_served(status: &RemoteStatus) -> anyhow::Result<()> {
    if status.not_ready.is_some() {
        return Ok(());
    }
    status.cluster_version.check_served().map_err(anyhow::Error::msg)
}

impl Status {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        let status = client.status().await?;
        check_served(&status)?;
        let is_listed = global.json || status.machines <= LISTED_MAX;
        let machines = if is_listed { client.machines().await? } else { Vec::new() };
        let nodes = client.survey().await?;
        let balance = if nodes.len() > 1 { Some(client.balance().await?) } else { None };
        let is_behind = status.cluster_version < ClusterVersion::NEWEST;
        let upgrade = if is_behind { Some(client.cluster_upgrade().await?) } else { None };
        let upgrade = upgrade.filter(|upgrade| upgrade.version < upgrade.next_version);
        let standby = if nodes.len() == 1 { client.standby().await? } else { None };
        match global.json {
            true => json(&status, &machines, &nodes, balance.as_ref(), upgrade.as_ref(), standby.as_ref()),
            false => text(&status, &machines, &nodes, balance.as_ref(), upgrade.as_ref(), standby.as_ref()),
        }
    }
}

fn json(
    status: &RemoteStatus,
    machines: &[MachineInfo],
    nodes: &[NodeOverview],
    balance: Option<&BalanceStatus>,
    upgrade: Option<&ClusterUpgrade>,
    standby: Option<&StandbyStatus>,
) -> anyhow::Result<()> {
    let members = nodes.iter().map(|node| {
        let mut member = member::member_json(&node.member);
        member["lag"] = json!(lag(node, nodes));
        member["report"] = node.report.as_ref().map_or(json!(null), report_json);
        member["failure"] = json!(node.report.as_ref().err());
        member
    });
    output::json(&json!({
        "node": status.node.to_string(),
        "name": status.name,
        "version": status.version,
        "engine": status.engine,
        "uptime_ms": status.uptime.as_millis() as u64,
        "data_dir": status.data_dir,
        "modules": status.modules,
        "cluster_version": status.cluster_version.0,
        "hold": upgrade.map(hold_json),
        "standby": standby.map(standby_json),
        "outdated_machines": status.outdated_machines,
        "not_ready": status.not_ready,
        "problems": doctor::problems_json(&diagnosis::reported(nodes)),
        "balance": balance.map(balance::status_json),
        "members": members.collect::<Vec<_>>(),
        "machines": machines.iter().map(machine::machine_json).collect::<Vec<_>>(),
    }))?;
    Ok(())
}

fn hold_json(upgrade: &ClusterUpgrade) -> Value {
    let now_ms = Clock::start().now().wall_ms;
    json!({
        "next_version": upgrade.next_version,
        "left_ms": upgrade.hold_left_ms,
        "until": upgrade.hold_left_ms.map(|left_ms| output::time(LogTime(now_ms.saturating_add(left_ms)))),
        "awaited_nodes": upgrade.awaited_nodes,
        "waiting_features": upgrade.waiting_features,
    })
}

fn standby_json(standby: &StandbyStatus) -> Value {
    json!({
        "followed_cluster": format!("{:016x}", standby.cluster),
        "location": standby.location,
        "complete_until": standby.complete_ms.map(|time_ms| output::time(LogTime(time_ms))),
        "lag_ms": standby.lag_ms,
        "problem": standby.problem,
    })
}

fn report_json(report: &NodeReport) -> Value {
    let disk = report.disk.unwrap_or_default();
    json!({
        "uptime_ms": report.uptime_ms,
        "groups": report.groups,
        "leading": report.leading,
        "asleep": report.asleep,
        "halted": report.halted,
        "unapplied": report.unapplied,
        "disk": {
            "log_bytes": disk.log_bytes,
            "state_bytes": disk.state_bytes,
            "snapshots_bytes": disk.snapshots_bytes,
            "modules_bytes": disk.modules_bytes,
            "free_bytes": disk.free_bytes,
        },
    })
}

fn text(
    status: &RemoteStatus,
    machines: &[MachineInfo],
    nodes: &[NodeOverview],
    balance: Option<&BalanceStatus>,
    upgrade: Option<&ClusterUpgrade>,
    standby: Option<&StandbyStatus>,
) -> anyhow::Result<()> {
    let ready = status.not_ready.as_ref().map_or("yes".into(), |why| format!("no: {why}"));
    output::line(format_args!("node      {} ({})", status.name, status.node))?;
    output::line(format_args!("ready     {ready}"))?;
    output::line(format_args!("version   {}", status.version))?;
    output::line(format_args!("engine    {}", status.engine))?;
    output::line(format_args!("up        {}", duration(status.uptime.as_secs())))?;
    output::line(format_args!("data      {}", status.data_dir.display()))?;
    if let Some(disk) = own_disk(status, nodes) {
        output::line(format_args!("disk      {}", disk_text(&disk)))?;
    }
    output::line(format_args!("modules   {}", status.modules))?;
    let unlisted = if status.machines > LISTED_MAX { "; `statehouse machine list` shows them" } else { "" };
    output::line(format_args!("machines  {}{unlisted}", status.machines))?;
    let hold = upgrade.map(|upgrade| format!(", {}", hold_of(upgrade, Clock::start().now().wall_ms)));
    output::line(format_args!("cluster   version {}{}", status.cluster_version, hold.unwrap_or_default()))?;
    if let Some(StandbyStatus { cluster, location, lag_ms, .. }) = standby {
        let lag = lag_ms.map_or("restoring".into(), |lag_ms| format!("{:.1} s behind", lag_ms as f64 / 1e3));
        output::line(format_args!("standby   of the cluster {cluster:016x} in {location}, {lag}"))?;
    }
    for machine in &status.outdated_machines {
        output::line(format_args!("upgrade   {}", upgrade_advice(machine)))?;
    }
    balance.map_or(Ok(()), balance::print_activity)?;
    doctor::print(&diagnosis::reported(nodes))?;
    output::line("")?;
    table(nodes)?;
    if !machines.is_empty() {
        output::line("")?;
        machine::table(machines, &Names::new(nodes.iter().map(|node| node.member.clone())))?;
    }
    Ok(())
}

fn own_disk(status: &RemoteStatus, nodes: &[NodeOverview]) -> Option<DiskUse> {
    let own = nodes.iter().find(|node| node.member.node == status.node)?;
    own.report.as_ref().ok()?.disk
}

fn disk_text(disk: &DiskUse) -> String {
    let free = disk.free_bytes.map(|free| format!("; {} free", HumanBytes(free))).unwrap_or_default();
    format!(
        "log {}, state {}, snapshots {}, modules {}{free}",
        HumanBytes(disk.log_bytes),
        HumanBytes(disk.state_bytes),
        HumanBytes(disk.snapshots_bytes),
        HumanBytes(disk.modules_bytes),
    )
}

/// Prints the nodes as a table, with the reason for those that do not answer.
fn table(nodes: &[NodeOverview]) -> anyhow::Result<()> {
    let row = |node: &NodeOverview| {
        let member = &node.member;
        let mut row = vec![member.name.clone(), member::role(member).into()];
        match &node.report {
            Err(why) => {
                row.push(format!("silent: {}", output::printable(why.as_bytes())));
                row.extend(std::iter::repeat_n(String::new(), 5));
            }
            Ok(report) => {
                row.push(format!("up {}", duration(report.uptime_ms / 1_000)));
                for number in [report.groups, report.leading, report.asleep, report.halted] {
                    row.push(number.to_string());
                }
                let disk = report.disk.unwrap_or_default();
                let used = disk.log_bytes + disk.state_bytes + disk.snapshots_bytes + disk.modules_bytes;
                row.push(HumanBytes(used).to_string());
            }
        }
        row.push(lag(node, nodes).map(|entries| entries.to_string()).unwrap_or_default());
        row.extend([member.client_address.clone(), member.version.clone(), member.node.to_string()]);
        row
    };
    let heading = [
        "NAME", "ROLE", "STATE", "GROUPS", "LEADS", "ASLEEP", "HALTED", "DISK", "LAG", "CLIENTS", "VERSION",
        "ID",
    ];
    output::table_of(&heading, nodes, row)
}

/// Formats seconds in the two largest units.
fn duration(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {minutes} min"),
        _ => format!("{days} d {hours} h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_two_units() {
        for (seconds, text) in [(7, "7 s"), (67, "1 min 7 s"), (7_384, "2 h 3 min"), (180_000, "2 d 2 h")] {
            assert_eq!(duration(seconds), text);
        }
    }
}

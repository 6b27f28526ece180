//! `statehouse doctor`: examines a cluster, and says what to do about its problems.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::{Value, json};

use super::{AlreadyPrinted, Global, output, status};
use crate::node::types::{HealthCheck, NodeOverview};

/// A larger difference between two clocks causes a warning.
const CLOCK_OFFSET_MS_MAX: u64 = 1_000;
/// A replica that lacks more entries causes a warning.
const LAG_ENTRIES_MAX: u64 = 5_000;
/// The subject of problems that belong to no single node.
const CLUSTER: &str = "cluster";

/// Examine all nodes of a cluster, and say what to do about their problems
#[derive(Debug, Args)]
#[command(
    after_help = "Checks majorities, halted machines, background tasks, disk space and speed, certificates, \
        the peer port, backups, limits of the system, clocks, lag and versions. Exits with 1 if a check \
        fails, and with 0 if there are only warnings.\n\nExamples:\n  statehouse doctor\n  statehouse doctor \
        --json | jq .problems"
)]
pub struct Doctor {}

impl Doctor {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        let nodes = client.survey().await?;
        let problems = examine(&nodes, &client.status().await?.outdated_machines);
        if global.json {
            output::json(&json!({ "problems": problems_json(&problems) }))?;
        } else if problems.is_empty() {
            let names: Vec<&str> = nodes.iter().map(|node| &*node.member.name).collect();
            output::line(format_args!("no problems found on {}", names.join(", ")))?;
        } else {
            print(&problems)?;
        }
        if problems.iter().any(|(_, check)| check.fails) { Err(AlreadyPrinted.into()) } else { Ok(()) }
    }
}

/// The problems that the nodes report themselves, each with the name of its node.
pub fn reported(nodes: &[NodeOverview]) -> Vec<(&str, HealthCheck)> {
    let checks = nodes.iter().flat_map(|node| {
        node.report.iter().flat_map(|report| &report.checks).map(|check| (&*node.member.name, check.clone()))
    });
    checks.filter(|(_, check)| !check.problem.is_empty()).collect()
}

/// Prints one line for each problem.
pub fn print(problems: &[(&str, HealthCheck)]) -> std::io::Result<()> {
    problems.iter().try_for_each(|(node, check)| {
        output::line(format_args!(
            "{:9} {node}: {}",
            check.verdict(),
            output::printable_lines(&check.problem)
        ))
    })
}

/// Converts problems to JSON.
pub fn problems_json(problems: &[(&str, HealthCheck)]) -> Value {
    let problem = |(node, check): &(&str, HealthCheck)| {
        let verdict = check.verdict();
        json!({ "node": node, "check": check.name, "verdict": verdict, "problem": check.problem })
    };
    problems.iter().map(problem).collect()
}

/// The reported problems, and those that show only when nodes are compared. Failures come first.
fn examine<'n>(nodes: &'n [NodeOverview], outdated_machines: &[String]) -> Vec<(&'n str, HealthCheck)> {
    let mut problems = reported(nodes);
    let mut warn = |node, name: &str, problem| {
        problems.push((node, HealthCheck { name: name.into(), problem, fails: false }))
    };
    for node in nodes {
        let name = &*node.member.name;
        match &node.report {
            Err(why) => warn(name, "report", format!("not examined, because {why}: look at its log")),
            Ok(report) if report.clock_offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX => {
                let offset = report.clock_offset_ms;
                warn(
                    name,
                    "clock",
                    format!(
                        "its clock differs by {offset:+} ms from the answering node's: run NTP on all nodes"
                    ),
                );
            }
            Ok(_) => {}
        }
        if let Some(lag) = status::lag(node, nodes).filter(|lag| *lag > LAG_ENTRIES_MAX) {
            warn(name, "lag", format!("it is {lag} entries behind: check its disk, processor and network"));
        }
    }
    let versions = Vec::from_iter(BTreeSet::from_iter(nodes.iter().map(|node| &*node.member.version)));
    if versions.len() > 1 {
        warn(
            CLUSTER,
            "versions",
            format!("the nodes run the releases {}: finish the upgrade", versions.join(", ")),
        );
    }
    if nodes.len() == 2 {
        warn(CLUSTER, "size", "two nodes stop when either one fails: add a third".into());
    }
    for machine in outdated_machines {
        warn(CLUSTER, "builtin", status::upgrade_advice(machine));
    }
    problems.sort_by_key(|(_, check)| !check.fails);
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::types::NodeReport;
    use crate::proto::v1::Member;

    fn node(name: &str, version: &str, clock_offset_ms: i64, unapplied: u64) -> NodeOverview {
        let member = Member { name: name.into(), version: version.into(), ..Member::default() }.into();
        NodeOverview {
            member,
            report: Ok(NodeReport { clock_offset_ms, unapplied, ..NodeReport::default() }),
        }
    }

    #[test]
    fn differences_between_nodes_are_found() {
        let nodes = [node("a", "1", 1_000, 5_000), node("b", "1", -1_001, 0), node("c", "2", 0, 5_001)];
        let found: Vec<_> =
            examine(&nodes, &[]).iter().map(|(node, check)| format!("{node} {}", check.name)).collect();
        assert_eq!(found, ["b clock", "c lag", "cluster versions"]);
    }
}

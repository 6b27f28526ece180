//! `statehouse member`: lists the nodes of the cluster, and changes its membership.

use clap::Subcommand;
use serde_json::json;

use super::{Global, output};
use crate::address::host_and_port;
use crate::messages::MemberInfo;

/// List, add, update, promote and remove nodes of the cluster, and transfer leaderships
#[derive(Debug, Subcommand)]
#[command(after_help = "A node is added by starting it: statehouse serve --join ADDRESS\n\nExamples:\n  \
        statehouse member list\n  \
        statehouse member remove node-3")]
pub enum Member {
    /// List all nodes
    #[command(after_help = "Examples:\n  \
            statehouse member list\n  \
            statehouse member list --json | jq -r '.members[].name'")]
    List,
    /// Print the command that adds a node
    #[command(after_help = "Examples:\n  statehouse member add node-4")]
    Add {
        /// Name of the new node
        name: String,
    },
    /// Record the new peer address of a node that cannot be reached
    #[command(
        after_help = "A node that restarts at another address announces it by itself. This command is for \
            one that cannot, because the others have moved too.\n\nExamples:\n  \
            statehouse member update node-3 --peer 10.0.1.3:7071"
    )]
    Update {
        /// Name or id of the node
        name: String,
        /// Address at which other nodes reach it now
        #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
        peer: String,
    },
    /// Make a node a voter of the catalog; the first seven nodes are voters anyway
    #[command(after_help = "Examples:\n  statehouse member promote node-8")]
    Promote {
        /// Name or id of the node
        name: String,
    },
    /// Remove a node: its replicas move to other nodes, then it leaves the cluster and stops
    #[command(after_help = "A removed node cannot rejoin under its old id: to add its computer again, \
            empty the data directory and start the node with --join.\n\nExamples:\n  \
            statehouse member remove node-3")]
    Remove {
        /// Name or id of the node
        name: String,
    },
    /// Transfer the leadership of a machine, or of the catalog, to a node
    #[command(after_help = "The balancer leaves a machine's leader there until `statehouse balance \
            unpin`.\n\nExamples:\n  \
            statehouse member transfer-leader --machine kv --to node-2\n  \
            statehouse member transfer-leader --to node-2")]
    TransferLeader {
        /// Name of the machine [default: the catalog]
        #[arg(long, value_name = "NAME")]
        machine: Option<String>,
        /// Name or id of the new leader
        #[arg(long, value_name = "NODE")]
        to: String,
    },
}

impl Member {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            Member::List => {
                let (cluster, members) = client.members().await?;
                return list(global, cluster, &members);
            }
            Member::Add { name } => return explain_how_to_add(global, &name, &client.members().await?.1),
            Member::Update { name, peer } => client.update_member(&name, &peer).await?,
            Member::Promote { name } => client.promote_member(&name).await?,
            Member::Remove { name } => client.remove_member(&name).await?,
            Member::TransferLeader { machine, to } => {
                client.transfer_leader(machine.as_deref(), &to).await?;
            }
        }
        global.print_if_json(json!({ "done": true }))
    }
}

fn list(global: &Global, cluster: u64, members: &[MemberInfo]) -> anyhow::Result<()> {
    if global.json {
        let members: Vec<_> = members.iter().map(member_json).collect();
        return Ok(output::json(&json!({ "cluster": format!("{cluster:016x}"), "members": members }))?);
    }
    let has_zones = members.iter().any(|member| !member.zone.is_empty());
    let row = |member: &MemberInfo| {
        let mut row = vec![
            member.name.clone(),
            role(member).into(),
            if member.reachable { "yes" } else { "no" }.into(),
            member.client_address.clone(),
            member.peer_address.clone(),
            member.version.clone(),
            member.node.to_string(),
        ];
        row.extend(has_zones.then(|| member.zone.clone()));
        row
    };
    let mut heading = vec!["NAME", "ROLE", "REACHED", "CLIENTS", "PEERS", "VERSION", "ID"];
    heading.extend(has_zones.then_some("ZONE"));
    output::table_of(&heading, members, row)
}

/// Returns the role of a node in the catalog's group.
pub fn role(member: &MemberInfo) -> &'static str {
    match member {
        MemberInfo { leaving: true, .. } => "leaving",
        MemberInfo { leader: true, .. } => "leader",
        MemberInfo { voter: true, .. } => "voter",
        _ => "learner",
    }
}

pub fn member_json(member: &MemberInfo) -> serde_json::Value {
    json!({
        "node": member.node.to_string(),
        "name": member.name,
        "zone": Some(&member.zone).filter(|zone| !zone.is_empty()),
        "role": role(member),
        "reachable": member.reachable,
        "client_address": member.client_address,
        "peer_address": member.peer_address,
        "version": member.version,
        "joined": output::time(member.joined),
    })
}

/// Prints the command that adds a node. A node adds itself when it starts with `--join`.
fn explain_how_to_add(global: &Global, name: &str, members: &[MemberInfo]) -> anyhow::Result<()> {
    if members.iter().any(|member| member.name == name) {
        anyhow::bail!(
            "the cluster already has a node {name:?}: choose another name, or remove that node first"
        );
    }
    let reached: Vec<&str> = members
        .iter()
        .filter(|member| member.reachable && !member.client_address.is_empty())
        .map(|member| member.client_address.as_str())
        .collect();
    let join = if reached.is_empty() { "HOST:PORT".to_owned() } else { reached.join(",") };
    let command = format!(
        "statehouse serve --data-dir DIR --name {name} --client HOST:PORT --peer HOST:PORT --join {join}"
    );
    let text = format!(
        "Start it on its computer, with addresses that the others reach, and with an \
        administrator's STATEHOUSE_TOKEN:\n  {command}"
    );
    global.print(json!({ "run": command }), text)
}

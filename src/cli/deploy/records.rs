//! `statehouse application`: lists and removes the records and bindings that `deploy` keeps in a cluster.

use clap::Subcommand;
use serde_json::{Value, json};

use super::bindings::timing;
use crate::access::v1::{ReservedFunctions, Route};
use crate::access::{
    ApplicationChange, ApplicationList, ApplicationRecord, Binding, BindingAction, PartKind,
};
use crate::cli::{Global, output};
use crate::client::Client;
use crate::error::Error;

const KINDS: [PartKind; 4] = [PartKind::Machine, PartKind::Role, PartKind::Issuer, PartKind::Destination];

/// Show what `deploy` has made for each application
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  statehouse application list\n  statehouse application forget shop@staging"
)]
pub enum ApplicationCommand {
    /// List the applications, with their machines, roles, issuers and destinations
    #[command(after_help = "Examples:\n  statehouse application list")]
    List,
    /// Delete the record of an application. Its machines, roles, issuers and destinations stay
    #[command(after_help = "Examples:\n  statehouse application forget shop@staging")]
    Forget {
        /// Name of the application
        application: String,
    },
    /// List the hooks, schedules, sites and routes, and the functions that are closed to end users
    #[command(after_help = "Examples:\n  statehouse application bindings")]
    Bindings,
    /// Remove a hook, a schedule, a site or an application's routes, until a deployment lists it again
    #[command(after_help = "Examples:\n  statehouse application unbind schedule digest@staging")]
    Unbind {
        /// Its kind
        #[arg(value_parser = ["hook", "schedule", "site", "routes"])]
        kind: String,
        /// Its name
        name: String,
    },
    /// Let the grants of end users apply again to a function that a deployment has reserved
    #[command(after_help = "Examples:\n  statehouse application release shop audit")]
    Release {
        /// Name of the machine
        machine: String,
        /// Name of the function
        function: String,
    },
}

impl ApplicationCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        let found = client.applications().await?;
        let action = match self {
            Self::List => return list(global, &found.applications),
            Self::Forget { application } => {
                return forget(global, &client, found.applications, application).await;
            }
            Self::Bindings => return list_bindings(global, &found),
            Self::Unbind { kind, name } => {
                let is_meant = |it: &Binding| it.name == name && it.part().kind().name() == kind;
                let binding = found.bindings.into_iter().find(is_meant);
                BindingAction::Remove(
                    binding.ok_or_else(|| unknown(format!("no {kind} is called {name:?}")))?,
                )
            }
            Self::Release { machine, function } => {
                if !found.reserved.iter().any(|it| it.machine == machine && it.functions.contains(&function))
                {
                    return Err(unknown(format!("{function:?} of {machine:?} is not reserved")).into());
                }
                BindingAction::Release(ReservedFunctions { machine, functions: vec![function] })
            }
        };
        let late_nodes = client.bind(action).await?;
        for node in &late_nodes {
            output::notice(format_args!(
                "warning: cannot reach {node}; the change applies there once it catches up"
            ));
        }
        global.print_if_json(json!({ "done": true, "late_nodes": late_nodes }))
    }
}

fn unknown(finding: String) -> Error {
    Error::NotFound(format!("{finding}: see `statehouse application bindings`, as an administrator"))
}

fn list_bindings(global: &Global, list: &ApplicationList) -> anyhow::Result<()> {
    const COLUMNS: [&str; 5] = ["KIND", "NAME", "MACHINE", "FUNCTION", "TRIGGER"];
    let mut rows = Vec::new();
    for binding @ Binding { name, machine, command, schedule, site, routes, .. } in &list.bindings {
        if let Some(api) = routes {
            let hosts =
                if api.hosts.is_empty() { String::new() } else { format!(" at {}", api.hosts.join(",")) };
            let row = |it: &Route| {
                ["routes", name, &it.machine, &it.function, &format!("{it}{hosts}")].map(str::to_owned)
            };
            rows.extend(api.routes.iter().map(row));
            continue;
        }
        let trigger = match (schedule, site) {
            (Some(schedule), _) => timing(schedule, 1),
            (_, Some(site)) if site.hosts.is_empty() => "any host".into(),
            (_, Some(site)) => site.hosts.join(","),
            _ => format!("POST /v1/hooks/{name}"),
        };
        rows.push([binding.part().kind().name(), name, machine, command, &trigger].map(str::to_owned));
    }
    for ReservedFunctions { machine, functions } in &list.reserved {
        let is_bound = |name: &str| {
            list.bindings.iter().any(|it| it.machine == *machine && it.reserved_function() == Some(name))
        };
        let unbound = functions.iter().filter(|name| !is_bound(name));
        rows.extend(unbound.map(|name| ["reserved", "", machine, name, ""].map(str::to_owned)));
    }
    if global.json {
        let describe =
            |row: [String; 5]| Value::from_iter(COLUMNS.map(str::to_lowercase).into_iter().zip(row));
        return Ok(output::json(&rows.into_iter().map(describe).collect())?);
    }
    output::table_of(&COLUMNS, &rows, |row| row.to_vec())
}

async fn forget(
    global: &Global,
    client: &Client,
    records: Vec<ApplicationRecord>,
    application: String,
) -> anyhow::Result<()> {
    let ApplicationRecord { name, project, parts } =
        records.into_iter().find(|it| it.name == application).ok_or_else(|| {
            Error::NotFound(format!(
                "no application is called {application:?}: see `statehouse application list`"
            ))
        })?;
    client.change_application(ApplicationChange { name, project, add: Vec::new(), remove: parts }).await?;
    global.print_if_json(json!({ "forgotten": application }))
}

fn list(global: &Global, records: &[ApplicationRecord]) -> anyhow::Result<()> {
    if global.json {
        let describe = |record: &ApplicationRecord| {
            let lists = KINDS.map(|kind| (format!("{}s", kind.name()), Value::from_iter(record.names(kind))));
            let own = [
                ("name".to_owned(), json!(record.name)),
                ("bindings".to_owned(), json!(bindings_of(record))),
            ];
            Value::from_iter(own.into_iter().chain(lists))
        };
        return Ok(output::json(&records.iter().map(describe).collect())?);
    }
    output::table_of(
        &["NAME", "MACHINES", "ROLES", "ISSUERS", "DESTINATIONS", "BINDINGS"],
        records,
        |record| {
            let lists = KINDS.map(|kind| Vec::from_iter(record.names(kind)).join(","));
            [record.name.clone()].into_iter().chain(lists).chain([bindings_of(record).join(",")]).collect()
        },
    )
}

fn bindings_of(record: &ApplicationRecord) -> Vec<String> {
    record.parts.iter().filter(|part| !KINDS.contains(&part.kind())).map(ToString::to_string).collect()
}
